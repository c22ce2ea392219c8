"""Exact row counts per storage id, maintained as events are applied.

The kind of a write determines its effect: an INSERT adds a row and a DELETE removes one, so no lookup is needed. The
counts are stored in the same batch as the frontier, so they are still correct after a crash and the replay that follows
it. The parts of a large event are counted with the last part, when its rows become visible.

Hot path: 0.1 µs per write. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress, groupby
from operator import attrgetter, itemgetter
from typing import NamedTuple

from journal.event import Event, Write, WriteKind
from storage.encoding import keys

COUNTS_PREFIX = keys.prefix(0, 8)

_STORAGE_BYTES = 4
_RECORD = struct.Struct(">qQ")
_STORAGE = struct.Struct(">I")
_KEY, _KIND, _STORAGE_OF = itemgetter(0), itemgetter(2), itemgetter(slice(_STORAGE_BYTES))
_SHAPE, _WRITES = attrgetter("more", "part", "catalog_changes"), attrgetter("writes")

_ROWS_ADDED = {
    WriteKind.INSERT: 1,
    WriteKind.MOVED: 1,
    WriteKind.DELETE: -1,
    WriteKind.UPDATE: 0,
    WriteKind.KEY_UPDATE: 0,
}
_ADDED_BY_BYTE = {bytes([kind]): added for kind, added in _ROWS_ADDED.items()}
_IS_KIND = {kind: bytes([byte == kind[0] for byte in range(256)]) for kind in _ADDED_BY_BYTE}
"""For each kind of row write, a translation table that maps it to 1 and all other bytes to 0."""
_WRITTEN_BYTES = (
    (bytes([WriteKind.INSERT]),),
    (bytes([WriteKind.UPDATE]), bytes([WriteKind.KEY_UPDATE])),
    (bytes([WriteKind.DELETE]),),
)
"""The write kinds that each field of `RowWrites` counts, in field order."""
_KIND_BYTES = tuple([bytes([kind]) if kind in _ROWS_ADDED else b"" for kind in range(max(WriteKind) + 1)])
"""Each WriteKind as a byte, or b"" for kinds that do not affect rows (index entries and system records)."""

Run = tuple[Event, list[Write]]
"""An event or a part of one, and its writes, which may be followed by those of later events (`runs_of`)."""


class RowCount(NamedTuple):
    """The row count and change count of one storage id (a table's data until it is truncated or rewritten).

    Attributes:
        rows: Number of rows as of the last applied event.
        changes: Number of rows inserted, updated or deleted since the storage id was created.
    """

    rows: int = 0
    changes: int = 0


class RowWrites(NamedTuple):
    """The numbers of rows that committed transactions have inserted, updated and deleted, for the statistics views.

    They cover either one storage id (a table's data until it is truncated or rewritten) or a whole database. Unlike
    `RowCount`, they are not stored, and start at zero unless the process restores them from `SavedWrites`.
    """

    inserted: int = 0
    updated: int = 0
    deleted: int = 0


class SavedWrites(NamedTuple):
    """The state behind all `RowWrites` of a storage view. The fields are those of `RowCounts`."""

    written: dict[bytes, int]
    dropped: dict[int, int]
    forgotten: dict[int, RowWrites]


def _sum(parts: Sequence[RowWrites]) -> RowWrites:
    return RowWrites(*map(sum, zip(*parts, strict=True)))


class RowCounts:
    """The row counts of one storage view.

    Args:
        stored: The persisted records from `take_records`. Empty for a new storage view.
    """

    __slots__ = ("_changed", "_counts", "_dropped", "_forgotten", "_unfinished", "_written")

    def __init__(self, stored: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._counts = {
            _STORAGE.unpack(key[-_STORAGE_BYTES:])[0]: RowCount(*_RECORD.unpack(value)) for key, value in stored
        }
        self._changed: set[int] = set()
        if not self._counts:
            self.set(0, 0)  # marker that distinguishes this storage view from an older one without counts
        self._unfinished: Counter[bytes] = Counter()  # for a large event whose last part has not arrived
        self._written: Counter[bytes] = Counter()  # by storage id and write kind
        self._dropped: dict[int, int] = {}  # dropped storage id → database OID
        self._forgotten: dict[int, RowWrites] = {}  # by database OID: writes to garbage-collected storage ids

    def __getitem__(self, storage: int) -> RowCount:
        return self._counts.get(storage, _NONE)

    def __iter__(self) -> Iterator[int]:
        return iter(self._counts)

    def writes(self, storage: int) -> RowWrites:
        """Return the row writes to a storage id."""
        written, prefix = self._written, _STORAGE.pack(storage)
        return RowWrites(*(sum(written[prefix + kind] for kind in kinds) for kinds in _WRITTEN_BYTES))

    def saved_writes(self) -> SavedWrites:
        """Return the row writes, for the next process."""
        return SavedWrites(dict(self._written), self._dropped, self._forgotten)

    def restore_writes(self, saved: SavedWrites) -> None:
        """Continue from the row writes of the previous process."""
        self._written |= Counter(saved.written)  # not the sum, because a rebuilt storage view has counted them again
        self._dropped |= saved.dropped
        self._forgotten |= saved.forgotten

    def dropped(self, storage: int, database: int) -> None:
        """Record that a table no longer uses `storage`. Its writes still count toward the database's total."""
        self._dropped[storage] = database

    def writes_in(self, database: int, storages: Iterable[int]) -> RowWrites:
        """Return a database's row writes. `storages` are its current storage ids."""
        former = [storage for storage, owner in self._dropped.items() if owner == database]
        found = [self.writes(storage) for storage in (*storages, *former)]
        return _sum([*found, self._forgotten.get(database, RowWrites())])

    def set(self, storage: int, rows: int) -> None:
        """Set the row count of a storage id, as determined by a scan."""
        self._counts[storage] = RowCount(rows, rows)
        self._changed.add(storage)

    def reduce(self, storage: int, rows: int) -> None:
        """Keep only `rows` of a storage id's rows, and a proportional share of its changes."""
        before = self[storage]
        self._counts[storage] = RowCount(rows, before.changes * rows // max(before.rows, 1))
        self._changed.add(storage)

    def extend(self, storage: int, more: RowCount) -> None:
        """Add the counts that another storage view has for other keys of a storage id."""
        before = self[storage]
        self._counts[storage] = RowCount(before.rows + more.rows, before.changes + more.changes)
        self._changed.add(storage)

    def forget(self, storage: int) -> None:
        """Discard the counters of a storage id that has been garbage-collected."""
        database = self._dropped.pop(storage, None)
        if database is not None:
            self._forgotten[database] = _sum([self._forgotten.get(database, RowWrites()), self.writes(storage)])
        self._counts.pop(storage, None)
        for kind in _ADDED_BY_BYTE:
            self._written.pop(_STORAGE.pack(storage) + kind, None)
        self._changed.discard(storage)

    def begin(self, tally: Counter[bytes] | None = None) -> None:
        """Reset the running count for a large transaction, whose event is applied in several parts.

        `note` adds each part's writes to the running count, and adds that to the row counts with the last part.

        Args:
            tally: The initial count, in the format of `tally_of`. A transaction that staged writes in the storage view
                before its COMMIT passes their count here, because `note` does not see them. None starts at zero.
        """
        self._unfinished = Counter(tally)

    def note(self, runs: Iterable[Run]) -> None:
        """Count the writes of events, given as `runs_of` them."""
        for event, writes in runs:
            if event.more or event.part:
                if not event.part:
                    self.begin()
                self._unfinished.update(tally_of(writes))
                if not event.more:
                    self.add_transaction(self._unfinished)
                    self.begin()
            elif event.catalog_changes:
                self.add_transaction(tally_of(writes))
            else:
                self.add(tally_of(writes))

    def add_transaction(self, tally: Counter[bytes]) -> None:
        """Add the tally of one transaction, which may have filled a storage id that it created.

        A transaction that rewrites a table and then modifies its rows emits UPDATE and DELETE writes, as CDC requires,
        for a storage id that never held those rows. The row count of a new storage id is therefore the number of writes
        that are not deletes.
        """
        first: Counter[int] = Counter()
        for what, times in tally.items():
            storage = _STORAGE.unpack_from(what)[0]
            if storage not in self._counts:
                first[storage] += times if what[_STORAGE_BYTES] != WriteKind.DELETE else 0
        self.add(tally)
        for storage, rows in first.items():
            self._counts[storage] = self._counts[storage]._replace(rows=rows)

    def add(self, tally: Counter[bytes]) -> None:
        """Update the row and change counts from `tally`, which counts row writes by storage id and write kind."""
        counts, written = self._counts, self._written
        for what, times in tally.items():
            storage = _STORAGE.unpack_from(what)[0]
            before = counts.get(storage, _NONE)
            added = _ADDED_BY_BYTE[what[_STORAGE_BYTES:]]
            counts[storage] = RowCount(before.rows + times * added, before.changes + times)
            self._changed.add(storage)
            written[what] += times

    def take_records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, value) records to persist for the counts that changed since the previous call."""
        changed, self._changed = self._changed, set()
        for storage in changed:
            yield record_key(storage), _RECORD.pack(*self._counts[storage])


_NONE = RowCount()


def record_key(storage: int) -> bytes:
    """Return the key under which the row count of a storage id is persisted."""
    return COUNTS_PREFIX + _STORAGE.pack(storage)


def runs_of(events: Iterable[Event]) -> list[Run]:
    """Combine consecutive small events without schema changes, so that their writes are counted in one pass."""
    runs: list[Run] = []
    for shape, group in groupby(events, _SHAPE):
        alike = [*group]
        if any(shape):
            runs += zip(alike, map(_WRITES, alike), strict=True)
        else:
            runs.append((alike[0], [*chain.from_iterable(map(_WRITES, alike))]))
    return runs


def tally_of(writes: Sequence[Write]) -> Counter[bytes]:
    """Count row writes by storage id and kind. Each key is the storage id (4 bytes) plus the kind (1 byte)."""
    kinds = bytes(map(_KIND, writes))
    tally: Counter[bytes] = Counter()
    for kind in filter(kinds.__contains__, _ADDED_BY_BYTE):
        chosen = compress(writes, kinds.translate(_IS_KIND[kind]))
        for storage, times in Counter(map(_STORAGE_OF, map(_KEY, chosen))).items():
            tally[storage + kind] = times
    return tally


def tally_of_kinds(key: bytes, kinds: Sequence[int]) -> Counter[bytes]:
    """Return the same as `tally_of` for writes of these kinds to the storage id with which `key` begins."""
    return Counter({key[:_STORAGE_BYTES] + _KIND_BYTES[kind]: kinds.count(kind) for kind in _ROWS_ADDED.keys() & kinds})


def tally_of_summary(writes: Sequence[Write]) -> Counter[bytes]:
    """Return the same as `tally_of`, where a write (storage id, count, kind) stands for that many writes."""
    tally = tally_of([write for write in writes if len(write[0]) > _STORAGE_BYTES])
    for key, count, kind in writes:
        if len(key) == _STORAGE_BYTES and _KIND_BYTES[kind]:
            tally[key + _KIND_BYTES[kind]] += int.from_bytes(count)
    return tally
