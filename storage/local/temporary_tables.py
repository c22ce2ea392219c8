"""Rows of temporary tables: in the node's memory, and nowhere else.

    Transaction ──get, scan──▶ TemporaryStore ──┬─ key of a temporary table ──▶ TemporaryRows, one for each storage id
                                                └─ any other key ─────────────▶ VersionedStore @ snapshot

A session with temporary tables reads through a `TemporaryStore` where all others read the view's `VersionedStore`. Both are asked alike, so that
whoever reads need not know what is temporary. Storage ids from `keys.FIRST_TEMPORARY_STORAGE_ID` on are temporary tables': one comparison tells them
from all others. Only the session that made a table knows its storage id.

There are no versions: only one session writes a table, and it reads its own uncommitted writes in its transaction's buffer. COMMIT puts them here (`put`),
some thousand at a time. Nothing else changes anything here: a statement may be left at any place, to go on in a copy of the node.

**Bound.** All sessions' temporary tables together may take `bytes_max`. COMMIT asks before it puts anything here (`has_room`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from sortedcontainers import SortedList

from storage.cache.column_pages import ColumnScan, RowScan
from storage.encoding.keys import FIRST_TEMPORARY_STORAGE_ID, TEMPORARY_KEYS, prefix, successor
from storage.mvcc.scans import ROOM_BYTES
from storage.mvcc.store import StoredScan, VersionedStore

FROZEN = 2
"""What xmin shows of a temporary table's row: PostgreSQL's number for what everybody sees."""

ROW_BYTES = 180
"""What Python takes for a row beside its key and its value: two objects, and places in a dict and a list."""

_ID_BYTES = 4


class TemporaryRows:
    """The rows and index entries of one storage id.

    Attributes:
        rows: by key; keys: in order.
        bytes: an estimate of what they take.
    """

    __slots__ = ("bytes", "keys", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.keys = SortedList()
        self.bytes = 0


class TemporaryScan:
    """A scan of one temporary table's keys in a range, with the methods of `storage.mvcc.scans.Scan`."""

    __slots__ = ("_high", "_is_after", "_low", "_reverse", "_rows", "done")

    def __init__(self, rows: TemporaryRows | None, low: bytes, high: bytes, *, reverse: bool) -> None:
        self._rows = rows
        self._low = low
        self._high = high
        self._reverse = reverse
        self._is_after = False  # `_low` is a key that was given out
        self.done = rows is None

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`."""
        found: list[tuple[bytes, bytes]] = []
        if self._rows is None:
            return found
        rows, reverse = self._rows.rows, self._reverse
        key = b""
        for key in self._rows.keys.irange(self._low, self._high or None, (not self._is_after, False), reverse):
            value = rows[key]
            found.append((key, value))
            if len(value) > ROOM_BYTES:
                limit -= len(value) // ROOM_BYTES
            if len(found) >= limit:
                break
        else:
            self.done = True
            return found
        if reverse:
            self._high = key
        else:
            self._low, self._is_after = key, True
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


class TemporaryStore:
    """See the module's text.

    Args:
        shared: the view's.
        bytes_max: of all temporary tables together.
    """

    __slots__ = ("_get_shared", "_shared", "_tables", "bytes_max")

    def __init__(self, shared: VersionedStore, bytes_max: int) -> None:
        self._shared = shared
        self._get_shared = shared.get
        self._tables: dict[bytes, TemporaryRows] = {}  # by the first four bytes of their keys
        self.bytes_max = bytes_max

    # ── reading, as `VersionedStore` ───────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """The value of a key; None where there is none."""
        if key < TEMPORARY_KEYS:
            return self._get_shared(key, snapshot)
        table = self._tables.get(key[:_ID_BYTES])
        return table.rows.get(key) if table is not None else None

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """As `get`, for a row that other rows lead to."""
        return self._shared.get_joined(key, snapshot) if key < TEMPORARY_KEYS else self.get(key, snapshot)

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """As `get_each`, as far as they are in memory."""
        return self._shared.get_known(keys, snapshot) if keys[0] < TEMPORARY_KEYS else self.get_each(keys, snapshot)

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """As `get` for keys of one table."""
        if keys and keys[0] < TEMPORARY_KEYS:
            return self._shared.get_each(keys, snapshot)
        return [self.get(key, snapshot) for key in keys]

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        """(version, value) of a key; of temporary tables all versions are alike."""
        if key < TEMPORARY_KEYS:
            return self._shared.get_version(key, snapshot)
        value = self.get(key, snapshot)
        return (FROZEN, value) if value is not None else None

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """See `VersionedStore`; of temporary rows there is one version."""
        return self._shared.changed([key for key in keys if key < TEMPORARY_KEYS], snapshot, newest)

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> StoredScan | TemporaryScan:
        """Pairs with low <= key < high, of one table."""
        if low < TEMPORARY_KEYS:
            return self._shared.scan(low, high, snapshot, reverse=reverse)
        return TemporaryScan(self._tables.get(low[:_ID_BYTES]), low, high, reverse=reverse)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ColumnScan | RowScan:
        """See `VersionedStore`. There is none for temporary tables."""
        return self._shared.scan_columns(low, high, snapshot, places, added)

    def count_rows(self, storage: int, snapshot: int) -> int | None:
        """See `VersionedStore`."""
        return self._shared.count_rows(storage, snapshot) if storage < FIRST_TEMPORARY_STORAGE_ID else None

    # ── writing, at COMMIT ─────────────────────────────────────────────────────────────────────────────────────────

    def has_room(self, count: int, size: int) -> bool:
        """Whether so many more rows fit, whose keys and values have `size` bytes."""
        if not count:
            return True
        return sum([table.bytes for table in self._tables.values()]) + size + count * ROW_BYTES <= self.bytes_max

    def put(self, writes: Iterable[tuple[bytes, bytes]]) -> None:
        """These rows are so from now on; an empty value removes one. A microsecond or two each."""
        tables = self._tables
        new: dict[bytes, list[bytes]] = {}
        for key, value in writes:
            place = key[:_ID_BYTES]
            table = tables.get(place)
            if table is None:
                table = tables[place] = TemporaryRows()
            before = table.rows.get(key)
            if before is not None:
                table.bytes -= len(key) + len(before) + ROW_BYTES
                if not value:
                    del table.rows[key]
                    table.keys.remove(key)
            elif value:
                new.setdefault(place, []).append(key)
            if value:
                table.rows[key] = value
                table.bytes += len(key) + len(value) + ROW_BYTES
        for place, keys in new.items():
            tables[place].keys.update(keys)

    def drop(self, storage_ids: Iterable[int]) -> list[dict[bytes, Any]]:
        """These storages belong to nobody any more. What was in them is for the caller to let go, a part at a time if it is much."""
        gone = [self._tables.pop(one.to_bytes(_ID_BYTES, "big"), None) for one in storage_ids]
        return [table.rows for table in gone if table is not None]

    # ── sizes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def count(self, storage_id: int, index_id: int) -> int:
        """How many rows a table has (index 0), or entries an index; those that are committed."""
        table = self._tables.get(storage_id.to_bytes(_ID_BYTES, "big"))
        if table is None:
            return 0
        low = prefix(storage_id, index_id)
        return int(table.keys.bisect_left(successor(low)) - table.keys.bisect_left(low))

    def bytes_of(self, storage_id: int, index_id: int | None) -> int:
        """About how much a table's rows take (index 0), or one index, or (None) all of it."""
        table = self._tables.get(storage_id.to_bytes(_ID_BYTES, "big"))
        if table is None or index_id is None:
            return 0 if table is None else table.bytes
        return table.bytes * self.count(storage_id, index_id) // max(len(table.rows), 1)


AnyStore = VersionedStore | TemporaryStore
"""What a transaction reads from."""
AnyScan = StoredScan | TemporaryScan
