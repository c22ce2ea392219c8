# A fleet of three hosts on one machine, each in a zone of its own.
#
# This file has not been run under a container engine. It passes `docker compose config`, and
# tests/deploy/test_compose.py runs its scripts and the commands below as local processes on loopback.
#
#     docker compose up --build --detach --wait
#     docker compose exec h1 boreal cluster create shop
#     docker compose exec h1 boreal sql shop -c "CREATE TABLE notes AS SELECT 'replicated' AS note"
#     docker compose stop h1
#     docker compose exec h2 boreal sql shop -c "TABLE notes"
#     docker compose down --volumes
#
# The last command deletes the data. `cluster create` prints a URL for containers in this network. From this machine,
# use its user and password with 127.0.0.1, port 5432, 5433 or 5434, and sslmode=require. To run on separate machines,
# see docs/guides/install.md.

name: boreal

x-host: &host
  build:
    context: .
    dockerfile: Containerfile
  init: true
  entrypoint: [/bin/sh, -ec]
  restart: unless-stopped
  stop_grace_period: 30s  # longer than the time that open transactions get
  healthcheck:
    test: [CMD, boreal, status]  # succeeds once any one host may be stopped
    interval: 10s
    timeout: 10s
    start_period: 120s

# The first host passes a token to each of the others through the volume in /run/boreal. The image's two settings for a
# single node do not apply to a fleet.
x-first: &first
  - |
    unset BOREAL_AUTHENTICATION BOREAL_PG_SOCKET_DIRECTORY
    test -e "$$BOREAL_DATA_DIRECTORY/fleet.key" || boreal fleet init
    for zone in b c; do
      test -e /run/boreal/$$zone.joined || until boreal fleet token >/run/boreal/$$zone 2>/dev/null; do sleep 1; done &
    done
    exec boreal serve

x-other: &other
  - |
    unset BOREAL_AUTHENTICATION BOREAL_PG_SOCKET_DIRECTORY
    token=/run/boreal/$$BOREAL_AVAILABILITY_ZONE
    until test -e "$$BOREAL_DATA_DIRECTORY/fleet.key"; do
      test -s $$token && boreal fleet join - <$$token || sleep 1
    done
    touch $$token.joined
    exec boreal serve

services:
  h1:
    <<: *host
    command: *first
    environment:
      BOREAL_FLEET_HOST: h1
      BOREAL_AVAILABILITY_ZONE: a
    ports: ["127.0.0.1:5432:5432"]
    volumes: ["h1-data:/var/lib/boreal", "tokens:/run/boreal"]

  h2:
    <<: *host
    command: *other
    environment:
      BOREAL_FLEET_HOST: h2
      BOREAL_FLEET_SEEDS: h1:7400
      BOREAL_AVAILABILITY_ZONE: b
    ports: ["127.0.0.1:5433:5432"]
    volumes: ["h2-data:/var/lib/boreal", "tokens:/run/boreal"]

  h3:
    <<: *host
    command: *other
    environment:
      BOREAL_FLEET_HOST: h3
      BOREAL_FLEET_SEEDS: h1:7400
      BOREAL_AVAILABILITY_ZONE: c
    ports: ["127.0.0.1:5434:5432"]
    volumes: ["h3-data:/var/lib/boreal", "tokens:/run/boreal"]

volumes:
  h1-data:
  h2-data:
  h3-data:
  tokens:
