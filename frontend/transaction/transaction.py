"""A transaction: a snapshot of the storage view, overlaid with its own writes, that ends in a proposal.

    statements ──get/scan──▶ storage view @ snapshot ⊕ write buffer      never blocks or contacts another node
               ──put/lock──▶ write buffer, checks ──COMMIT──▶ Proposal

A plan that writes reads through a `StatementView`, which hides the statement's own writes
(`frontend.transaction.visibility`).

Hot path: `get` on an empty buffer is one dict miss and one storage read; `put` is one dict store, plus one for the row
lock. Guarded by tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from frontend.errors import SqlError
from frontend.locks import table as locking
from frontend.locks.table import (
    STRENGTH_OF_KIND,
    STRENGTH_OF_LOCK,
    LockConflict,
    LockedKeys,
    LockTable,
    RemoteRequests,
    Waiter,
    concurrent_update,
)
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.guarded_store import GuardedStore
from frontend.transaction.limits import disk_errors
from frontend.transaction.meter import UNMETERED, Meter
from frontend.transaction.read_set import ReadSet
from frontend.transaction.region_waits import LOCK
from frontend.transaction.schema_checks import SchemaChecks
from frontend.transaction.visibility import Reader, StatementView
from frontend.transaction.write_buffer import Write, WriteBuffer
from journal.adjudication.adjudicator import LOCK_OF_STRENGTH
from journal.event import LockStrength
from storage.catalog.databases import NO_DATABASE, CurrentCatalog
from storage.catalog.objects import FIRST_TEMPORARY_OID, is_temporary
from storage.encoding.keys import PREFIX_LENGTH, TEMPORARY_KEYS
from storage.local.write_spill import Overflow, SpilledWrites
from storage.store import NEWEST, Scan, Store

KEY_SHARE = int(LockStrength.KEY_SHARE)
EXCLUSIVE = int(LockStrength.EXCLUSIVE)

_ROWS = bytes(2)
"""The index ID in row keys."""


class Transaction(Reader):
    """A transaction's snapshot reads, buffered writes, and the conflict checks that COMMIT submits.

    Attributes:
        txid: The transaction ID, as returned by txid_current(). Assigned on first use.
        assigned_id: The transaction ID, or 0 if none has been assigned.
        database: The newest committed catalog of the transaction's database.
        next_row_id, row_ids: Allocate one row ID, or the given number of them.
        snapshot: The commit timestamp (microseconds since the Unix epoch) of the last visible event.
        serializable: Whether reads are also recorded, and checked at COMMIT.
        read_only: Whether writes fail with 25006.
        is_read_committed: Whether each statement sees the newest committed data (READ COMMITTED).
        takes_locks: Whether the transaction takes locks and waits for those of others. True if it is READ
            COMMITTED and has a `lock_manager`.
        dependencies: Maps the OID of every relation used to its version, and negative IDs (`schema_checks`) to 0.
        catalog_changes: The OIDs of the objects that this transaction's DDL changes.
        lock_manager: The transaction's lock table, or None if there are no concurrent transactions.
        locked_keys, waiter, remote_requests: See `frontend.locks.table.LockOwner`.
        schema_checks: Table locks and the tables read. None under READ COMMITTED until DDL or LOCK TABLE.
        relied_on: The keys that the running statement has passed to `rely_on`, with their strengths, or None.
        results_sent: Whether the client has received rows of the running statement, which prevents a retry.
        tables_in_use: For each running statement that calls routines, the OIDs of the tables that it reads or writes.
        stays_in_node: Whether the running statement calls routines, or writes too much for a forked worker.
        proposed: Whether the transaction has been submitted to the journal, which now decides its outcome.
    """

    __slots__ = (
        "_counts_before", "_get_stored", "assigned_id", "buffer", "catalog_changes", "database", "dependencies",
        "is_read_committed", "lock_manager", "locked_keys", "next_row_id", "proposed", "read_only", "reads",
        "relied_on", "remote_requests", "results_sent", "row_ids", "schema_checks", "stays_in_node", "tables_in_use",
        "takes_locks", "waiter",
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
        database: CurrentCatalog = NO_DATABASE,
    ) -> None:
        self.database = database
        self.store = store
        self.meter = meter
        self._get_stored = store.get
        self.snapshot = snapshot
        self.assigned_id = 0
        # Tables without a primary key take row IDs from the source of transaction IDs: never reused, and increasing.
        self.next_row_id = next_id
        self.row_ids = several_ids or partial(_one_by_one, next_id)
        self.serializable = serializable
        self.read_only = read_only
        self.is_read_committed = is_read_committed
        self.lock_manager = lock_manager
        self.takes_locks = is_read_committed and lock_manager is not None
        self.remote_requests: RemoteRequests | None = None
        self.locked_keys: LockedKeys = []
        self.waiter: Waiter | None = None
        self.relied_on: dict[bytes, int] | None = None
        self.results_sent = self.stays_in_node = self.proposed = False
        self.buffer = WriteBuffer(bytes_max, overflow)
        self.reads = ReadSet()
        self.schema_checks = None if is_read_committed else SchemaChecks()
        self.tables_in_use: tuple[frozenset[int], ...] = ()
        self.dependencies: dict[int, int] = {}
        self.catalog_changes: set[int] = set()
        self._counts_before = (0, 0)  # The numbers of read ranges and dependencies when the statement began

    @property
    def txid(self) -> int:
        """Return the 63-bit transaction ID, which is never reused, assigning it on first use.

        A client that knows the ID can query the transaction's status, which aborts it if it is still undecided. That
        case is therefore checked before the snapshot advances.
        """
        if not self.assigned_id:
            self.assigned_id = self.next_row_id()
        return self.assigned_id

    @property
    def writes(self) -> Mapping[bytes, Write]:
        """Return the buffered writes. The lock table derives the strength of a lock from these and `locks`."""
        return self.buffer.writes

    @property
    def locks(self) -> Mapping[bytes, int]:
        """Return the LockStrength of each explicitly locked row."""
        return self.buffer.locks

    @property
    def survives_errors(self) -> bool:
        """Check whether the transaction has a savepoint, such as that of an exception handler."""
        return self.buffer.has_marks

    @property
    def has_remote_locks(self) -> bool:
        """Check whether the transaction takes locks, and other nodes may have conflicting ones."""
        return self.takes_locks and self.lock_manager is not None and self.lock_manager.is_partial

    def timed_for_regions(self, wake: Callable[[], object]) -> Callable[[], object]:
        """Begin a wait for another region's locks, and return a function that ends it and calls `wake`."""
        waits = self.meter.region_waits
        return wake if waits is None else waits.timed(LOCK, wake)

    # ── reading ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def read_from(self, store: Store) -> None:
        """Replace the store, between statements."""
        self.store, self._get_stored = store, store.get

    def get(self, key: bytes) -> bytes | None:
        """Return the row or index entry under `key` as this transaction sees it, or None if there is none."""
        written = self.buffer.writes.get(key)
        if written is not None:
            value = written[0] or None
        else:  # Hot path: `peek` and `Meter.count_lookup`, inlined
            if self.serializable:
                self.reads.add_key(key)
            value = self._get_stored(key, self.snapshot)
        size = 0 if value is None else len(key) + len(value)
        self.meter.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        return value

    def peek(self, key: bytes) -> bytes | None:
        written = self.buffer.writes.get(key)
        if written is not None:
            return written[0] or None
        if self.serializable:
            self.reads.add_key(key)
        return self._get_stored(key, self.snapshot)

    @property
    def has_writes(self) -> bool:
        return bool(self.buffer.writes)

    def written(self, key: bytes) -> Write | None:
        return self.buffer.writes.get(key)

    def get_joined(self, key: bytes) -> bytes | None:
        if self.serializable or key in self.buffer.writes:  # Hot path: avoids the call to `written`.
            return self.get(key)
        return self.meter.count_lookup(key, self.store.get_joined(key, self.snapshot))

    def guard_inserts(self) -> None:
        """Make all further inserts wait for those of other regions. After a wait, MERGE can update the row instead."""
        if self.takes_locks and self.lock_manager is not None and self.lock_manager.is_partial:
            self.remote_requests = self.remote_requests or RemoteRequests()
            self.remote_requests.guards_all = True

    def find(self, key: bytes, is_guarded: bool = False) -> bytes | None:
        """Return the visible value of `key`, or None, for a uniqueness check before writing the same key.

        Args:
            is_guarded: The write waits for another region's insert of the key, as those of ON CONFLICT and UPDATE do.

        Raises:
            LockConflict: Another open transaction has written the key, or the row that the index entry points to.
        """
        if not self.takes_locks:
            return self.get(key)
        lock_manager = self.lock_manager
        assert lock_manager is not None
        if key in lock_manager.held:
            self._wait_for_writer(lock_manager, key)
        found = self.get(key)

        # If the key does not exist, its insert meets the writers at other nodes.
        if found is None:
            if is_guarded and lock_manager.is_partial:
                self.remote_requests = self.remote_requests or RemoteRequests()
                self.remote_requests.guarded.add(key)
            return None
        if lock_manager.is_partial:
            lock_manager.probe(key, self, locking.LOOK, if_written=True)
        if key[4:6] != _ROWS:
            row_key = key[:4] + _ROWS + found
            if row_key in lock_manager.held:
                self._wait_for_writer(lock_manager, row_key)
            if lock_manager.is_partial:
                lock_manager.probe(row_key, self, locking.LOOK, if_written=True)
        return found

    def _wait_for_writer(self, lock_manager: LockTable, key: bytes) -> None:
        holder = lock_manager.held[key]
        if holder is not self and key in holder.writes:
            lock_manager.confirm(self)  # Waiting without the statement's earlier locks could deadlock.
            raise LockConflict(key, locking.LOOK)

    def is_taken(self, key: bytes, row_key: bytes, strength: int) -> bool:
        """Check whether a unique key exists that an UPDATE wants for the row with `row_key`.

        Raises:
            LockConflict: As `find` does. The row is locked with `strength` during the wait.
        """
        lock_manager = self.lock_manager
        if lock_manager is not None and lock_manager.is_partial and self.takes_locks and row_key < TEMPORARY_KEYS:
            lock_manager.require(row_key, self, strength)  # `confirm` stops at the first conflicting request.
        try:
            if self.find(key, True) is None:
                return False
        except LockConflict:
            assert lock_manager is not None
            lock_manager.require(row_key, self, strength)
            raise
        self.lock(row_key, EXCLUSIVE)  # If another transaction is deleting the row, there is nothing to update.
        return True

    def peek_range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Scan:
        if self.buffer.writes and self.may_have_written(low, high):
            return self.view().peek_range(low, high, reverse=reverse)
        if self.serializable:
            self.reads.add_range(low, high)
        return self.store.scan(low, high, self.snapshot, reverse=reverse)

    def may_have_written(self, low: bytes, high: bytes) -> bool:
        if not self.buffer.writes and not self.buffer.views:
            return False
        return type(self.buffer.writes) is SpilledWrites or next(self.buffer.written_keys(low, high), None) is not None

    def view(self) -> StatementView:
        """Open a view of the transaction's current state, unaffected by later writes or snapshots. Hot path."""
        view = StatementView(self)
        if self.buffer.writes:
            self.buffer.add_view(view)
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

    # ── writing and locking ──────────────────────────────────────────────────────────────────────────────────────────

    def put(self, key: bytes, value: bytes, kind: int, is_private: bool = False) -> None:
        """Buffer a write. A `value` of b"" deletes the key. A key that `is_private` needs no lock (see `put_new`).

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 25006 if the transaction is read-only.
            LockConflict: Another transaction holds a conflicting lock on the key.
        """
        if self.read_only and key < TEMPORARY_KEYS:
            raise SqlError("25006", "cannot execute a data-modifying statement in a read-only transaction")
        if self.takes_locks and not is_private and key < TEMPORARY_KEYS and STRENGTH_OF_KIND[kind]:
            lock_manager = self.lock_manager
            assert lock_manager is not None
            if key in lock_manager.shares or lock_manager.is_partial:
                lock_manager.require_for_write(key, self, kind)
            elif key not in lock_manager.held:
                # Record the key first: if the statement is offloaded between these lines, an unrecorded lock would
                # leak.
                self.locked_keys.append(key)
                lock_manager.held[key] = self
            elif lock_manager.held[key] is not self:
                raise LockConflict(key, STRENGTH_OF_KIND[kind])
        size = len(key) + len(value)
        self.meter.written += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        if self.buffer.put(key, value, kind, size) is not None:
            self._bound_locks()

    def _bound_locks(self) -> None:
        """Keep the locks of a transaction that spills its writes from filling the memory. Raises as `put` does."""
        lock_manager, overflow = self.lock_manager, self.buffer.overflow
        if lock_manager is None or overflow is None or not overflow.is_open:
            return
        if self.remote_requests is not None and len(self.remote_requests.pending) >= locking.LOCKS_MAX:
            lock_manager.confirm(self)
        with disk_errors():
            lock_manager.spill(self, overflow)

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
            assert self.lock_manager is not None
            self.lock_manager.require_new_keys(locking.keys_needing_locks(entries), self)
        sizes = [len(key) + len(write[0]) for key, write in entries.items()]
        self.meter.count_writes(sizes)
        self.buffer.put_new(entries, sum(sizes))

    def put_private(self, writes: list[tuple[bytes, bytes, int]]) -> None:
        """Buffer (key, value, kind) writes to new keys that need no locks, because no other transaction can see them.

        If the transaction has a `write_only` buffer and it accepts the writes, they must not be read before COMMIT.
        """
        if not self.buffer.put_write_only(self.meter, writes):
            self.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    def lock(self, key: bytes, strength: int) -> None:
        """Lock a row, and record the lock as a conflict check for COMMIT.

        Args:
            strength: A LockStrength: EXCLUSIVE for FOR UPDATE, KEY_SHARE for FOR KEY SHARE and foreign key checks.

        Raises:
            LockConflict: Another transaction holds a conflicting lock.
        """
        if self.takes_locks:
            assert self.lock_manager is not None
            if strength == KEY_SHARE and not self.lock_manager.is_partial:
                self.lock_manager.share(key, self)
            else:
                self.lock_manager.require(key, self, STRENGTH_OF_LOCK[strength])
        self.buffer.lock(key, strength)

    def lock_row(self, key: bytes, strength: int, wait: str, relation: str, is_clause: bool = True) -> bool:
        """Lock a row for a locking clause such as SELECT … FOR UPDATE. Return False if SKIP LOCKED skips the row.

        Args:
            strength: A lock strength from `frontend.locks.table`.
            wait: "block", "nowait", or "skip locked". The last two also apply to optimistic transactions, which
                otherwise ignore row locks until COMMIT.
            relation: The table name, for the error message.
            is_clause: False if the lock only precedes a write.

        Raises:
            LockConflict: Another transaction holds a conflicting lock, and `wait` is "block".
            SqlError: 55P03 in the same situation with NOWAIT.
        """
        lock_manager, request = self.lock_manager, strength
        if is_clause and strength == locking.UPDATE and isinstance(self.store, GuardedStore):
            self.store.wait_for_references(key, self.snapshot)
        if may_wait := wait != "block" and lock_manager is not None and lock_manager.is_partial:
            request |= (locking.SKIPS if wait == "skip locked" else 0) | (0 if self.takes_locks else locking.NEAR)
        if wait == "block":
            if self.takes_locks:
                assert lock_manager is not None
                lock_manager.require(key, self, request)
        elif wait == "skip locked" and self.store.changed((key,), self.snapshot, NEWEST):
            return False  # The previous lock holder has just committed a change to the row.
        elif lock_manager is not None and not lock_manager.take_nowait(key, self, request):
            if wait == "nowait":
                raise SqlError("55P03", f'could not obtain lock on row in relation "{relation}"')
            return False
        elif wait == "skip locked" and lock_manager and may_wait:
            is_new = key not in self.buffer.locks and key not in self.buffer.writes
            if is_new and self.store.changed((key,), self.snapshot, NEWEST):
                lock_manager.drop(key, self)  # The previous holder committed while the request was made.
                return False
        is_final = strength == locking.SHARE and (self.results_sent or not self.takes_locks)  # No retry will follow.
        if is_final and self.store.changed((key,), self.snapshot, NEWEST):
            raise concurrent_update()
        self.buffer.lock(key, LOCK_OF_STRENGTH[strength])
        return True

    def note_move(self, key: bytes) -> None:
        """Make the event show that an UPDATE has given a row of this table another key, which looks like a deletion."""
        self.buffer.lock(key[:PREFIX_LENGTH], KEY_SHARE)

    def rely_on(self, key: bytes, strength: int) -> None:
        """Record that ON CONFLICT skips an insert because `key` exists (KEY_SHARE), or because of its value (SHARE).

        PostgreSQL does not lock the row, and applications would deadlock if Boreal did. Under READ COMMITTED, the key
        is therefore checked at the end of the statement. At the other levels, it is checked at COMMIT.
        """
        if key in self.buffer.writes or key >= TEMPORARY_KEYS:
            return
        if not self.takes_locks or self.results_sent:
            self.lock(key, LOCK_OF_STRENGTH[strength])
        elif self.relied_on is None:
            self.relied_on = {key: strength}
        else:
            self.relied_on[key] = max(strength, self.relied_on.get(key, 0))

    def depend(self, relations: tuple[tuple[int, int], ...]) -> None:
        """Record the (OID, version) of each relation that a statement was planned with.

        Raises:
            LockConflict: Concurrent DDL is changing one of the relations.
        """
        dependencies, count = self.dependencies, len(self.locked_keys)
        for oid, version in relations:
            if oid not in dependencies:
                if self.takes_locks and oid < FIRST_TEMPORARY_OID:  # Hot path: `is_temporary`, inlined
                    assert self.lock_manager is not None
                    try:
                        self.lock_manager.share(oid, self)
                    except LockConflict:
                        self.release_locks(count)  # The DDL may need the other relations too, which would deadlock.
                        raise
                dependencies[oid] = version

    def release_locks(self, start: int) -> None:
        """Release all locks except the first `start`, after a rollback.

        Dependencies on relations that are no longer locked are dropped too. DDL may now change such a relation, so its
        next use locks it again.
        """
        lock_manager = self.lock_manager
        if lock_manager is None:
            return
        lock_manager.release(self, start)
        if self.takes_locks:
            for oid in [oid for oid in self.dependencies if oid >= 0 and not is_temporary(oid)]:
                if not lock_manager.has(oid, self):
                    del self.dependencies[oid]

    def begin_dml(self) -> None:
        """Note that a statement which can write or lock rows starts. A strict transaction may raise SqlError."""

    # ── retries and commit ───────────────────────────────────────────────────────────────────────────────────────────

    def begin_statement(self) -> None:
        """Mark the start of a statement, so that `undo_statement` can undo its writes and locks. Hot path."""
        self.results_sent = False
        self.relied_on = None
        self._counts_before = len(self.reads.ranges), len(self.dependencies)
        self.buffer.begin_statement()

    def undo_statement(self) -> None:
        """Undo the running statement's writes and conflict checks before a retry.

        Its locks in the lock table are kept; otherwise the statement might never acquire all the locks that it needs.
        """
        range_count, dependency_count = self._counts_before
        self.abandon_fragments()
        while len(self.dependencies) > dependency_count:
            self.dependencies.popitem()  # The retry may be planned for a newer version of the relation.
        if not (self.buffer.undo_statement() or self.buffer.write_only):
            self.dependencies = {check: 0 for check in self.dependencies if check < 0}
        if self.reads.ranges and not self.serializable:
            del self.reads.ranges[range_count:]  # Key ranges read by DDL

    def abandon_fragments(self) -> None:
        """Abort any fragments sent before COMMIT. The transaction's ID changes, so that later ones cannot join them."""
        if self.buffer.write_only is not None and self.buffer.write_only.begun is not None:
            self.buffer.write_only.begun.abandon()
            self.buffer.write_only.begun, self.assigned_id = None, 0

    def restart(self, snapshot: int) -> None:
        """Reset the transaction for a retry at `snapshot`, after a conflict that the client has not seen.

        The transaction gets a new ID and keeps its locks in the lock table.
        """
        self.begin_statement()
        self.abandon_fragments()
        self.buffer.clear()
        self.dependencies.clear()
        self.catalog_changes.clear()
        self.reads.keys.clear()
        self.reads.ranges.clear()
        self.schema_checks = None if self.is_read_committed else SchemaChecks()
        self.assigned_id = 0
        self.proposed = False
        self.snapshot = snapshot

    @property
    def must_propose(self) -> bool:
        """Check whether COMMIT has to submit a proposal. A transaction that only read commits locally."""
        return bool(self.buffer.writes or self.buffer.locks or self.buffer.write_only)

    def check_commit(self) -> None:
        """Raise SqlError if a strict transaction is too old or too large to commit."""


def make_readable(transaction: Transaction) -> Iterator[None]:
    """Move the write-only buffer's contents to the ordinary write buffer, because they will be read after all.

    Yields after each chunk so that other sessions can run.

    Raises:
        SqlError: 54000 if the transaction size limit is exceeded; 53100 if disk access fails.
    """
    unread, transaction.buffer.write_only = transaction.buffer.write_only, None
    if unread is not None:
        assert unread.begun is None, "the entries of a derived index cannot be read before COMMIT"
        with disk_errors():
            for writes in unread.written():
                transaction.buffer.bytes -= sum([len(key) + len(value) for key, value, _ in writes])
                counted = transaction.meter.written
                transaction.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)
                transaction.meter.written = counted  # They were counted when they were first written.
                yield


def _one_by_one(next_id: Callable[[], int], count: int) -> Iterable[int]:
    return [next_id() for _ in range(count)]
