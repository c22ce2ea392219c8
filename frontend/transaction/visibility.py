"""Statement-level visibility: the snapshot, plus the writes that the transaction made before the statement began.

    plan ──get/scan──▶ StatementView ──▶ replaced values ──▶ write buffer ──▶ storage view @ snapshot
    plan ──put───────▶ Transaction   ──▶ saves the value that it replaces in each open StatementView

This is the equivalent of PostgreSQL's command counter. Every scan in a plan that writes goes through a `StatementView`,
regardless of access path, so no plan can see its own writes and the compiler need not know which plans otherwise would.
A cursor keeps its view for as long as it is open. Constraint checks and foreign key actions read the `Transaction`
directly. So does an UPDATE or DELETE that reads only its one target row, by key (`single_row_changes`).

A statement that calls routines always has a view, even if it only reads. The statements of a VOLATILE function open
views of their own, and those of a STABLE function share their caller's.

Opening a view copies nothing. A view costs one dictionary entry for each key that is written in memory while it is
open, and nothing if the write buffer was empty. Spilled writes have sequence numbers, and a view ignores those newer
than itself.

Hot path: each UPDATE and DELETE opens a view. Guarded by tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Protocol

from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.meter import KnownRange, Meter, MeteredColumns, MeteredMatches, MeteredScan
from frontend.transaction.read_set import ReadSet
from frontend.transaction.write_buffer import WriteBuffer
from storage.cache.column_pages import RowScan
from storage.encoding.keys import TEMPORARY_KEYS
from storage.local.write_spill import SpilledWrites, Write, in_memory
from storage.mvcc.scans import MergedScan
from storage.optimizations import ENABLED
from storage.pushdown import Pushdown
from storage.store import Scan, StorageNodes, Store

Report = Callable[[int], None] | None
"""For EXPLAIN ANALYZE: called with a number of rows that storage nodes have rejected, if they apply a pushdown."""


class Source(Protocol):
    """The parts of `frontend.transaction.transaction.Transaction` that a `StatementView` uses."""

    meter: Meter
    serializable: bool
    snapshot: int
    store: Store
    buffer: WriteBuffer
    reads: ReadSet

    def may_have_written(self, low: bytes, high: bytes) -> bool: ...


class Reader:
    """The interface through which plans read data, implemented by `Transaction` and `StatementView`.

    Attributes:
        snapshot: The commit timestamp (microseconds since the Unix epoch) of the last visible event.
        serializable: Whether reads are recorded, and checked at COMMIT.
        meter: Counts the bytes that are read, except through the `peek` methods.
    """

    __slots__ = ("meter", "serializable", "snapshot", "store")

    meter: Meter
    serializable: bool
    snapshot: int
    store: Store

    @property
    @abstractmethod
    def has_writes(self) -> bool:
        """Check whether any uncommitted write may be visible."""

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Return the row or index entry under `key`, or None if there is none."""

    @abstractmethod
    def peek(self, key: bytes) -> bytes | None:
        """Return the same as `get`, without counting it."""

    @abstractmethod
    def written(self, key: bytes) -> Write | None:
        """Return the visible uncommitted write of `key`, or None if there is none."""

    @abstractmethod
    def peek_range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Scan:
        """Scan the same pairs as `scan`, without counting them."""

    @abstractmethod
    def may_have_written(self, low: bytes, high: bytes) -> bool:
        """Return False if there is certainly no visible uncommitted write with low <= key < high."""

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> MeteredScan:
        """Scan the visible (key, value) pairs with low <= key < high. The scan does not see later writes."""
        return MeteredScan(self.peek_range(low, high, reverse=reverse), self.meter)

    def scan_joined(self, low: bytes, high: bytes) -> MeteredScan | KnownRange:
        """Scan the same pairs as `scan`, for a caller that reads many short ranges to their ends. Hot path."""
        pairs = self.store.known_range(low, high, self.snapshot)
        if pairs is None or self.serializable or self.may_have_written(low, high):
            return MeteredScan(self.peek_range(low, high), self.meter)
        return KnownRange(pairs, self.meter)

    def get_joined(self, key: bytes) -> bytes | None:
        """Return the row under `key`, or None, and cache it. Use this for rows that others reference, as in a join."""
        if self.serializable or self.written(key) is not None:
            return self.get(key)
        return self.meter.count_lookup(key, self.store.get_joined(key, self.snapshot))

    def get_each(self, keys: Sequence[bytes], batch_size: int = 0) -> Iterable[bytes | None]:
        """Return the visible value, or None, of each of `keys` in order. The keys must belong to one table."""
        return map(self.meter.count_lookup, keys, self.peek_each(keys, batch_size), strict=False)

    def peek_each(self, keys: Sequence[bytes], batch_size: int) -> Iterable[bytes | None]:
        """Return the same values as `get_each`, without counting them.

        Args:
            batch_size: The number of rows to read ahead; 0 means all. A serializable transaction never reads ahead.
        """
        if self.serializable:
            self.store.prefetch(keys, self.snapshot)
            return map(self.peek, keys)
        read, snapshot = self.store.get_each, self.snapshot
        found: Iterable[bytes | None]
        if not batch_size or len(keys) <= batch_size:
            found = read(keys, snapshot)
        else:
            found = known = self.store.get_known(keys, snapshot)
            if len(known) < len(keys):
                places = range(len(known), len(keys), batch_size)
                found = chain(known, chain.from_iterable(read(keys[at : at + batch_size], snapshot) for at in places))
        if not self.has_writes:
            return found
        pairs = zip(map(self.written, keys), found, strict=True)
        return (stored if written is None else written[0] or None for written, stored in pairs)

    def count_rows(self, storage: int) -> int | None:
        """Return the number of rows in a table and meter the scan that this saves, or None if the scan is needed."""
        if self.has_writes or self.serializable or not ENABLED.row_counts:
            return None
        count = self.store.count_rows(storage, self.snapshot)
        if count is not None:
            self.meter.read += max(self.store.estimate_bytes(storage), ACCESS_BYTES_MIN)
        return count

    def scan_columns(self, low: bytes, high: bytes, places: Sequence[int], added: Sequence[Any]) -> MeteredColumns:
        """Scan selected columns of all visible rows of the table whose keys lie between `low` and `high`.

        Args:
            places: Zero-based positions of the wanted columns (attribute number - 1).
            added: For every column of the table, its value in rows written before the column was added.
        """
        if self.serializable or low >= TEMPORARY_KEYS or self.may_have_written(low, high):
            return MeteredColumns(RowScan(self.peek_range(low, high), places, added), self.meter)
        return MeteredColumns(self.store.scan_columns(low, high, self.snapshot, places, added), self.meter)

    def scan_matching(
        self, low: bytes, high: bytes, pushdown: Pushdown | None, report: Report, *, reverse: bool = False
    ) -> MeteredScan | MeteredMatches:
        """Scan the same pairs as `scan`, except that storage nodes may leave out rows that fail the condition."""
        nodes = self._storage_nodes(low, high)
        if pushdown and nodes and (scan := nodes.scan_matching(low, high, self.snapshot, pushdown, reverse=reverse)):
            self._note_read(low, high)
            return MeteredMatches(scan, self.meter, report)
        return self.scan(low, high, reverse=reverse)

    def scan_reduced(
        self, low: bytes, high: bytes, columns: Pushdown, pushdown: Pushdown | None, report: Report
    ) -> MeteredColumns:
        """Scan the `places` of `columns` in a key range. Storage nodes may apply `pushdown`, which has the same."""
        nodes = self._storage_nodes(low, high)
        if pushdown and nodes and (scan := nodes.scan_reduced(low, high, self.snapshot, pushdown, report)):
            self._note_read(low, high)
            return MeteredColumns(scan, self.meter)
        if columns.is_range:
            return MeteredColumns(RowScan(self.peek_range(low, high), columns.places, columns.added), self.meter)
        return self.scan_columns(low, high, columns.places, columns.added)

    def _storage_nodes(self, low: bytes, high: bytes) -> StorageNodes | None:
        """Return the storage nodes if they have all visible rows of a key range."""
        return None if low >= TEMPORARY_KEYS or self.may_have_written(low, high) else self.store.storage_nodes

    def _note_read(self, low: bytes, high: bytes) -> None:
        """Add a key range to the read set of a serializable transaction. A scan reads nothing until its first fetch."""
        if self.serializable:
            self.peek_range(low, high)


class StatementView(Reader):
    """A transaction's state at the time of the `Transaction.view` call. It is open until its last reference is dropped.

    Attributes:
        transaction: The underlying transaction, which records serializable reads so that there is one read set.
    """

    __slots__ = ("__weakref__", "_buffer", "_replaced", "_rewrites", "_spilled_count", "transaction")

    def __init__(self, transaction: Source) -> None:
        self.transaction = transaction
        self.store = transaction.store
        self.meter = transaction.meter
        self.snapshot = transaction.snapshot
        self.serializable = transaction.serializable
        writes = transaction.buffer.writes
        self._buffer: Mapping[bytes, Write] | None = writes or None  # The live buffer, which keeps changing
        self._replaced: dict[bytes, Write | None] = {}  # Visible values of keys written since the view opened
        self._rewrites: dict[bytes, int] | None = None  # See `count_rewrite`.
        self._spilled_count = writes.next_number if type(writes) is SpilledWrites else 0

    @property
    def has_writes(self) -> bool:
        return self._buffer is not None

    def keep(self, keys: Iterable[bytes]) -> None:
        """Save the visible values of `keys`. The transaction calls this before it writes them."""
        replaced = self._replaced
        for key in keys:
            if key not in replaced:
                replaced[key] = self.written(key)

    def count_rewrite(self, key: bytes, change: int) -> None:
        """Record that a write in a spilled buffer has been replaced (`change` is 1) or restored by a rollback (-1).

        A write in memory is recognized by its identity. One on disk has none, and may be replaced by an equal one.
        """
        if self._rewrites is None:
            self._rewrites = {}
        if (count := self._rewrites.pop(key, 0) + change) > 0:  # A rollback also undoes writes from before the spill.
            self._rewrites[key] = count

    def is_changed(self, key: bytes) -> bool:
        """Check whether the transaction has written `key` since the view was opened."""
        if key in self._replaced:
            return True
        return key in self.transaction.buffer.writes and self.written(key) is None

    def is_outdated(self, key: bytes) -> bool:
        """Check whether `key` has a newer write than the view sees. Unlike `is_changed`, ignore undone writes."""
        writes = self.transaction.buffer.writes
        now = writes.get(key)
        seen = self.written(key)
        return now is not seen and (now != seen or key in in_memory(writes) or key in (self._rewrites or ()))

    def written(self, key: bytes) -> Write | None:
        buffer = self._buffer
        if buffer is None:
            return None
        if key in self._replaced:
            return self._replaced[key]
        return buffer.get_older(key, self._spilled_count) if type(buffer) is SpilledWrites else buffer.get(key)

    def get(self, key: bytes) -> bytes | None:
        if self._buffer is not None and (written := self.written(key)) is not None:
            value = written[0] or None
        else:  # Hot path: `peek` and `Meter.count_lookup`, inlined
            if self.serializable:
                self.transaction.reads.add_key(key)
            value = self.store.get(key, self.snapshot)
        size = 0 if value is None else len(key) + len(value)
        self.meter.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        return value

    def peek(self, key: bytes) -> bytes | None:
        if self._buffer is not None and (written := self.written(key)) is not None:
            return written[0] or None
        if self.serializable:
            self.transaction.reads.add_key(key)
        return self.store.get(key, self.snapshot)

    def may_have_written(self, low: bytes, high: bytes) -> bool:
        return self._buffer is not None and self.transaction.may_have_written(low, high)

    def peek_range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Scan:
        if self.serializable:
            self.transaction.reads.add_range(low, high)
        scan: Scan = self.store.scan(low, high, self.snapshot, reverse=reverse)
        buffer = self._buffer
        if buffer is None:
            return scan
        if type(buffer) is SpilledWrites:
            scan = buffer.over(scan, low, high, self._spilled_count, self.written, reverse=reverse)
        if next(self.transaction.buffer.written_keys(low, high), None) is None:
            return scan
        return MergedScan(scan, _BufferScan(self, low, high, reverse=reverse), reverse=reverse)


class _BufferScan:
    """A batched scan of the in-memory writes that a view sees in a key range. Deletions have the value b""."""

    __slots__ = ("_high", "_low", "_reverse", "_view", "done")

    def __init__(self, view: StatementView, low: bytes, high: bytes, *, reverse: bool) -> None:
        self._view = view
        self._low = low
        self._high = high
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the next batch of up to `limit` (key, value) pairs, like `storage.mvcc.scans.Scan.fetch`."""
        view = self._view
        # The sorted keys change between two calls, so an iterator over them cannot be kept.
        keys = list(
            islice(view.transaction.buffer.written_keys(self._low, self._high, reverse=self._reverse), limit + 1)
        )
        if len(keys) <= limit:
            self.done = True
        elif self._reverse:
            self._high = keys.pop() + b"\0"
        else:
            self._low = keys.pop()
        pairs = zip(keys, map(view.written, keys), strict=True)
        return [(key, write[0]) for key, write in pairs if write is not None]
