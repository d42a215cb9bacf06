# Three members on one host, for a trial or a small installation. If the host fails, all
# of them fail. Members use TLS with each other, but clients do not, so keep the network
# private, or see docs/operations/install.md#tls-and-users.
#
#   docker compose up --detach --wait
#   fencelock status --endpoints 127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379
#
# The console and the HTTP API are at http://127.0.0.1:2382, and at 22382 and 32382.

x-container: &container
  image: ${FENCELOCK_IMAGE:-fencelock}
  build: ..
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-member: &member
  <<: *container
  depends_on:
    certs: {condition: service_completed_successfully}
  # The same on every member: each finds its own address in the list. It listens on
  # all interfaces, since its address changes when it leaves the network and comes back.
  command:
    - server
    - --peers=m1:2380,m2:2380,m3:2380
    - --listen-peer=0.0.0.0:2380
    # --tls-dir=/tls and --auth-admins=root in place of the rest would give clients TLS and users.
    - --insecure
    - --peer-cert=/tls/m1-peer.pem
    - --peer-key=/tls/m1-peer.key
    - --peer-cacert=/tls/peer-ca.pem
  restart: unless-stopped
  # Leave time to hand over leadership.
  stop_grace_period: 30s
  # This checks readiness, whereas the image checks liveness. "up --wait" waits for it, and
  # Compose does not restart a container that fails it.
  healthcheck:
    test: [CMD, /fencelock, health]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 60s
  logging:
    options: {max-size: 10m, max-file: "3"}

services:
  # Creates one peer certificate for all members, unless it exists. Without it, anyone on
  # the network could pose as a member, even with users enabled.
  certs:
    <<: *container
    command: [cert, create, --tls-dir=/var/lib/fencelock, "--peers=m1:2380", --also=m2, --also=m3, --days=3650]
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["certs:/var/lib/fencelock"]
  m1:
    <<: *member
    volumes: ["m1:/var/lib/fencelock", "certs:/tls:ro"]
    ports: ["127.0.0.1:${M1_PORT:-2379}:2379", "127.0.0.1:${M1_HTTP_PORT:-2382}:2382"]
  m2:
    <<: *member
    volumes: ["m2:/var/lib/fencelock", "certs:/tls:ro"]
    ports: ["127.0.0.1:${M2_PORT:-22379}:2379", "127.0.0.1:${M2_HTTP_PORT:-22382}:2382"]
  m3:
    <<: *member
    volumes: ["m3:/var/lib/fencelock", "certs:/tls:ro"]
    ports: ["127.0.0.1:${M3_PORT:-32379}:2379", "127.0.0.1:${M3_HTTP_PORT:-32382}:2382"]

volumes:
  certs:
  m1:
  m2:
  m3:
