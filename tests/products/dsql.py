"""AWS's clients for Aurora DSQL, and the code that runs them against a node or a cluster of `boreal serve`.

Usage: `python -m tests.products.dsql CLIENT TARGET`, inside the command `UNSHARE`, after the client has been installed.

Several clients look up the endpoint's name or insist on DSQL's ports. The server and the program therefore run in
their own network and mount namespaces, with their own /etc/hosts. A program receives what it would on DSQL (an endpoint
and an access key) and the local CA, but none of libpq's variables. CALLER_ARN is the key's principal.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import certifi

from deploy.control.service.client import ServiceClient
from deploy.server.client_environment import FILE_NAME, SECRET_VARIABLE
from frontend.wire.auth.access_keys import AccessKeys
from loadtest.service import sourced
from tests.deploy.control.service.aws import QUICKLY, Service
from tests.products.products import Product, run_program
from tests.server import Server

UNSHARE = ("unshare", "--map-root-user", "--net", "--mount")
PORT = 5432
HTTPS_PORT = 443

_CONNECTOR = "aurora-dsql-python-connector"
CLIENTS = (
    Product("dsql_psycopg", "dsql_psycopg.py", (_CONNECTOR, "psycopg[binary,pool]")),
    Product("dsql_psycopg2", "dsql_psycopg2.py", (_CONNECTOR, "psycopg2-binary")),
    Product("dsql_asyncpg", "dsql_asyncpg.py", (_CONNECTOR, "asyncpg")),
    Product("dsql_node_postgres", "dsql_node_postgres.mjs", ("@aws/aurora-dsql-node-postgres-connector", "pg")),
    Product("dsql_postgres_js", "dsql_postgres_js.mjs", ("@aws/aurora-dsql-postgresjs-connector", "postgres")),
    Product("dsql_django", "dsql_django.py", ("aurora-dsql-django", "django", "psycopg[binary,pool]")),
    Product(
        "dsql_sqlalchemy", "dsql_sqlalchemy.py", ("aurora-dsql-sqlalchemy", "psycopg[binary,pool]", "psycopg2-binary")
    ),
    Product("dsql_tortoise", "dsql_tortoise.py", ("aurora-dsql-tortoise-orm", "tortoise-orm[asyncpg,psycopg]")),
    Product("dsql_mcp", "dsql_mcp.py", ("awslabs.aurora-dsql-mcp-server",)),
)


@contextmanager
def _serving(target: str, directory: Path) -> Iterator[tuple[Path, str]]:
    """Start a node with the profile `target`, or a service for "serve". Yield its data directory and the endpoint."""
    with ExitStack() as stack:
        if target == "serve":
            service = stack.enter_context(Service(directory, pg_port=PORT))
            cluster = service.client().create_cluster()
            service.client().get_waiter("cluster_active").wait(identifier=cluster["identifier"], WaiterConfig=QUICKLY)
            yield service.directory, cluster["endpoint"]
        else:
            node = Server(directory, profile=target)
            node.port, node.http_port = PORT, HTTPS_PORT
            stack.enter_context(node)
            yield node.data, _published(node.data)["CLUSTER_ENDPOINT"]


def _published(data: Path) -> dict[str, str]:
    variables = sourced(data / FILE_NAME)
    if "CLUSTER_ZONE" in variables:
        return ServiceClient.find(data).variables()
    return {name: value for name, value in variables.items() if not name.startswith("PG")}


@contextmanager
def dsql_variables(target: str) -> Iterator[dict[str, str]]:
    """Start `target` in the namespaces of `UNSHARE`, and yield the environment variables for a client."""
    interfaces = subprocess.check_output(["ip", "-oneline", "link", "show", "up"])
    assert not interfaces, f"run this inside `{shlex.join(UNSHARE)}`, so that it does not change this machine"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for variable in [variable for variable in os.environ if variable.startswith(("AWS_", "PG"))]:
        del os.environ[variable]
    with tempfile.TemporaryDirectory() as scratch, _serving(target, Path(scratch)) as (data, endpoint):
        hosts = Path(scratch, "hosts")
        hosts.write_text(f"127.0.0.1 localhost {'' if target == 'serve' else endpoint}\n")  # the hooks must suffice
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        [key] = AccessKeys(data / "access-keys.json").all()
        yield {**_published(data), "CLUSTER_ENDPOINT": endpoint, "CALLER_ARN": key.principal, "TARGET": target}


def main(name: str, target: str) -> None:
    """Check that the client fails with a wrong secret and without the local CA, and passes with both right."""
    client = next(client for client in CLIENTS if client.name == name)
    with dsql_variables(target) as variables:
        public_cas = dict.fromkeys(
            ["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", *variables.keys() & {"PGSSLROOTCERT"}], certifi.where()
        )
        for wrong, error in (
            ({SECRET_VARIABLE: variables[SECRET_VARIABLE][::-1]}, "access denied"),
            (public_cas, "certificate"),
        ):
            outcome = run_program(client, variables | wrong)
            assert not outcome.right, outcome.output
            assert error in outcome.output, outcome.output
        outcome = run_program(client, variables)
        assert outcome.right, outcome.output
    print(f"{name} {outcome.version}: {outcome.said}")


if __name__ == "__main__":
    main(*sys.argv[1:])
