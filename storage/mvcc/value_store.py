"""Large values, which a storage view stores once for all the consecutive versions of a row that have them.

    whole row or patch ──ValueWriter──▶ row key + suffix                            → stub
                                        VALUES_PREFIX + row key + suffix + position → value

`storage.encoding.large_values` has the format of patches and stubs.

A value has the suffix of the first version that refers to it, and never changes or moves. A stub inherits references
only from the version directly before it. A value is therefore garbage as soon as a collected version refers to it and
the next version does not. Values are written before their stubs, and a replay writes the same ones again. No
setting may affect that: a crash can leave values without their stubs, and only a stub leads to their removal.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from operator import itemgetter
from typing import Any

import msgspec
from rocksdict import WriteBatch

from journal.event import Event
from storage.encoding.large_values import (
    MARK,
    abridge,
    decode_abridged,
    encode_abridged,
    is_abridged,
    is_row_key,
    values_of,
    whole_bytes,
)
from storage.encoding.versions import LIMITED, VALUES_PREFIX, DamagedView, inverted, newest_version, write_batch
from storage.mvcc.scans import BYTES_PER_BATCH_ROW, StagedLayer
from storage.store import Scan

SEPARATE_BYTES_MIN = 16 << 10
"""A new value of this size is separated on arrival. A smaller one stays in its row until a patch refers to it.

The second lookup costs a scan about 10 µs for each row, which would double its time with values of 8 kB.
"""

PLACE_LENGTH = 2

_VALUE = itemgetter(1)


def value_key(key: bytes, suffix: bytes, place: int) -> bytes:
    """Return the stored key of a large value, given its row's key and its entry in a stub."""
    return VALUES_PREFIX + key + suffix + place.to_bytes(PLACE_LENGTH)


def references(key: bytes, value: bytes) -> set[bytes]:
    """Return the stored keys of the large values that a stored version refers to."""
    suffixes = decode_abridged(value).suffixes if is_abridged(key, value) else {}
    return {value_key(key, suffix, place) for place, suffix in suffixes.items()}


def may_be_abridged(pairs: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return False if none of these (key, value) pairs has a patch or a stub."""
    return max(map(_VALUE, pairs), default=b"") >= MARK


def needs_writer(writes: Sequence[tuple[Any, ...]]) -> bool:
    """Return False if `ValueWriter` would change none of these writes or pairs, of which there is at least one."""
    values: list[bytes] = [*map(_VALUE, writes)]
    return max(map(len, values)) >= SEPARATE_BYTES_MIN or max(values) >= MARK


class ValueWriter:
    """Stores the large values of one write batch. Its methods raise NodeFatal.

    Args:
        database: The RocksDB handle. Together with `layers`, it has all earlier versions.
        horizon: Only events that `storage.ranges.merging` replays are not later than this commit timestamp (µs).
    """

    def __init__(self, database: Any, layers: Sequence[StagedLayer], horizon: int = 0) -> None:
        self._database = database
        self._iterator = database.iter(read_opt=LIMITED)
        self._layers = layers
        self._horizon = horizon
        self._unwritten: dict[bytes, tuple[int, bytes]] = {}

    def store_event(self, event: Event) -> Event:
        """Return a copy of the batch's next event, with the results of `store` as its values."""
        writes = []
        for key, value, kind in event.writes:
            stored = self.store(key, value, event.commit_ts)
            self._unwritten[key] = event.commit_ts, stored
            if stored or not value:
                writes.append((key, stored, kind))
        return msgspec.structs.replace(event, writes=writes)

    def store(self, key: bytes, value: bytes, commit_ts: int) -> bytes:
        """Store the new large values of a write, and return what to store as its version.

        That is b"" for a patch whose version has already been collected, together with the row that it replaces.
        """
        if is_abridged(key, value):
            return self._store_patch(key, value, commit_ts)
        if len(value) < SEPARATE_BYTES_MIN or not is_row_key(key):
            return value
        values, suffix = values_of(value), inverted(commit_ts)
        places = [place for place, each in enumerate(values) if len(each) >= SEPARATE_BYTES_MIN]
        self._write(key, suffix, values, places)
        return abridge(value, places, suffix)

    def _store_patch(self, key: bytes, patch: bytes, commit_ts: int) -> bytes:
        written_at, before = self._newest(key, commit_ts if commit_ts <= self._horizon else commit_ts - 1)
        if written_at == commit_ts or (commit_ts < self._horizon and not before):
            return before
        before, inherited = decode_abridged(before) if is_abridged(key, before) else (before, {})
        (row, kept), old, suffix = decode_abridged(patch), values_of(before), inverted(commit_ts)
        if max(kept) >= len(old):
            raise DamagedView(f"view {self._database.path()}: an update finds no row with the key {key.hex()}")
        self._write(key, suffix, old, [place for place in kept if place not in inherited])
        row = self.store(key, row, commit_ts)
        row, suffixes = decode_abridged(row) if is_abridged(key, row) else (row, {})
        suffixes |= {place: inherited.get(place, suffix) for place in kept}
        return encode_abridged(whole_bytes(patch), row, suffixes)

    def _newest(self, key: bytes, snapshot: int) -> tuple[int, bytes]:
        """Return (commit timestamp, stored form) of the newest version, which cannot be in the history store."""
        version = newest_version(self._iterator, self._database, key, snapshot) or (-1, b"")
        if (unwritten := self._unwritten.get(key)) and version[0] < unwritten[0] <= snapshot:
            version = unwritten
        for layer in self._layers:
            if version[0] <= layer.commit_ts <= snapshot and (staged := layer.find(key)) is not None:
                return layer.commit_ts, self.store(key, staged, layer.commit_ts)  # as the layer's move will
        return version

    def _write(self, key: bytes, suffix: bytes, values: list[msgspec.Raw], places: list[int]) -> None:
        for place in places:
            batch = WriteBatch(raw_mode=True)
            batch.put(value_key(key, suffix, place), bytes(values[place]))
            write_batch(self._database, batch)


Fill = Callable[[bytes, bytes, int, Collection[int] | None], bytes]
"""`storage.mvcc.store.VersionedStore.whole`"""


class WholeRows:
    """A scan that fills in the large values that the rows of another scan leave out.

    Args:
        places: The positions of the only values that the caller uses, or None. Other large values may then be NULL.

    Attributes:
        skipped_bytes: By how much that has shortened the rows of the last batch.
    """

    __slots__ = ("_fill", "_places", "_rest", "_scan", "_snapshot", "done", "skipped_bytes")

    def __init__(self, scan: Scan, fill: Fill, snapshot: int, places: Collection[int] | None = None) -> None:
        self._scan = scan
        self._fill = fill
        self._snapshot = snapshot
        self._places = places
        self._rest: list[tuple[bytes, bytes]] = []  # fetched but not yet returned, the next one last
        self.done = False
        self.skipped_bytes = 0

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs, fewer if values are long. Sets `done` at the end."""
        self.skipped_bytes = 0
        if not self._rest:
            found = self._scan.fetch(limit)
            if not may_be_abridged(found):
                self.done = self._scan.done
                return found
            self._rest = found[::-1]
        found, rest = [], self._rest
        while rest and limit > 0:
            key, value = rest.pop()
            row = self._fill(key, value, self._snapshot, self._places)
            if self._places is not None:
                self.skipped_bytes += whole_bytes(value) - len(row)
            found.append((key, row))
            limit -= 1 + len(row) // BYTES_PER_BATCH_ROW
        self.done = self._scan.done and not rest
        return found
