"""The `boreal data history` commands."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Literal

import click
import msgspec

from deploy.server.admin.api import ErasureOrder, ErasureStatus, keep_awake, send_erasure_request
from deploy.server.data.branches import update_branches
from deploy.tools.cli.backup import open_backup
from deploy.tools.cli.discovery import fleet_client, node_directory
from deploy.tools.cli.errors import CommandError, NumberRange, explain
from deploy.tools.cli.fleet_admin import fleet_admin, is_fleet_elsewhere
from deploy.tools.cli.options import (
    DefaultCommandGroup,
    become_account,
    cluster_option,
    directory_option,
    json_option,
    option,
    seconds_option,
)
from deploy.tools.cli.sql import connection_options, find_target, run_statements
from journal.errors import BorealError

POLL_SECONDS = 0.5
SLOT_GRACE_SECONDS = 10.0
"""How long consumers have to confirm the request before --expire-slots invalidates their slots."""
UNREACHABLE_SECONDS_MAX = 15.0
"""How long the command keeps asking after an error, for example during an election."""

Send = Callable[[ErasureOrder], ErasureStatus]
CheckBackup = Callable[[str, ErasureStatus, bool], str]
"""Describes the backup at an address after all nodes have finished. With True it expires it, or raises BorealError."""
_CLEAN, _NOT_CLEAN = "holds no erased values", "still holds old values; --expire-backups deletes them"
_STATES = {
    "finished": "finished",
    "silent": "no report yet; it may be down, or run a release without erasure",
    "left": "left the cluster before it finished; start it again, or delete its data directory",
}


@click.group(cls=DefaultCommandGroup, no_args_is_help=False)
def history() -> None:
    """Show recent changes (the default), or erase deleted and overwritten data."""


@history.command()
@click.argument("url", required=False)
@option("--limit", type=click.IntRange(1), default=20, metavar="N", help="Number of changes.")
@connection_options
def show(url: str | None, limit: int, **connection: Any) -> None:
    """List the latest changes to rows and definitions, newest first.

    `boreal data undo` takes the txid. For the values, or to filter the changes, query sys.journal
    (docs/guides/history.md). The command finds the node as `boreal sql` does.
    """
    import psycopg

    from deploy.tools.cli.sql_client import Client

    target, latest = find_target([] if url is None else [url], **connection), f"ORDER BY position DESC LIMIT {limit}"
    # DDL is rare, so a search for it without a lower bound could read the whole journal.
    with Client(target) as client:
        try:
            positions = client.run(f"SELECT position FROM sys.journal {latest}")
        except psycopg.Error as error:
            reason = error.diag.message_primary or "the connection to the node was lost"
            raise CommandError(reason, "Check the node with `boreal status`, and the role in -U.") from None
    recent = f"WHERE position >= {int(positions[-1][0]) if len(positions) == limit else 0} {latest}"
    commit = "committed_at, txid, username"
    query = f"""
        SELECT {commit}, operation, "schema", name, key FROM (
            (SELECT position, {commit}, operation || ' ' || kind AS operation, "schema", name, NULL AS key
                FROM sys.schema_changes {recent})
            UNION ALL (SELECT position, {commit}, operation, "schema", "table", key FROM sys.journal {recent})
        ) AS changes {latest}"""
    run_statements(target, [query], plain=False)


@history.command()
@click.option(
    "--before",
    metavar="TIME",
    help="`now`, or a time such as 2026-01-31T12:00:00Z. Without it, the command waits for the latest erasure.",
)
@directory_option("--data", help="Directory of a running node, or of a member that is not a witness.")
@cluster_option
@click.option("--expire-slots", is_flag=True, help="Invalidate the slots and webhooks that need older changes.")
@click.option(
    "--expire-backups",
    is_flag=True,
    help="Afterward, give each backup with old values a new base snapshot, and delete its earlier restore points.",
)
@click.option(
    "--backup",
    "targets",
    multiple=True,
    metavar="TARGET",
    help="A backup to check or expire, instead of each member's latest; may be repeated.",
)
@seconds_option(
    "--timeout",
    "seconds_max",
    type=NumberRange(0, 30 * 86_400),
    default=1800.0,
    help="How long to wait. The nodes continue in any case.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def erase(
    before: str | None,
    data: Path | None,
    cluster: str | None,
    expire_slots: bool,
    expire_backups: bool,
    targets: tuple[str, ...],
    seconds_max: float,
    yes: bool,
    as_json: bool,
) -> None:
    """Erase values deleted or overwritten before a time, on every node.

    This removes the journal, AS OF and sys.journal up to that time, for all databases, and cannot be undone. Current
    data is not changed. The journal's last 15 minutes (three times conflict_window_seconds) are always kept, so erasing
    up to now takes that long. Nodes that are down erase when they return.

    With --cluster and an operator's dsql.env, the command works from any machine. The hosts then check and expire
    the backups in their backup_target.

    Exit status: 0 if every node has finished, even if backups or branches still hold old values; 1 otherwise.
    """
    from deploy.server.backup.listing import exact_time

    directory = None
    if cluster is None or data is not None or not is_fleet_elsewhere():
        become_account(directory := node_directory(data, cluster))
    before_us = _parse_time(before) if before is not None else 0
    losses = [f"erase all history before {before}"] if before_us else []
    losses += ["invalidate the slots that need it"] * expire_slots + ["delete earlier restore points"] * expire_backups
    question = f"Irrevocably {', and '.join(losses)}, in the cluster {f'of {directory}' if directory else cluster}?"
    if losses and not yes and not click.confirm(question, err=True):
        raise CommandError("nothing was changed", "Answer y, or pass --yes.")
    with _at_node(directory) if directory else _in_fleet(cluster or "") as (send, check_backup):
        status = send(ErasureOrder(before_us))
        if not status.before_us:
            raise CommandError("no erasure has been requested", "Give a time with --before.")
        click.echo(f"erasing the history before {exact_time(status.before_us)}", err=True)
        status = _wait(send, status, seconds_max, expire_slots)
        unfinished = _unfinished(status)
        backups = {
            target: "may hold old values" if unfinished else check_backup(target, status, expire_backups)
            for target in targets or status.backups
        }
    if as_json:
        click.echo(msgspec.json.encode({**msgspec.to_builtins(status), "finished": not unfinished, "backups": backups}))
        sys.exit(bool(unfinished))
    for node in status.nodes:
        click.echo(f"{node.name}: {node.detail or _STATES[node.state]}")
    for line in [*(f"backup {target}: {state}" for target, state in backups.items()), *status.remarks]:
        click.echo(line)
    for place in status.branches:
        click.echo(f"branch {place}: may hold old values; delete it, or repeat the deletions and the erasure there")
    if unfinished:
        slots = f" Let {', '.join(status.slots)} catch up, or add --expire-slots." if status.slots else ""
        raise CommandError(
            f"the erasure has not finished on {', '.join(unfinished)}",
            f"The nodes continue by themselves. To wait again, run the command without --before.{slots}",
        )
    click.echo(f"The history before {exact_time(status.before_us)} has been erased on all nodes of the cluster.")


@contextmanager
def _at_node(directory: Path) -> Iterator[tuple[Send, CheckBackup]]:
    with keep_awake(directory):
        update_branches(directory)
        yield partial(send_erasure_request, directory), partial(_check_backup, directory)


@contextmanager
def _in_fleet(cluster: str) -> Iterator[tuple[Send, CheckBackup]]:
    from deploy.control.fleet.commands import CHECK_ERASED, ERASE_HISTORY, ERASURE_STATUS, EXPIRE_ERASED, BackupCheck
    from deploy.control.fleet.links import Unavailable
    from deploy.control.service.client import cluster_id

    admin, identifier = fleet_admin(None), cluster_id(fleet_client(None).locate(cluster)[1])

    def send(order: ErasureOrder) -> ErasureStatus:
        if order == ErasureOrder():
            return admin.ask(ERASURE_STATUS, identifier)
        return admin.ask(ERASE_HISTORY, (identifier, order))

    def check_backup(address: str, _: ErasureStatus, expires: bool) -> str:
        check = BackupCheck(identifier, address.rstrip("/"))
        try:
            if not admin.ask(CHECK_ERASED, check):
                return _CLEAN
        except Unavailable as error:
            if expires:
                raise
            return f"may hold old values; it could not be read: {error}"
        if not expires:
            return _NOT_CLEAN
        while not admin.ask(EXPIRE_ERASED, check):
            click.echo(f"backup {address}: taking a base snapshot", err=True)
        return "expired; restorable from now on"

    yield send, check_backup


def _parse_time(text: str) -> int | Literal["now"]:
    """Return "now", or microseconds since the Unix epoch. Raise UsageError if the text is no time with a zone."""
    if text == "now":
        return "now"
    try:
        time_us = (datetime.fromisoformat(text) - datetime.fromtimestamp(0, UTC)) // timedelta(microseconds=1)
    except ValueError, TypeError:
        time_us = 0
    if time_us <= 0:
        raise click.UsageError(f"--before {text}: write `now`, or a time with a zone, such as 2026-01-31T12:00:00Z")
    return time_us


def _unfinished(status: ErasureStatus) -> list[str]:
    return [node.name for node in status.nodes if node.state in ("working", "silent")]


def _wait(send: Send, status: ErasureStatus, seconds_max: float, expires_slots: bool) -> ErasureStatus:
    """Print each node's progress to standard error until all have finished or the time is up. Return the last state."""
    began = answered_at = time.monotonic()
    shown: list[str] = []
    while _unfinished(status) and (waited := time.monotonic() - began) < seconds_max:
        lines = [f"{node.name}: {node.detail or _STATES[node.state]}" for node in status.nodes]
        lines += [f"slot {name}: has not confirmed older changes" for name in status.slots]
        for line in lines:
            if line not in shown and waited > POLL_SECONDS:
                click.echo(f"{waited:5.0f} s  {line}", err=True)
        shown = lines if waited > POLL_SECONDS else []
        time.sleep(POLL_SECONDS)
        is_due = waited >= min(SLOT_GRACE_SECONDS, seconds_max / 2)
        try:
            status = send(ErasureOrder(expires_slots=expires_slots and is_due))
            answered_at = time.monotonic()
        except BorealError:
            if time.monotonic() - answered_at > UNREACHABLE_SECONDS_MAX:
                raise
    return status


def _check_backup(directory: Path, address: str, status: ErasureStatus, expires: bool) -> str:
    """Implement `CheckBackup` with the files of a member."""
    from deploy.server.backup.listing import exact_time
    from deploy.server.backup.prune import expire_erased, predates_erasure

    try:
        target = open_backup(address)
        if not predates_erasure(target, status.journal_begins, status.finished_us):
            return _CLEAN
    except (BorealError, OSError) as error:
        if expires:
            raise
        return f"may hold old values; it could not be read: {explain(error)}"
    if not expires:
        return _NOT_CLEAN
    return f"expired; restorable from {exact_time(expire_erased(target, directory).commit_ts)}"
