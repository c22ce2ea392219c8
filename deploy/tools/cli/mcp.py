"""The `boreal mcp` command. It turns its options into a way to connect; the server is in `deploy.tools.mcp`."""

from __future__ import annotations

import dataclasses
import importlib.util
import os
import socket
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from deploy.tools.cli import discovery
from deploy.tools.cli.access_keys import key_from_environment
from deploy.tools.cli.errors import CommandError, NumberRange, describe
from deploy.tools.cli.options import directory_option, file_option, option, seconds_option
from deploy.tools.cli.sql import is_cluster_name
from deploy.tools.cli.target import Target, from_parameters, parse_url
from journal.errors import EXTRAS_HINT

if TYPE_CHECKING:
    from deploy.tools.mcp.database import Connect

TOKEN_VARIABLE = "MCP_BEARER_TOKEN"  # a node would take a name that starts with BOREAL_ for an unknown setting
TOKEN_CHARACTERS_MIN = 16


@click.command()
@click.argument("dsn", required=False)
@click.option("--allow-writes", is_flag=True, help="Offer the tool `execute`, and let `undo` commit.")
@directory_option("--branch-from", help="Offer the tool `try_migration`. DIR is the data directory of DSN's database.")
@option(
    "--label",
    default="agent",
    metavar="NAME",
    help="Stored with every transaction that the tools commit, so that its changes can be found.",
)
@seconds_option(
    "--timeout",
    "timeout_seconds",
    type=NumberRange(0, 3600, min_open=True),
    default=30,
    help="Time limit of one tool call.",
)
@click.option("--iam", is_flag=True, help="Log in with IAM tokens, signed with the access key in AWS's variables.")
@click.option(
    "--http",
    "port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Serve Streamable HTTP instead of standard input and output; 0 picks a free port.",
)
@option("--host", default="127.0.0.1", metavar="ADDRESS", help="With --http: the address.")
@click.option(
    "--allow-host",
    "host_names",
    multiple=True,
    metavar="NAME",
    help="With --http: a name other than localhost under which clients reach the server; may be repeated.",
)
@file_option(
    "--token-file",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help=f"With --http: the bearer tokens, one per line [default: ${TOKEN_VARIABLE}].",
)
def mcp(
    dsn: str | None,
    allow_writes: bool,
    branch_from: Path | None,
    label: str,
    timeout_seconds: float,
    iam: bool,
    port: int | None,
    host: str,
    host_names: tuple[str, ...],
    token_file: Path | None,
) -> None:
    """Serve a database to AI agents over the Model Context Protocol.

    \b
      boreal mcp postgresql://agent@db.example.com:5433/shop
      MCP_BEARER_TOKEN=... boreal mcp --http 8000 --allow-writes

    DSN is a postgresql:// URL or a cluster's name. Without it, the command finds the database as `boreal sql` does, or
    with --iam uses PGHOST and the variables in dsql.env. A password comes from the URL or from PGPASSWORD.

    Without --allow-writes, the node itself keeps the agent from changing anything.
    """
    for name, flag in (("host", "--host"), ("host_names", "--allow-host"), ("token_file", "--token-file")):
        if port is None and click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{flag} requires --http")
    tokens = [] if port is None else _tokens(token_file)
    find = _finder(dsn, iam)
    if importlib.util.find_spec("mcp") is None:
        raise CommandError("`boreal mcp` needs the package mcp", EXTRAS_HINT)
    from deploy.tools.cli.sql_client import Client
    from deploy.tools.mcp import server
    from deploy.tools.mcp.database import APPLICATION, Call, Database, Failure, ModeNotEnforced

    def connect(parameters: Mapping[str, str]) -> Client:
        return Client(find(), application=APPLICATION, parameters=parameters)

    branch = None if branch_from is None else partial(disposable_branch, branch_from)
    database = Database(connect, allow_writes, label, timeout_seconds, branch)
    try:
        with Call(database).session():
            pass
    except ModeNotEnforced as failure:
        raise CommandError("the server has no read-only mode", str(failure)) from None
    except Failure as failure:  # an editor starts this command once, and may do so before the node runs
        click.echo(f"Warning: {failure} ({failure.facts.get('message')})", err=True)
    if port is None:
        try:
            server.build(database).run("stdio")
        except* BrokenPipeError:
            pass  # The client has gone, which ends the session like the end of its input.
        return
    family, shown = (socket.AF_INET6, f"[{host}]") if ":" in host else (socket.AF_INET, host)
    try:
        listener = socket.create_server((host, port), family=family)
    except OSError as error:
        raise CommandError(
            f"could not listen on {shown}:{port}: {describe(error)}", "Change --http or --host."
        ) from None
    click.echo(f"serving MCP at http://{shown}:{listener.getsockname()[1]}/mcp")
    server.serve_http(server.build(database), listener, tokens, [shown, *host_names])


@contextmanager
def disposable_branch(source: Path, role: str, database: str, profile: str) -> Iterator[Connect]:
    """Run a temporary branch of `source`, and yield a function that logs in to it. Raise Failure if it cannot start."""
    from boreal.testing import Node, NodeError
    from deploy.tools.cli.sql_client import Client
    from deploy.tools.mcp.database import APPLICATION, Failure

    with tempfile.NamedTemporaryFile("w", buffering=1) as rules:
        rules.write("local all all trust\n")  # only through the socket, which is in a private directory
        node = Node(branch_from=source, profile=profile, hba_file=rules.name, disposable=True)
        try:
            with node:
                target = Target(str(node.data_directory), node.initial_database.port, role, database)
                yield lambda parameters: Client(target, application=APPLICATION, parameters=parameters)
        except NodeError as error:
            click.echo(f"Error: {error}", err=True)  # the node's log is not for the agent
            raise Failure("The branch could not be started. The log of `boreal mcp` has the reason.") from None


def _tokens(file: Path | None) -> list[str]:
    tokens = (os.environ.get(TOKEN_VARIABLE, "") if file is None else file.read_text()).split()
    if not tokens or min(map(len, tokens)) < TOKEN_CHARACTERS_MIN:
        raise CommandError(
            f"--http needs bearer tokens of at least {TOKEN_CHARACTERS_MIN} characters",
            f"Make one with `openssl rand -hex 32`, and put it in {TOKEN_VARIABLE} or in the file for --token-file.",
        )
    return tokens


def _finder(dsn: str | None, iam: bool) -> Callable[[], Target]:
    """Return a function that gives the target of the next connection. A local node can move, and tokens expire."""
    from deploy.control.service.client import region_of
    from frontend.wire.auth.iam import action_for
    from frontend.wire.auth.sigv4 import create_token

    variable = os.environ.get
    if iam and dsn is None:
        if not variable("PGHOST"):
            raise click.UsageError("--iam requires a DSN or PGHOST")
        place = f"{variable('PGUSER', 'admin')}@{variable('PGHOST')}:{variable('PGPORT', '5432')}"
        dsn = f"postgresql://{place}/{variable('PGDATABASE', '')}?sslmode={variable('PGSSLMODE', 'verify-full')}"
    if dsn is None:
        return discovery.without_options
    if is_cluster_name(dsn) and not iam:
        return partial(discovery.in_fleet, dsn, None)
    if not dsn.startswith(("postgresql://", "postgres://")):
        raise click.UsageError("write DSN as postgresql://ROLE@HOST:PORT/DATABASE")
    target = from_parameters(parse_url(dsn))
    if not iam:
        return lambda: target
    key, ca_file = key_from_environment(), variable("PGSSLROOTCERT", "")
    region = region_of(target.host) or variable("AWS_REGION") or variable("AWS_DEFAULT_REGION") or "us-east-1"
    return lambda: dataclasses.replace(
        target,
        hostaddr=variable("PGHOSTADDR", "") if variable("PGHOST") == target.host else "",
        password=create_token(*key, region, target.host, action_for(target.user), 60),
        sslmode="verify-full" if target.sslmode == "prefer" else target.sslmode,  # a token is sent as it is
        sslrootcert=target.sslrootcert or ("" if ca_file == "system" else ca_file),
    )
