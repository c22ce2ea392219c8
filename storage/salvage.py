"""Makes a usable storage view from a copy of a damaged one, for `boreal data salvage`.

    damaged view ──readable keys──▶ new view ◀──rows in the gaps── an older sound view, if there is one

A *gap* is a range of keys that cannot be read. No version in it is taken from another of the damaged view's files,
because a newer one may have been in the damaged block.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Any

from rocksdict import Options, Rdict, WriteBatch

from journal.errors import CorruptData, NodeFatal, StatementFailed
from storage import steps
from storage.base_snapshot import CACHE_BYTES
from storage.comparison import contents
from storage.encoding import keys
from storage.encoding.bounds import SYSTEM_KEYS, Bounds
from storage.encoding.large_values import is_abridged
from storage.encoding.versions import (
    HISTORY_PREFIX,
    SENTINEL,
    VALUES_PREFIX,
    VERSION_LENGTH,
    inverted,
    stored_between,
    timestamp_of,
    write_batch,
)
from storage.file_check import open_lazily, readable_pairs
from storage.mvcc.garbage import HORIZON_KEY
from storage.mvcc.logical_sizes import SIZES_PREFIX, STAMPS_PREFIX
from storage.mvcc.row_counts import COUNTS_PREFIX
from storage.mvcc.staged_writes import QUEUE_PREFIX
from storage.view import WRITE_BUFFER_BYTES, StorageView
from storage.view_files import ViewFiles, new_block_cache

_BATCH_KEYS = 1000
_FIRST_ROW = SYSTEM_KEYS.high
_EXPENDABLE = (QUEUE_PREFIX, HISTORY_PREFIX, VALUES_PREFIX)
"""The bookkeeping in which a gap costs only space, old versions, or the rows that have the large values."""


def rebuild_manifest(path: Path) -> None:
    """Let RocksDB list the table files of a copy anew. Raise CorruptData if that would leave out any of their keys."""

    def table_files() -> set[tuple[str, int]]:
        return {(each.name, each.stat().st_ino) for each in path.glob("*.sst")}

    before = table_files()
    try:
        Rdict.repair(str(path), Options(raw_mode=True))
    except Exception as error:  # rocksdict raises plain Exception
        raise CorruptData(f"its list of files cannot be rebuilt: {error}") from error
    if not before or table_files() != before:
        raise CorruptData("its list of files is lost, and a table file is damaged too")
    shutil.rmtree(path / "lost", ignore_errors=True)  # where RocksDB has put the old MANIFEST


def copy_readable(damaged: Path, path: Path) -> list[Bounds]:
    """Create a database at `path` with the readable keys of another, and return the gaps in the users' tables.

    Raises:
        CorruptData: The catalog or the storage view's own records have a gap.
    """
    gaps: list[Bounds] = []

    def without_older_versions(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Leave out the first key after each gap, whose newest version may be in the gap."""
        gap_count, suspect = 0, b""
        for stored, value in pairs:
            key = stored[:-VERSION_LENGTH]
            if len(gaps) > gap_count:
                gap_count = len(gaps)
                if _FIRST_ROW <= stored < SENTINEL:
                    suspect, gaps[-1] = key, gaps[-1]._replace(high=key + b"\xff" * (VERSION_LENGTH + 1))
            if not suspect or key != suspect:
                yield stored, value

    with open_lazily(damaged) as source, closing(_open_files(path)) as files:
        pairs = readable_pairs(source, lambda low, high: gaps.append(Bounds(low, high)))
        _put_all(files.database, without_older_versions(pairs))
        files.flush(wait=True)
    for gap in gaps:
        if gap.low < _FIRST_ROW and not any(
            gap.low.startswith(each) and gap.high.startswith(each) for each in _EXPENDABLE
        ):
            raise CorruptData("the catalog, or the records that describe the storage view, cannot be read")
    return [gap for gap in gaps if gap.low >= _FIRST_ROW]


def fill_gaps(view: StorageView, older: StorageView, gaps: Iterable[Bounds]) -> None:
    """Copy the rows and index entries within gaps from an older storage view of the same database."""
    for gap in gaps:
        # The gap begins after a version of a key that has been read, which is that key's newest.
        known = gap.low[:-VERSION_LENGTH]
        by_key = groupby(contents(older, bounds=gap), lambda pair: pair[0][:-VERSION_LENGTH])
        newest = (next(versions) for key, versions in by_key if key != known)
        owned = (pair for pair in newest if pair[1] and view.is_known(pair[0][: keys.PREFIX_LENGTH]))
        _put_all(view.written_database(), owned)
    view.store.drop_caches()
    view.store.release()


def make_consistent(path: Path) -> set[int]:
    """Prepare a closed storage view for a journal that begins at its frontier, and count its rows again.

    This deletes the first parts of an unfinished event, which the next commit would make visible, and the rows whose
    large values are lost. No older snapshot can be read afterward.

    Returns:
        The storage ids of the tables that have lost such rows.
    """
    lacking: set[int] = set()
    with closing(StorageView(path, cache_bytes=CACHE_BYTES)) as view:
        database, batch = view.written_database(), WriteBatch(raw_mode=True)
        newest = b""
        for stored, value in stored_between(database, keys.prefix(1, 0), SENTINEL):
            key = stored[:-VERSION_LENGTH]
            if timestamp_of(stored) > view.snapshot:
                batch.delete(stored)
            elif key != newest:
                newest = key
                if is_abridged(key, value) and not _is_whole(view, key, value):
                    batch.put(key + inverted(view.snapshot), b"")
                    lacking.add(int.from_bytes(key[:4]))
            if len(batch) >= _BATCH_KEYS:
                write_batch(database, batch)
                batch = WriteBatch(raw_mode=True)
        write_batch(database, batch)
        commit_ts = view.snapshot

    with closing(_open_files(path)) as files:
        batch = WriteBatch(raw_mode=True)
        for prefix in (COUNTS_PREFIX, SIZES_PREFIX, STAMPS_PREFIX):
            batch.delete_range(prefix, keys.successor(prefix))
        batch.put(HORIZON_KEY, commit_ts.to_bytes(8))
        write_batch(files.database, batch)
        files.flush(wait=True)
    return lacking


def _is_whole(view: StorageView, key: bytes, value: bytes) -> bool:
    try:
        view.store.whole(key, value, view.snapshot)
    except NodeFatal, StatementFailed:
        return False
    return True


def _open_files(path: Path) -> ViewFiles:
    return ViewFiles(path, new_block_cache(CACHE_BYTES), WRITE_BUFFER_BYTES)


def _put_all(database: Any, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    for some in steps.split(pairs, _BATCH_KEYS):
        batch = WriteBatch(raw_mode=True)
        for stored, value in some:
            batch.put(stored, value)
        write_batch(database, batch)
