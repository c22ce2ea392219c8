"""How many rows each storage has, counted while events are applied.

What a write means to a row is in its kind: an INSERT adds one, a DELETE removes one. So nothing is looked up, and the count is exact. It is stored
together with the frontier that it belongs to, and is the same after a crash, which replays what came after. Parts of a large event count
with the last of them, when snapshots see its rows.

HOT PATH: a tenth of a microsecond a write. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from journal.event import Event, Write, WriteKind
from storage.encoding import keys

COUNTS_PREFIX = keys.prefix(0, 8)

_STORAGE_BYTES = 4
_RECORD = struct.Struct(">qQ")
_STORAGE = struct.Struct(">I")

_ROWS_ADDED = {
    WriteKind.INSERT: 1,
    WriteKind.MOVED: 1,
    WriteKind.DELETE: -1,
    WriteKind.UPDATE: 0,
    WriteKind.KEY_UPDATE: 0,
}
_ADDED_BY_BYTE = {bytes([kind]): added for kind, added in _ROWS_ADDED.items()}
_WRITTEN_BYTES = (
    (bytes([WriteKind.INSERT]),),
    (bytes([WriteKind.UPDATE]), bytes([WriteKind.KEY_UPDATE])),
    (bytes([WriteKind.DELETE]),),
)
"""As `RowWrites` has them."""
_KIND_BYTES = tuple([bytes([kind]) if kind in _ROWS_ADDED else b"" for kind in range(WriteKind.PIECE + 1)])
"""By WriteKind; b"" where it says nothing of rows: entries of indexes, and what the system keeps."""


class RowCount(NamedTuple):
    """What is known of one storage.

    Attributes:
        rows: that snapshots at the frontier see.
        changes: rows inserted, updated and deleted since the storage was made.
    """

    rows: int = 0
    changes: int = 0


class RowWrites(NamedTuple):
    """How often rows of one storage, or of a whole database, were written since this process has the view open."""

    inserted: int = 0
    updated: int = 0
    deleted: int = 0


def _sum(parts: Sequence[RowWrites]) -> RowWrites:
    return RowWrites(*map(sum, zip(*parts, strict=True)))


class RowCounts:
    """The counts of one view.

    Args:
        stored: records as `take_records` has given them; none for a new view.
    """

    __slots__ = ("_changed", "_counts", "_dropped", "_forgotten", "_unfinished", "_written")

    def __init__(self, stored: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._counts = {
            _STORAGE.unpack(key[-_STORAGE_BYTES:])[0]: RowCount(*_RECORD.unpack(value)) for key, value in stored
        }
        self._changed: set[int] = set()
        if not self._counts:
            self.set(0, 0)  # a record that tells a view whose rows are counted from an older one
        self._unfinished: Counter[bytes] = Counter()  # of a large event whose last part is not here
        self._written: Counter[bytes] = Counter()  # since the process began, by storage and kind
        self._dropped: dict[int, int] = {}  # storages that no table has any more, and their databases
        self._forgotten: dict[int, RowWrites] = {}  # by database: what was written to those that are gone

    def __getitem__(self, storage: int) -> RowCount:
        return self._counts.get(storage, _NONE)

    def writes(self, storage: int) -> RowWrites:
        """What was written to a storage since the process began."""
        written, prefix = self._written, _STORAGE.pack(storage)
        return RowWrites(*(sum(written[prefix + kind] for kind in kinds) for kinds in _WRITTEN_BYTES))

    def dropped(self, storage: int, database: int) -> None:
        """A table of this database has given it up. What was written to it still counts for the database."""
        self._dropped[storage] = database

    def writes_in(self, database: int, storages: Iterable[int]) -> RowWrites:
        """What was written in a database since the process began; it has these storages now."""
        former = [storage for storage, owner in self._dropped.items() if owner == database]
        found = [self.writes(storage) for storage in (*storages, *former)]
        return _sum([*found, self._forgotten.get(database, RowWrites())])

    def set(self, storage: int, rows: int) -> None:
        """Note the rows of a storage that somebody has counted."""
        self._counts[storage] = RowCount(rows, rows)
        self._changed.add(storage)

    def forget(self, storage: int) -> None:
        """There is no such storage any more."""
        database = self._dropped.pop(storage, None)
        if database is not None:
            self._forgotten[database] = _sum([self._forgotten.get(database, RowWrites()), self.writes(storage)])
        self._counts.pop(storage, None)
        for kind in _ADDED_BY_BYTE:
            self._written.pop(_STORAGE.pack(storage) + kind, None)
        self._changed.discard(storage)

    def begin(self, tally: Counter[bytes] | None = None) -> None:
        """A large event begins, of which so much has been counted elsewhere."""
        self._unfinished = Counter(tally)

    def note(self, events: Sequence[Event]) -> None:
        """Count the writes of these events."""
        start = 0
        for place, event in enumerate(events):
            if not (event.more or event.part or event.catalog_changes):
                continue
            self._note_ordinary(events[start:place])
            start = place + 1
            if not (event.more or event.part):
                self._add_of_one(tally_of(event.writes))
                continue
            if not event.part:
                self.begin()
            self._unfinished.update(tally_of(event.writes))
            if not event.more:
                self._add_of_one(self._unfinished)
                self.begin()
        self._note_ordinary(events[start:])

    def _note_ordinary(self, events: Sequence[Event]) -> None:
        """All at once: none of them makes a storage."""
        kinds = _KIND_BYTES
        written = [
            key[:_STORAGE_BYTES] + kinds[kind] for event in events for key, _, kind in event.writes if kinds[kind]
        ]
        if written:
            self.add(Counter(written))

    def _add_of_one(self, tally: Counter[bytes]) -> None:
        """Take in the tally of one transaction, which may have filled a storage that it has made.

        Who rewrites a table and then changes its rows writes UPDATE and DELETE, as the stream must tell it, to a storage that had no such
        rows. What such a storage has afterwards is all that was written and not deleted.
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
        """Take in what `tally_of` gave."""
        counts, written = self._counts, self._written
        for what, times in tally.items():
            storage = _STORAGE.unpack_from(what)[0]
            before = counts.get(storage, _NONE)
            added = _ADDED_BY_BYTE[what[_STORAGE_BYTES:]]
            counts[storage] = RowCount(before.rows + times * added, before.changes + times)
            self._changed.add(storage)
            written[what] += times

    def take_records(self) -> Iterator[tuple[bytes, bytes]]:
        """Records of what has changed since the last time."""
        changed, self._changed = self._changed, set()
        for storage in changed:
            yield record_key(storage), _RECORD.pack(*self._counts[storage])


_NONE = RowCount()


def record_key(storage: int) -> bytes:
    """Where the count of a storage is kept."""
    return COUNTS_PREFIX + _STORAGE.pack(storage)


def tally_of(writes: Sequence[Write]) -> Counter[bytes]:
    """How often rows of each storage are written in each way."""
    kinds = _KIND_BYTES
    written = {kinds[kind] for _, _, kind in writes} - {b""}
    if not written:
        return Counter()  # entries of an index
    storages = {key[:_STORAGE_BYTES] for key, _, _ in writes}
    if len(storages) == len(written) == 1:  # most large transactions do one thing to one table
        (storage,), (kind_byte,) = storages, written
        return Counter({storage + kind_byte: sum([1 for _, _, kind in writes if kinds[kind]])})
    return Counter([key[:_STORAGE_BYTES] + kinds[kind] for key, _, kind in writes if kinds[kind]])
