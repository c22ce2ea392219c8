# A cluster of three nodes on one machine: full nodes in two regions, and a witness in a third.
#
# This file has not been run under a container engine. It passes `docker compose config`, and its commands were run in
# a clean Debian 12 tree, with one network namespace for each node.
#
#     docker compose up --build --detach --wait
#     docker compose exec n1 boreal sql "ALTER ROLE postgres PASSWORD 'choose one'"
#     psql -h 127.0.0.1 -p 5433 -U postgres postgres       # n1; n2 has port 5434
#     docker compose stop n1                               # n2 continues to read and write
#     docker compose down --volumes                        # deletes the data and the certificates
#
# Members authenticate each other with certificates. Each node can read only its own key, and none can read the CA's.
# Clients need a password and TLS. To run on separate machines, see docs/guides/install.md.

name: boreal

x-image: &image
  build:
    context: .
    dockerfile: Containerfile

x-node: &node
  <<: *image
  depends_on:
    certificates:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 30s  # longer than drain_seconds

x-settings: &settings
  BOREAL_MEMBERS: n1=n1:7433,n2=n2:7433,n3=n3:7433/witness
  BOREAL_PEER_CA_FILE: /etc/boreal/ca.pem

services:
  # Creates the CA and the members' certificates on the first start, and exits. They are valid for 825 days.
  certificates:
    <<: *image
    user: root  # new volumes belong to root
    network_mode: none
    entrypoint: [/bin/sh, -ec]
    command:
      - |
        test -e /certificates/ca/ca.pem || boreal auth cert ca --out /certificates/ca
        for name in n1 n2 n3; do
          out=/certificates/$$name
          test -e $$out/$$name.pem || boreal auth cert node $$name --host $$name --ca /certificates/ca --out $$out
          chown -R boreal:boreal $$out
        done
    healthcheck:
      disable: true
    volumes:
      - ca:/certificates/ca
      - n1-certificate:/certificates/n1
      - n2-certificate:/certificates/n2
      - n3-certificate:/certificates/n3

  n1:
    <<: *node
    environment:
      <<: *settings
      BOREAL_NODE_ID: 1
      BOREAL_NODE_NAME: n1
      BOREAL_REGION: north
      BOREAL_PEER_CERTIFICATE_FILE: /etc/boreal/n1.pem
      BOREAL_PEER_KEY_FILE: /etc/boreal/n1.key
    ports: ["127.0.0.1:5433:5433"]
    volumes: ["n1-data:/var/lib/boreal", "n1-certificate:/etc/boreal:ro"]

  n2:
    <<: *node
    environment:
      <<: *settings
      BOREAL_NODE_ID: 2
      BOREAL_NODE_NAME: n2
      BOREAL_REGION: south
      BOREAL_PEER_CERTIFICATE_FILE: /etc/boreal/n2.pem
      BOREAL_PEER_KEY_FILE: /etc/boreal/n2.key
    ports: ["127.0.0.1:5434:5433"]
    volumes: ["n2-data:/var/lib/boreal", "n2-certificate:/etc/boreal:ro"]

  # The witness votes and stores the journal. It has no tables and serves no clients.
  n3:
    <<: *node
    environment:
      <<: *settings
      BOREAL_NODE_ID: 3
      BOREAL_NODE_NAME: n3
      BOREAL_REGION: east
      BOREAL_ROLES: journal
      BOREAL_PEER_CERTIFICATE_FILE: /etc/boreal/n3.pem
      BOREAL_PEER_KEY_FILE: /etc/boreal/n3.key
    volumes: ["n3-data:/var/lib/boreal", "n3-certificate:/etc/boreal:ro"]

volumes:
  ca:
  n1-certificate:
  n2-certificate:
  n3-certificate:
  n1-data:
  n2-data:
  n3-data:
