"""`boreal backup` and `boreal restore`."""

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

from deploy import logs
from deploy.backup.status_file import DAY_SECONDS, WRITTEN_SECONDS_MIN, write_record
from deploy.cli.cluster import Failing, FailingCommand

if TYPE_CHECKING:
    from deploy.backup.create import Taker
    from deploy.backup.encryption import SealedTarget
    from deploy.backup.listing import Catalogue

logger = logging.getLogger(__name__)

TAKE = "take"
BASE_SECONDS_MIN = 600.0
"""From one copy of the tables to the next attempt."""


class WithoutVerb(Failing):
    """`boreal backup TARGET` takes one."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Add the verb where there is none."""
        if args and args[0] not in self.commands and args[0] not in self.get_help_option_names(ctx):
            args = [TAKE, *args]
        return super().parse_args(ctx, args)


_target = click.argument("address", metavar="TARGET")
_data = click.option(
    "--data", "data_directory", default="./boreal-data", metavar="DIR", help="Data directory of the node."
)
_key = click.option(
    "--key",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Secret key of an encrypted backup, as `boreal backup key` or age-keygen writes it, or of SSH.",
)
_json = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


def _open(address: str, recipients: tuple[str, ...] = (), key: Path | None = None) -> SealedTarget:
    from deploy.backup.encryption import SealedTarget, read_identities
    from deploy.backup.target import open_target

    return SealedTarget(open_target(address), recipients, read_identities(key))


@contextmanager
def _progress() -> Iterator[Callable[[str, int, int], None]]:
    """Bars for people, and nothing for a file."""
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

        def tell(what: str, done: int, total: int) -> None:
            if what not in tasks:
                tasks[what] = shown.add_task(what)
            shown.update(tasks[what], completed=done, total=total)

        yield tell


@click.group(cls=WithoutVerb)
def backup() -> None:
    """Back up a node's journal: `boreal backup TARGET`.

    TARGET is a directory, or a bucket like s3://bucket/folder; who may write there say the variables of the provider's own tools,
    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
    """


@backup.command(TAKE)
@_target
@_data
@click.option("--follow", is_flag=True, help="Go on until it is stopped (SIGTERM, Ctrl-C).")
@click.option(
    "--every",
    "seconds",
    type=click.FloatRange(0.1, 3600),
    default=5.0,
    show_default=True,
    metavar="SECONDS",
    help="With --follow: how often what is new is written. So much may be lost with all hosts.",
)
@click.option(
    "--base",
    "wants_base",
    is_flag=True,
    help="Copy the tables, too, though it is not time for that: restoring is faster from there.",
)
@click.option(
    "--encrypt-to",
    "recipients",
    multiple=True,
    metavar="KEY",
    help="Public key of age (age1…) or SSH; any one of the secret keys can restore. The target remembers its keys.",
)
def take(
    address: str, data_directory: str, follow: bool, seconds: float, wants_base: bool, recipients: tuple[str, ...]
) -> None:
    """Write what is new in a node's journal to TARGET. The node goes on meanwhile, and does not notice."""
    from deploy.backup.create import Taker
    from deploy.backup.listing import exact_time

    logs.configure()
    taker = Taker(_open(address, recipients), Path(data_directory))
    count = taker.advance_to_now()
    if wants_base or taker.base_is_due:
        _take_base(taker)
        count += taker.advance_to_now()
    _note(Path(data_directory), address, seconds if follow else DAY_SECONDS)
    newest = taker.newest
    if newest is None:
        click.echo("the journal holds no events yet")
    else:
        click.echo(f"{count} events written; the backup ends at position {newest.last}, {exact_time(newest.commit_ts)}")
    if follow:
        _follow(taker, seconds, lambda: _note(Path(data_directory), address, seconds))


def _note(directory: Path, address: str, again_seconds: float) -> None:
    """Have the node tell when there was a backup. That one is good, whether it tells or not."""
    try:
        write_record(directory, address, again_seconds)
    except OSError as error:
        logger.warning("the node does not learn of its backup: %s", error)


def _take_base(taker: Taker) -> None:
    """Without one, everything can be restored, only slower; so the backup goes on where it fails."""
    from journal.errors import BorealError

    try:
        base = taker.take_base()
    except (BorealError, OSError) as error:
        logger.error("the tables are not copied: %s", error)
    else:
        logger.info("the tables are copied as of position %d, %d bytes", base.position, base.byte_count)


def _follow(taker: Taker, seconds: float, note: Callable[[], None]) -> None:
    """Until it is stopped, and then once more. What the target or the node does not do now it may do later. Copying the tables takes its time, and
    holds up nothing; it ends with the process."""
    import sdnotify

    from deploy.backup.target import BackupError, OtherHistory, OtherRecipients

    stopped = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopped.set())
    sdnotify.SystemdNotifier().notify("READY=1")
    base = threading.Thread()
    base_at = time.monotonic()
    is_last = is_failing = False
    noted_at = time.monotonic()
    while not is_last:
        is_last = stopped.wait(seconds)
        try:
            taker.advance()
            if taker.base_is_due and not base.is_alive() and time.monotonic() > base_at:
                base = threading.Thread(target=_take_base, args=(taker,), daemon=True)
                base.start()
                base_at = time.monotonic() + BASE_SECONDS_MIN
        except (OtherHistory, OtherRecipients):
            raise
        except (BackupError, OSError) as error:
            if not is_failing:
                logger.error("the backup falls behind: %s", error)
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
@_json
def list_backup(address: str, as_json: bool) -> None:
    """Show which moments can be restored."""
    from deploy.backup.listing import exact_time
    from deploy.backup.prune import encryption_state, read_backup, spans

    catalogue = read_backup(_open(address))
    found = spans(catalogue)
    byte_count = sum([piece.byte_count for piece in catalogue.pieces] + [base.byte_count for base in catalogue.bases])
    if as_json:
        report = {
            "spans": [span._asdict() for span in found],
            "bases": [{"position": base.position, "commit_ts": base.commit_ts} for base in catalogue.bases],
            "pieces": len(catalogue.pieces),
            "bytes": byte_count,
            "unencrypted": encryption_state(catalogue)[1],
        }
        click.echo(json.dumps(report))
        return
    if not found:
        click.echo("nothing can be restored")
    for span in found:
        since = exact_time(span.since_us) if span.since_us else "the first transaction"
        click.echo(
            f"every moment from {since} to {exact_time(span.through_us)} (positions {span.first} to {span.last})"
        )
    for base in catalogue.bases:
        click.echo(
            f"a copy of the tables at {exact_time(base.commit_ts)} (position {base.position}), {base.byte_count} bytes"
        )
    click.echo(f"{len(catalogue.pieces)} pieces of the journal, {byte_count} bytes in all")
    _show_encryption(catalogue)


def _show_encryption(catalogue: Catalogue) -> None:
    from deploy.backup.prune import encryption_state

    encrypted_count, plain_count = encryption_state(catalogue)
    if encrypted_count and plain_count:
        click.echo(
            f"warning: {plain_count} of {encrypted_count + plain_count} pieces and copies of the tables are not "
            "encrypted: start a new target and delete this one"
        )
    else:
        click.echo("encrypted" if encrypted_count else "not encrypted")


@backup.command("verify")
@_target
@_key
def verify_backup(address: str, key: Path | None) -> None:
    """Read everything in a backup, and prove that it is whole. Exit status 1 names the first object that is not."""
    from deploy.backup.prune import verify

    with _progress() as progress:
        catalogue = verify(_open(address, key=key), progress)
    click.echo(f"whole: {len(catalogue.pieces)} pieces of the journal, {len(catalogue.bases)} copies of the tables")
    _show_encryption(catalogue)


@backup.command("expire")
@_target
@click.option(
    "--keep", "days", type=click.FloatRange(0), required=True, metavar="DAYS", help="These can still be restored."
)
def expire_backup(address: str, days: float) -> None:
    """Remove what only older moments need. They are kept up to the newest copy of the tables that is old enough."""
    from deploy.backup.prune import expire

    bases, pieces = expire(_open(address), round((time.time() - days * 86_400) * 1e6))
    click.echo(f"removed: {len(pieces)} pieces of the journal, {len(bases)} copies of the tables")


@backup.command("key")
@click.argument("file", type=click.Path(path_type=Path))
def key(file: Path) -> None:
    """Make a key for encrypted backups: the secret one goes into FILE, the public one is printed.

    Keep FILE where no node is. Without it nobody can restore, you included."""
    from deploy.backup.encryption import make_key

    click.echo(make_key(file))


@click.command(cls=FailingCommand)
@_target
@click.option(
    "--at",
    default="",
    metavar="TIME|POSITION",
    help="As of this time, like 2026-01-31T12:00:00Z, or the journal's position [default: all there is].",
)
@click.option("--data", "data_directory", metavar="DIR", help="A new data directory [default: ./boreal-data].")
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The node's TOML file with settings.",
)
@click.option(
    "--recent",
    is_flag=True,
    help="Leave out older events: the journal begins with the newest copy of the tables before that moment.",
)
@_key
def restore(
    address: str, at: str, data_directory: str | None, config_file: Path | None, recent: bool, key: Path | None
) -> None:
    """Restore a backup into a new data directory, then start a node there.

    A cluster is restored by the same command on every host, with the same --at, and gets another name than the one that was backed up (`cluster` in the
    configuration)."""
    from deploy import config as configuration
    from deploy.backup.listing import exact_time
    from deploy.backup.planning import Moment, parse_moment
    from deploy.backup.restore import restore as restore_from

    moment = parse_moment(at) if at else Moment()
    config = configuration.load(config_file, os.environ, {"data_directory": data_directory})
    os.umask(0o077)
    with _progress() as progress:
        restored = restore_from(_open(address, key=key), config, moment, is_recent=recent, progress=progress)
    if config.is_witness:  # it needs only the end of the journal, which may hold no event
        positions = f"a witness at position {restored.position}"
    elif restored.first > restored.position:
        positions = f"the tables at position {restored.position}"
    else:
        positions = f"positions {restored.first} to {restored.position}"
    click.echo(
        f"restored into {config.data_directory}: {positions}, {exact_time(restored.commit_ts)}; "
        f"the hash chain ends in {restored.hash[:16]}…"
    )
    click.echo(f"timeline {restored.timeline} starts here: replication slots are lost, and webhooks are paused")
