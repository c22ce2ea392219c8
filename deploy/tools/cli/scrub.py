"""The `boreal data scrub` command."""

from __future__ import annotations

import sys
import time
from pathlib import Path

import click
import msgspec

from deploy.server.admin.api import ControlError, ScrubOrder, keep_awake, read_control_file, send_scrub_request
from deploy.server.data.scrub import PLACES, Place, PlaceStatus, scrub_problems
from deploy.server.data_directory import holder
from deploy.tools.cli.discovery import node_directory
from deploy.tools.cli.errors import errors_as_json
from deploy.tools.cli.options import directory_option, json_option

POLL_SECONDS = 0.1
STOPPED_SECONDS_MAX = 10.0
RESTART_SECONDS_MAX = 300.0


@click.command()
@click.argument("places", nargs=-1, type=click.Choice(PLACES), metavar="[tables|journal|archive]...")
@directory_option("--data", help="Data directory of the node [default: as for `boreal status`].")
@json_option
def scrub(places: tuple[Place, ...], data: Path | None, as_json: bool) -> None:
    """Make a running node read its files now, and repair damage.

    Every node does this by itself about once a day, slowly. This command lets it use half of a core, and waits for the
    end. The node continues if the command is interrupted.

    Exit status: 0 if everything was read and no damage remains; 1 otherwise.
    """
    from deploy.server.monitoring.status import scrub_text

    with errors_as_json(as_json, {"ok": False}):
        found = scrub_now(node_directory(data), places or PLACES)
    problems = scrub_problems(found)
    if as_json:
        click.echo(msgspec.json.encode({"ok": not problems, "scrub": found, "problems": problems}))
    else:
        lines = [f"{each.place} last read in full: {scrub_text(each)}" for each in found]
        click.echo("\n".join([*lines, *problems]) or "this node has nothing of that to read")
    sys.exit(1 if problems else 0)


def scrub_now(directory: Path, places: tuple[Place, ...] = PLACES) -> list[PlaceStatus]:
    """Make the node in `directory` read these places, and return their state afterward. Raises ControlError."""
    with keep_awake(directory):
        asked, answered_at = read_control_file(directory).token, time.monotonic()
        found, locked_at = send_scrub_request(directory, ScrubOrder(places)), answered_at
        while any(each.is_reading for each in found if each.place in places):
            time.sleep(POLL_SECONDS)
            try:
                # A node restarts to use a rebuilt storage view, and then has a new token and no request.
                token = read_control_file(directory).token
                answer = send_scrub_request(directory, ScrubOrder(() if token == asked else places))
                found, asked, answered_at = answer, token, time.monotonic()
            except ControlError:
                now = time.monotonic()
                locked_at = now if holder(directory) is not None else max(locked_at, answered_at)
                if now - answered_at > RESTART_SECONDS_MAX or now - locked_at > STOPPED_SECONDS_MAX:
                    raise
    return [each for each in found if each.place in places]
