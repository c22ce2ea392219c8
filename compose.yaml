# A fleet of three hosts on one machine, each in a zone of its own. The hosts need only environment variables.
#
#     docker compose up --build --detach --wait h1
#     export BOREAL_JOIN_TOKEN=$(docker compose exec -T h1 boreal fleet token --reusable)
#     docker compose up --build --detach --wait
#     docker compose exec h1 boreal cluster create shop
#     docker compose exec h1 boreal sql shop -c "CREATE TABLE notes AS SELECT 'replicated' AS note"
#     docker compose stop h1
#     docker compose exec h2 boreal sql shop -c "TABLE notes"
#     docker compose down --volumes
#
# The last command deletes the data. `cluster create` prints a URL for containers in this network. From this machine,
# use its user and password with 127.0.0.1, port 5432, 5433 or 5434, and sslmode=require. To run on separate machines,
# see docs/reference/install.md.

name: boreal

x-host: &host
  build:
    context: .
    dockerfile: Containerfile
  init: true
  command: [serve]
  restart: unless-stopped
  stop_grace_period: 30s  # longer than the time that open transactions get
  healthcheck:
    test: [CMD, boreal, status]  # with several hosts, it succeeds once any one of them may be stopped
    interval: 10s
    timeout: 10s
    start_period: 120s

# A host uses the token only while its volume is empty. Without a token it starts a new fleet, as h1 does, unless it
# has seeds. To replace a lost volume of h1, give it a token too.
services:
  h1:
    <<: *host
    environment:
      BOREAL_FLEET_HOST: h1
      BOREAL_AVAILABILITY_ZONE: a
    ports: ["127.0.0.1:5432:5432"]
    volumes: ["h1-data:/var/lib/boreal"]

  h2:
    <<: *host
    environment:
      BOREAL_JOIN_TOKEN: ${BOREAL_JOIN_TOKEN:-}
      BOREAL_FLEET_HOST: h2
      BOREAL_FLEET_SEEDS: h1:7400
      BOREAL_AVAILABILITY_ZONE: b
    ports: ["127.0.0.1:5433:5432"]
    volumes: ["h2-data:/var/lib/boreal"]

  h3:
    <<: *host
    environment:
      BOREAL_JOIN_TOKEN: ${BOREAL_JOIN_TOKEN:-}
      BOREAL_FLEET_HOST: h3
      BOREAL_FLEET_SEEDS: h1:7400
      BOREAL_AVAILABILITY_ZONE: c
    ports: ["127.0.0.1:5434:5432"]
    volumes: ["h3-data:/var/lib/boreal"]

volumes:
  h1-data:
  h2-data:
  h3-data:
