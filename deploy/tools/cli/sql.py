"""The `boreal sql` command."""

from __future__ import annotations

import dataclasses
import itertools
import re
import sys
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, BinaryIO, NoReturn

import click

from deploy.tools.cli import discovery
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import cluster_option, directory_option
from deploy.tools.cli.target import Target, from_parameters, parse_url, warn_of_ignored_variables

_BACKSLASH_MESSAGE = "backslash commands work only in the interactive shell"
_BACKSLASH_HINT = "Run the command in a terminal without SQL, or use psql."
_ONE_WORD_STATEMENTS = ("abort", "analyze", "begin", "checkpoint", "commit", "end", "rollback", "select", "vacuum")
_CONNECTION_OPTIONS = (
    cluster_option,
    click.option("--region", metavar="NAME", help="Use only this region of the cluster [default: any that works]."),
    click.option("-d", "--database", metavar="NAME", help="Database to connect to [default: postgres]."),
    click.option("-h", "--host", metavar="ADDRESS", help="Host of the node [default with --port: 127.0.0.1]."),
    click.option("-p", "--port", type=click.IntRange(1, 65535), metavar="N", help="Port [default with --host: 5433]."),
    click.option("-U", "--user", metavar="ROLE", help="Role to connect as [default: postgres]."),
    directory_option("--data", help="Directory of a running node or fleet."),
    directory_option("--socket", help="Directory of the node's Unix socket."),
)


def connection_options[Command: Callable[..., None]](command: Command) -> Command:
    """Add the options that `find_target` takes to a command."""
    for option in reversed(_CONNECTION_OPTIONS):
        command = option(command)
    return command


def is_cluster_name(argument: str) -> bool:
    """Check whether an argument has the form of a cluster's name or ID, and not that of a URL."""
    return re.fullmatch(r"\w[\w-]*", argument) is not None


def find_target(
    urls: Sequence[str],
    database: str | None,
    host: str | None,
    port: int | None,
    user: str | None,
    data: Path | None,
    socket: Path | None,
    cluster: str | None = None,
    region: str | None = None,
    *,
    is_dsql_only: bool = False,
) -> Target:
    """Return the node, database and role that the URL arguments and the options name. Raise UsageError on a clash.

    Args:
        urls: At most one URL, or the name of a fleet's cluster.
        is_dsql_only: Apply libpq's variables only to a DSQL endpoint, because they may describe another server.
    """
    has_address = host is not None or port is not None
    if cluster is None and urls and is_cluster_name(urls[0]):
        cluster, *urls = urls
    if cluster is not None:
        if urls or has_address or socket:
            raise click.UsageError(
                f"cluster {cluster} excludes a URL, --host, --port or --socket, and another name; use --region"
            )
        if not is_dsql_only:
            warn_of_ignored_variables("a cluster is named")
        found = dataclasses.replace(discovery.in_fleet(cluster, data, user), database=database or Target.database)
        return found if region is None else _in_region(found, cluster, region)

    # Without a cluster, the options name one node. With a cluster, --data only said where to find the fleet.
    if region is not None:
        raise click.UsageError("--region requires the name of a cluster; `boreal cluster list` shows them")
    if len(urls) + has_address + (socket is not None) + (data is not None) > 1:
        raise click.UsageError("name the node in only one way: a URL, --host and --port, --socket, or --data")
    if (socket or data) and not is_dsql_only:
        warn_of_ignored_variables("an option names the node")

    # libpq's variables complete a URL or an address. They are ignored for a socket or a directory.
    if urls or has_address:
        address = {name: str(value) for name, value in (("host", host), ("port", port)) if value is not None}
        target = from_parameters(parse_url(urls[0]) if urls else address, is_dsql_only=is_dsql_only)
    elif socket is not None:
        target = discovery.at_socket(socket)
    elif data is not None:
        target = discovery.in_directory(data)
    else:
        target = discovery.without_options(is_dsql_only=is_dsql_only)
    return dataclasses.replace(target, user=user or target.user, database=database or target.database)


def _in_region(found: Target, cluster: str, region: str) -> Target:
    """Narrow the target of a cluster to one of its regions. Raise CommandError if it is not there."""
    if region not in (places := found.places()):
        raise CommandError(f"cluster {cluster} is not in {region}", f"Use --region {' or '.join(places)}.")
    return dataclasses.replace(places[region], find_places=lambda target: {region: target})


@click.command()
@click.argument("arguments", nargs=-1, metavar="[CLUSTER|URL] [SQL]")
@click.option("-c", "--command", "commands", multiple=True, metavar="SQL", help="SQL to run; may be repeated.")
@click.option("-f", "--file", "script", type=click.File("rb"), metavar="FILE", help="File of SQL statements to run.")
@connection_options
@click.option("--csv", "is_csv", is_flag=True, help="Print results as CSV, with a header.")
@click.option("--plain", is_flag=True, help="Print only rows, with tab-separated values.")
def sql(
    arguments: tuple[str, ...],
    commands: tuple[str, ...],
    script: BinaryIO | None,
    is_csv: bool,
    plain: bool,
    **connection: Any,
) -> None:
    """Run SQL on a node or a fleet's cluster, without needing psql.

    \b
      boreal sql shop
      boreal sql -c "SELECT now()"
      boreal sql -d shop -f schema.sql
      boreal sql postgresql://mona@db.example.com:5433/shop -c "TABLE orders"

    Without a cluster, a URL, --host, --port, --data or --socket, the command uses the node that PGHOST and PGPORT name,
    or else the one that `boreal status` finds. libpq's other variables apply too, except with a cluster, --data
    and --socket. Those of a dsql.env apply only to DSQL endpoints. A password comes from the URL, PGPASSWORD or
    ~/.pgpass. Several hosts are tried in order.

    The statements of one -c form one transaction. Those of a file or of standard input run one at a time. The first
    error ends the command.

    In a terminal and without SQL, the command starts a shell (pgcli) with history, completion and backslash commands.
    Its settings and history are in ~/.config/boreal.

    Exit status: 0 if all statements succeeded; 1 otherwise.
    """
    urls = [each for each in arguments if each.startswith(("postgresql://", "postgres://"))]
    texts = [each for each in arguments if each not in urls]
    is_named = urls or any(connection[name] for name in ("host", "port", "socket", *(() if commands else ("cluster",))))
    if texts and not is_named and is_cluster_name(texts[0]) and texts[0].lower() not in _ONE_WORD_STATEMENTS:
        urls.append(texts.pop(0))
    if len(texts) > (0 if commands else 1):
        raise click.UsageError("put the SQL in quotes after -c, the database after -d, and postgresql:// before a URL")
    if (script and (commands or texts)) or (is_csv and plain):
        raise click.UsageError("use either -c or -f, and either --csv or --plain")
    run_statements(find_target(urls, **connection), commands or texts, plain, script=script, is_csv=is_csv)


def run_statements(
    target: Target, given: Sequence[str], plain: bool, *, script: BinaryIO | None = None, is_csv: bool = False
) -> NoReturn:
    """Run the given SQL, or else a script, standard input or the shell, and exit with status 0 or 1."""
    from deploy.tools.cli.sql_client import PrintingClient
    from deploy.tools.sql_scripts import statements

    if not (given or script or plain or is_csv) and sys.stdin.isatty() and sys.stdout.isatty():
        if find_spec("pgcli") is None:
            raise CommandError(
                "the interactive shell needs pgcli, which host packages, the container and `make install` omit",
                "Give the SQL with -c or -f, or type it after --plain. For a shell, use psql, or `pipx install .`.",
            )
        from deploy.tools.cli.shell import run_shell

        run_shell(target)
        sys.exit(0)
    source = script or sys.stdin.buffer
    with PrintingClient(target, is_plain=plain, is_csv=is_csv) as client:
        for text in given or statements(line.decode() for line in source):
            if text.lstrip().startswith("\\"):
                raise CommandError(_BACKSLASH_MESSAGE, _BACKSLASH_HINT)
            copy_data = itertools.takewhile(lambda line: line.rstrip(b"\r\n") != b"\\.", source)
            if not client.execute(text, source if given else copy_data):
                sys.exit(1)
    sys.exit(0)
