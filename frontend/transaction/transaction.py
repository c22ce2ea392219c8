"""A transaction: a snapshot of the storage view, overlaid with its own writes, that ends in a proposal.

    statements ──get/scan──▶ storage view @ snapshot ⊕ write buffer      never blocks or contacts another node
               ──put/lock──▶ write buffer, checks ──COMMIT──▶ Proposal

The write buffer maps a storage key to (post-image, WriteKind). Writing a key twice composes the kinds (`_COMPOSED`),
because only the net difference from the snapshot matters: insert + delete is no write, and delete + insert is an
exclusive update.

A plan that writes reads through a `StatementView`, which hides the statement's own writes
(`frontend.transaction.visibility`).

Savepoints use an undo list: every write records what it replaced, and `rollback_to` applies the list in reverse. A READ
COMMITTED statement that has to be retried (`frontend.transaction.locks`) is undone the same way. The first writing
statement records no undo entries, because undoing it just empties the buffer.

Hot path: `get` on an empty buffer is one dict miss and one storage read; `put` is one dict store, plus one for the row
lock. Guarded by tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from contextlib import contextmanager
from itertools import islice
from typing import Any, NamedTuple
from weakref import ref

from sortedcontainers import SortedSet

from frontend.errors import SqlError
from frontend.transaction import locks as locking
from frontend.transaction import read_set
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.limits import disk_errors, transaction_too_large
from frontend.transaction.locks import (
    LOCKS_MAX,
    STRENGTH_OF_KIND,
    STRENGTH_OF_LOCK,
    LockConflict,
    LockKey,
    LockTable,
    Waiter,
)
from frontend.transaction.meter import UNMETERED, Meter
from frontend.transaction.visibility import Reader, StatementView
from frontend.transaction.write_only_buffer import WriteOnlyBuffer, put_write_only
from journal.event import LockStrength, Proposal, Provenance, WriteKind
from journal.proposals.large_transaction import Chunk
from storage.catalog.objects import is_temporary
from storage.encoding.keys import TEMPORARY_KEYS
from storage.encoding.messages import (
    METADATA_KEY,
    StoredMessage,
    StoredNotification,
    decode_notification,
    encode_message,
    encode_notification,
    message_key,
    notification_key,
)
from storage.local.write_spill import Overflow, SpilledWrites, in_memory
from storage.store import NEWEST, Scan, Store

INSERT = int(WriteKind.INSERT)
UPDATE = int(WriteKind.UPDATE)
DELETE = int(WriteKind.DELETE)
KEY_UPDATE = int(WriteKind.KEY_UPDATE)
ENTRY_PUT = int(WriteKind.ENTRY_PUT)
ENTRY_DELETE = int(WriteKind.ENTRY_DELETE)
UNIQUE_PUT = int(WriteKind.UNIQUE_PUT)
UNIQUE_DELETE = int(WriteKind.UNIQUE_DELETE)
UNCHECKED = int(WriteKind.UNCHECKED)
MOVED = int(WriteKind.MOVED)
KEY_SHARE = int(LockStrength.KEY_SHARE)
EXCLUSIVE = int(LockStrength.EXCLUSIVE)

_LOCK_OF_STRENGTH: dict[int, int] = {
    locking.KEY_SHARE: KEY_SHARE,
    locking.SHARE: KEY_SHARE,  # The journal has no SHARE mode, so other nodes see a KEY SHARE.
    locking.NO_KEY_UPDATE: int(LockStrength.NO_KEY_UPDATE),
    locking.UPDATE: EXCLUSIVE,
}

_ROWS = bytes(2)
"""The index ID in row keys."""

NOTHING = -1

NOTIFICATION_BYTES_MAX = 512 << 10
"""The limit on a transaction's total NOTIFY data, which is sent in the proposal itself even if writes are chunked."""

# Maps (kind already in the buffer, new kind) to the resulting kind. Unlisted pairs result in the new kind.
_COMPOSED: dict[tuple[int, int], int] = {
    (INSERT, UPDATE): INSERT,
    (INSERT, KEY_UPDATE): INSERT,
    (INSERT, DELETE): NOTHING,
    (DELETE, INSERT): KEY_UPDATE,
    (KEY_UPDATE, UPDATE): KEY_UPDATE,
    (UNIQUE_PUT, UNIQUE_DELETE): NOTHING,
    (UNIQUE_DELETE, UNIQUE_PUT): KEY_UPDATE,  # exclusive, and supersedes a version
    (ENTRY_DELETE, ENTRY_PUT): UNCHECKED,
}

_CHUNK_STEP = 16
"""The number of writes that `chunks` takes per step regardless of size; up to `_CHUNK_STEP_MAX` if they are small."""

_CHUNK_STEP_MAX = 256
_STEPS_PER_CHUNK = 8

_NEW = 2
"""The undo entry type for a range of new spilled writes, by sequence number. Type 0 is a write, and 1 is a lock."""

UNDO_BATCH_SIZE = 5000
"""The number of writes undone in one step, which takes a few milliseconds."""

_IN_MEMORY_MAX = 250_000
"""The number of buffered writes above which further writes received from a forked worker are spilled to disk."""

_REPLACED_BYTES_MAX = 256 << 20
_REPLACED_ROW_BYTES = 200
"""Python's memory overhead for a row in the undo list, excluding its value."""

Write = tuple[bytes, int]


class TableLock(NamedTuple):
    """A lock taken by LOCK TABLE, which keeps other transactions from writing to the table.

    Attributes:
        mode: The lock mode, as named in pg_locks.
        rows: The (low, high) key range of the table's rows.
    """

    mode: str
    rows: tuple[bytes, bytes]


class Transaction(Reader):
    """A transaction's snapshot reads, buffered writes, and the conflict checks that COMMIT submits.

    Attributes:
        txid: The transaction ID, as returned by txid_current(). Assigned on first use.
        assigned_id: The transaction ID, or 0 if none has been assigned.
        snapshot: The commit timestamp (microseconds since the Unix epoch) of the last visible event.
        writes: Maps storage keys to (post-image, WriteKind). b"" is a tombstone.
        locks: Maps storage keys to a LockStrength, for rows that are locked but not necessarily written.
        serializable: Whether reads are also recorded, and checked at COMMIT.
        reads: Keys that must not have been written concurrently. Other isolation levels may add some too.
        read_only: Whether writes fail with 25006.
        is_read_committed: Whether each statement sees the newest committed data (READ COMMITTED).
        takes_locks: Whether the transaction takes locks and waits for those of others. True if it is READ
            COMMITTED and has a `lock_manager`.
        has_remote_locks: Whether it takes locks, and each statement must confirm them with another node.
        bytes: The total size of all keys and post-images written so far, for the transaction size limit.
        bytes_max: The size above which writes take the large-transaction path (`_put_large`).
        overflow: Disk space for writes beyond `bytes_max`. If None, `bytes_max` is a hard limit.
        dependencies: Maps the OID of every relation used to its version.
        catalog_changes: The OIDs of the objects that this transaction's DDL changes.
        lock_manager: The transaction's lock table, or None if there are no concurrent transactions.
        locked_keys, waiter: See `frontend.transaction.locks.LockOwner`.
        table_locks: LOCK TABLE locks by table OID, or None if the transaction has never locked a table.
        results_sent: Whether the client has received rows of the running statement, which prevents a retry.
        tables_in_use: For each running statement that calls routines, the OIDs of the tables that it reads or writes.
        stays_in_node: Whether the running statement calls routines, or writes too much for a forked worker.
        proposed: Whether the transaction has been submitted to the journal, which now decides its outcome.
        write_only: The buffer for writes that are never read before COMMIT, or None if the transaction may continue
            after the running statement.
    """

    __slots__ = (
        "_bytes_before", "_dependencies_before", "_get_stored", "_has_marks", "_marked", "_next_id", "_notified",
        "_notified_bytes", "_ordered", "_ranges_before", "_removed_keys", "_several_ids", "_statement_mark", "_undo",
        "_unsorted", "_views", "_write_only_mark", "assigned_id", "bytes", "bytes_max", "catalog_changes",
        "dependencies", "has_remote_locks", "is_read_committed", "lock_manager", "locked_keys", "locks", "next_row_id",
        "overflow", "proposed", "ranges", "read_only", "reads", "results_sent", "stays_in_node", "table_locks",
        "tables_in_use", "takes_locks", "waiter", "write_only", "writes",
    )  # fmt: skip

    is_strict = False
    """Whether the session must call `begin_dml` and `check_commit` (see `frontend.sql.dsql.transaction`)."""

    TRANSFERRED: tuple[str, ...] = ()
    """The attributes of a subclass that a forked worker sends back to the node."""

    def __init__(
        self,
        store: Store,
        snapshot: int,
        next_id: Callable[[], int],
        *,
        serializable: bool = False,
        read_only: bool = False,
        is_read_committed: bool = False,
        lock_manager: LockTable | None = None,
        bytes_max: int = 256 << 20,
        overflow: Overflow | None = None,
        several_ids: Callable[[int], Iterable[int]] | None = None,
        meter: Meter = UNMETERED,
    ) -> None:
        self.store = store
        self.meter = meter
        self._get_stored = store.get
        self.snapshot = snapshot
        self._next_id = next_id
        self.assigned_id = 0
        # Tables without a primary key take row IDs from the same source: never reused, increasing on each node.
        self.next_row_id = next_id
        self._several_ids = several_ids
        self.serializable = serializable
        self.read_only = read_only
        self.is_read_committed = is_read_committed
        self.lock_manager = lock_manager
        self.takes_locks = is_read_committed and lock_manager is not None
        self.has_remote_locks = is_read_committed and lock_manager is not None and lock_manager.is_remote
        self.locked_keys: list[LockKey] = []
        self.waiter: Waiter | None = None
        self.results_sent = self.stays_in_node = False
        self.bytes_max = bytes_max
        self.overflow = overflow
        self.writes: MutableMapping[bytes, Write] = {}
        self.locks: dict[bytes, int] = {}
        self.reads: list[bytes] = []
        self.table_locks: dict[int, TableLock] | None = None
        self.tables_in_use: tuple[frozenset[int], ...] = ()
        self._ranges_before = 0
        self.ranges: list[tuple[bytes, bytes]] = []
        self.dependencies: dict[int, int] = {}
        self.catalog_changes: set[int] = set()
        self.bytes = 0
        self._undo: list[tuple[int, bytes, Any]] | None = None
        self._ordered: SortedSet | None = None
        self._unsorted: list[bytes] = []  # Keys written since `_ordered` was last updated
        self._removed_keys: list[bytes] = []  # Keys that may have left memory but that an open view may still need
        self._views: list[ref[StatementView]] = []
        self._notified: set[StoredNotification] | None = None  # (channel, payload); None: rebuild from `writes`
        self._has_marks = False
        self._marked = 0  # Entries of `_undo` before this index must not be modified.
        # The index in `_undo` at which the running statement begins, or NOTHING if there were no earlier writes.
        self._statement_mark = NOTHING
        self._bytes_before = 0
        self._dependencies_before = 0
        self.proposed = False
        self.write_only: WriteOnlyBuffer | None = None
        self._write_only_mark = (0, 0)

    @property
    def txid(self) -> int:
        """Return the 63-bit transaction ID, which is never reused, assigning it on first use.

        A client that knows the ID can query the transaction's status, which aborts it if it is still undecided. That
        case is therefore checked before the snapshot advances.
        """
        if not self.assigned_id:
            self.assigned_id = self._next_id()
        return self.assigned_id

    def row_ids(self, count: int) -> Iterable[int]:
        """Allocate `count` row IDs in one call; the batch form of `next_row_id`."""
        return self._several_ids(count) if self._several_ids is not None else [self._next_id() for _ in range(count)]

    # ── reading ────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes) -> bytes | None:
        """Return the row or index entry under `key` as this transaction sees it, or None if there is none."""
        written = self.writes.get(key)
        if written is not None:
            value = written[0] or None
        else:  # Hot path: `peek` and `Meter.count_lookup`, inlined
            if self.serializable:
                self.note_read(key)
            value = self._get_stored(key, self.snapshot)
        size = 0 if value is None else len(key) + len(value)
        self.meter.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        return value

    def peek(self, key: bytes) -> bytes | None:
        written = self.writes.get(key)
        if written is not None:
            return written[0] or None
        if self.serializable:
            self.note_read(key)
        return self._get_stored(key, self.snapshot)

    @property
    def has_writes(self) -> bool:
        return bool(self.writes)

    def written(self, key: bytes) -> Write | None:
        return self.writes.get(key)

    def get_joined(self, key: bytes) -> bytes | None:
        if self.serializable or key in self.writes:  # Hot path: avoids the call to `written`.
            return self.get(key)
        return self.meter.count_lookup(key, self.store.get_joined(key, self.snapshot))

    def find(self, key: bytes) -> bytes | None:
        """Return the visible value of `key`, or None, for a uniqueness check before writing the same key.

        Raises:
            LockConflict: Another open transaction has written the key, or the row that the index entry points to.
        """
        if not self.takes_locks:
            return self.get(key)
        assert self.lock_manager is not None
        holder = self.lock_manager.held.get(key)
        if holder is not None and holder is not self and key in holder.writes:
            raise LockConflict(key, locking.LOOK)
        if self.has_remote_locks:
            self.lock_manager.probe(key, locking.LOOK, if_written=True)
        found = self.get(key)
        if found is not None and key[4:6] != _ROWS:
            row_key = key[:4] + _ROWS + found
            holder = self.lock_manager.held.get(row_key)
            if holder is not None and holder is not self and row_key in holder.writes:
                raise LockConflict(row_key, locking.LOOK)
            if self.has_remote_locks:
                self.lock_manager.probe(row_key, locking.LOOK, if_written=True)
        return found

    def is_taken(self, key: bytes, row_key: bytes, strength: int) -> bool:
        """Check whether a unique key exists that an UPDATE wants for the row with `row_key`.

        Raises:
            LockConflict: As `find` does. The row is locked with `strength` during the wait.
        """
        lock_manager = self.lock_manager
        if lock_manager is not None and self.has_remote_locks and row_key < TEMPORARY_KEYS:
            lock_manager.require(row_key, self, strength)  # A remote manager stops at the first conflicting request.
        try:
            if self.find(key) is None:
                return False
        except LockConflict:
            assert lock_manager is not None
            lock_manager.require(row_key, self, strength)
            raise
        self.lock(row_key, EXCLUSIVE)  # If another transaction is deleting the row, there is nothing to update.
        return True

    def blocking_lock_for(self, key: bytes, *, is_duplicate: bool = False) -> LockConflict | None:
        """Check whether a unique or foreign key violation on `key` is final.

        Return the lock to wait for if another transaction is deleting the row, or has inserted or deleted it since the
        snapshot; otherwise None. A foreign key check also waits for a transaction that has only locked the row, whereas
        a uniqueness check (`is_duplicate`) does not.
        """
        if not self.takes_locks:
            return None
        assert self.lock_manager is not None
        was_there = self._get_stored(key, self.snapshot) is not None
        if was_there:
            self.lock_manager.probe(key, locking.KEY_SHARE, if_written=is_duplicate)
        holders = self.lock_manager.blockers(key, self, locking.KEY_SHARE) if was_there else []
        if any(not is_duplicate or key in holder.writes for holder in holders):
            return LockConflict(key, locking.KEY_SHARE)
        is_there = self._get_stored(key, NEWEST) is not None
        return LockConflict(key, locking.LOOK) if is_there != was_there else None

    def peek_range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Scan:
        if self.writes and self.may_have_written(low, high):
            return self.view().peek_range(low, high, reverse=reverse)
        if self.serializable:
            self.note_range(low, high)
        return self.store.scan(low, high, self.snapshot, reverse=reverse)

    def may_have_written(self, low: bytes, high: bytes) -> bool:
        if not self.writes and not self._views:
            return False
        return type(self.writes) is SpilledWrites or next(self.written_keys(low, high), None) is not None

    def view(self) -> StatementView:
        """Open a view of the transaction's current state, unaffected by later writes or snapshots. Hot path."""
        view = StatementView(self)
        if self.writes:
            views = self._views
            if views:
                views = self._views = [each for each in views if each() is not None]
            if self._removed_keys and not views:
                self._forget_removed_keys()
            views.append(ref(view))
        return view

    @contextmanager
    def using(self, tables: frozenset[int]) -> Iterator[None]:
        """Keep the routines that run in the block from redefining the tables with these OIDs."""
        self.tables_in_use += (tables,)
        try:
            yield
        finally:
            self.stop_using(tables)

    def stop_using(self, tables: frozenset[int]) -> None:
        """Remove one entry from `tables_in_use`. Cursors may end in any order."""
        place = self.tables_in_use.index(tables)
        self.tables_in_use = self.tables_in_use[:place] + self.tables_in_use[place + 1 :]

    def note_read(self, key: bytes) -> None:
        """Add a key to the read set of a serializable transaction."""
        self.reads.append(key)
        if len(self.reads) > read_set.KEYS_MAX:
            self._coarsen_read_set()

    def note_range(self, low: bytes, high: bytes) -> None:
        """Add a key range to the read set of a serializable transaction."""
        self.ranges.append((low, high))
        if len(self.ranges) > read_set.RANGES_MAX:
            self._coarsen_read_set()

    def _coarsen_read_set(self) -> None:
        self.ranges[:] = read_set.covering_ranges(self.reads, self.ranges)
        self.reads.clear()

    def written_keys(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys with low <= key < high in the in-memory write buffer. An empty `high` is unbounded.

        The result may include keys that have since been removed from the buffer. Keys are sorted on demand rather than
        on each write, because most transactions that write many rows scan nothing afterwards. The iterator is valid
        until the next call of this method or of `view`.
        """
        if self._ordered is None:
            self._ordered = SortedSet([*in_memory(self.writes), *self._removed_keys])
        elif self._unsorted:
            self._ordered.update(self._unsorted)
        self._unsorted.clear()
        keys: Iterator[bytes] = self._ordered.irange(low, high or None, (True, False), reverse)
        return keys

    def _keep(self, keys: Iterable[bytes]) -> None:
        """Make every open view save its visible values of `keys`, which are about to be written."""
        for each in self._views:
            if (view := each()) is not None:
                view.keep(keys)

    def _count_rewrite(self, key: bytes, change: int) -> None:
        for each in self._views:
            if (view := each()) is not None:
                view.count_rewrite(key, change)

    def _note_removed(self, key: bytes) -> None:
        """Record that a key has left the buffer or was overwritten on disk, so that older views can still scan it."""
        if self._ordered is not None:
            self._unsorted.append(key)
            self._removed_keys.append(key)
        elif self._views:
            self._removed_keys.append(key)

    def _forget_removed_keys(self) -> None:
        """Drop the removed keys that only open views needed, in time proportional to their number."""
        memory, ordered = in_memory(self.writes), self._ordered
        if ordered is not None and len(self._removed_keys) * 4 < len(ordered):
            ordered.update(self._unsorted)
            ordered.difference_update([key for key in self._removed_keys if key not in memory])
        else:
            self._ordered = None
        self._unsorted.clear()
        self._removed_keys.clear()

    # ── writing ────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, key: bytes, value: bytes, kind: int) -> None:
        """Buffer a write. A `value` of b"" deletes the key.

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 25006 if the transaction is read-only.
            LockConflict: Another transaction holds a conflicting lock on the key.
        """
        if self.read_only and key < TEMPORARY_KEYS:
            raise SqlError("25006", "cannot execute a data-modifying statement in a read-only transaction")
        if self.takes_locks and key < TEMPORARY_KEYS and (strength := STRENGTH_OF_KIND[kind]):
            lock_manager = self.lock_manager
            assert lock_manager is not None
            if key in lock_manager.shares or lock_manager.is_remote:
                lock_manager.require(key, self, strength)
            elif (holder := lock_manager.held.get(key)) is not self:
                if holder is not None:
                    raise LockConflict(key, strength)
                # Record the key first: if the statement is offloaded between these lines, an unrecorded lock would
                # leak.
                self.locked_keys.append(key)
                lock_manager.held[key] = self
        size = len(key) + len(value)
        self.meter.written += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        self.bytes += size
        if self.bytes > self.bytes_max:
            self._put_large(key, value, kind)
            return
        if self._views:
            self._keep((key,))
        before = self.writes.get(key)
        if self._undo is not None:
            self._undo.append((0, key, before))
        if before is None:
            if self._ordered is not None:
                self._unsorted.append(key)
            self.writes[key] = (value, kind)
            return
        kind = _COMPOSED.get((before[1], kind), kind)
        if kind != NOTHING:
            self.writes[key] = (value, kind)
            return
        del self.writes[key]
        self._note_removed(key)

    def put_new(self, entries: dict[bytes, Write], *, is_private: bool = False) -> None:
        """Buffer a batch of writes to keys that this transaction has not written yet (COPY, long INSERTs).

        Args:
            is_private: No other transaction can encounter these keys before COMMIT, so they need no locks. This holds
                for rows keyed by row ID, non-unique index entries, and keys of an index or table storage that this
                transaction creates.
        """
        if self.read_only and min(entries, default=TEMPORARY_KEYS) < TEMPORARY_KEYS:
            raise SqlError("25006", "cannot execute a data-modifying statement in a read-only transaction")
        if self.takes_locks and not is_private:
            self._lock_new_keys(entries)
        sizes = [len(key) + len(write[0]) for key, write in entries.items()]
        self.meter.count_writes(sizes)
        self.bytes += sum(sizes)
        if self.bytes > self.bytes_max and self._is_spilled():
            self._add_spilled(entries)
            return
        self._keep(entries)
        if self._undo is not None:
            self._undo.extend([(0, key, None) for key in entries])
        if self._ordered is not None:
            self._unsorted.extend(entries)
        self.writes.update(entries)

    def put_private(self, writes: list[tuple[bytes, bytes, int]]) -> None:
        """Buffer (key, value, kind) writes to new keys that need no locks, because no other transaction can see them.

        If the transaction has a `write_only` buffer and it accepts the writes, they must not be read before COMMIT.
        """
        if not put_write_only(self, writes):
            self.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    # ── large transactions ─────────────────────────────────────────────────────────────────────────────────────────

    def _is_spilled(self) -> bool:
        """Check whether new writes go to disk, and start spilling if necessary.

        Called once the writes exceed `bytes_max`. If spilling is not available, `bytes_max` is increased to the
        transaction size limit and the writes stay in memory.

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if writing to disk fails.
        """
        overflow, writes = self.overflow, self.writes
        limit = self.bytes_max if overflow is None else overflow.bytes_max
        if self.bytes > limit:
            raise transaction_too_large(self.bytes, limit)
        assert overflow is not None
        if not overflow.is_open:
            if isinstance(writes, dict):
                self.bytes_max = limit
            return False
        if isinstance(writes, dict):
            with disk_errors():
                overflow.start_spilling(self)
        return True

    def _put_large(self, key: bytes, value: bytes, kind: int) -> None:
        """Finish a `put` for a transaction that exceeds `bytes_max`, whose writes may be on disk."""
        is_spilled = self._is_spilled()
        writes, undo = self.writes, self._undo
        before = writes.get(key)
        if before is None and is_spilled:
            self._add_spilled({key: (value, kind)})
            return
        if undo is not None:
            undo.append((0, key, before))
            if is_spilled and before is not None:
                self._keep_replaced(before)
        self._keep((key,))
        if is_spilled:
            self._count_rewrite(key, 1)
        composed = kind if before is None else _COMPOSED.get((before[1], kind), kind)
        memory = in_memory(writes)
        was_there = key in memory
        with disk_errors():
            if composed == NOTHING:
                del writes[key]
            else:
                writes[key] = (value, composed)
        if key not in memory:
            self._note_removed(key)
        elif self._ordered is not None and not was_there:
            self._unsorted.append(key)

    def _keep_replaced(self, before: Write) -> None:
        """Account for the memory of a replaced write that is kept for ROLLBACK TO. Raise 54000 above the limit."""
        assert isinstance(self.writes, SpilledWrites)
        assert self.overflow is not None
        self.writes.replaced_bytes += len(before[0]) + _REPLACED_ROW_BYTES
        if self.writes.replaced_bytes > _REPLACED_BYTES_MAX:
            raise SqlError(
                "54000",
                "transaction modifies too many rows that it has already written",
                hint="Commit first, then modify the rows in the first statement of a new transaction.",
            )

    def _add_spilled(self, entries: dict[bytes, Write]) -> None:
        writes, undo = self.writes, self._undo
        assert isinstance(writes, SpilledWrites)
        with disk_errors():
            numbers = writes.add(entries)
        if undo is None:
            return
        if len(undo) > self._marked and undo[-1][0] == _NEW and undo[-1][2].stop == numbers.start:
            numbers = range(undo.pop()[2].start, numbers.stop)
        undo.append((_NEW, b"", numbers))

    def take_writes(
        self, changed: dict[bytes, Write], removed: list[bytes], undo: list[tuple[int, bytes, Any]]
    ) -> None:
        """Merge the writes that a statement made in a forked worker.

        Args:
            changed: New or replaced writes by key.
            removed: Keys that the worker removed from the write buffer.
            undo: The worker's additions to the undo list.
        """
        writes, memory = self.writes, in_memory(self.writes)
        self._keep(removed)
        with disk_errors():
            for key in removed:
                writes.pop(key, None)
                self._note_removed(key)
            if writes is memory:
                self._keep(changed)
                memory.update(changed)
                if self._ordered is not None:
                    self._unsorted.extend(changed)
                if self.overflow is not None and len(memory) > _IN_MEMORY_MAX:
                    self.overflow.start_spilling(self)
            else:
                old = [key for key in changed if key in writes]
                self._keep(old)
                writes.update(changed)
                for key in old:
                    self._note_removed(key)
        if self._undo is not None:
            self._undo.extend(undo)
        self._notified = None

    def _forget_writes(self) -> None:
        if isinstance(self.writes, SpilledWrites):
            assert self.overflow is not None
            before, self.writes, self.bytes_max = self.writes, {}, self.overflow.memory_bytes_max
            before.close()
        else:
            self.writes.clear()

    def _lock_new_keys(self, entries: dict[bytes, Write]) -> None:
        lock_manager = self.lock_manager
        assert lock_manager is not None
        keys = locking.keys_needing_locks(entries)
        if lock_manager.is_remote:
            if len(self.writes) >= LOCKS_MAX:
                for key in keys:
                    lock_manager.probe(key, locking.UPDATE)
                return
        elif all(
            table.keys().isdisjoint(keys) for table in (lock_manager.held, lock_manager.shares, lock_manager.queues)
        ):
            if len(self.writes) < LOCKS_MAX:
                self.locked_keys.extend(keys)
                lock_manager.held.update(dict.fromkeys(keys, self))
            return
        for key in keys:
            lock_manager.require(key, self, locking.UPDATE)

    def lock(self, key: bytes, strength: int) -> None:
        """Lock a row, and record the lock as a conflict check for COMMIT.

        Args:
            strength: A LockStrength: EXCLUSIVE for FOR UPDATE, KEY_SHARE for FOR KEY SHARE and foreign key checks.

        Raises:
            LockConflict: Another transaction holds a conflicting lock.
        """
        if self.takes_locks:
            assert self.lock_manager is not None
            if strength == KEY_SHARE:
                self.lock_manager.share(key, self)
            else:
                self.lock_manager.require(key, self, STRENGTH_OF_LOCK[strength])
        self._lock(key, strength)

    def lock_row(self, key: bytes, strength: int, wait: str, relation: str) -> bool:
        """Lock a row for a locking clause such as SELECT … FOR UPDATE. Return False if SKIP LOCKED skips the row.

        Args:
            strength: A lock strength from `frontend.transaction.locks`.
            wait: "block", "nowait", or "skip locked". The last two also apply to optimistic transactions, which
                otherwise ignore row locks until COMMIT.
            relation: The table name, for the error message.

        Raises:
            LockConflict: Another transaction holds a conflicting lock, and `wait` is "block".
            SqlError: 55P03 in the same situation with NOWAIT.
        """
        lock_manager = self.lock_manager
        if wait == "block":
            if self.takes_locks:
                assert lock_manager is not None
                lock_manager.require(key, self, strength)
        elif wait == "skip locked" and self.store.changed((key,), self.snapshot, NEWEST):
            return False  # The previous lock holder has just committed a change to the row.
        elif lock_manager is not None and not lock_manager.take_nowait(key, self, strength):
            if wait == "nowait":
                raise SqlError("55P03", f'could not obtain lock on row in relation "{relation}"')
            return False
        elif wait == "skip locked" and lock_manager and lock_manager.is_remote and self._drop_if_changed(key):
            return False
        self._lock(key, _LOCK_OF_STRENGTH[strength])
        return True

    def _drop_if_changed(self, key: bytes) -> bool:
        """Release a new lock, and return True, if the row's previous holder committed while the request was made."""
        if key in self.locks or key in self.writes or not self.store.changed((key,), self.snapshot, NEWEST):
            return False
        assert self.lock_manager is not None
        self.lock_manager.drop(key, self)
        return True

    def confirm_locks(self) -> None:
        """Wait until the lock manager, if it is another node, has granted all requested locks. Call this in a task.

        Raises:
            LockConflict: Another transaction holds a conflicting lock.
        """
        if self.lock_manager is not None:
            self.lock_manager.confirm(self)

    def end_retries(self) -> None:
        """Confirm the running statement's locks, and set `results_sent`. Call this in a task.

        Raises:
            LockConflict: A lock was refused, or its previous holder has changed the row since the snapshot.
        """
        count = len(self.locked_keys)
        self.confirm_locks()
        held = self.lock_manager.held if self.lock_manager is not None else {}
        granted = [key for key in self.locked_keys[count:] if isinstance(key, bytes) and key in held]
        if granted and self.store.changed(granted, self.snapshot, NEWEST):
            raise locking.MustRetry
        self.results_sent = True

    def lock_table(self, oid: int, lock: TableLock) -> None:
        """Record a table lock that LOCK TABLE acquired, so that writes in other regions conflict with it."""
        if self.table_locks is None:
            self.table_locks = {}
        if oid not in self.table_locks:
            self.ranges.append(lock.rows)
        self.table_locks[oid] = lock

    def _lock(self, key: bytes, strength: int) -> None:
        before = self.locks.get(key)
        if before == strength or (before is not None and STRENGTH_OF_LOCK[before] > STRENGTH_OF_LOCK[strength]):
            return
        if self._undo is not None:
            self._undo.append((1, key, before))
        self.bytes += len(key)
        self.locks[key] = strength

    def depend(self, relations: tuple[tuple[int, int], ...]) -> None:
        """Record the (OID, version) of each relation that a statement was planned with.

        Raises:
            LockConflict: Concurrent DDL is changing one of the relations.
        """
        dependencies, count = self.dependencies, len(self.locked_keys)
        for oid, version in relations:
            if oid not in dependencies:
                if self.takes_locks and not is_temporary(oid):
                    assert self.lock_manager is not None
                    try:
                        self.lock_manager.share(oid, self)
                    except LockConflict:
                        self.release_locks(count)  # The DDL may need the other relations too, which would deadlock.
                        raise
                dependencies[oid] = version

    def begin_dml(self) -> None:
        """Note that a statement which can write or lock rows starts. A strict transaction may raise SqlError."""

    def emit_message(self, message: StoredMessage) -> None:
        """Write a logical decoding message for CDC consumers. Allowed in READ ONLY transactions, as in PostgreSQL."""
        writes = self.writes
        # Find the first free message number. There are no gaps, because ROLLBACK TO removes only the latest messages.
        number = bisect_left(range(len(writes) + 1), True, key=lambda number: message_key(number) not in writes)
        self._put_message(message_key(number), encode_message(message))

    def notify(self, notification: StoredNotification) -> None:
        """Queue a notification for delivery at COMMIT, unless an identical one is already queued.

        This is allowed in READ ONLY transactions, as in PostgreSQL.

        Raises:
            SqlError: 54000 if the transaction's notifications exceed `NOTIFICATION_BYTES_MAX`.
        """
        notified = self._notified
        if notified is None:
            values = [self.writes[key][0] for key in self._notification_keys()]
            notified = self._notified = {decode_notification(value) for value in values}
            self._notified_bytes = sum(map(len, values))
        if notification in notified:
            return
        value = encode_notification(notification)
        if self._notified_bytes + len(value) > NOTIFICATION_BYTES_MAX:
            raise SqlError("54000", "too many notifications in one transaction")
        self._put_message(notification_key(len(notified)), value)
        notified.add(notification)
        self._notified_bytes += len(value)

    def _put_message(self, key: bytes, value: bytes) -> None:
        read_only, self.read_only = self.read_only, False
        try:
            self.put(key, value, UNCHECKED)
        finally:
            self.read_only = read_only

    def _notification_keys(self) -> list[bytes]:
        """Return the keys of the queued notifications. They are consecutive: ROLLBACK TO removes only the latest."""
        found: list[bytes] = []
        while (key := notification_key(len(found))) in self.writes:
            found.append(key)
        return found

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> int:
        """Return a savepoint mark for `rollback_to`, and record undo entries for writes and locks from now on."""
        self._has_marks = True
        if self._undo is None:
            self._undo = []
        self._marked = len(self._undo)
        return self._marked

    def keep_no_undo(self) -> None:
        """Note that no savepoint remains. Discard the undo list, unless `undo_statement` may still need it."""
        self._has_marks = False
        if self._statement_mark == NOTHING:
            self._undo = None

    def begin_statement(self) -> None:
        """Mark the start of a statement, so that `undo_statement` can undo its writes and locks. Hot path."""
        self.results_sent = False
        self._bytes_before = self.bytes
        self._ranges_before = len(self.ranges)
        if self.write_only is not None:
            self._write_only_mark = self.write_only.mark()
        if self._has_marks:
            self._statement_mark = self._marked = len(self._undo or ())
            self._dependencies_before = len(self.dependencies)
        elif self.writes or self.locks or self._views:
            self._undo = []
            self._statement_mark = self._marked = 0
            self._dependencies_before = len(self.dependencies)
        else:
            self._undo = None
            self._statement_mark = NOTHING

    @property
    def has_written(self) -> bool:
        """Check whether the running statement has written or locked anything."""
        if self._statement_mark == NOTHING:
            return bool(self.writes or self.locks)
        return len(self._undo or ()) > self._statement_mark

    def undo_statement(self) -> None:
        """Undo the running statement's writes and conflict checks before a retry.

        Its locks in the lock table are kept; otherwise the statement might never acquire all the locks that it needs.
        """
        if self.write_only is not None:
            self.abandon_fragments()
            self.write_only.rollback_to(self._write_only_mark)
        if self._statement_mark == NOTHING:
            self._forget_writes()
            self.locks.clear()
            self._ordered = None
            self._unsorted.clear()
            self._removed_keys.clear()
            self._notified = None
            self.dependencies.clear()
        else:
            self.rollback_to(self._statement_mark)
            for oid in list(self.dependencies)[self._dependencies_before :]:
                del self.dependencies[oid]  # The retry may be planned for a newer version of the relation.
        self.bytes = self._bytes_before
        if not self.serializable:
            del self.ranges[self._ranges_before :]  # Key ranges read by DDL

    def abandon_fragments(self) -> None:
        """Abort any fragments sent before COMMIT. The transaction's ID changes, so that later ones cannot join them."""
        if self.write_only is not None and self.write_only.begun is not None:
            self.write_only.begun.abandon()
            self.write_only.begun, self.assigned_id = None, 0

    def restart(self, snapshot: int) -> None:
        """Reset the transaction for a retry at `snapshot`, after a conflict that the client has not seen.

        The transaction gets a new ID and keeps its locks in the lock table.
        """
        self.begin_statement()
        self._statement_mark = NOTHING
        self.keep_no_undo()
        self._bytes_before = 0
        self.undo_statement()
        self.write_only = None
        self.dependencies.clear()
        self.catalog_changes.clear()
        self.reads.clear()
        self.ranges.clear()
        self.table_locks = None
        self.assigned_id = 0
        self.proposed = False
        self.snapshot = snapshot

    def rollback_to(self, mark: int, batch_size: int = NEWEST) -> bool:
        """Undo the writes and row locks made since `mark`, newest first. Return True if all were undone.

        Open views need not save anything: a view that outlives the rollback was opened before the mark, and has saved
        these keys.

        Args:
            batch_size: The approximate maximum number of writes and locks to undo in this call.
        """
        undo = self._undo
        assert undo is not None
        while len(undo) > mark and batch_size > 0:
            which, key, before = undo.pop()
            batch_size -= 1
            if which == _NEW:
                assert isinstance(self.writes, SpilledWrites)
                first = max(before.start, before.stop - batch_size - 1)
                self.writes.roll_back(range(first, before.stop))
                batch_size -= before.stop - first
                if first > before.start:
                    undo.append((_NEW, key, range(before.start, first)))
                continue
            target: MutableMapping[bytes, Any] = self.locks if which else self.writes
            if before is None:
                target.pop(key, None)
            else:
                target[key] = before
                if type(target) is SpilledWrites:
                    self._count_rewrite(key, -1)
            if not which:
                self._note_removed(key)  # Also correct for a restored key, because scans check the buffer itself.
        self._notified = None
        return len(undo) == mark

    def wrote_much_since(self, mark: int) -> bool:
        """Check whether rolling back to `mark` has more than `UNDO_BATCH_SIZE` writes to undo."""
        undo = self._undo or []
        return len(undo) - mark > UNDO_BATCH_SIZE or any(
            which == _NEW and len(before) > UNDO_BATCH_SIZE for which, _, before in undo[mark:]
        )

    def release_locks(self, start: int) -> None:
        """Release all locks except the first `start`, after a rollback.

        Dependencies on relations that are no longer locked are dropped too. DDL may now change such a relation, so its
        next use locks it again.
        """
        lock_manager = self.lock_manager
        if lock_manager is None:
            return
        lock_manager.release(self, start)
        if self.table_locks is not None:
            for oid in [oid for oid in self.table_locks if lock_manager.held.get(oid) is not self]:
                self.ranges.remove(self.table_locks.pop(oid).rows)
        if self.takes_locks:
            for oid in [oid for oid in self.dependencies if not (is_temporary(oid) or lock_manager.has(oid, self))]:
                del self.dependencies[oid]

    def release_unneeded(self, keys: Iterable[LockKey]) -> None:
        """Release locks that a finished statement waited for, if the row no longer exists and was not written again.

        Other transactions then do not have to wait for this one on those keys.
        """
        assert self.lock_manager is not None
        for key in keys:
            if not isinstance(key, bytes) or key in self.writes or key in self.locks:
                continue
            if self._get_stored(key, self.snapshot) is None:
                self.lock_manager.drop(key, self)

    def lock_for_commit(self) -> None:
        """Acquire row locks for an optimistic transaction that is about to be proposed.

        The transaction never waits: it fails if a lock is taken. Once it has the locks, READ COMMITTED transactions
        wait for its verdict.

        Raises:
            LockConflict: Another transaction holds a conflicting lock. The client receives 40001.
        """
        lock_manager = self.lock_manager
        if lock_manager is None or self.is_read_committed:
            return
        strengths = STRENGTH_OF_KIND
        writes: Iterable[tuple[LockKey, Write]] = self.writes.items()
        if len(self.writes) > LOCKS_MAX:  # Scanning the lock table is cheaper than scanning the writes.
            others = {*lock_manager.held, *lock_manager.shares}
            writes = [(key, self.writes[key]) for key in others if isinstance(key, bytes) and key in self.writes]
        wanted = [(key, strengths[kind]) for key, (_, kind) in writes if strengths[kind]]
        wanted += [(key, STRENGTH_OF_LOCK[strength]) for key, strength in self.locks.items()]
        wanted += [(oid, locking.UPDATE) for oid in self.catalog_changes]
        wanted += [(oid, locking.KEY_SHARE) for oid in self.dependencies]
        keeps = len(self.writes) + len(self.locks) <= LOCKS_MAX
        for ended in lock_manager.ended:  # Its client may have been told that it has ended, so it must not conflict.
            if any(lock_manager.has(key, ended) for key, _ in wanted):
                lock_manager.release(ended)
        for key, strength in wanted:
            if not keeps:
                lock_manager.probe(key, strength)
            if lock_manager.blockers(key, self, strength) if not keeps else not lock_manager.take(key, self, strength):
                raise LockConflict(key, strength)

    # ── ending ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def must_propose(self) -> bool:
        """Check whether COMMIT has to submit a proposal. A transaction that only read commits locally."""
        return bool(self.writes or self.locks or self.write_only)

    def check_commit(self) -> None:
        """Raise SqlError if a strict transaction is too old or too large to commit."""

    def proposal(self, provenance: Provenance, metadata: bytes = b"") -> Proposal:
        """Build the proposal that COMMIT submits to the journal.

        Args:
            metadata: Client-supplied metadata, which is placed before all other writes.
        """
        writes = [(key, value, kind) for key, (value, kind) in self.writes.items()]
        if metadata and writes:
            writes.insert(0, (METADATA_KEY, metadata, UNCHECKED))
        return self._proposal(writes, provenance)

    def header(self, provenance: Provenance) -> Proposal:
        """Build the proposal of a large transaction, whose writes are sent ahead of it (see `chunks`).

        The only writes that it contains are notifications, so that their delivery does not have to search the chunks.
        """
        notifications = [(key, *self.writes[key]) for key in self._notification_keys()]
        return self._proposal(notifications, provenance)

    def chunks(self, chunk_bytes: int, chunk_writes: int, metadata: bytes = b"") -> Iterator[Chunk]:
        """Yield the writes in chunks of about `chunk_bytes`, with at most `chunk_writes` writes each.

        `metadata` is placed first, as in `proposal`. The write-only buffer's chunks come last, as already encoded.
        """
        chunk: list[tuple[bytes, bytes, int]] = [(METADATA_KEY, metadata, UNCHECKED)] if metadata else []
        size = 0
        notifications = frozenset(self._notification_keys())
        waiting = iter(self.writes.items())
        step = _CHUNK_STEP
        while some := list(islice(waiting, min(step, chunk_writes - len(chunk)))):
            if notifications:
                some = [item for item in some if item[0] not in notifications]
            chunk += [(key, value, kind) for key, (value, kind) in some]
            added = sum([len(key) + len(value) for key, (value, _) in some])
            size += added
            # Assumes that the next writes are of similar size.
            fitting = len(some) * chunk_bytes // _STEPS_PER_CHUNK // max(added, 1)
            step = min(max(fitting, _CHUNK_STEP), _CHUNK_STEP_MAX)
            if size >= chunk_bytes or len(chunk) >= chunk_writes:
                yield chunk
                chunk, size = [], 0
        if chunk:
            yield chunk
        if self.write_only is not None:
            yield from self.write_only.all_chunks()

    def _proposal(self, writes: list[tuple[bytes, bytes, int]], provenance: Provenance) -> Proposal:
        if self.serializable and read_set.is_large(self.reads, self.ranges):
            self._coarsen_read_set()
        return Proposal(
            self.txid,
            self.snapshot,
            writes,
            [(key, strength) for key, strength in self.locks.items()] if self.locks else [],
            self.reads,
            self.ranges,
            list(self.dependencies.items()),
            list(self.catalog_changes),
            provenance,
        )
