# An image that runs one Boreal node by default. compose.yaml uses it for a fleet of three hosts.
#
#     docker build -f Containerfile -t boreal .          (or podman)
#     docker run -d --name boreal -v boreal-data:/var/lib/boreal -p 127.0.0.1:5433:5433 boreal
#     docker exec boreal boreal sql "ALTER ROLE postgres PASSWORD 'choose one'"
#     psql -h 127.0.0.1 -p 5433 -U postgres postgres
#
# There is no default password. Clients outside the container need a password and TLS, for which the node creates a
# self-signed certificate. Settings are BOREAL_* environment variables (docs/reference/settings.md).

# This Python is built with profile-guided optimization. RocksDB needs libstdc++.
ARG BASE=docker.io/library/python:3.14-slim
FROM $BASE AS base
RUN apt-get update \
    && apt-get install -y --no-install-recommends libstdc++6 ca-certificates \
    && rm -rf /var/lib/apt/lists/*

FROM base AS build
RUN apt-get update && apt-get install -y --no-install-recommends git make
COPY . /source
# Only the references of .git are copied. With these directories, git can name the commit for `boreal --version`.
RUN mkdir -p /source/.git/objects /source/.git/refs
RUN PIP_NO_CACHE_DIR=1 make -C /source install VENV=/opt/boreal EXTRAS=server

FROM base
COPY --from=build /opt/boreal /opt/boreal
# A fleet always asks for credentials, and has no Unix socket for clients, so it refuses those two settings below.
RUN printf '%s\n' '#!/bin/sh' \
        'case "$1" in serve | fleet | service) unset BOREAL_AUTHENTICATION BOREAL_PG_SOCKET_DIRECTORY ;; esac' \
        'exec /opt/boreal/bin/boreal "$@"' > /usr/local/bin/boreal \
    && chmod 0755 /usr/local/bin/boreal \
    && useradd --uid 5433 --user-group --home-dir /var/lib/boreal --shell /usr/sbin/nologin boreal \
    && install -d -o boreal -g boreal -m 0700 /var/lib/boreal /run/boreal

# "scram" asks for a password on loopback too, because some engines forward published ports from a loopback address.
ENV BOREAL_DATA_DIRECTORY=/var/lib/boreal \
    BOREAL_PG_SOCKET_DIRECTORY=/run/boreal \
    BOREAL_PG_HOST=0.0.0.0 \
    BOREAL_AUTHENTICATION=scram
USER 5433:5433
WORKDIR /var/lib/boreal
VOLUME /var/lib/boreal

# The HTTP port, 8433, listens only inside the container unless BOREAL_HTTP_HOST is 0.0.0.0.
EXPOSE 5433
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s CMD ["boreal", "status", "--url", "http://127.0.0.1:8433"]
ENTRYPOINT ["boreal"]
CMD ["start"]
