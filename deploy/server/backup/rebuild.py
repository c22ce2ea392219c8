"""Rebuilds a storage view of any keys from an archive: fetches the manifests that cover them, and replays the journal.

This replaces a range that has no replica left, and the base snapshot of a member (`deploy.server.data.retention`).
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base, Listing, covers
from deploy.server.backup.parts import read_parts
from deploy.server.backup.paths import try_paths
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prefetch import blaming
from deploy.server.backup.replay import backup_events, download_tables, download_view
from deploy.server.backup.target import DamagedObject, Unreachable, open_target
from journal import system
from journal.durable_files import fsync_directory
from journal.errors import CorruptData
from storage.base_snapshot import CACHE_BYTES
from storage.comparison import batches
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, Bounds
from storage.ranges.joining import join_views
from storage.view import Frontier, StorageView


def fetch_base(address: str, bounds: Bounds, path: Path, first: int, last: int) -> Frontier:
    """Call `rebuild_view` for the archive at an address. This is a `deploy.server.data.view_consumer.FetchBase`."""
    target = EncryptingTarget(open_target(address, is_archive=True)).with_kms_keys().with_account_key(path)
    return rebuild_view(target, bounds, path, first, last)


def rebuild_view(
    target: EncryptingTarget,
    bounds: Bounds,
    path: Path,
    first: int | None = None,
    last: int = 1 << 63,
    check: Callable[[], None] = lambda: None,
) -> Frontier:
    """Durably create a closed storage view with these bounds at `path`, and return its frontier.

    It starts from the newest base snapshot that is intact. Its temporary files are in `PATH-parts.new`.

    Args:
        first, last: The positions between which the view must be. If `first` is None, all events are replayed.
        check: Called between steps. It may raise an error to end the work.

    Raises:
        BackupError: The archive cannot be read, is damaged, or does not reach such a position (Unreachable).
        OSError, NodeFatal: The files cannot be written.
    """
    scratch = path.with_name(f"{path.stem}-parts.new")

    def attempt(listing: Listing) -> Frontier:
        wanted = first
        if wanted is None:
            bases = [*listing.bases, *listing.damaged_bases]
            wanted = listing.end.last if listing.end else max([base.position for base in bases], default=1)
        for base in [*reversed(listing.bases), None]:
            position = max(wanted, base.position if base else 0)
            if position <= last and covers(listing.segments, base.oldest + 1 if base else 1, position):
                return build(base, position)
        raise Unreachable(f"{target} has no base snapshot and events that lead to position {wanted}")

    def build(base: Base | None, position: int) -> Frontier:
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir()
        try:
            frontier = _build(target, base, bounds, scratch, position, check)
            for file in (scratch / "0").iterdir():
                with file.open("rb") as opened:
                    system.fsync(opened.fileno())
            fsync_directory(scratch / "0")
            check()
            (scratch / "0").rename(path)
            fsync_directory(path.parent)
            return frontier
        except DamagedObject:
            raise
        except CorruptData:  # the files of the base snapshot were damaged before they were uploaded
            with blaming(*[base.manifest] if base else []):
                raise
        finally:
            shutil.rmtree(scratch)

    return try_paths(target, RestorePoint(last), attempt)


def _build(
    target: EncryptingTarget, base: Base | None, bounds: Bounds, folder: Path, position: int, check: Callable[[], None]
) -> Frontier:
    """Create the view as `folder / "0"`."""

    def run(steps: Iterable[object]) -> None:
        for _ in steps:
            check()

    def opened(number: int, keys: Bounds = NO_KEYS) -> closing[StorageView]:
        return closing(StorageView(folder / str(number), bounds=keys, cache_bytes=CACHE_BYTES))

    # Before a cluster has ranges, its views derive index entries from the rows of the whole table.
    kept = [Bounds(bounds.whole_tables().low, bounds.high)]
    if base is not None and (bounds == ALL_KEYS or not base.is_by_range):
        download_tables(target, base, folder / "0", lambda *_: check())
    elif base is not None:
        parts = [part for part in read_parts(target, base) if part.bounds.overlaps(bounds)]
        kept = [Bounds(max(part.low, bounds.low), min(part.high, bounds.high)) for part in parts]
        for number, part in enumerate(parts):
            download_view(target, part.base, part.bounds, folder / str(number), lambda *_: check()).close()
    with ExitStack() as stack:
        views = [stack.enter_context(opened(*each)) for each in enumerate(kept)]
        for view, keys in zip(views, kept, strict=True):
            run(view.trim(*keys) if view.bounds != keys else ())
        after = min([view.frontier.position for view in views])
        for batch in batches(stack.enter_context(closing(backup_events(target, after, position, folder)))):
            check()
            for view in views:
                view.apply(batch)
        run(views[0].trim(*bounds) if kept[0].low < bounds.low else ())
    for number in range(1, len(kept)):
        with opened(0) as view, opened(number) as other:
            run(join_views(view, other))
    return views[0].frontier
