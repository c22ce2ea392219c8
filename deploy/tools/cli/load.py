"""The `boreal load` command. It hands over to `deploy.tools.load`, because gevent must patch a new process."""

from __future__ import annotations

import json
import os
import socket
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import option
from deploy.tools.cli.sql import connection_options, find_target
from deploy.tools.cli.target import Target


@click.command()
@click.argument("name", required=False, metavar="[CLUSTER|URL]")
@option(
    "--workload",
    type=click.Choice(["shop", "bank"]),
    default="shop",
    help="A shop with 70% reads, or transfers that compete for a few rows.",
)
@option("--users", type=click.IntRange(1, 1000), default=4, metavar="N", help="Connections in each region.")
@option("--seconds", type=click.IntRange(0), metavar="N", help="Duration; 0 is until Ctrl-C [default: 60; --web: 0].")
@option("--web", is_flag=True, help="Serve Locust's page, with charts and controls, on a free port of 127.0.0.1.")
@connection_options
def load(name: str | None, workload: str, users: int, seconds: int | None, web: bool, **connection: Any) -> None:
    """Run a Locust workload, and check that no acknowledged write is lost.

    \b
      boreal load shop
      boreal sandbox kill us-east-1      # in another terminal

    The command prints the throughput and latency of each region every second, or those of each host of a URL. It works
    in a new schema, boreal_load_…, which it drops if the final check passes. Its writes stay in the journal, and appear
    in change streams. It finds the database as `boreal sql` does. The profile dsql-strict refuses its tables.

    Exit status: 0 if every available region has all acknowledged writes; 1 otherwise.
    """
    if find_spec("locust") is None:
        raise CommandError(
            "`boreal load` needs Locust, which host packages, the container and `make install` omit",
            "Install Boreal with `pipx install .` on any machine, and give the command there the database's URL.",
        )
    from deploy.tools.cli.sql_client import Client

    target = find_target([] if name is None else [name], **connection)
    if target.find_places is None:
        Client(target).close()  # It explains a failure, and refuses a PostgreSQL server that the user has not named.
    places = {place: _parameters(each) for place, each in target.places().items()}
    if seconds is None:
        seconds = 0 if web else 60
    # The target has all of libpq's variables that apply. Any other could redirect the connections.
    environment = {variable: value for variable, value in os.environ.items() if not variable.startswith("PG")}
    environment["LOAD_ARGUMENTS"] = json.dumps([places, workload, users, seconds, web])
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(Path(__file__).parents[3]), os.getenv("PYTHONPATH")]))
    os.execve(sys.executable, [sys.executable, "-P", "-m", "deploy.tools.load"], environment)


def _parameters(target: Target) -> dict[str, str]:
    found = {"application_name": "boreal load", **target.libpq_parameters()}
    if "hostaddr" in found:  # libpq takes only numeric addresses here
        addresses = [each and str(min(socket.getaddrinfo(each, 0))[4][0]) for each in found["hostaddr"].split(",")]
        found["hostaddr"] = ",".join(addresses)
    return found | {"user": target.user, "dbname": target.database, "password": target.find_password()}
