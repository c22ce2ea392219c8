"""The `boreal` command."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import json
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, NoReturn

import click
import sdnotify

from deploy import VERSION, commit
from deploy.server import config as configuration
from deploy.server import logs
from deploy.server.data_directory import DEMO_PREFIX
from deploy.server.keys.fscrypt import EXIT_KEY
from deploy.server.node.exit_status import EXIT_AGAIN, EXIT_ERROR, exit_status
from deploy.server.node.process import keep_watchdog, prepare_process, tune_garbage_collection, unlock_data
from deploy.tools.cli import accounts, client_files, hosts, support
from deploy.tools.cli.access_keys import access_key
from deploy.tools.cli.auth import cert, token
from deploy.tools.cli.backup import backup, open_backup, restore
from deploy.tools.cli.branch import branch
from deploy.tools.cli.console import console
from deploy.tools.cli.debug import debug
from deploy.tools.cli.discovery import NODE_DIRECTORY, node_directory
from deploy.tools.cli.errors import (
    CommandError,
    errors_as_json,
    exit_on_sigterm,
    explain,
    print_error,
    report_errors,
)
from deploy.tools.cli.export import export
from deploy.tools.cli.fleet import fleet
from deploy.tools.cli.history import history
from deploy.tools.cli.import_command import import_database
from deploy.tools.cli.key import key as key_commands
from deploy.tools.cli.load import load
from deploy.tools.cli.mcp import mcp
from deploy.tools.cli.options import file_option, json_option, option
from deploy.tools.cli.recover import recover
from deploy.tools.cli.remembered import recall, remember
from deploy.tools.cli.restart import restart
from deploy.tools.cli.salvage import salvage
from deploy.tools.cli.sandbox import sandbox
from deploy.tools.cli.scrub import scrub
from deploy.tools.cli.serve import serve
from deploy.tools.cli.service import cluster, service
from deploy.tools.cli.sql import sql
from deploy.tools.cli.status import status as status_command
from deploy.tools.cli.status import stop as stop_command
from deploy.tools.cli.stream import stream
from deploy.tools.cli.undo import undo
from deploy.tools.cli.usage import bill, usage
from journal.errors import BorealError, CorruptData, NodeFatal, stop_log_level

if TYPE_CHECKING:
    from deploy.server.node.server import Node

KEY_RETRY_SECONDS = 10.0
Prepare = Callable[["Node"], Awaitable[str]]
"""Runs once the node has started, and returns the text to print after the ready line."""

SECTIONS = {
    "Run a node or a fleet": ("demo", "start", "serve", "status", "stop"),
    "Use a database": ("cluster", "sql", "stream", "load", "data", "mcp"),
    "Administer and test": ("fleet", "node", "auth", "service", "sandbox"),
}
"""The commands under each heading of the help."""

_MOVE = f"Only a fleet runs clusters now (`boreal serve --regions` starts one). See {configuration.MOVE_GUIDE}."
_REMOVED_COMMANDS = {
    "drain": "Use `boreal stop`, or `boreal fleet drain` to move the nodes off a fleet's host.",
    "hosts": "Use `boreal fleet`, or `boreal status --inventory`.",
    "cluster stop": "Use `boreal stop`.",
    "cluster status": "Use `boreal status`.",
    **{f"cluster {fault}": f"Use `boreal sandbox {fault}`." for fault in sandbox.commands},
    **dict.fromkeys(("sandbox start", "sandbox join", "node member", "node storage"), _MOVE),
}
"""Advice for the commands of 0.2.0 whose replacement is not a subcommand of the same name."""


class _Commands(click.Group):
    """The top-level commands, which the help lists by task."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each section, with summaries that are wrapped instead of cut off."""
        width = max(len(name) for names in SECTIONS.values() for name in names)
        for heading, names in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self.commands[name].get_short_help_str(120)) for name in names])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command as click does. Raise UsageError with the replacement of one that has been removed."""
        for name in (args[0], " ".join(args[:2])):
            if name in _REMOVED_COMMANDS and not ctx.resilient_parsing:
                ctx.fail(f"`boreal {name}` has been removed. {_REMOVED_COMMANDS[name]}")
        return super().resolve_command(ctx, args)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command, or None. Raise UsageError for the name of a subcommand, which click would not suggest."""
        if cmd_name not in self.commands and not ctx.resilient_parsing:
            for group in (*_GROUPS, sandbox, cluster, fleet, service):
                if cmd_name in group.commands:
                    ctx.fail(f"No such command '{cmd_name}'. Did you mean `boreal {group.name} {cmd_name}`?")
        return self.commands.get(cmd_name)


def _show_version(context: click.Context, _: click.Parameter, wanted: bool) -> None:
    """Print the version and exit. `click.version_option` would need the commit at the start of every command."""
    if wanted and not context.resilient_parsing:
        click.echo(f"boreal, version {VERSION} (commit {commit()})")
        context.exit()


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
def main() -> None:
    """Boreal: an active-active distributed SQL database that speaks the PostgreSQL protocol.

    To try it, run `boreal demo`.
    """


_pg_port = click.option(
    "--pg-port", type=int, metavar="N", help="Port of the PostgreSQL listener; 0 picks a free port [default: 5433]."
)
_http_port = click.option(
    "--http-port", type=int, metavar="N", help="Port of the HTTP listener; 0 picks a free port [default: 8433]."
)


@main.command()
@click.option("--data", "data_directory", metavar="DIR", help="Data directory [default: ./boreal-data].")
@click.option("--pg-host", metavar="ADDRESS", help="Address of the PostgreSQL listener [default: 127.0.0.1].")
@_pg_port
@_http_port
@click.option(
    "--profile",
    type=click.Choice(["postgres", "dsql", "dsql-strict"]),
    help="Behave like PostgreSQL, like Aurora DSQL, or like DSQL with its refusals and limits [default: postgres].",
)
@click.option("--processes", type=int, metavar="N", help="Number of processes that serve clients [default: 1].")
@click.option("--kms-key", metavar="URI", help="Encrypt the data directory with this AWS KMS, Vault or file key.")
@file_option("--config", "config_file", help="TOML configuration file.")
def start(**given: Any) -> None:
    """Start a node in the foreground.

    SIGTERM or Ctrl-C stops the node after its open transactions have finished. SIGHUP reloads certificates and access
    rules. Without --config and encryption, the data directory remembers these options for the next start.

    \b
    Exit status:
      0  stopped on request
      1  could not start; the message gives the reason
      2  the journal is damaged or cannot be written
      3  the storage view is damaged; the next start rebuilds it from the journal
      4  another failure; start the node again
      5  the KMS key is inaccessible; start the node again when it is back
    """
    options = recall(given, str(NODE_DIRECTORY))
    config = configuration.load(given["config_file"], os.environ, options | {"config_file": None})

    async def prepare(_: Node) -> str:
        if not config.encryption.kms_key:  # the next start could not read the file before it has unlocked the directory
            remember(options, Path(config.node.data_directory))
        return ""

    _serve(config, prepare)


@main.command()
@click.option(
    "--data",
    "data_directory",
    metavar="DIR",
    help="Data directory, which is kept [default: a temporary directory, which is removed at exit].",
)
@_pg_port
@_http_port
def demo(data_directory: str | None, **flags: Any) -> None:
    """Start a node with a sample shop, and print things to try.

    The node runs in the foreground until you press Ctrl-C.
    """
    from deploy.tools.cli.demo import load_shop, suggestions

    async def prepare(node: Node) -> str:
        # Closing the terminal must not leave the demo running.
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, os.kill, os.getpid(), signal.SIGTERM)
        directory, url = Path(node.config.node.data_directory), f"http://{node.config.ports.http_host}:{node.http_port}"
        await asyncio.to_thread(load_shop, directory)
        text = await asyncio.to_thread(suggestions, directory, url, node.replica.frontier.position)
        return f"\n{text}\nCtrl-C stops the node{'' if data_directory else ' and deletes its data'}."

    with contextlib.ExitStack() as stack:
        flags["data_directory"] = data_directory or stack.enter_context(TemporaryDirectory(prefix=DEMO_PREFIX))
        _serve(configuration.load(None, {"BOREAL_LOG_LEVEL": "warning", **os.environ}, flags), prepare)


def _serve(config: configuration.Config, prepare: Prepare | None = None) -> NoReturn:
    """Run a node in this process, and exit with its exit status."""
    prepare_process(config)
    _check_libraries()
    _unlock(config)
    if config.node.profile == "postgres" and os.path.exists(left := Path(config.node.data_directory, "dsql.env")):
        logs.logger.warning(
            "this directory last ran with a dsql profile, but the profile is now postgres, which by default trusts "
            "local clients and uses READ COMMITTED. Restart with --profile, or delete %s if this is intended",
            left,
        )
    import uvloop

    sys.exit(uvloop.run(_run(config, prepare)))


def _unlock(config: configuration.Config) -> None:
    """Unlock an encrypted data directory, or exit if its KMS key is inaccessible."""
    try:
        unlock_data(config)
    except BorealError as error:
        from deploy.server.keys.kms import KeyInaccessible

        if not isinstance(error, KeyInaccessible):
            raise
        print_error(error)
        if "NOTIFY_SOCKET" in os.environ:
            time.sleep(KEY_RETRY_SECONDS)  # systemd stops restarting a unit that fails five times in ten seconds
        sys.exit(EXIT_KEY)


def _check_libraries() -> None:
    """Check that RocksDB can be loaded. It needs libstdc++, which a minimal Debian installation lacks."""
    try:
        importlib.import_module("rocksdict")
    except ImportError as error:
        raise CommandError(
            f"could not load RocksDB: {error}", "On Debian and Ubuntu, run: apt-get install libstdc++6"
        ) from error


async def _run(config: configuration.Config, prepare: Prepare | None) -> int:
    """Run a node until it stops and return the exit status.

    The node is restarted in this process if it has received a base snapshot, or rebuilt its storage view.
    """
    while True:
        status = await _run_once(config, prepare)
        if status != EXIT_AGAIN:
            return status


async def _run_once(config: configuration.Config, prepare: Prepare | None) -> int:
    from deploy.server.data.table_scrub import ViewRebuilt
    from deploy.server.node.server import Node

    node = Node(config)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    # Without a handler SIGHUP would terminate the node, and systemd would treat that as a clean exit.
    loop.add_signal_handler(signal.SIGHUP, node.reload)
    starting, asked = loop.create_task(node.start()), loop.create_task(stop.wait())
    # Startup may wait for other members, but a stop request must not.
    await asyncio.wait({starting, asked}, return_when=asyncio.FIRST_COMPLETED)
    try:
        if not starting.done():
            starting.cancel()
        await starting
    except asyncio.CancelledError:
        return 0
    except (BorealError, OSError) as error:
        status = exit_status(error, is_member=config.node.is_member) if isinstance(error, NodeFatal) else EXIT_ERROR
        if status == EXIT_AGAIN:
            return status
        if config.logging.log_format == "json" or logs.goes_to_journal(os.environ, sys.stderr.fileno()):
            logs.logger.critical("could not start: %s", explain(error))  # a log collector needs the severity
        else:
            print_error(error)
        return status
    finally:
        asked.cancel()
    tune_garbage_collection()
    notifier = sdnotify.SystemdNotifier()
    try:
        message = _ready_message(config, node.pg_port, node.http_port, waiting_for=node.waiting_for)
        notifier.notify("READY=1")
        click.echo(message + (await prepare(node) if prepare else ""))
    except Exception:
        await node.stop()
        raise
    watchdog = loop.create_task(keep_watchdog(notifier))
    waits = {loop.create_task(stop.wait()), loop.create_task(node.stopped.wait())}
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    for task in (*waits, watchdog):
        task.cancel()
    if node.fatal is not None:
        status = exit_status(node.fatal, is_member=config.node.is_member)
        if isinstance(node.fatal, ViewRebuilt):
            try:
                await node.stop()
            except CorruptData as error:  # closing the old storage view may report its damage again
                logs.logger.warning("while restarting: %s", error)
            return 0 if stop.is_set() else status
        if status == EXIT_AGAIN:
            await node.abandon()
        else:
            logs.logger.log(stop_log_level(node.fatal), "the node stopped: %s", explain(node.fatal))
        return status
    notifier.notify("STOPPING=1")
    try:
        await node.stop()
    except NodeFatal as error:
        logs.logger.log(stop_log_level(error), "while stopping: %s", explain(error))
        return exit_status(error, is_member=config.node.is_member)
    return 0


def _ready_message(config: configuration.Config, pg_port: int, http_port: int, *, waiting_for: str = "") -> str:
    """Return what a node prints once it has started. For a dsql profile, also write its clients' variables."""
    state = f"Boreal is waiting for {waiting_for}" if waiting_for else "Boreal is ready"
    http = f"web console and HTTP on {config.ports.http_host}:{http_port}, data in {config.node.data_directory}"
    if not config.node.runs_sql:
        return f"{state}: {config.node.kind} {config.node.name}   ({http})"
    if config.node.profile != "postgres":
        from deploy.server.client_environment import publish_for_node

        variables = publish_for_node(config, pg_port, shows_secret=sys.stdout.isatty())
        return f"{state}: {config.endpoint_name} on {config.ports.pg_host}:{pg_port}   ({http})\n\n{variables}"
    return f"{state}: psql -h {config.ports.pg_host} -p {pg_port} -U postgres postgres   ({http})"


@click.command()
@option(
    "--data",
    "data_directory",
    metavar="DIR",
    help="Data directory of a stopped node or, with --cluster, of a running member.",
)
@click.option("--cluster", is_flag=True, help="Compare the replicas of each range in a running cluster.")
@click.option(
    "--backup", "address", metavar="TARGET", help="With --cluster: compare them with a replay of this backup."
)
@file_option("--key", help="Secret key for an encrypted backup.")
@click.option(
    "--tables",
    is_flag=True,
    help="With --cluster: also check indexes and constraints. This needs room for all tables in the data directory.",
)
@json_option
def verify(
    data_directory: str | None, cluster: bool, address: str | None, key: Path | None, tables: bool, as_json: bool
) -> None:
    """Check a stopped node or a running cluster for corruption.

    Verifies the journal, compares the storage view with a replay of the journal, and checks all indexes, constraints
    and row counts. The node must not be running. On a storage node, reads every range and checks its row counts.

    Exit status: 0 if all checks pass; 1 if a check fails (the output names it).
    """
    from deploy.server.data.verify import RangesReport, Report, is_storage_node, verify_directory, verify_storage_node
    from deploy.server.keys.directory import unlock_for_command

    if ((address or tables) and not cluster) or (key and not address):
        raise click.UsageError("--backup and --tables require --cluster, and --key requires --backup")
    report: Report | RangesReport
    with errors_as_json(as_json, {"ok": False}), exit_on_sigterm():
        directory = node_directory(data_directory)
        unlock_for_command(directory)
        if cluster:
            from deploy.server.backup.verify_cluster import verify_cluster

            target = open_backup(address, key=key).with_kms_keys().with_account_key(directory) if address else None
            report = verify_cluster(directory, target, checks_tables=tables, progress=partial(click.echo, err=True))
        elif is_storage_node(directory):
            report = verify_storage_node(directory)
        else:
            from deploy.server.backup.rebuild import fetch_base

            report = verify_directory(directory, fetch_base)
    click.echo(json.dumps(report.to_dict()) if as_json else f"directory: {directory}\n{report.to_text()}")
    sys.exit(0 if report.ok else 1)


_GROUPS = (
    click.Group(
        "data",
        [backup, branch, export, history, import_database, restore, salvage, scrub, undo, usage, verify],
        help="Back up, restore, import, export and check data, and show or undo its changes.",
    ),
    click.Group("node", [debug, recover], help="Diagnose a node, or open the files of a cluster's member."),
    click.Group("auth", [access_key, cert, key_commands, token], help="Manage credentials and encryption keys."),
)
for _command in (
    *_GROUPS,
    cluster,
    fleet,
    load,
    mcp,
    sandbox,
    serve,
    service,
    sql,
    status_command,
    stop_command,
    stream,
):
    main.add_command(_command)
for _each in (*hosts.COMMANDS, *accounts.COMMANDS, *client_files.COMMANDS, *support.COMMANDS, console, restart):
    fleet.add_command(_each)
service.add_command(bill)
report_errors(main)
