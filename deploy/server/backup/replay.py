"""Reads a backup into storage views: its base snapshots, and its events without an event log to keep them in."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import EVENTS, Base, Segment, chain_to, covers, read_listing
from deploy.server.backup.parts import Part, read_parts
from deploy.server.backup.prefetch import Progress, blaming, open_segments, read_base
from deploy.server.backup.segments import verified_bodies
from deploy.server.backup.target import DamagedObject, Missing, Unreachable, Unreadable
from journal.errors import CorruptData
from journal.event import Event, decode_event
from storage.base_snapshot import CACHE_BYTES
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.ranges.merging import Source, merge_ranges
from storage.view import StorageView

logger = logging.getLogger(__name__)


def read_chain[Element](
    target: EncryptingTarget,
    chain: list[Segment],
    last: int,
    folder: Path,
    read: Callable[[Segment, BinaryIO], Iterator[Element]],
    position: Callable[[], int],
) -> Generator[Element]:
    """Yield what `read` yields for each segment, and go on with others if one is damaged or has been merged.

    Args:
        last: The last position that is needed.
        folder: Directory on whose file system the segments are kept while they are read.
        read: Must skip the events, and the parts of an event, that it has seen in another segment.
        position: Returns the last event that `read` has seen completely.

    Raises:
        Unreadable, DamagedObject: No other segment has the events.
        BackupError: The target cannot be listed, or the secret key is missing or wrong.
    """
    damaged: set[str] = set()
    while chain:
        try:
            with open_segments(target, chain, folder) as streams:
                for segment, stream in streams:
                    yield from read(segment, stream)
            return
        except (Unreadable, DamagedObject) as error:
            is_new, after = not damaged.issuperset(error.names), position()
            damaged.update(error.names)
            segments = read_listing(target.items(EVENTS), damaged).segments
            if not is_new or not covers(segments, after + 1, last):
                error.names, error.position = tuple(damaged), after
                raise
            if not isinstance(error, Missing):
                logger.warning("%s; reading its events from other segments", error)
            chain = [segment for segment in chain_to(segments, last) if segment.last > after]


def backup_events(target: EncryptingTarget, after: int, last: int, folder: Path) -> Generator[Event]:
    """Yield the backup's events with after < position <= last, without their hashes.

    Args:
        folder: Directory on whose file system the segments are kept while they are read.

    Raises:
        BackupError, CorruptData: A segment is missing, unreadable or damaged.
    """
    if after >= last:
        return
    segments = read_listing(target.items(EVENTS)).segments
    if not covers(segments, after + 1, last):
        raise Unreachable(f"{target} lacks events between positions {after} and {last}")
    earlier: Segment | None = None
    part = 0  # the next one of the event that follows `after`

    def read(segment: Segment, stream: BinaryIO) -> Iterator[Event]:
        nonlocal after, part, earlier
        for position, body in verified_bodies(segment, stream, f"{target}/{segment.name}", earlier):
            if position > after and (event := decode_event(body, b"", b"")).part == part:
                after, part = (after, part + 1) if event.more else (position, 0)
                yield event
        earlier = segment

    chain = [segment for segment in chain_to(segments, last) if segment.last > after]
    with closing(read_chain(target, chain, last, folder, read, lambda: after)) as events:
        for event in events:
            yield event
            if after == last:
                return


def download_view(target: EncryptingTarget, base: Base, bounds: Bounds, path: Path, progress: Progress) -> StorageView:
    """Download a whole base snapshot, or a part that has these keys, into the new directory `path` and open it.

    Raises:
        BackupError, CorruptData: An object is missing, unreadable or damaged.
    """
    path.mkdir()
    read_base(target, base, path, progress)
    with blaming(base.manifest):
        view = StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES)
        if view.frontier[:2] != base[:2]:
            view.close()
            raise CorruptData(f"{target}/{base.folder} holds the tables at position {view.frontier.position}")
    return view


def download_tables(target: EncryptingTarget, base: Base, path: Path, progress: Progress) -> None:
    """Create a storage view of all keys at the position of a base snapshot. Raise like `download_view`."""
    if base.is_by_range:
        sources = _sources(target, read_parts(target, base), path.with_name("part"), progress)
        merge_ranges(path, sources, lambda after, last: backup_events(target, after, last, path.parent))
    else:
        download_view(target, base, ALL_KEYS, path, progress).close()


def _sources(target: EncryptingTarget, parts: list[Part], path: Path, progress: Progress) -> Iterator[Source]:
    done, total = 0, sum([part.base.byte_count for part in parts])
    for part in parts:
        with closing(download_view(target, part.base, part.bounds, path, lambda *_: None)) as view:
            yield Source(view, part.bounds)
        shutil.rmtree(path)
        done += part.base.byte_count
        progress("tables", done, total)
