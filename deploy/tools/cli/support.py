"""The `boreal fleet logs` and `boreal fleet bundle` commands, which ask every host through the fleet's API."""

from __future__ import annotations

import logging
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from deploy.tools.cli.discovery import fleet_client
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.fleet_admin import FleetAdmin, data_option, fleet_admin
from deploy.tools.cli.options import file_option, option
from journal.errors import BorealError

if TYPE_CHECKING:
    from deploy.control.fleet.commands import FleetStatus
    from deploy.server.debug.bundle import CollectedPart
    from journal.channel import Kind

THREADS_MAX = 16
"""How many hosts are asked at a time."""
_UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def _parse_age(_context: click.Context, _option: click.Parameter, text: str) -> int:
    if not (found := re.fullmatch(r"-?([0-9]{1,6})([smhd])", text)):
        raise click.BadParameter("write a number and one of the units s, m, h and d, such as 10m")
    return int(found[1]) * _UNIT_SECONDS[found[2]]


@click.command()
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@data_option
@option("--since", default="1h", metavar="AGE", callback=_parse_age, help="Omit older records; for example 30s or 2d.")
@option("--lines", type=click.IntRange(1, 100_000), default=200, help="Number of most recent records to show.")
@option("--level", type=click.Choice(["debug", "info", "warning", "error"]), help="Omit less severe records.")
def logs(hosts: tuple[str, ...], data: Path | None, since: int, lines: int, level: str | None) -> None:
    """Show the latest log records of all hosts, or of those named, merged in time order.

    Times are in UTC. Each host keeps its last 8 to 16 MB. The log of a host whose service is down is in its journal:
    `journalctl -u boreal-serve`.

    Exit status: 0 if any host has answered; 1 otherwise.
    """
    from deploy.control.fleet.commands import LIST_HOSTS, LOG, LogQuery

    admin = fleet_admin(data)
    names = {each: each for each in hosts} or admin.ask(LIST_HOSTS, True)
    query = LogQuery(since, lines, logging.getLevelNamesMapping()[level.upper()] if level else logging.NOTSET)
    answers, errors = _ask_each(admin, names, LOG, query)

    merged = sorted(((each, host) for host, found in answers.items() for each in found), key=lambda pair: pair[0].at)
    for entry, host in merged[-lines:]:
        click.echo(entry.line(host))
    for host, reason in errors.items():
        click.echo(f"warning: the log of {host} is missing: {reason}", err=True)
    if not answers:
        raise CommandError("no log was received", "`boreal status` shows the hosts and their states.")


@click.command()
@click.argument("clusters", metavar="[CLUSTER]...", nargs=-1)
@data_option
@file_option("-o", "--output", help="Output file [default: boreal-bundle-TIME.tar.gz].")
def bundle(clusters: tuple[str, ...], data: Path | None, output: Path | None) -> None:
    """Write a support bundle of the whole fleet, to attach to a bug report.

    The tarball has the fleet's status, each host's log and settings, and the status, metrics, sessions and costliest
    statements of the nodes that are awake: of all clusters, or of those named. It contains no rows, passwords or keys,
    and statements only without their values. It does contain the names of hosts, tables, columns and roles.

    No cluster is woken, and no quorum is needed. Whatever cannot be collected is listed in SUMMARY.txt.
    """
    from deploy.control.fleet.commands import BUNDLE, LIST_HOSTS, STATUS
    from deploy.server.debug.bundle import CollectedPart, summary, write

    admin = fleet_admin(data)
    names, status = admin.ask(LIST_HOSTS, True), None
    try:
        status = admin.ask(STATUS, True)
        parts = [CollectedPart(name, text.encode()) for name, text in _status_files(status, names).items()]
    except BorealError as error:
        parts = [CollectedPart("status.json", b"", str(error))]

    # Without the status, no name can be resolved, so each host sends all that it has.
    placements = [_placement_of(each, status, data) for each in clusters] if status is not None else []
    answers, errors = _ask_each(admin, names, BUNDLE, placements)
    parts += [CollectedPart(f"hosts/{host}", b"", reason) for host, reason in errors.items()]
    for host, found in answers.items():
        parts += [CollectedPart(f"hosts/{host}/{each.name}", each.content.encode(), each.error) for each in found]
    parts = _with_node_problems(parts)

    folder = f"boreal-bundle-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    path = output or Path(f"{folder}.tar.gz")
    with open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        write(file, folder, parts)
    if incomplete := [each for each in parts if each.error]:
        click.echo(f"warning: these parts are missing:\n{summary(incomplete)}", err=True)
    click.echo(f"wrote {path}, with {len(answers)} of {len(names)} hosts ({path.stat().st_size:,} bytes)")


def _ask_each[Body, Result](
    admin: FleetAdmin, names: dict[str, str], kind: Kind[Body, Result], body: Body
) -> tuple[dict[str, Result], dict[str, str]]:
    """Send a request to each host in `names`. Return the results and the errors, by the values of `names`."""
    answers, errors = dict[str, Result](), dict[str, str]()
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        futures = {name: threads.submit(admin.ask, kind, body, host=host) for host, name in names.items()}
    for name, future in sorted(futures.items()):
        try:
            answers[name] = future.result()
        except BorealError as error:
            errors[name] = str(error)
    return answers, errors


def _status_files(status: FleetStatus, names: dict[str, str]) -> dict[str, str]:
    """Return the status in full, its problems and warnings, and which folder has which node of each cluster."""
    from deploy.control.service.clusters import SYSTEM

    awake = {*status.awake, SYSTEM}
    problems = [f"problem: {each}" for each in status.problems] + [f"warning: {each}" for each in status.warnings]
    problems += [f"warning: host {each.shown_name}: {text}" for each in status.hosts for text in each.warnings]
    nodes = [
        f"cluster {status.cluster_names.get(placement.key, placement.key)} "
        f"({placement.key}, {'awake' if placement.key in awake else 'asleep'}): {node.name}, "
        f"{node.label} in {node.slot.region or 'any region'}: hosts/{names.get(node.host)}/nodes/{node.identifier}"
        for placement in status.placements
        for node in placement.all_nodes
    ]
    return {
        "problems.txt": "\n".join(problems),
        "clusters.txt": "\n".join(nodes),
        "status.json": msgspec.json.format(msgspec.json.encode(status)).decode(),
    }


def _with_node_problems(parts: list[CollectedPart]) -> list[CollectedPart]:
    """Add each node's own problems and waiting sessions to the fleet's problems.txt, where a reader starts."""
    from deploy.server.debug.bundle import CollectedPart

    lines = [line for each in parts if each.name == "problems.txt" for line in each.content.splitlines()]
    for each in parts:
        if each.name.endswith("/problems.txt"):
            lines += [b"%s: %s" % (each.name.encode(), line) for line in each.content.splitlines() if line != b"none"]
        elif each.name.endswith("/workload.txt") and (count := each.content.count(b"waiting for a lock")):
            lines.append(b"%s: %d session(s) wait for a lock" % (each.name.encode(), count))

    # The holder of a lock is often a session on another node whose client has left its transaction open.
    if any(line.endswith(b"wait for a lock") for line in lines):
        for each in parts:
            if each.name.endswith("/workload.txt") and (count := each.content.count(b"idle in transaction")):
                lines.append(b"%s: %d session(s) are idle in a transaction" % (each.name.encode(), count))
    others = [each for each in parts if each.name != "problems.txt"]
    return [CollectedPart("problems.txt", b"\n".join(lines) or b"none"), *others]


def _placement_of(cluster: str, status: FleetStatus, data: Path | None) -> str:
    """Return the key of the placement of a cluster, given its name or an ID of any account. Raise BorealError."""
    keys = {slot.cluster: each.key for each in status.placements for slot in each.slots}
    if cluster not in keys:
        cluster = fleet_client(data).call("GetNamedCluster", name=cluster)["identifier"]
    return keys.get(cluster, cluster)


COMMANDS = (bundle, logs)
