"""The `boreal sandbox` commands, which inject faults into the fleet of `boreal serve --regions`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.tools.cli.discovery import FLEET_DIRECTORY
from deploy.tools.cli.options import directory_option

if TYPE_CHECKING:
    from deploy.control.fleet.local import LocalFleet

_data = directory_option("--data", default=f"./{FLEET_DIRECTORY}", help="Directory of the fleet.")
_names = click.argument("names", nargs=-1, required=True, metavar="NAME...")


def _open(data: Path) -> LocalFleet:
    from deploy.control.fleet.local import LocalFleet

    return LocalFleet(data)


def _each(names: tuple[str, ...], act: Callable[[str], None], done: str) -> None:
    for name in names:
        act(name)
        click.echo(f"{name} {done}")


@click.group()
def sandbox() -> None:
    """Inject faults into a fleet on this machine.

    Start the fleet with `boreal serve --regions`. Each NAME is one of its regions or zones.
    """


@sandbox.command()
@_names
@_data
def kill(names: tuple[str, ...], data: Path) -> None:
    """Kill regions or zones with SIGKILL, as in a crash."""
    fleet = _open(data)
    _each(fleet.resolve(names), fleet.kill, "was killed")


@sandbox.command()
@click.argument("names", nargs=-1, metavar="[NAME]...")
@_data
def revive(names: tuple[str, ...], data: Path) -> None:
    """Restart stopped regions or zones, and wait for them.

    Without a name, the command restarts all stopped hosts.
    """
    fleet = _open(data)
    names = names or fleet.stopped()
    if not names:
        click.echo("all hosts are already running; `boreal sandbox heal` ends a partition")
        return
    _each(names, fleet.start, "is starting")
    fleet.wait_until_ready(names)
    click.echo(f"ready: {', '.join(names)}")


@sandbox.command()
@_names
@click.option("--one-way", is_flag=True, help="Drop only the messages that these hosts send.")
@click.option("--deaf", is_flag=True, help="Drop only the messages sent to these hosts.")
@_data
def partition(names: tuple[str, ...], one_way: bool, deaf: bool, data: Path) -> None:
    """Partition the named regions or zones from all others."""
    if one_way and deaf:
        raise click.UsageError("--one-way and --deaf cannot be combined; omit both to drop messages in both directions")
    fleet = _open(data)
    if deaf:
        fleet.drop_inbound(names)
    else:
        fleet.partition(names, one_way=one_way)
    click.echo(f"cut off: {', '.join(names)}")


@sandbox.command()
@_names
@click.option("--by", required=True, metavar="DURATION", help="Offset from the machine's clock, such as 250ms or -5s.")
@_data
def skew(names: tuple[str, ...], by: str, data: Path) -> None:
    """Skew the clocks of the nodes in regions or zones."""
    from deploy.server.sandbox.durations import parse_duration_us

    skew_us, fleet = parse_duration_us(by), _open(data)
    direction = "behind" if skew_us < 0 else "ahead"
    _each(fleet.resolve(names), partial(fleet.skew, skew_us=skew_us), f"is {abs(skew_us) / 1000:g} ms {direction}")


@sandbox.command("slow-disk")
@_names
@click.option("--by", required=True, metavar="DURATION", help="Latency to add to every fsync.")
@_data
def slow_disk(names: tuple[str, ...], by: str, data: Path) -> None:
    """Add fsync latency to the journals in regions or zones."""
    from deploy.server.sandbox.durations import parse_duration_us

    delay_ms = parse_duration_us(by) / 1000
    if not 0 <= delay_ms <= 60_000:
        raise click.BadParameter("must be between 0 and 60s", param_hint="--by")
    fleet = _open(data)
    done = f"has {delay_ms:g} ms of added fsync latency"
    _each(fleet.resolve(names), partial(fleet.slow_disk, delay_ms=delay_ms), done)


@sandbox.command()
@_data
def heal(data: Path) -> None:
    """Clear all partitions, disk latency and clock skew. Network delays remain."""
    _open(data).heal()
    click.echo("all partitions, disk faults and clock skew were cleared")
