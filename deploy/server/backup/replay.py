"""Reads a backup into storage views: its base snapshots, and its events without an event log to keep them in."""

from __future__ import annotations

import shutil
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import EVENTS, Base, chain_to, read_listing
from deploy.server.backup.parts import Part, read_parts
from deploy.server.backup.prefetch import Progress, prefetch_objects, read_base
from deploy.server.backup.segments import verified_bodies
from deploy.server.backup.target import Missing, Unreachable
from journal.errors import CorruptData
from journal.event import Event, decode_event
from storage.base_snapshot import CACHE_BYTES
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.ranges.merging import Source, merge_ranges
from storage.view import StorageView


def backup_events(target: EncryptingTarget, after: int, last: int, folder: Path) -> Generator[Event]:
    """Yield the backup's events with after < position <= last, without their hashes.

    Args:
        folder: Directory on whose file system the segments are kept while they are read.

    Raises:
        BackupError, CorruptData: A segment is missing, unreadable or damaged.
    """
    failed = earlier = None
    while after < last:
        chain = [each for each in chain_to(read_listing(target.items(EVENTS)).segments, last) if each.last > after]
        if not chain or chain[0].first > after + 1:
            raise Unreachable(f"{target} lacks events between positions {after} and {last}")
        try:
            with closing(prefetch_objects(target, [segment.name for segment in chain], folder)) as files:
                for segment, file in zip(chain, files, strict=True):
                    with target.content(segment.name, file) as stream:
                        for position, body in verified_bodies(segment, stream, f"{target}/{segment.name}", earlier):
                            if after < position <= last:
                                yield decode_event(body, b"", b"")
                    after, earlier = segment.last, segment
        except Missing:
            if chain == failed:
                raise
            failed = chain  # a concurrent backup may have merged the segment into another one


def download_view(target: EncryptingTarget, base: Base, bounds: Bounds, path: Path, progress: Progress) -> StorageView:
    """Download a whole base snapshot, or a part that has these keys, into the new directory `path` and open it.

    Raises:
        BackupError, CorruptData: An object is missing, unreadable or damaged.
    """
    path.mkdir()
    read_base(target, base, path, progress)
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
