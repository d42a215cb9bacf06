# One of three members on this machine, for the README and the tutorial.
server:
  name: m1
  data-dir: fencelock-local/m1
  peers: [127.0.0.1:2380, 127.0.0.1:2480, 127.0.0.1:2580] # the same in all three files
  listen-client: 127.0.0.1:2379
  listen-peer: 127.0.0.1:2380
  listen-metrics: 127.0.0.1:2381
  listen-http: 127.0.0.1:2382
  log-level: error # the members share your terminal; "info" shows their elections
