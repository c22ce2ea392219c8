"""The `boreal stream` command: a client of /v1/stream that resumes from its cursor on any region or node."""

from __future__ import annotations

import base64
import http.client
import itertools
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import Any
from urllib.parse import unquote, urlencode, urlsplit

import click
import msgspec

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import option
from deploy.tools.cli.sql import connection_options, find_target
from deploy.tools.cli.target import Target, variables_for

STALL_SECONDS = 5
"""How long a node may make no progress. It doubles with each round, because a large transaction can take longer."""
FAILURE_SECONDS_MAX = 600
RETRY_SECONDS = 0.5
_TEMPORARY_SQLSTATES = ("08", "53", "55000", "57P")


class _Line(msgspec.Struct):
    cursor: str = ""
    heartbeat: dict[str, Any] | None = None
    error: dict[str, Any] | None = None


class _Interrupted(Exception):
    """The stream has ended or stalled, but may continue here or elsewhere."""


@click.command()
@click.argument("names", nargs=-1, metavar="[CLUSTER|HTTP_URL...]")
@option("-t", "--tables", metavar="NAMES", help="Tables, separated by commas [default: all that the role can read].")
@option("--from", "start", default="now", metavar="POINT", help="A cursor, a position, a time, or `beginning`.")
@option("--snapshot", is_flag=True, help="Begin with the rows that the tables have.")
@option(
    "--format",
    "form",
    type=click.Choice(["transaction", "debezium", "dsql"]),
    default="transaction",
    help="Format of the lines.",
)
@connection_options
def stream(
    names: tuple[str, ...], tables: str | None, start: str, snapshot: bool, form: str, **connection: Any
) -> None:
    """Print committed changes (CDC) as lines of JSON, also across a failover.

    \b
      boreal stream shop --tables orders
      boreal stream https://mona@db1.example.com:8433 https://mona@db2.example.com:8433

    If a region or node fails or is cut off, the command continues on another, without a gap or a duplicate. It gives up
    after 10 minutes without progress. To resume later, pass the `cursor` of the last line to --from.

    The command finds a cluster or a local node as `boreal sql` does. For other nodes of one database, give the
    URLs of their HTTP ports. PGDATABASE, PGUSER, PGPASSWORD and PGSSLROOTCERT apply to those.
    """
    if names and all(name.startswith(("http://", "https://")) for name in names):
        sources = [_at_url(name, **connection) for name in names]
    else:
        places = find_target(names, **connection).places()
        # The next source is in another region, because the hosts of one are usually cut off together.
        rounds = itertools.zip_longest(*[target.hosts() for target in places.values()])
        sources = [(place, host) for hosts in rounds for place, host in zip(places, hosts, strict=True) if host]
    if not all(target.http_url for _, target in sources):
        raise CommandError(
            "found no cluster or running node whose HTTP port is known",
            "Run `boreal stream CLUSTER`, `boreal stream --data DIR` or `boreal stream http://HOST:8433`.",
        )
    query = {"from": start, "snapshot": str(snapshot).lower(), "format": form} | ({"tables": tables} if tables else {})
    for line in follow(sources, query):
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()


def _at_url(url: str, user: str | None, database: str | None, **others: object) -> tuple[str, Target]:
    try:
        parts = urlsplit(url)
        is_valid = parts.hostname and parts.port != 0 and not (parts.path.strip("/") or parts.query)
    except ValueError:
        is_valid = False
    if not is_valid or any(others.values()):
        raise click.UsageError(
            "write the URL as http://ROLE@HOST:PORT, and name only the database in addition, with -d"
        )
    place, host = parts.netloc.rpartition("@")[2], parts.hostname or ""
    target = Target(host, parts.port or (443 if parts.scheme == "https" else 80), http_url=f"{parts.scheme}://{place}")
    variables = variables_for(host)
    return place, replace(
        target,
        user=user or unquote(parts.username or "") or variables.get("user", target.user),
        password=unquote(parts.password or ""),
        database=database or variables.get("dbname", target.database),
        sslrootcert=variables.get("sslrootcert", ""),
    )


def follow(sources: list[tuple[str, Target]], query: dict[str, str]) -> Iterator[bytes]:
    """Yield each line with changes once, from whichever named source works. Raise CommandError if none does."""
    failures, has_begun, progressed_at = 0, False, time.monotonic()
    for place, target in itertools.cycle(sources):
        stall_seconds = min(STALL_SECONDS << failures // len(sources), FAILURE_SECONDS_MAX)
        previous, repeats = None, 0
        try:
            for text, line in _read(target, query, max(stall_seconds, target.connect_timeout)):
                if line.heartbeat is None:
                    yield text
                query, has_begun = query | {"from": line.cursor, "snapshot": "false"}, True
                if previous is None:
                    click.echo(f"Following {place} from {line.cursor}.", err=True)
                elif line != previous:
                    failures, repeats, progressed_at = 0, 0, time.monotonic()
                elif (repeats := repeats + 1) >= stall_seconds:  # A node that is cut off repeats its heartbeat.
                    raise _Interrupted("it makes no progress")
                previous = line
        except _Interrupted as error:
            failures += 1
            if time.monotonic() - progressed_at > FAILURE_SECONDS_MAX or (failures == len(sources) and not has_begun):
                hint = (
                    "Check the database with `boreal status`" + f", and resume with --from {query['from']}" * has_begun
                )
                raise CommandError(f"could not stream from {place}: {error}", f"{hint}.") from None
            if failures <= len(sources):
                click.echo(f"Leaving {place}: {error}.", err=True)
            time.sleep(RETRY_SECONDS)


def _read(target: Target, query: dict[str, str], timeout_seconds: float) -> Iterator[tuple[bytes, _Line]]:
    """Yield the complete lines of one response. It always ends with `_Interrupted`, or CommandError for a refusal."""
    from deploy.tools.cli.sql_client import verified_tls

    url = urlsplit(target.http_url)
    login = base64.b64encode(f"{target.user}:{target.find_password()}".encode()).decode()
    path = "/v1/stream?" + urlencode(query | {"database": target.database, "heartbeat": "1"})
    try:
        with closing(http.client.HTTPConnection(url.netloc)) as connection:
            address = target.hostaddr or url.hostname, url.port or target.port
            connection.sock = socket.create_connection(address, timeout_seconds)
            if url.scheme == "https":
                connection.sock = verified_tls(target).wrap_socket(connection.sock, server_hostname=url.hostname)
            connection.request("GET", path, headers={"Authorization": f"Basic {login}"})
            response = connection.getresponse()
            while (text := response.readline()).endswith(b"\n"):
                line = msgspec.json.decode(text, type=_Line)
                if line.error is not None:
                    message = f"{line.error.get('code')}: {line.error.get('message')}"
                    if message.startswith(_TEMPORARY_SQLSTATES):
                        raise _Interrupted(message)
                    raise CommandError(message, line.error.get("hint", "Check --tables, --from, -d and -U."))
                if not line.cursor:
                    break
                yield text, line
    except (OSError, http.client.HTTPException, msgspec.DecodeError) as error:
        raise _Interrupted(
            "the connection was lost" if isinstance(error, http.client.IncompleteRead) else error
        ) from error
    raise _Interrupted("the stream has ended" if response.status == 200 else f"HTTP status {response.status}")
