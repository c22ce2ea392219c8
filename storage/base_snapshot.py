"""The base snapshot: the state produced by the events that have been removed from the journal.

    removed events ──▶ base ─┬─▶ a storage view is the base plus a replay of the later events
                             └◀─ the oldest retained events, before they too are removed

The base snapshot is a storage view that lags behind: its frontier is at or shortly after the start of the event log.
Like any storage view it is built by replay, from events that were verified first. It shares no files with the node's
own storage view and is written at different times, so damage to one leaves the other intact. The exceptions are a
branch, and a node that is short of disk space (`share`).

No query reads it, and it is open only while it applies events. It keeps only the state from which the journal's
retained history starts: one version of each row. A copy of it replaces a damaged storage view, and is sent
to members that need events that no member retains. It has the bounds of the node's storage view, so on a member without
tables it has only the system keys.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from rocksdict import Checkpoint

from journal import system
from journal.durable_files import fsync_directory
from journal.errors import NodeFatal
from journal.event import Event
from storage import steps
from storage.comparison import contents
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.encoding.versions import failure, is_read_error
from storage.view import StorageView

CACHE_BYTES = 8 << 20
BATCH_WRITES = 200
STEP_SECONDS = 0.002
COLLECT_KEYS = 200
READ_VERSIONS = 1000
READ_PAUSE_SECONDS = 0.01
_DISPENSABLE = ("OPTIONS-", "LOG")  # RocksDB writes these anew, whatever they hold


def open_base(path: Path, bounds: Bounds = ALL_KEYS) -> StorageView:
    """Open the base snapshot at `path`, creating an empty one with these bounds if necessary.

    The base snapshot is a storage view that holds the state produced by the events removed from the journal.

    Raises:
        CorruptData: It is damaged, or lacks some of the keys within `bounds`.
    """
    # A recount of the sizes would stall the running node.
    return StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES, needs_sizes=False)


def advance(base: StorageView, events: Iterable[Event], position: int, horizon: int) -> Iterator[None]:
    """Apply events up to `position`, then garbage-collect the row versions superseded before `horizon`.

    Yields every few milliseconds so that other work can run.

    Args:
        events: Consecutive events that start at or before the base snapshot's position.
        horizon: Commit timestamp (µs), at most 1 more than that of the event at `position`.
    """
    deadline = time.monotonic() + STEP_SECONDS
    waiting: list[Event] = []
    writes = 0
    for event in events:
        if event.position > position:
            break
        waiting.append(event)
        writes += len(event.writes) + 1
        if writes >= BATCH_WRITES or event.more or time.monotonic() > deadline:
            base.apply(waiting)
            waiting, writes = [], 0
            if time.monotonic() > deadline:
                yield
                deadline = time.monotonic() + STEP_SECONDS
    base.apply(waiting)
    while base.collect(horizon, COLLECT_KEYS):
        yield


async def rebuild(base: Path, view: StorageView) -> None:
    """Rebuild a damaged or missing base snapshot from the node's own storage view.

    The copy is read in full so that corruption is not carried over.

    Raises:
        DamagedView: The copy is corrupt.
    """
    links, copy = base.with_name("base.links"), base.with_name("base.new")
    remove_unfinished(base)
    await link_files(view, links)
    await asyncio.get_running_loop().run_in_executor(None, copy_durably, links, copy)
    shutil.rmtree(links)
    copied = open_base(copy, view.bounds)
    try:
        await read_all(copied, READ_PAUSE_SECONDS)
    finally:
        copied.close()
    _replace(base, copy)


async def read_all(view: StorageView, pause_seconds: float) -> None:
    """Read every version in a storage view, with a pause every few milliseconds. Raise DamagedView if it is corrupt."""
    for _ in steps.split(contents(view), READ_VERSIONS):
        await asyncio.sleep(pause_seconds)


async def share(base: Path, view: StorageView) -> None:
    """Replace the base snapshot with hard links to the storage view's files, which take no space. Raises NodeFatal."""
    links = base.with_name("base.links")
    remove_unfinished(base)
    await link_files(view, links)
    _replace(base, links)


def remove_unfinished(base: Path) -> None:
    """Delete what an interrupted `rebuild` or `share` has left, or finish it if only its last step is missing."""
    if not base.exists() and base.with_name("base.replaced").exists():
        for copy in filter(Path.exists, (base.with_name("base.new"), base.with_name("base.links"))):
            copy.rename(base)
            fsync_directory(base.parent)
    for name in ("base.links", "base.new", "base.replaced"):
        shutil.rmtree(base.with_name(name), ignore_errors=True)


def discard(base: Path) -> None:
    """Delete the base snapshot, so that a crash leaves all of it or nothing."""
    remove_unfinished(base)
    if base.exists():
        base.rename(base.with_name("base.replaced"))
        fsync_directory(base.parent)
        remove_unfinished(base)


def _replace(base: Path, copy: Path) -> None:
    if base.exists():  # a crash must not leave half of it
        base.rename(base.with_name("base.replaced"))
    copy.rename(base)
    fsync_directory(base.parent)
    remove_unfinished(base)


async def link_files(view: StorageView, path: Path, is_ready: Callable[[], bool] = lambda: True) -> None:
    """Create a RocksDB checkpoint at `path` with everything that the storage view has applied.

    The checkpoint consists of hard links to the storage view's files and must not be modified. Raises NodeFatal.

    Args:
        is_ready: Delays the checkpoint until it returns True. No other task runs from then until this call returns.
    """
    try:
        await view.flush_async()
        while not is_ready():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(STEP_SECONDS)
    except NodeFatal:
        raise
    except Exception as error:  # rocksdict raises plain Exception if the view is closed during the flush
        raise failure(view.path, error) from error
    link_now(view, path)


def link_now(view: StorageView, path: Path) -> None:
    """Do what `link_files` does for a storage view that has just been flushed. Raises NodeFatal."""
    try:
        Checkpoint(view.written_database().raw).create_checkpoint(str(path))
    except NodeFatal:
        raise
    except Exception as error:  # rocksdict raises plain Exception
        raise failure(view.path, error) from error


def copy_durably(source: Path, target: Path) -> None:
    """Copy a directory of files and fsync the copy. Hard links would share any corrupt block."""
    target.mkdir()
    for file in sorted(source.iterdir()):
        try:
            shutil.copyfile(file, target / file.name)
        except OSError as error:
            if not (is_read_error(error) and file.name.startswith(_DISPENSABLE)):
                raise
        with (target / file.name).open("rb") as copied:
            system.fsync(copied.fileno())
    fsync_directory(target)
