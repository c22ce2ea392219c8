"""The base: what the events have left that the journal has no more.

    removed events ──▶ base ─┬─▶ a view is the base and the replay of the events behind it
                             └◀─ the oldest retained events, before they are removed, too

It is a view that lags behind: it stands where the event log begins, or a little after. So it is made by replay like every other view, of events
that were proven first, and shares neither a file nor a moment with the node's own view. What damages one leaves the other whole.

Nobody reads it, and it is open only while it takes in events. Of the past it keeps what the journal's own past begins with: one version of each
row. A copy of it takes the place of a damaged view (`restore`), and goes to members that lack what is removed everywhere.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from rocksdict import Checkpoint

from journal.event import Event
from storage.view import View

CACHE_BYTES = 8 << 20
BATCH_WRITES = 200
STEP_SECONDS = 0.002
COLLECT_KEYS = 200
READ_VERSIONS = 1000
READ_PAUSE_SECONDS = 0.01


def open_base(path: Path) -> View:
    """The base in a directory, an empty one if there is none. Raises CorruptData."""
    return View(path, cache_bytes=CACHE_BYTES)


def advance(base: View, events: Iterable[Event], position: int, horizon: int) -> Iterator[None]:
    """Take in events up to a position, and forget the versions of rows that are older than the horizon; yields every few milliseconds.

    Args:
        events: without a gap, from the base's position or an earlier one on.
        horizon: commit timestamp (µs), at most that of the event at `position`.
    """
    deadline = time.monotonic() + STEP_SECONDS
    waiting: list[Event] = []
    writes = 0
    for event in events:
        if event.position > position:
            break
        waiting.append(event)
        writes += len(event.writes) + 1
        if writes >= BATCH_WRITES or time.monotonic() > deadline:
            base.apply(waiting)
            waiting, writes = [], 0
            if time.monotonic() > deadline:
                yield
                deadline = time.monotonic() + STEP_SECONDS
    base.apply(waiting)
    while base.collect(horizon, COLLECT_KEYS):
        yield


def restore(base: Path, view: Path) -> None:
    """Put a copy of the base in the place of a view, or nothing where there is no base. After a crash in between there is no view, or the one
    before: whoever opens it finds that it lacks events that are removed, and comes here again."""
    copy = view.with_name(f"{view.name}.new")
    shutil.rmtree(copy, ignore_errors=True)
    if base.exists():
        copy_durably(base, copy)
    shutil.rmtree(view, ignore_errors=True)
    if base.exists():
        copy.rename(view)
        synchronize_directory(view.parent)


async def renew(base: Path, view: View) -> None:
    """Make the base anew from the node's own view, where it is damaged or missing. Everything in the copy is read once: damage must not pass
    over, and raises DamagedView."""
    links, copy = base.with_name("base.links"), base.with_name("base.new")
    for path in (links, copy):
        shutil.rmtree(path, ignore_errors=True)
    await link_files(view, links)
    await asyncio.get_running_loop().run_in_executor(None, copy_durably, links, copy)
    shutil.rmtree(links)
    copied = open_base(copy)
    try:
        for number, _ in enumerate(copied.contents()):
            if number % READ_VERSIONS == 0:
                await asyncio.sleep(READ_PAUSE_SECONDS)
    finally:
        copied.close()
    shutil.rmtree(base, ignore_errors=True)
    copy.rename(base)
    synchronize_directory(base.parent)


async def link_files(view: View, path: Path) -> None:
    """Make a directory with everything that the view has applied, of links to its files. They must be read only. Raises NodeFatal."""
    await view.flush_behind()
    Checkpoint(view.written_database()).create_checkpoint(str(path))


def copy_durably(source: Path, target: Path) -> None:
    """Copy a directory of files. They are not linked: a damaged block would be in both."""
    target.mkdir()
    for file in sorted(source.iterdir()):
        shutil.copyfile(file, target / file.name)
        with (target / file.name).open("rb") as copied:
            os.fsync(copied.fileno())
    synchronize_directory(target)


def synchronize_directory(path: Path) -> None:
    """Make names in it durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
