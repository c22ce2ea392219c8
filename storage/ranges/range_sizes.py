"""The size of a range's storage view, and the key that divides it into halves.

The size is that of the keys and values outside the history store, which the view maintains exactly, plus that of the
RocksDB files that consist only of the history store's versions. The size of all files would not do: right after a
split, both halves still have all files of the whole.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Generator, Iterator

from storage import steps
from storage.catalog.databases import Catalogs
from storage.encoding.bounds import Bounds
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.large_values import logical_bytes
from storage.encoding.versions import HISTORY_PREFIX, VALUES_PREFIX, VERSION_LENGTH, stored_under
from storage.mvcc.logical_sizes import bytes_of, database_prefixes
from storage.mvcc.staged_writes import LAYERS_PREFIX
from storage.mvcc.value_store import PLACE_LENGTH
from storage.view import StorageView

KEYS_PER_STEP = 1500

_KEY_IN_AREA = {
    HISTORY_PREFIX: slice(PREFIX_LENGTH, -VERSION_LENGTH),
    VALUES_PREFIX: slice(PREFIX_LENGTH, -VERSION_LENGTH - PLACE_LENGTH),
    LAYERS_PREFIX: slice(PREFIX_LENGTH + 8, None),
}


def size_bytes(view: StorageView) -> int:
    """Return the approximate size of a view's rows and index entries, including old versions. Reads no keys."""
    # The files of large values have both current and superseded ones, so they only give another lower bound.
    current = max(sum(view.sizes.version_bytes().values()), sum(size for _, size in _files(view, VALUES_PREFIX)))
    return current + sum(size for _, size in _files(view, HISTORY_PREFIX))


def live_prefixes(catalogs: Catalogs) -> set[bytes]:
    """Return the key prefixes of all tables, indexes and large objects that have not been dropped."""
    return {prefix for catalog in catalogs.by_database.values() for prefix in database_prefixes(catalog)}


def dividing_keys(view: StorageView, bounds: Bounds, part_bytes: int) -> list[bytes]:
    """Return keys within `bounds` that divide a view into parts of about this size, or of one file. Reads no keys."""
    files = sorted((_key_of(each["start_key"]), each["size"]) for each in view.written_database().live_files())
    expansion = size_bytes(view) / max(sum(size for _, size in files), 1)
    found, below = {}, 0.0
    for key, size in files:
        if bounds.low < key < bounds.high and below >= part_bytes:
            found[key], below = True, 0.0
        below += size * expansion
    return [*found]


def history_bytes(view: StorageView) -> int:
    """Estimate the disk space of a view's old row versions and dropped tables and indexes. Reads no rows."""
    sizes, dropped = view.sizes.version_bytes(), view.garbage.dropped_prefixes()
    file_bytes, all_bytes = view.files.rocksdb_property("rocksdb.live-sst-files-size"), sum(sizes.values())
    # The rows of large transactions are not history, although they are uncounted or, until they have moved, doubled.
    all_bytes += sum(bytes_of(sum(view.layers.sizes(txid).values())) for txid in view.layers.uncommitted())
    needed_bytes = all_bytes + view.layers.moved_bytes
    properties = view.written_database().property_value("rocksdb.aggregated-table-properties")
    raw_bytes = sum(map(int, re.findall(r"raw value size=(\d+)", properties)))
    value_bytes = sum(size for _, size in _files(view, VALUES_PREFIX))  # current and superseded ones
    old_value_bytes = min(value_bytes, file_bytes * max(raw_bytes - needed_bytes, 0) // max(raw_bytes, 1))
    # Compression hides old versions from the first figure, and files with other keys hide them from the others.
    old_bytes = max(file_bytes - needed_bytes, sum(size for _, size in _files(view, HISTORY_PREFIX)), old_value_bytes)
    dropped_bytes = sum(size for prefix, size in sizes.items() if prefix in dropped or prefix[:4] in dropped)
    return old_bytes + (file_bytes - old_bytes) * dropped_bytes // max(all_bytes, 1)


def _key_of(stored: bytes) -> bytes:
    """Return the key of the row or index entry to which a stored key belongs."""
    return stored[_KEY_IN_AREA.get(stored[:PREFIX_LENGTH], slice(-VERSION_LENGTH))]


def _files(view: StorageView, area: bytes) -> list[tuple[bytes, int]]:
    """Return (a key in the file, size) for the files of the history store or of large values, in key order."""
    low, high = area + view.bounds.low, area + view.bounds.high
    return sorted(
        (_key_of(file["start_key"]), file["size"])
        for file in view.written_database().live_files()
        if low <= file["start_key"] and file["end_key"] < high
    )


def middle_key(view: StorageView) -> Generator[None, None, bytes]:
    """Return a key that has about half of `size_bytes` below it, or b"" if the view has fewer than two keys.

    The generator yields every few milliseconds, and events may be applied in between. It reads part of one table or
    index. The result has no version suffix, so all versions of a key are on the same side.
    """
    sizes, files = view.sizes.version_bytes(), _files(view, HISTORY_PREFIX)
    half = (sum(sizes.values()) + sum(size for _, size in files)) // 2
    below, middle, previous = 0, b"", b""
    for prefix in sorted(sizes):
        history_files = [file for file in files if file[0].startswith(prefix)]
        size = sizes[prefix] + sum(size for _, size in history_files)
        if below + size <= half:
            below += size
            continue
        step_start = below
        for number, (key, size) in enumerate(heapq.merge(_versions(view, prefix), history_files), 1):
            if key != previous and below:
                middle = key
                if below + size // 2 >= half:
                    return middle
            below, previous = below + size, key
            if number % KEYS_PER_STEP == 0 or below - step_start >= steps.BYTES_MAX:
                step_start = below
                yield
    return middle


def _versions(view: StorageView, prefix: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield (key, size) for each version of a table or index outside the history store."""
    for stored, value in stored_under(view.written_database(), prefix):
        yield stored[:-VERSION_LENGTH], len(stored) - VERSION_LENGTH + logical_bytes(stored, value) if value else 0
