# One of three members on this machine, for the README and the tutorial.
server:
  name: m2
  data-dir: fencelock-local/m2
  peers: [127.0.0.1:2380, 127.0.0.1:2480, 127.0.0.1:2580] # the same in all three files
  listen-client: 127.0.0.1:2479
  listen-peer: 127.0.0.1:2480
  listen-metrics: 127.0.0.1:2481
  listen-http: 127.0.0.1:2482
  log-level: error # the members share your terminal; "info" shows their elections
