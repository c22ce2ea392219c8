"""The `boreal sql` command."""

from __future__ import annotations

import dataclasses
import itertools
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import click

from deploy.tools.cli import discovery
from deploy.tools.cli.discovery import Target
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import directory_option

_BACKSLASH_MESSAGE = "psql's backslash commands are not supported"
_BACKSLASH_HINT = "Use psql for them. To list the tables, run: TABLE pg_tables;"
_CONNECTION_OPTIONS = (
    click.option("-d", "--database", metavar="NAME", help="Database to connect to [default: postgres]."),
    click.option("-h", "--host", metavar="ADDRESS", help="Host of the node [default with --port: 127.0.0.1]."),
    click.option("-p", "--port", type=click.IntRange(1, 65535), metavar="N", help="Port [default with --host: 5433]."),
    click.option("-U", "--user", metavar="ROLE", help="Role to connect as [default: postgres]."),
    directory_option("--data", help="Directory of a running node or local cluster."),
    click.option("--node", metavar="NAME", help="Node of the local cluster [default: any node that is ready]."),
    directory_option("--socket", help="Directory of the node's Unix socket."),
)

Command = TypeVar("Command", bound=Callable[..., None])


def connection_options(command: Command) -> Command:
    """Add the options that `find_target` takes to a command."""
    for option in reversed(_CONNECTION_OPTIONS):
        command = option(command)
    return command


def find_target(
    urls: Sequence[str],
    database: str | None,
    host: str | None,
    port: int | None,
    user: str | None,
    data: Path | None,
    node: str | None,
    socket: Path | None,
) -> Target:
    """Return the node, database and role that the URL arguments and the options name. Raise UsageError on a clash."""
    has_address = host is not None or port is not None
    if len(urls) + has_address + (socket is not None) + (data is not None or node is not None) > 1:
        raise click.UsageError(
            "name the node in only one way: a URL, --host and --port, --socket, or --data and --node"
        )
    if urls:
        target = discovery.from_url(urls[0])
    elif has_address:
        target = discovery.at_host(host or discovery.Target.host)
    elif socket is not None:
        target = discovery.at_socket(socket)
    elif data is not None:
        target = discovery.in_directory(data, node)
    else:
        target = (discovery.from_environment() if node is None else None) or discovery.local(node)
    return dataclasses.replace(
        target, port=port or target.port, user=user or target.user, database=database or target.database
    )


@click.command()
@click.argument("arguments", nargs=-1, metavar="[URL] [SQL]")
@click.option("-c", "--command", "commands", multiple=True, metavar="SQL", help="SQL to run; may be repeated.")
@connection_options
@click.option("--plain", is_flag=True, help="Print only rows, with tab-separated values.")
def sql(arguments: tuple[str, ...], commands: tuple[str, ...], plain: bool, **connection: Any) -> None:
    """Run SQL on a node, without needing psql.

    \b
      boreal sql -c "SELECT now()"
      boreal sql -d shop < schema.sql
      boreal sql postgresql://mona@db.example.com:5433/shop -c "TABLE orders"

    Without a URL, --host, --port, --data or --socket, the command uses the cluster whose variables `boreal service env`
    has set, or else the node that is installed on this host, or else the one that runs in ./boreal-data or
    ./boreal-cluster, or else the one on port 5433. A password comes from the URL or from PGPASSWORD. For a host name
    with `.dsql.` in it, libpq's other variables, such as PGHOSTADDR, also apply.

    The statements of one -c form one transaction. Without -c, statements are read from standard input and run one at a
    time. The first error ends the command, unless the input is a terminal.

    Exit status: 0 if all statements succeeded; 1 otherwise.
    """
    urls = [each for each in arguments if each.startswith(("postgresql://", "postgres://"))]
    texts = [each for each in arguments if each not in urls]
    if len(texts) > (0 if commands else 1):
        raise click.UsageError("put the SQL in quotes after -c, the database after -d, and postgresql:// before a URL")
    run_statements(find_target(urls, **connection), commands or texts, plain)


def run_statements(target: Target, given: Sequence[str], plain: bool) -> NoReturn:
    """Run the given SQL, or else that on standard input, print the results, and exit with status 0 or 1."""
    from deploy.tools.cli.sql_client import PrintingClient
    from deploy.tools.sql_scripts import statements

    is_interactive = not given and sys.stdin.isatty()
    has_failed = False
    with PrintingClient(target, is_plain=plain) as client:
        lines = _typed_lines(target.database) if is_interactive else (line.decode() for line in sys.stdin.buffer)
        for text in given or statements(lines):
            if not is_interactive and text.lstrip().startswith("\\"):
                raise CommandError(_BACKSLASH_MESSAGE, _BACKSLASH_HINT)
            copy_data = itertools.takewhile(lambda line: line.rstrip(b"\r\n") != b"\\.", sys.stdin.buffer)
            has_failed |= not client.execute(text, sys.stdin.buffer if given else copy_data)
            if has_failed and not is_interactive:
                break
    sys.exit(1 if has_failed else 0)


def _typed_lines(database: str) -> Iterator[str]:
    """Prompt for lines until the user quits."""
    click.echo("End each statement with a semicolon. Ctrl-D quits.")
    while True:
        try:
            line = input(f"{database}=> ")
        except EOFError:
            click.echo()
            return
        if line.strip() == "\\q":
            return
        if line.startswith("\\"):
            click.echo(f"{_BACKSLASH_MESSAGE}. {_BACKSLASH_HINT}", err=True)
        else:
            yield f"{line}\n"
