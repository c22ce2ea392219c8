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
    from deploy.control.fleet.local import Ends, LocalFleet

_data = directory_option("--data", default=f"./{FLEET_DIRECTORY}", help="Directory of the fleet.")
_names = click.argument("names", nargs=-1, required=True, metavar="NAME...")
_from = click.option(
    "--from", "others", multiple=True, metavar="NAME", help="Affect only the links to this region or zone. Repeatable."
)
DURATION_MS_MAX = 60_000


def _open(data: Path) -> LocalFleet:
    from deploy.control.fleet.local import LocalFleet

    return LocalFleet(data)


def _each(names: tuple[str, ...], act: Callable[[str], None], done: str) -> None:
    for name in names:
        act(name)
        click.echo(f"{name} {done}")


def _parse_ms(text: str, option: str) -> float:
    from deploy.server.sandbox.durations import parse_duration_us

    duration_ms = parse_duration_us(text) / 1000
    if not 0 <= duration_ms <= DURATION_MS_MAX:
        raise click.BadParameter(f"must be between 0 and {DURATION_MS_MAX // 1000}s", param_hint=option)
    return duration_ms


def _links(fleet: LocalFleet, names: tuple[str, ...], others: tuple[str, ...], one_way: bool, deaf: bool) -> list[Ends]:
    if one_way and deaf:
        raise click.UsageError("--one-way and --deaf cannot be combined; omit both to affect both directions")
    return fleet.links(names, others, outward=not deaf, inward=not one_way)


def _describe(names: tuple[str, ...], others: tuple[str, ...]) -> str:
    return " from ".join(", ".join(each) for each in (names, others) if each)


@click.group()
def sandbox() -> None:
    """Inject faults into a fleet on this machine.

    Start the fleet with `boreal serve --regions`. Each NAME is one of its regions or zones. Faults can overlap, and
    last until `heal`, or for a killed host until `revive`.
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
        click.echo("all hosts are already running; `boreal sandbox heal` ends the other faults")
        return
    _each(names, fleet.start, "is starting")
    fleet.wait_until_ready(names)
    click.echo(f"ready: {', '.join(names)}")


@sandbox.command()
@_names
@_data
def freeze(names: tuple[str, ...], data: Path) -> None:
    """Make regions or zones silent, with their sockets open.

    Their services and nodes stop running. Other hosts and clients get neither an answer nor an error.
    """
    fleet = _open(data)
    _each(fleet.resolve(names), fleet.freeze, "is frozen")


@sandbox.command()
@_names
@_from
@click.option("--one-way", is_flag=True, help="Cut only the connections that these hosts open.")
@click.option("--deaf", is_flag=True, help="Cut only the connections that are opened to these hosts.")
@click.option("--flap", default="0", metavar="DURATION", help="Cut and restore the links in turn, each for this long.")
@_data
def partition(
    names: tuple[str, ...], others: tuple[str, ...], one_way: bool, deaf: bool, flap: str, data: Path
) -> None:
    """Cut the links between regions or zones and all others.

    `--from bucket` cuts the hosts off from the backup target instead, and `--from kms` from all KMS keys.
    """
    from deploy.server.host_faults import SERVICES

    flap_seconds, fleet = _parse_ms(flap, "--flap") / 1000, _open(data)
    services = [each for each in others if each in SERVICES]
    if not services:
        fleet.partition(_links(fleet, names, others, one_way, deaf), flap_seconds)
    elif len(services) < len(others) or one_way or deaf or flap_seconds:
        raise click.UsageError(f"--from {services[0]} needs a command of its own, without the options for links")
    else:
        fleet.cut_off_services(names, services)
    click.echo(f"{'flapping' if flap_seconds else 'cut off'}: {_describe(names, others)}")


@sandbox.command()
@_names
@_from
@click.option("--one-way", is_flag=True, help="Affect only the data that these hosts send.")
@click.option("--deaf", is_flag=True, help="Affect only the data that is sent to these hosts.")
@click.option(
    "--delay", metavar="DURATION,...", help="Time to add to each round trip. A list makes it grow in steps of 5 s."
)
@click.option("--loss", type=click.IntRange(1, 99), metavar="PERCENT", help="Share of the packets to drop.")
@click.option("--bandwidth", type=click.IntRange(1), metavar="KB", help="Kilobytes per second for each process.")
@_data
def degrade(
    names: tuple[str, ...],
    others: tuple[str, ...],
    one_way: bool,
    deaf: bool,
    delay: str | None,
    loss: int | None,
    bandwidth: int | None,
    data: Path,
) -> None:
    """Add delay, loss or low bandwidth to the links of regions or zones."""
    if not (delay or loss or bandwidth):
        raise click.UsageError("name a fault with --delay, --loss or --bandwidth")
    round_trips_ms = [_parse_ms(each, "--delay") for each in delay.split(",")] if delay else []

    fleet = _open(data)
    links = _links(fleet, names, others, one_way, deaf)
    fleet.degrade(links, round_trips_ms, (loss or 0) / 100, 1000 * (bandwidth or 0))
    click.echo(f"degraded: {_describe(names, others)}")


@sandbox.command()
@_names
@click.option("--by", required=True, metavar="DURATION", help="Offset from the machine's clock, such as 250ms or -5s.")
@_data
def skew(names: tuple[str, ...], by: str, data: Path) -> None:
    """Skew the clocks of the nodes in regions or zones."""
    from deploy.server.sandbox.durations import parse_duration_us

    skew_us, fleet = parse_duration_us(by), _open(data)
    direction = "behind" if skew_us < 0 else "ahead"
    _each(fleet.resolve(names), partial(fleet.skew, skew_us=skew_us), f"is {abs(skew_us) / 1000:.12g} ms {direction}")


@sandbox.command("slow-disk")
@_names
@click.option("--by", required=True, metavar="DURATION", help="Latency to add to every fsync.")
@_data
def slow_disk(names: tuple[str, ...], by: str, data: Path) -> None:
    """Add fsync latency to the journals in regions or zones."""
    delay_ms, fleet = _parse_ms(by, "--by"), _open(data)
    done = f"has {delay_ms:g} ms of added fsync latency"
    _each(fleet.resolve(names), partial(fleet.slow_disk, delay_ms=delay_ms), done)


@sandbox.command("full-disk")
@_names
@_data
def full_disk(names: tuple[str, ...], data: Path) -> None:
    """Leave regions or zones no free disk space.

    Nothing is written to the real disk to fill it.
    """
    fleet = _open(data)
    _each(fleet.resolve(names), fleet.fill_disk, "has a full disk")


@sandbox.command()
@_data
def heal(data: Path) -> None:
    """Clear the faults of all links, disks and clocks, and resume frozen hosts.

    The delays of `boreal serve --wan` remain.
    """
    _open(data).heal()
    click.echo("all faults of links, disks and clocks were cleared, and no host is frozen")
