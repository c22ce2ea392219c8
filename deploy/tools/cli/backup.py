"""The `boreal data backup` and `boreal data restore` commands."""

from __future__ import annotations

import json
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click
import sdnotify

from deploy.hosts.variables import use_service_variables
from deploy.server import config as configuration
from deploy.server import logs
from deploy.server.admin.api import keep_awake
from deploy.server.backup.status_file import (
    DAY_SECONDS,
    WRITTEN_SECONDS_MIN,
    key_warning,
    recorded_address,
    write_record,
)
from deploy.server.confinement import lend_to_account
from deploy.tools.cli.discovery import node_directory
from deploy.tools.cli.errors import CommandError, NumberRange, exit_on_sigterm, explain
from deploy.tools.cli.options import (
    DefaultCommandGroup,
    become_account,
    cluster_option,
    directory_option,
    file_option,
    json_option,
    seconds_option,
)
from journal.errors import BorealError, CorruptData

if TYPE_CHECKING:
    from deploy.server.backup.create import BackupWriter
    from deploy.server.backup.encryption import EncryptingTarget
    from deploy.server.backup.listing import Listing

logger = logging.getLogger(__name__)

SCRUB_UPLOAD_SECONDS = 60.0
"""The interval between uploads while a single run reads the backup in full."""

_target = click.argument("address", metavar="TARGET")
key_option = file_option(
    "--key",
    help="Secret key for an encrypted backup: from `boreal data backup key` or age-keygen, or an SSH private key.",
)
restore_point_option = click.option(
    "--at",
    default="",
    metavar="TIME|POSITION",
    help="Restore up to this time (such as 2026-01-31T12:00:00Z) or journal position [default: the end of the backup].",
)


def open_backup(address: str, recipients: tuple[str, ...] = (), key: Path | None = None) -> EncryptingTarget:
    """Open a backup target, with the public keys for writing and the secret key's file for reading."""
    from deploy.server.backup.encryption import EncryptingTarget, read_identities
    from deploy.server.backup.target import open_target

    use_service_variables()
    return EncryptingTarget(open_target(address), recipients, read_identities(key))


@contextmanager
def progress_bars() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a progress callback that draws progress bars if standard error is a terminal."""
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

    columns = (
        TextColumn("{task.description:7}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
    )
    console = Console(stderr=True)
    with Progress(*columns, console=console, disable=not console.is_terminal) as shown:
        tasks = {}

        def report(what: str, done: int, total: int) -> None:
            if what not in tasks:
                tasks[what] = shown.add_task(what)
            shown.update(tasks[what], completed=done, total=total)

        yield report


@click.group(cls=DefaultCommandGroup)
def backup() -> None:
    """Back up a node's journal: `boreal data backup TARGET`.

    TARGET is a directory or a bucket URL such as s3://bucket/folder. Bucket credentials and settings come from the
    provider's standard environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
    """


@backup.command()
@_target
@directory_option("--data", help="Directory of the node or fleet [default: as for `boreal status`].", callback=None)
@cluster_option
@click.option("--follow", is_flag=True, help="Back up continuously until stopped by SIGTERM or Ctrl-C.")
@seconds_option(
    "--every",
    "seconds",
    type=NumberRange(0.1, 3600),
    default=5.0,
    help="With --follow: interval between writes. Commits from the last interval may be lost if all hosts are lost.",
)
@click.option(
    "--base",
    "wants_base",
    is_flag=True,
    help="Also take a base snapshot of the tables, even if none is due. This makes restores faster.",
)
@click.option(
    "--encrypt-to",
    "recipients",
    multiple=True,
    metavar="KEY",
    help=(
        "Encrypt to this age (age1…) or SSH public key; may be repeated. Any one of the secret keys can restore. The "
        "target remembers the public keys for later runs."
    ),
)
def take(
    address: str,
    data: Path | None,
    cluster: str | None,
    follow: bool,
    seconds: float,
    wants_base: bool,
    recipients: tuple[str, ...],
) -> None:
    """Write a node's new journal events to TARGET. The node keeps running and is not affected."""
    from deploy.server.backup import scrub
    from deploy.server.backup.create import BackupWriter
    from deploy.server.backup.listing import exact_time
    from deploy.server.keys.directory import unlock_for_command

    directory = node_directory(data, cluster)
    use_service_variables()  # while the process may still read them
    reachable = lend_to_account(address, directory)
    become_account(directory)
    logs.configure()
    with exit_on_sigterm(), keep_awake(directory):  # --follow only reads files, so it lets a cluster sleep
        unlock_for_command(directory)
        taker = BackupWriter(open_backup(reachable, recipients), directory)
        count = taker.advance_to_now()
        if not follow and scrub.is_due(taker.check.read_at):
            count += _scrub_between_uploads(taker, seconds)
        if wants_base or taker.base_is_due:
            try:
                (taker.take_base if wants_base else taker.take_due_base)(taker.advance)
            except (BorealError, OSError) as error:  # the events are of use to an earlier or a later base snapshot
                logger.error("could not take a base snapshot: %s", explain(error))
            count += taker.advance_to_now()
    record = _recorder(taker, directory, address, seconds if follow else DAY_SECONDS)
    record()
    newest = taker.newest
    if newest is None:
        click.echo("the journal holds no events yet")
    else:
        click.echo(f"{count} events written; the backup ends at position {newest.last}, {exact_time(newest.commit_ts)}")
    if not taker.is_restorable:
        logger.error("the newest events cannot be restored until a base snapshot has been taken")
    if follow:
        _follow(taker, seconds, record)


def _scrub_between_uploads(taker: BackupWriter, seconds: float) -> int:
    """Read the backup in full, and write again what is damaged. Return the number of new events written meanwhile."""
    from deploy.server.backup.scrub import read_all

    count, upload_at = 0, time.monotonic() + seconds
    try:
        for _ in read_all(taker.target):
            if time.monotonic() > upload_at:
                count += taker.advance()
                upload_at = time.monotonic() + max(seconds, SCRUB_UPLOAD_SECONDS)
    except (BorealError, OSError) as error:  # the next run tries again
        logger.warning("could not read the backup in full: %s", explain(error))
    taker.refresh()
    return count + taker.advance()


def _recorder(taker: BackupWriter, directory: Path, address: str, again_seconds: float) -> Callable[[], None]:
    """Return a function that records the backup in the node's status file, and warns once of each other KMS key."""
    from deploy.server.backup.listing import lost_events
    from deploy.server.backup.scrub import conclude
    from deploy.server.keys.directory import kms_key_of

    warned, damage, examined = "", tuple[str, ...](), None

    def record() -> None:
        nonlocal warned, damage, examined
        warning = key_warning(recorded_address(address), taker.kms_keys, kms_key_of(directory))
        if warning not in ("", warned):
            logger.warning("%s", warning)
        warned = warning
        if not taker.is_restorable:
            return  # it lacks a base snapshot, so the node must report it as overdue
        try:
            if examined != (state := (taker.check, lost_events(taker.listing), list(taker.listing.bases))):
                damage, examined = tuple(conclude(taker.target) if taker.check.damaged or state[1] else ()), state
                for message in damage:
                    logger.warning("%s", message)
            write_record(directory, address, again_seconds, taker.kms_keys, taker.check.read_at, damage)
        except (BorealError, OSError) as error:  # the backup itself is valid
            logger.warning("could not record the backup in the node's data directory: %s", explain(error))

    return record


def _follow(taker: BackupWriter, seconds: float, note: Callable[[], None]) -> None:
    """Back up new events every `seconds` until SIGTERM or SIGINT arrives, and then once more.

    Errors from the target or the node may be transient and are retried, except for a mismatch of history or encryption
    keys, and in the last round.
    """
    from deploy.server.backup.archiver import BaseKeeper
    from deploy.server.backup.target import BackupError, OtherHistory, OtherRecipients

    stopped = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopped.set())
    sdnotify.SystemdNotifier().notify("READY=1")
    bases = BaseKeeper(stopped, scrubs=True)
    is_last = is_failing = False
    noted_at = time.monotonic()
    while not is_last:
        is_last = stopped.wait(seconds)
        try:
            if is_failing:
                taker.skip_lost_events()
                taker.refresh()
            if is_last:  # The node may have acknowledged commits that are not in its event log yet.
                taker.advance_to_now()
            else:
                if not taker.has_only_leases(0):
                    taker.advance()
                bases.poll(taker)
        except OtherHistory, OtherRecipients:
            raise
        except (BackupError, CorruptData, OSError) as error:  # the node repairs a damaged record of its journal
            if is_last:
                raise
            if not is_failing:
                logger.error("the backup is falling behind: %s", explain(error))
            is_failing = True
        else:
            if is_failing:
                logger.info("the backup is up to date again")
            is_failing = False
            if time.monotonic() - noted_at >= WRITTEN_SECONDS_MIN:
                note()
                noted_at = time.monotonic()


@backup.command("list")
@_target
@json_option
def list_backup(address: str, as_json: bool) -> None:
    """Show the time ranges that can be restored, and when the backup was last read in full."""
    from deploy.server.backup.listing import exact_time
    from deploy.server.backup.prune import encryption_state, spans
    from deploy.server.backup.scrub import describe_losses, read_sound

    listing, check = read_sound(target := open_backup(address))
    found, losses = spans(listing), describe_losses(target, listing, check)
    byte_count = sum([item.byte_count for item in target.items("")])

    if as_json:
        report = {
            "spans": [span._asdict() for span in found],
            "bases": [{"position": base.position, "commit_ts": base.commit_ts} for base in listing.bases],
            "pieces": len(listing.segments),
            "bytes": byte_count,
            "unencrypted": encryption_state(listing)[1],
            "read_at": check.read_at or None,
            "damage": losses,
        }
        click.echo(json.dumps(report))
        return

    # The spans follow from the objects' names. They are called restorable only once a scrub has read the contents.
    if not found:
        click.echo("nothing can be restored")
    for span in found:
        since = exact_time(span.since_us) if span.since_us else "the first transaction"
        claim = "restorable" if check.read_at else "unverified"
        click.echo(f"{claim} from {since} to {exact_time(span.through_us)} (positions {span.first} to {span.last})")
    if check.read_at:
        click.echo(f"last read in full at {exact_time(round(check.read_at * 1e6))}; newer objects were read back once")
    else:
        click.echo("never read in full: `boreal data backup scrub TARGET` does that")
    for loss in losses:
        click.echo(f"warning: {loss}")

    # The rest describes what the backup consists of, and which keys a restore needs.
    for base in listing.bases:
        kind = "base snapshot by range" if base.is_by_range else "base snapshot"
        click.echo(f"{kind} at {exact_time(base.commit_ts)} (position {base.position}), {base.byte_count} bytes")
    click.echo(f"{len(listing.segments)} journal segments, {byte_count} bytes in total")
    _show_encryption(listing)
    for uri in target.kms_keys():
        click.echo(f"a restore needs the KMS key {uri}")


def _show_encryption(listing: Listing) -> None:
    from deploy.server.backup.prune import encryption_state

    encrypted_count, plain_count = encryption_state(listing)
    if encrypted_count and plain_count:
        click.echo(
            f"warning: {plain_count} of {encrypted_count + plain_count} objects are not "
            "encrypted: start a new target and delete this one"
        )
    else:
        click.echo("encrypted" if encrypted_count else "not encrypted")


@backup.command("verify")
@_target
@key_option
def verify_backup(address: str, key: Path | None) -> None:
    """Read the entire backup and verify its integrity.

    If an object is damaged or events are missing, the command says so and exits with status 1.
    """
    from deploy.server.backup.checks import record_damage
    from deploy.server.backup.prune import verify
    from deploy.server.backup.target import DamagedObject, Missing, Unreadable

    target = open_backup(address, key=key).with_kms_keys()
    try:
        with progress_bars() as progress:
            listing = verify(target, progress)
    except (DamagedObject, Unreadable) as error:
        # The checksum decides, because the writer will replace and delete what is recorded.
        if not isinstance(error, Missing) and not all(map(target.is_intact, error.names)):
            target.damaged.update(error.names)
            record_damage(target)
        raise
    click.echo(f"verified: {len(listing.segments)} journal segments, {len(listing.bases)} base snapshots")
    _show_encryption(listing)


@backup.command("scrub")
@_target
def scrub_backup(address: str) -> None:
    """Check the checksum of every object, without the secret key.

    The result is stored in the backup, and its writer then repairs what it can. If something cannot be restored, the
    command says so and exits with status 1.
    """
    from deploy.server.backup.scrub import describe_losses, read_all, read_sound
    from deploy.server.backup.threads import finish

    check = finish(read_all(target := open_backup(address)))
    if losses := describe_losses(target, *read_sound(target)):
        raise CommandError("; ".join(losses), "The next backup repairs what its node's journal and tables allow.")
    click.echo(f"read in full: {len(check.damaged)} objects are damaged, and nothing is lost")


@backup.command("expire")
@_target
@click.option(
    "--keep",
    "days",
    type=NumberRange(0, 36_500),
    required=True,
    metavar="DAYS",
    help="Retention period: the number of days that must remain restorable.",
)
def expire_backup(address: str, days: float) -> None:
    """Delete backup data older than the retention period.

    The newest base snapshot from before the retention period is kept, along with everything after it. A table file
    is deleted when no remaining base snapshot uses it and it is a day old. The period ends at the backup's last commit,
    so that a clock that is ahead deletes nothing early.
    """
    from deploy.server.backup.prune import expire, reached_us, read_backup

    target = open_backup(address)
    keep_us = round(days * 86_400e6)
    end_us = min(time.time_ns() // 1000, reached_us(read_backup(target), keep_us))
    bases, segments = expire(target, end_us - keep_us)
    click.echo(f"removed: {len(segments)} journal segments, {len(bases)} base snapshots")


@backup.command("key")
@click.argument("file", type=click.Path(path_type=Path))
def key(file: Path) -> None:
    """Generate a key pair for encrypted backups.

    The secret key is written to FILE and the public key is printed. Store FILE away from the nodes. Without it, the
    backup cannot be restored.
    """
    from deploy.server.backup.encryption import make_key

    click.echo(make_key(file))


@click.command()
@_target
@restore_point_option
@click.option("--data", "data_directory", metavar="DIR", help="A new data directory [default: ./boreal-data].")
@file_option("--config", "config_file", help="The node's TOML configuration file.")
@click.option(
    "--recent",
    is_flag=True,
    help="Skip older history: start the journal at the newest base snapshot before the restore point.",
)
@click.option("--kms-key", metavar="URI", help="Encrypt the new data directory with this key.")
@key_option
def restore(
    address: str,
    at: str,
    data_directory: str | None,
    config_file: Path | None,
    recent: bool,
    kms_key: str | None,
    key: Path | None,
) -> None:
    """Restore a backup into a new data directory. Start a node on that directory afterward.

    To restore it as a cluster of a fleet instead, use `boreal service restore-cluster`.
    """
    from deploy.server.backup.encryption import KEYS
    from deploy.server.backup.listing import exact_time
    from deploy.server.backup.planning import RestorePoint, parse_restore_point
    from deploy.server.backup.restore import restore as restore_from

    restore_point = parse_restore_point(at) if at else RestorePoint()
    config = configuration.load(config_file, os.environ, {"data_directory": data_directory, "kms_key": kms_key})
    os.umask(0o077)
    with progress_bars() as progress:
        target = open_backup(address, key=key).with_kms_keys()
        restored = restore_from(target, config, restore_point, is_recent=recent, progress=progress)
    if target.items(KEYS) and not config.encryption.kms_key:
        click.echo("warning: a KMS key protects the backup, but the restored node has no kms_key", err=True)
    if restored.first > restored.position:
        positions = f"the tables at position {restored.position}"
    else:
        positions = f"positions {restored.first} to {restored.position}"
    click.echo(
        f"restored into {config.node.data_directory}: {positions}, {exact_time(restored.commit_ts)}; "
        f"the hash chain ends in {restored.hash[:16]}…"
    )
    click.echo(f"timeline {restored.timeline} starts here: replication slots are lost, and webhooks are paused")
