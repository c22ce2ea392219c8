"""`boreal debug bundle`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.cli.cluster import Failing

if TYPE_CHECKING:
    from deploy.config import Config

INSTALLED = Path("/etc/boreal/boreal.toml")
INSTALLED_DATA = "/var/lib/boreal"
_STANDARD_OUTPUT = Path("-")


@click.group(cls=Failing)
def debug() -> None:
    """Find out what is wrong with a node."""


@debug.command("bundle")
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Where it goes; -: to the standard output [default: boreal-debug-NODE-TIME.tar.gz].",
)
@click.option("--data", metavar="DIR", help="Data directory of the node [default: what its settings say].")
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help=f"The node's TOML file with settings [default: {INSTALLED}, if there is one].",
)
@click.option(
    "--log",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    help="The node's log [default: where it writes to, or the journal of systemd].",
)
@click.option(
    "--unit", default="boreal.service", show_default=True, help="The unit of a node that does not run, for its log."
)
@click.option("--lines", type=click.IntRange(1, 50_000), default=5000, show_default=True, help="How many of its log.")
def bundle(
    output: Path | None, data: str | None, config_file: Path | None, log: Path | None, unit: str, lines: int
) -> None:
    """Collect in one file what somebody needs to know who helps: status, metrics, log, what the node does at this moment, its disk and host.

    Run it on the node's host, as root or as the user who runs the node; it also works if the node has ended, or hangs. What cannot be had is left out, and named. No rows,
    statements, passwords, keys or tokens are in it; names of tables, roles and hosts are."""
    from deploy.debug.bundle import summary, take, write
    from deploy.debug.collectors import Subject

    config, error = _settings(config_file, data)
    if error:
        click.echo(f"boreal: {error}", err=True)
    parts = []
    for part in take(Subject(config, unit, log, lines), error):
        click.echo(summary([part]), err=True)
        parts.append(part)
    folder = f"boreal-debug-{config.name}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    if output == _STANDARD_OUTPUT:
        write(sys.stdout.buffer, folder, parts)
        return
    path = output or Path(f"{folder}.tar.gz")
    with open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        write(file, folder, parts)
    click.echo(f"written: {path}, {path.stat().st_size:,} bytes")


def _settings(file: Path | None, data: str | None) -> tuple[Config, str]:
    """The node's, and what is wrong with them; then those by which its directory is found."""
    from deploy.config import Config, ConfigError, load

    if file is None and data is None and INSTALLED.exists():
        file = INSTALLED
    try:
        return load(file, os.environ, {"data_directory": data}), ""
    except ConfigError as error:
        return Config(data_directory=data or INSTALLED_DATA), str(error)
