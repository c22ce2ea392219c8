"""Storage for temporary tables, whose rows exist only in the node's memory.

    Transaction ──get, scan──▶ TemporaryStore ──┬─ key of a temporary table ──▶ TemporaryRows, one per storage id
                                                └─ any other key ─────────────▶ VersionedStore @ snapshot

A session with temporary tables reads through a `TemporaryStore`; all other sessions read the storage view's
`VersionedStore` directly. Both have the same read interface, so callers need not know which tables are temporary.
Storage ids from `keys.FIRST_TEMPORARY_STORAGE_ID` upward belong to temporary tables, so one comparison identifies their
keys. Only the session that created a table knows its storage id.

Rows are not versioned: only one session writes a table, and it reads its uncommitted writes from its transaction's
write buffer. COMMIT stores them here (`put`), a few thousand at a time. Statements never modify the store, because they
can be preempted at any point and continue in a forked worker.

**Memory limit.** The temporary tables of all sessions together may use `bytes_max`. COMMIT checks the limit
(`has_room`) before it stores anything.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from sortedcontainers import SortedList

from storage.encoding.keys import FIRST_TEMPORARY_STORAGE_ID, PREFIX_LENGTH, TEMPORARY_KEYS, prefix, successor
from storage.mvcc.scans import BYTES_PER_BATCH_ROW
from storage.store import ProjectedScan, SampledScan, Scan, Store

FROZEN = 2
"""The xmin of rows in temporary tables: PostgreSQL's FrozenTransactionId, which is visible to all transactions."""

ROW_BYTES = 180
"""Python's memory overhead per row, excluding key and value: two objects, a dict slot and a list slot."""

_ID_BYTES = 4


class TemporaryRows:
    """The in-memory rows and index entries of one temporary table.

    Attributes:
        rows: Values by key.
        keys: The keys in sorted order.
        sizes: Bytes in the keys and values, by the key prefix of the rows or of an index.
    """

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.keys = SortedList()
        self.sizes: defaultdict[bytes, int] = defaultdict(int)


class TemporaryScan:
    """A scan of one temporary table's keys with low <= key < high. It returns batches until `done` is set."""

    __slots__ = ("_high", "_is_after", "_low", "_reverse", "_rows", "done")

    def __init__(self, rows: TemporaryRows | None, low: bytes, high: bytes, *, reverse: bool) -> None:
        self._rows = rows
        self._low = low
        self._high = high
        self._reverse = reverse
        self._is_after = False  # `_low` has already been returned and is exclusive
        self.done = rows is None

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs, fewer if values are long. Sets `done` at the end."""
        found: list[tuple[bytes, bytes]] = []
        if self._rows is None:
            return found
        rows, reverse = self._rows.rows, self._reverse
        key = b""
        for key in self._rows.keys.irange(self._low, self._high or None, (not self._is_after, False), reverse):
            value = rows[key]
            found.append((key, value))
            if len(value) > BYTES_PER_BATCH_ROW:
                limit -= len(value) // BYTES_PER_BATCH_ROW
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


class TemporaryStore:
    """A store that serves temporary tables from memory and delegates all other reads to `shared`.

    Args:
        shared: The storage view's store.
        bytes_max: Memory limit for all temporary tables together.
    """

    __slots__ = ("_get_shared", "_shared", "_tables", "bytes_max", "is_remote", "storage_nodes")

    def __init__(self, shared: Store, bytes_max: int) -> None:
        self._shared = shared
        self._get_shared = shared.get
        self._tables: dict[bytes, TemporaryRows] = {}  # by the first four bytes of their keys
        self.bytes_max = bytes_max
        self.is_remote = shared.is_remote
        self.storage_nodes = shared.storage_nodes

    # ── reading, as a `Store` ──────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""
        if key < TEMPORARY_KEYS:
            return self._get_shared(key, snapshot)
        table = self._tables.get(key[:_ID_BYTES])
        return table.rows.get(key) if table is not None else None

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` at `snapshot`, or None if it does not exist.

        Rows of permanent tables are read through the row cache. Intended for rows that are likely to be read again, as
        in a join.
        """
        return self._shared.get_joined(key, snapshot) if key < TEMPORARY_KEYS else self.get(key, snapshot)

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of as many leading `keys` as can be looked up without reading RocksDB.

        For a permanent table the result stops at the first row cache miss. For a temporary table it covers all keys,
        with None for those that do not exist. `keys` must be non-empty and belong to one table.
        """
        return self._shared.get_known(keys, snapshot) if keys[0] < TEMPORARY_KEYS else self.get_each(keys, snapshot)

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return each key's value at `snapshot`, or None if it does not exist. All keys must belong to one table."""
        if keys and keys[0] < TEMPORARY_KEYS:
            return self._shared.get_each(keys, snapshot)
        return [self.get(key, snapshot) for key in keys]

    def known_range(self, low: bytes, high: bytes, snapshot: int) -> Sequence[tuple[bytes, bytes]] | None:
        """Return the cached pairs of a short range of a shared table, or None."""
        return self._shared.known_range(low, high, snapshot) if low < TEMPORARY_KEYS else None

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        """Fetch those of the keys that belong to permanent tables, so that reading them next does not wait."""
        self._shared.prefetch([key for key in keys if key < TEMPORARY_KEYS], snapshot)

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Fetch and return the first few pairs of those ranges that belong to permanent tables."""
        shared = [each for each in ranges if each[0] < TEMPORARY_KEYS]
        return self._shared.prefetch_scans(shared, snapshot, reverse=reverse, takes_all=takes_all)

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        """Return (commit timestamp, value) of the newest version of `key` at `snapshot`, or None.

        A deleted row of a permanent table has the value b"". Rows of temporary tables are not versioned, and have the
        constant FROZEN in place of a timestamp.
        """
        if key < TEMPORARY_KEYS:
            return self._shared.get_version(key, snapshot)
        value = self.get(key, snapshot)
        return (FROZEN, value) if value is not None else None

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """Check whether any of the keys has a version after `snapshot` and no later than `newest`.

        Both are commit timestamps (µs). Keys of temporary tables are ignored, because they are not versioned.
        """
        return self._shared.changed([key for key in keys if key < TEMPORARY_KEYS], snapshot, newest)

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        """Start a scan of the (key, value) pairs with low <= key < high. The range must be within one table."""
        if low < TEMPORARY_KEYS:
            return self._shared.scan(low, high, snapshot, reverse=reverse)
        return TemporaryScan(self._tables.get(low[:_ID_BYTES]), low, high, reverse=reverse)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        """Start a full scan of a permanent table that returns selected columns. Not for temporary tables.

        Args:
            low, high: The table's key prefix and the exclusive upper bound of its keys.
            places: Zero-based positions of the wanted columns (attribute number - 1).
            added: For every column of the table, its value in rows written before the column was added.
        """
        return self._shared.scan_columns(low, high, snapshot, places, added)

    def sample(self, storage: int, snapshot: int, rows: int) -> SampledScan | None:
        """Start a scan of a random sample of a permanent table's rows, if that is cheaper than a plain scan."""
        return self._shared.sample(storage, snapshot, rows) if storage < FIRST_TEMPORARY_STORAGE_ID else None

    def count_rows(self, storage: int, snapshot: int) -> int | None:
        """Return the maintained row count at `snapshot` of the table with storage id `storage`.

        Returns None if the caller must count by scanning, as it always must for a temporary table.
        """
        return self._shared.count_rows(storage, snapshot) if storage < FIRST_TEMPORARY_STORAGE_ID else None

    def estimate_bytes(self, storage: int) -> int:
        """Return the logical size of a table's committed rows, which is an estimate for a permanent table."""
        if storage < FIRST_TEMPORARY_STORAGE_ID:
            return self._shared.estimate_bytes(storage)
        return self.sizes(storage).get(prefix(storage, 0), 0)

    # ── writing, at COMMIT ─────────────────────────────────────────────────────────────────────────────────────────

    def has_room(self, count: int, size: int) -> bool:
        """Check whether `count` more rows, with `size` bytes of keys and values, fit within the memory limit."""
        if not count:
            return True
        used = sum([sum(table.sizes.values()) + len(table.rows) * ROW_BYTES for table in self._tables.values()])
        return used + size + count * ROW_BYTES <= self.bytes_max

    def put(self, writes: Iterable[tuple[bytes, bytes]]) -> None:
        """Store committed (key, value) pairs, at 1 to 2 µs each. An empty value deletes the key."""
        tables = self._tables
        new: dict[bytes, list[bytes]] = {}
        for key, value in writes:
            place = key[:_ID_BYTES]
            table = tables.get(place)
            if table is None:
                table = tables[place] = TemporaryRows()
            before = table.rows.get(key)
            if before is not None:
                table.sizes[key[:PREFIX_LENGTH]] -= len(key) + len(before)
                if not value:
                    del table.rows[key]
                    table.keys.remove(key)
            elif value:
                new.setdefault(place, []).append(key)
            if value:
                table.rows[key] = value
                table.sizes[key[:PREFIX_LENGTH]] += len(key) + len(value)
        for place, keys in new.items():
            tables[place].keys.update(keys)

    def drop(self, storage_ids: Iterable[int]) -> list[dict[bytes, Any]]:
        """Remove these storage ids and return their rows, so that the caller can free large ones incrementally."""
        gone = [self._tables.pop(one.to_bytes(_ID_BYTES, "big"), None) for one in storage_ids]
        return [table.rows for table in gone if table is not None]

    # ── sizes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def count(self, storage_id: int, index_id: int) -> int:
        """Return the number of committed rows of a table (index 0) or entries of an index."""
        table = self._tables.get(storage_id.to_bytes(_ID_BYTES, "big"))
        if table is None:
            return 0
        low = prefix(storage_id, index_id)
        return int(table.keys.bisect_left(successor(low)) - table.keys.bisect_left(low))

    def sizes(self, storage_id: int) -> dict[bytes, int]:
        """Return the bytes in the keys and values of a table's committed rows and of each index, by key prefix."""
        table = self._tables.get(storage_id.to_bytes(_ID_BYTES, "big"))
        return {} if table is None else dict(table.sizes)
