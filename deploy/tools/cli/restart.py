"""The `boreal fleet restart` command."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.fleet_admin import FleetAdmin, data_option, fleet_admin

if TYPE_CHECKING:
    from deploy.control.fleet.commands import FleetStatus, HostStatus

RETURN_SECONDS_MAX = 600.0
"""How long a host may take to stop, start and catch up."""
SETTLE_SECONDS_MAX = 30.0
"""How long a host that is needed is waited for. Votes move, and nodes report, for some seconds after each restart."""
POLL_SECONDS = 1.0


@click.command()
@click.argument("names", metavar="[HOST]...", nargs=-1)
@data_option
def restart(names: tuple[str, ...], data: Path | None) -> None:
    """Restart the service on these hosts, or on all, one at a time.

    Each host hands over its votes, lets open transactions finish, and must have caught up before the next one stops.
    A host is skipped if it is down, or if a cluster could not do without it: immediately if another host is down,
    and otherwise after 30 s. The only host of a fleet is restarted, although its clusters pause.

    Under systemd the service exits and is started again, with the present /etc/boreal/service.env. Anywhere else it
    restarts itself, and reads its configuration file again, but keeps its environment.

    Exit status: 0 if all have restarted; 1 if one was skipped, or did not return, which ends the command.
    """
    from deploy.control.fleet.commands import FIND_HOST, STATUS

    admin, skipped = fleet_admin(data), []
    named = [admin.ask(FIND_HOST, name) for name in names]
    hosts = {each.host.name: each for each in admin.ask(STATUS, True).hosts}
    for host in [hosts[each] for each in dict.fromkeys(named or hosts) if each in hosts]:
        if reason := _restart(admin, host.host.name):
            click.echo(f"skipped {host.shown_name}: {reason}", err=True)
            skipped.append(host.shown_name)
    if skipped:
        hint = f"When `boreal status` shows no problem, run `boreal fleet restart {' '.join(skipped)}`."
        raise CommandError(f"did not restart {', '.join(skipped)}", hint)


def _restart(admin: FleetAdmin, host_id: str) -> str:
    """Restart a host and wait for it. Return why that has not been done, or "". Raise CommandError if it stays down."""
    from deploy.control.fleet.absence import DOWN, WORKING, absence_obstacle, lasting_obstacle
    from deploy.control.fleet.commands import RESTART
    from deploy.control.fleet.links import Unavailable

    def own(status: FleetStatus) -> HostStatus | None:
        return next((each for each in status.hosts if each.host.name == host_id), None)

    def passing_obstacle(status: FleetStatus) -> str:
        return "" if lasting_obstacle(status, host_id) else absence_obstacle(status, host_id)

    status, reason = _poll(admin, passing_obstacle, SETTLE_SECONDS_MAX)
    if status is None or (reason := reason or lasting_obstacle(status, host_id)):
        return reason
    if (before := own(status)) is None or before.state in DOWN:
        return "it is down"
    if not before.started_at:
        return "it cannot be reached, or its release can only be restarted with `systemctl restart boreal-serve`"

    # The host checks again, because another operator may be restarting another host.
    began = time.monotonic()
    try:
        admin.ask(RESTART, True, host=host_id)
    except Unavailable as error:
        if "did not answer" in str(error):  # It may be stopping, so no further host must be touched.
            raise
        return str(error)

    def absence(status: FleetStatus) -> str:
        if (host := own(status)) is None:
            return "it has left the fleet"
        if host.started_at == before.started_at:
            return "it is still stopping"
        return "" if host.state in WORKING else f"it is {host.state}"

    if reason := _poll(admin, absence, RETURN_SECONDS_MAX)[1]:
        raise CommandError(
            f"{before.shown_name} has not returned after {RETURN_SECONDS_MAX:g} s: {reason}",
            "No further host was restarted. Read its log with `journalctl --unit boreal-serve`, and start it there.",
        )
    click.echo(f"{before.shown_name} is up after {time.monotonic() - began:.1f} s")
    return ""


def _poll(
    admin: FleetAdmin, obstacle: Callable[[FleetStatus], str], seconds_max: float
) -> tuple[FleetStatus | None, str]:
    """Wait until the status has no obstacle. Return the last status or None, and the obstacle that remains or ""."""
    from deploy.control.fleet.commands import STATUS
    from deploy.control.fleet.links import Unavailable
    from deploy.control.service.client import ServiceError

    deadline = time.monotonic() + seconds_max
    while True:
        try:
            status = admin.ask(STATUS, True)
            reason = obstacle(status)
        except (ServiceError, Unavailable) as error:  # The only host that the command knows may be restarting.
            status, reason = None, str(error)
        if not reason or time.monotonic() > deadline:
            return status, reason
        time.sleep(POLL_SECONDS)
