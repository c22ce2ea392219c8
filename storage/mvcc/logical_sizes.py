"""Logical sizes: the bytes in the keys and values of the live rows of each table and the live entries of each index.

    apply: + each new version ──▶ version bytes ◀── move_to_history or collect: - each version that they remove
                                       │ - superseded versions that are still in place (`measure`)
                                       ▼
                                  logical size

An event does not say how long the rows were that it replaces, and reading them would delay every commit. The move
to the history store reads them anyway, about a second later. The storage view therefore maintains the bytes of all
versions that are not in the history store, in the same write batches as the versions themselves. `measure` subtracts
the superseded ones, which the garbage queue lists. Its result depends only on the frontier, and its cost only on the
history store's backlog. `estimate` reads nothing: it multiplies a number of rows by the mean size of those versions.

Hot path: about 1 µs per single-row update, the move included. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any

from rocksdict import WriteBatch

from journal.event import JOURNAL_ONLY, Write
from storage import steps
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_USER_STORAGE_ID, Table
from storage.encoding import keys
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.large_values import MARK, logical_bytes
from storage.encoding.versions import (
    SENTINEL,
    VERSION_LENGTH,
    inverted,
    newest_version,
    stored_between,
    stored_under,
    write_batch,
)
from storage.mvcc.row_counts import Run
from storage.mvcc.scans import StagedLayer

SIZES_PREFIX = keys.prefix(0, 11)
STAMPS_PREFIX = keys.prefix(0, 12)
"""Prefix of copies of the bookkeeping records that change whenever versions are added or removed.

A release that does not maintain the sizes updates only the originals, which reveals that the sizes are out of date.
"""

KEYS_PER_STEP = 200
"""Superseded versions that `measure` reads before it yields."""

Sizes = Mapping[bytes, int]
"""Bytes by the key prefix of a table's rows or of an index. A prefix that is absent has none."""


_FIRST_USER_PREFIX = keys.prefix(FIRST_USER_STORAGE_ID, 0)
_VERSION = 1 << 56
"""A *total* is a number of bytes plus `_VERSION` for each version, so that one addition maintains both."""

_TOTAL_BYTES = 16


class VersionBytes:
    """The bytes in the committed versions of one storage view that are outside the history store.

    Args:
        database: The RocksDB handle.
        stamped: The keys of the bookkeeping records that are passed to `save`.

    Attributes:
        by_prefix: The total (`_VERSION`) of each table and index, without tombstones and version suffixes.
        is_current: False if a release that does not maintain the sizes has written to the storage view since `recount`.
    """

    def __init__(self, database: Any, stamped: Sequence[bytes]) -> None:
        self._database = database
        self._stamped = stamped
        self._changes: defaultdict[bytes, int] = defaultdict(int)  # since the last `save`
        self._unfinished: defaultdict[bytes, int] = defaultdict(int)  # of an event whose last part has not arrived
        self.by_prefix: dict[bytes, int] = {}
        self.is_current = all(database.get(key) == database.get(STAMPS_PREFIX + key) for key in stamped)
        self._measured: tuple[int, Sizes] = (-1, {})  # the last logical sizes, and their commit timestamp
        for stored, value in stored_under(database, SIZES_PREFIX):
            self.by_prefix[stored[PREFIX_LENGTH:]] = int.from_bytes(value, signed=True)

    def begin(self, staged: Sizes) -> None:
        """Start counting an event that is applied in parts, with the totals that its transaction has `staged`."""
        self._unfinished = defaultdict(int, staged)

    def note(self, runs: Iterable[Run], add: Callable[[defaultdict[bytes, int], Iterable[Write]], None]) -> None:
        """Count these events with `add_bytes` or `add_logical_bytes`. A large event is added with its last part."""
        changes = self._changes
        for event, writes in runs:
            if not (event.more or event.part):
                add(changes, writes)
                continue
            if not event.part:
                self.begin({})
            add(self._unfinished, writes)
            if not event.more:
                for prefix, size in self._unfinished.items():
                    changes[prefix] += size
                self.begin({})
        changes.pop(JOURNAL_ONLY, None)

    def remove(self, versions: Mapping[bytes, bytes]) -> None:
        """Subtract versions that move to the history store or are deleted, as values by key with version suffix."""
        changes = self._changes
        for stored, value in versions.items():
            if value:
                size = len(value) if value < MARK else logical_bytes(stored, value)
                changes[stored[:PREFIX_LENGTH]] -= len(stored) - VERSION_LENGTH + size + _VERSION

    def set(self, prefix: bytes, total: int) -> None:
        """Replace the total of a table or index (`total_of`)."""
        self._changes[prefix] = total - self.by_prefix.get(prefix, 0)
        self._measured = (-1, {})

    def forget(self, dropped: bytes, batch: WriteBatch) -> int:
        """Discard the sizes under the key prefix of a storage id or index that `batch` deletes. Return their sum."""
        total = 0
        for prefix in [prefix for prefix in self.by_prefix if prefix.startswith(dropped)]:
            total += self.by_prefix.pop(prefix)
            self._changes.pop(prefix, None)
            batch.delete(SIZES_PREFIX + prefix)
        return bytes_of(total)

    def save(self, batch: WriteBatch, key: bytes, value: bytes) -> None:
        """Add to `batch` the changes since the last call, and the bookkeeping record that says how far they go."""
        by_prefix = self.by_prefix
        for prefix, change in self._changes.items():
            if prefix >= _FIRST_USER_PREFIX:
                total = by_prefix[prefix] = by_prefix.get(prefix, 0) + change
                batch.put(SIZES_PREFIX + prefix, total.to_bytes(_TOTAL_BYTES, signed=True))
        self._changes.clear()
        batch.put(key, value)
        if self.is_current:
            batch.put(STAMPS_PREFIX + key, value)

    def recount(self, commit_ts: int) -> None:
        """Count the versions up to the frontier's `commit_ts` by reading all of them, at about a million per second.

        No staged writes may remain.
        """
        database, suffix = self._database, inverted(commit_ts)
        found: defaultdict[bytes, int] = defaultdict(int)
        for stored, value in stored_between(database, _FIRST_USER_PREFIX, SENTINEL):
            if value and stored[-VERSION_LENGTH:] >= suffix:
                found[stored[:PREFIX_LENGTH]] += len(stored) - VERSION_LENGTH + logical_bytes(stored, value) + _VERSION
        batch = WriteBatch(raw_mode=True)
        self.forget(b"", batch)
        self._changes, self.is_current = found, True
        for key in self._stamped:
            if (value := database.get(key)) is not None:
                self.save(batch, key, value)
        write_batch(database, batch)

    def outside_history(self) -> dict[bytes, int]:
        """Return the bytes of each table and index, including superseded versions that are still in place."""
        return {prefix: total % _VERSION for prefix, total in self.by_prefix.items()}

    def estimate(self, prefix: bytes, rows: int) -> int:
        """Return the size of a table's `rows` live rows. It is exact once the history store has its old versions."""
        versions, size = divmod(self.by_prefix.get(prefix, 0), _VERSION)
        return size * rows // max(versions, 1)

    def measure(
        self,
        commit_ts: int,
        superseded: Callable[[], Iterable[tuple[int, Sequence[bytes]]]],
        layers: Sequence[StagedLayer],
    ) -> Generator[None, None, Sizes]:
        """Return a generator that yields every few milliseconds and returns the logical sizes as of this call.

        The storage view may change while the generator is suspended.

        Args:
            commit_ts: The commit timestamp (µs) of the frontier.
            superseded: Lists (commit timestamp, keys) of the writes whose preceding versions are still counted.
            layers: The temporary key ranges of committed large transactions.
        """
        if self._measured[0] == commit_ts:
            return known(self._measured[1])
        return self._subtract(commit_ts, self.outside_history(), self._database.iter(), superseded(), layers)

    def _subtract(
        self,
        commit_ts: int,
        sizes: dict[bytes, int],
        versions: Any,
        superseded: Iterable[tuple[int, Sequence[bytes]]],
        layers: Sequence[StagedLayer],
    ) -> Generator[None, None, Sizes]:
        """Subtract the superseded versions from `sizes`. A statement may be preempted anywhere in this function."""
        done = size = 0
        unmoved = {layer.commit_ts for layer in layers}
        for superseded_at, written in superseded:
            for key in written:
                prefix = key[:PREFIX_LENGTH]
                if prefix in sizes:
                    written_at, value = newest_version(versions, self._database, key, superseded_at - 1) or (-1, b"")
                    for layer in layers:
                        if written_at < layer.commit_ts < superseded_at and (staged := layer.find(key)) is not None:
                            written_at, value = layer.commit_ts, staged
                    if value:
                        sizes[prefix] -= len(key) + logical_bytes(key, value)
                        if (size := size + len(value)) >= steps.BYTES_MAX:
                            size = 0
                            yield
            done += len(written) or KEYS_PER_STEP  # an empty batch stands for many rows that were only inserted
            # Listing a few keys of a layer may have read a whole step of its rows.
            if done >= KEYS_PER_STEP or superseded_at in unmoved:
                done = size = 0
                yield
        self._measured = commit_ts, sizes
        return sizes


def known(sizes: Sizes) -> Generator[None, None, Sizes]:
    """Return `sizes` as a measurement that has nothing to read."""
    yield from ()
    return sizes


def total_of(versions: int, size_bytes: int) -> int:
    """Combine a number of versions and the bytes of their keys and values into a total."""
    return versions * _VERSION + size_bytes


def bytes_of(total: int) -> int:
    """Return the bytes of the keys and values in a total."""
    return total % _VERSION


def add_bytes(totals: defaultdict[bytes, int], writes: Iterable[Write]) -> None:
    """Add the writes that are not deletions to `totals`, by key prefix."""
    for key, value, _ in writes:
        if value:
            totals[key[:PREFIX_LENGTH]] += len(key) + len(value) + _VERSION


def add_logical_bytes(totals: defaultdict[bytes, int], writes: Iterable[Write]) -> None:
    """Do the same as `add_bytes` for writes that may leave out large values, which count for every version."""
    for key, value, _ in writes:
        if value:
            totals[key[:PREFIX_LENGTH]] += len(key) + logical_bytes(key, value) + _VERSION


def finish[Result](measuring: Generator[None, None, Result]) -> Result:
    """Run a measurement to its end and return the sizes. A statement may be preempted anywhere in this function."""
    try:
        while True:
            next(measuring)
    except StopIteration as end:
        sizes: Result = end.value
        return sizes


def prefixes_of(catalog: Catalog, table: Table) -> Iterator[bytes]:
    """Yield the key prefix of a table's rows, and then of each index that has entries of its own."""
    yield keys.prefix(table.storage, 0)
    for index in catalog.indexes_of(table):
        if not index.holds_rows:
            yield from [keys.prefix(table.storage, index_id) for index_id in index.index_ids]


def database_bytes(catalog: Catalog, sizes: Sizes) -> int:
    """Return the total size of a database's tables, materialized views, indexes and large objects."""
    return sum([sizes.get(prefix, 0) for prefix in database_prefixes(catalog)])


def database_prefixes(catalog: Catalog) -> Iterator[bytes]:
    """Yield the key prefixes of all data of a database."""
    yield keys.large_objects_prefix(catalog.database_oid)
    for table in catalog.all_of(Table):
        yield from prefixes_of(catalog, table)
