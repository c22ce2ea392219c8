"""The `boreal node debug bundle` command."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import click

from deploy.server.config import Config, ConfigError, load
from deploy.tools.cli.discovery import node_directory
from deploy.tools.cli.errors import describe
from deploy.tools.cli.options import file_option, option
from journal.system import require_linux

INSTALLED = Path("/etc/boreal/boreal.toml")
INSTALLED_DATA = "/var/lib/boreal"
_STANDARD_OUTPUT = Path("-")


@click.group()
def debug() -> None:
    """Troubleshoot a node."""


@debug.command("bundle")
@file_option("-o", "--output", help="Output file, or - for standard output [default: boreal-debug-NODE-TIME.tar.gz].")
@option("--data", metavar="DIR", help="Data directory of the node [default: from its configuration].")
@file_option(
    "--config", "config_file", help=f"The node's TOML configuration file [default: {INSTALLED}, if it exists]."
)
@file_option(
    "--log",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="The node's log file [default: the file that the node logs to, or the systemd journal].",
)
@option("--unit", default="boreal.service", help="systemd unit whose log is read if the node is not running.")
@option("--lines", type=click.IntRange(1, 50_000), default=5000, help="Number of log lines to include.")
def bundle(
    output: Path | None, data: str | None, config_file: Path | None, log: Path | None, unit: str, lines: int
) -> None:
    """Collect a node's diagnostics in one tarball.

    The tarball contains the node's status, metrics, log and current stack traces, and information about its disk and
    host. It contains no rows, statements, passwords, keys or tokens, but does contain the names of tables, roles and
    hosts.

    Run this on the node's host, as root or as the user that runs the node. It also works if the node has stopped or
    hangs. Parts that cannot be collected are skipped and listed.
    """
    require_linux("`boreal node debug bundle`")
    from deploy.server.debug.bundle import summary, take, write
    from deploy.server.debug.collectors import Subject

    config, error = _settings(config_file, data)
    if error:
        click.echo(f"warning: {error}; continuing with the default settings", err=True)
    parts = []
    for part in take(Subject(config, unit, log, lines), error):
        click.echo(summary([part]), err=True)
        parts.append(part)
    folder = f"boreal-debug-{config.node.name}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    if output == _STANDARD_OUTPUT:
        write(sys.stdout.buffer, folder, parts)
        return
    path = output or Path(f"{folder}.tar.gz")
    with open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        write(file, folder, parts)
    click.echo(f"written: {path}, {path.stat().st_size:,} bytes")


def _settings(file: Path | None, data: str | None) -> tuple[Config, str]:
    """Return (configuration, error message).

    If the settings are invalid, the configuration has only defaults and the data directory. Otherwise the message is
    empty.
    """
    if file is None and data is None and INSTALLED.exists():
        file = INSTALLED
    elif file is None and data is None and "BOREAL_DATA_DIRECTORY" not in os.environ:
        data = str(node_directory(None))
    try:
        return load(file, os.environ, {"data_directory": data}), ""
    except ConfigError as error:
        return Config.of(data_directory=data or INSTALLED_DATA), describe(error)
