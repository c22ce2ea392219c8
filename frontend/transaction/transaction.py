"""One transaction: a snapshot of the view, overlaid with its own writes, ending in a proposal.

    statements ──get/scan──▶ view @ snapshot ⊕ write buffer          nothing here waits or talks to another node
               ──put/lock──▶ write buffer, checks ──COMMIT──▶ Proposal

The write buffer maps a view key to (post-image, WriteKind). Writing a key twice composes the kinds (`_COMPOSED`): what
counts is the difference to the snapshot, so that insert + delete is nothing and delete + insert is an exclusive update.

A plan that writes reads through a `StatementView`, which hides the statement's own writes (`visibility.py`).

For savepoints there is an undo list: every put records what it replaced, `rollback_to` walks it backwards. A statement of a READ COMMITTED
transaction may have to run again (`frontend.transaction.locks`): then what it wrote is undone the same way. The first one that writes has
nothing before it to go back to, so that it records nothing.

HOT PATH: `get` on an empty buffer is one dict miss and one view read; `put` is a dict store, and one more for the claim. Guarded by
tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from itertools import islice
from typing import Any, NamedTuple
from weakref import ref

from sortedcontainers import SortedSet

from frontend.errors import SqlError
from frontend.transaction import locks as claiming
from frontend.transaction import read_set
from frontend.transaction.limits import disk_errors, transaction_too_large
from frontend.transaction.locks import (
    CLAIMS_MAX,
    STRENGTH_OF_KIND,
    STRENGTH_OF_LOCK,
    Claimed,
    Claims,
    KeyIsBusy,
    Waiter,
)
from frontend.transaction.visibility import Reader, StatementView
from frontend.transaction.write_only_buffer import UnreadWrites, put_unread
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
from storage.local.temporary_tables import AnyScan, AnyStore
from storage.local.write_spill import MergedScan, Overflow, SpilledWrites, in_memory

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
    claiming.KEY_SHARE: KEY_SHARE,
    claiming.SHARE: KEY_SHARE,  # which the journal has not: to other nodes it is a KEY SHARE
    claiming.NO_KEY_UPDATE: int(LockStrength.NO_KEY_UPDATE),
    claiming.UPDATE: EXCLUSIVE,
}
_NEWEST = 1 << 63
"""A snapshot after every commit."""

_ROWS = bytes(2)
"""The index id in the keys of rows."""

NOTHING = -1

NOTIFICATION_BYTES_MAX = 512 << 10
"""What a transaction tells those who listen: it travels in one piece, whatever else was written."""

# (kind already in the buffer, new kind) → kind to keep; pairs not listed keep the new kind.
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
"""So many writes are taken at once, whatever their size, and up to `_CHUNK_STEP_MAX` where they are small."""

_CHUNK_STEP_MAX = 256
_STEPS_PER_CHUNK = 8

_NEW = 2
"""In the undo list: what was new on disk, by its numbers. 0 is a write, 1 a lock."""

UNDONE_AT_ONCE = 5000
"""Writes that are undone in one step, a few milliseconds."""

_IN_MEMORY_MAX = 250_000
"""Writes that may come back from a copy of the node before the rest of them goes to disk."""

_REPLACED_BYTES_MAX = 256 << 20
_REPLACED_ROW_BYTES = 200
"""What Python takes for a row in the undo list, beside its value."""

Write = tuple[bytes, int]


class TableLock(NamedTuple):
    """What LOCK TABLE keeps others from writing to.

    Attributes:
        mode: as pg_locks calls it.
        rows: the keys of the table's rows: low, high.
    """

    mode: str
    rows: tuple[bytes, bytes]


class Transaction(Reader):
    """Reads at `snapshot`, buffered writes, and the checks that COMMIT submits.

    Attributes:
        txid: the transaction's id, also what txid_current() says; assigned when first asked for.
        snapshot: commit timestamp (µs since the Unix epoch) of the last event it sees.
        writes: view key → (post-image, WriteKind); b"" is a tombstone.
        locks: view key → LockStrength, for rows locked but not (yet) written.
        serializable: reads are recorded and checked too.
        reads: keys that nobody may have written when it commits; who is not serializable may name some.
        read_only: writing is refused with 25006.
        movable: READ COMMITTED: each statement sees what has been committed by then.
        patient: it claims what it writes and locks, and waits for others' claims: as `movable`, but where there are others.
        bytes: size of all keys and post-images put so far, for the transaction size limit.
        bytes_max: with more than this it is a large one (`_put_large`).
        overflow: where it keeps what is beyond that; None: nowhere, and it may not have more.
        dependencies: relation OID → version of every relation used.
        catalog_changes: OIDs whose definition this transaction changes.
        claims: the node's; None: there are no others. `claimed`, `waiter`: see `frontend.transaction.locks.Claimant`.
        table_locks: of LOCK TABLE, by the table's OID; None: it has never locked one.
        told: the client has rows of the statement already, so that it cannot run again.
        stays_in_node: the running statement writes more than a copy of the node may keep.
        proposed: its fate is the journal's.
        unread: takes writes that nobody reads before COMMIT; None: the transaction may go on after the running statement.
    """

    __slots__ = (
        "_bytes_before", "_dependencies_before", "_get_stored", "_has_marks", "_marked", "_next_id", "_notified", "_notified_bytes", "_ordered", "_ranges_before", "_several_ids", "_statement_mark", "_txid", "_undo", "_unread_mark",
        "_unsorted", "_vanished", "_views", "bytes", "bytes_max", "catalog_changes", "claimed", "claims", "dependencies", "locks", "movable", "next_row_id", "overflow", "patient",
        "proposed", "ranges", "read_only", "reads", "stays_in_node", "table_locks", "told", "unread", "waiter", "writes",
    )  # fmt: skip

    def __init__(
        self,
        store: AnyStore,
        snapshot: int,
        next_id: Callable[[], int],
        *,
        serializable: bool = False,
        read_only: bool = False,
        movable: bool = False,
        claims: Claims | None = None,
        bytes_max: int = 256 << 20,
        overflow: Overflow | None = None,
        several_ids: Callable[[int], Iterable[int]] | None = None,
    ) -> None:
        self.store = store
        self._get_stored = store.get
        self.snapshot = snapshot
        self._next_id = next_id
        self._txid = 0
        # Keys of rows without a primary key come from the same source: unique for ever, increasing on one node.
        self.next_row_id = next_id
        self._several_ids = several_ids
        self.serializable = serializable
        self.read_only = read_only
        self.movable = movable
        self.claims = claims
        self.patient = movable and claims is not None
        self.claimed: list[Claimed] = []
        self.waiter: Waiter | None = None
        self.told = self.stays_in_node = False
        self.bytes_max = bytes_max
        self.overflow = overflow
        self.writes: MutableMapping[bytes, Write] = {}
        self.locks: dict[bytes, int] = {}
        self.reads: list[bytes] = []
        self.table_locks: dict[int, TableLock] | None = None
        self._ranges_before = 0
        self.ranges: list[tuple[bytes, bytes]] = []
        self.dependencies: dict[int, int] = {}
        self.catalog_changes: set[int] = set()
        self.bytes = 0
        self._undo: list[tuple[int, bytes, Any]] | None = None
        self._ordered: SortedSet | None = None
        self._unsorted: list[bytes] = []  # keys written since `_ordered` was asked for
        self._vanished: list[bytes] = []  # keys that may not be in memory, but that an open view may have to find
        self._views: list[ref[StatementView]] = []
        self._notified: set[StoredNotification] | None = None  # (channel, payload); None: to be found in `writes`
        self._has_marks = False
        self._marked = 0  # what is before this place in `_undo` stays as it is
        # Where in `_undo` the running statement begins; NOTHING: nothing was written before it.
        self._statement_mark = NOTHING
        self._bytes_before = 0
        self._dependencies_before = 0
        self.proposed = False
        self.unread: UnreadWrites | None = None
        self._unread_mark = (0, 0)

    @property
    def txid(self) -> int:
        """The transaction's id: 63 bits, unique for ever. A client that knows it may ask for the transaction's status, which gives up what is
        not decided: so that is looked for before the snapshot moves."""
        if not self._txid:
            self._txid = self._next_id()
        return self._txid

    def row_ids(self, count: int) -> Iterable[int]:
        """`next_row_id`, many at once."""
        return self._several_ids(count) if self._several_ids is not None else [self._next_id() for _ in range(count)]

    @property
    def assigned_id(self) -> int:
        """The id if it has been asked for, else 0."""
        return self._txid

    # ── reading ────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes) -> bytes | None:
        """The row or entry under `key` as this transaction sees it; None where there is none."""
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
        if self.serializable or key in self.writes:  # HOT: without the call of `written`
            return self.get(key)
        return self.store.get_joined(key, self.snapshot)

    def find(self, key: bytes) -> bytes | None:
        """As `get`, for who must not write the same key: if another transaction is changing it, or the row that it leads to, that one decides first."""
        if not self.patient:
            return self.get(key)
        assert self.claims is not None
        holder = self.claims.held.get(key)
        if holder is not None and holder is not self and key in holder.writes:
            raise KeyIsBusy(key, claiming.LOOK)
        found = self.get(key)
        if found is not None and key[4:6] != _ROWS:
            self.find(key[:4] + _ROWS + found)
        return found

    def doubt(self, key: bytes, *, is_duplicate: bool = False) -> KeyIsBusy | None:
        """Whether a statement must not be refused yet because this key is there, or is not: another transaction is about to delete the row, or has changed that
        since the snapshot. None: it is as this one sees it. A foreign key also waits for who has only locked the row; a duplicate does not."""
        if not self.patient:
            return None
        assert self.claims is not None
        was_there = self._get_stored(key, self.snapshot) is not None
        holders = self.claims.blockers(key, self, claiming.KEY_SHARE) if was_there else []
        if any(not is_duplicate or key in holder.writes for holder in holders):
            return KeyIsBusy(key, claiming.KEY_SHARE)
        is_there = self._get_stored(key, _NEWEST) is not None
        return KeyIsBusy(key, claiming.LOOK) if is_there != was_there else None

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> AnyScan | MergedScan:
        if self.writes and self.may_have_written(low, high):
            return self.view().scan(low, high, reverse=reverse)
        if self.serializable:
            self.note_range(low, high)
        return self.store.scan(low, high, self.snapshot, reverse=reverse)

    def may_have_written(self, low: bytes, high: bytes) -> bool:
        if not self.writes and not self._views:
            return False
        return type(self.writes) is SpilledWrites or next(self.written_keys(low, high), None) is not None

    def view(self) -> StatementView:
        """Open a view of the transaction as it is now. It shows neither later writes nor a later snapshot. HOT."""
        view = StatementView(self)
        if self.writes:
            views = self._views
            if views:
                views = self._views = [each for each in views if each() is not None]
            if self._vanished and not views:
                self._forget_vanished()
            views.append(ref(view))
        return view

    def note_read(self, key: bytes) -> None:
        """Add a key to the read set of a serializable transaction."""
        self.reads.append(key)
        if len(self.reads) > read_set.KEYS_MAX:
            self._remember_stretches()

    def note_range(self, low: bytes, high: bytes) -> None:
        """Add a range of keys to the read set of a serializable transaction."""
        self.ranges.append((low, high))
        if len(self.ranges) > read_set.RANGES_MAX:
            self._remember_stretches()

    def _remember_stretches(self) -> None:
        self.ranges[:] = read_set.stretches(self.reads, self.ranges)
        self.reads.clear()

    def written_keys(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys written in memory with low <= key < high, and over some that are no longer there.

        The keys are sorted when a scan asks, not with each write: most transactions that write much scan nothing
        afterwards. The iterator is valid until the next call of this method or of `view`.
        """
        if self._ordered is None:
            self._ordered = SortedSet([*in_memory(self.writes), *self._vanished])
        elif self._unsorted:
            self._ordered.update(self._unsorted)
        self._unsorted.clear()
        keys: Iterator[bytes] = self._ordered.irange(low, high or None, (True, False), reverse)
        return keys

    def _keep(self, keys: Iterable[bytes]) -> None:
        """Let the open views save what they see of keys that are about to be written."""
        for each in self._views:
            if (view := each()) is not None:
                view.keep(keys)

    def _vanish(self, key: bytes) -> None:
        """Note that a key has left the buffer or was overwritten on disk. Scans of older views still have to find it."""
        if self._ordered is not None:
            self._unsorted.append(key)
            self._vanished.append(key)
        elif self._views:
            self._vanished.append(key)

    def _forget_vanished(self) -> None:
        """Drop the keys that only views needed. The cost is in proportion to their number."""
        memory, ordered = in_memory(self.writes), self._ordered
        if ordered is not None and len(self._vanished) * 4 < len(ordered):
            ordered.update(self._unsorted)
            ordered.difference_update([key for key in self._vanished if key not in memory])
        else:
            self._ordered = None
        self._unsorted.clear()
        self._vanished.clear()

    # ── writing ────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, key: bytes, value: bytes, kind: int) -> None:
        """Buffer a write; `value` b"" deletes. Raises 54000 above the transaction size limit, 25006 if read-only, KeyIsBusy."""
        if self.read_only and key < TEMPORARY_KEYS:
            raise SqlError("25006", "cannot execute a data-modifying statement in a read-only transaction")
        if self.patient and key < TEMPORARY_KEYS and (strength := STRENGTH_OF_KIND[kind]):
            claims = self.claims
            assert claims is not None
            if key in claims.shares or key in claims.queues:
                claims.require(key, self, strength)
            elif (holder := claims.held.get(key)) is not self:
                if holder is not None:
                    raise KeyIsBusy(key, strength)
                # In this order: the statement may leave for a copy of the node in between, and a claim that nobody knows of would stay.
                self.claimed.append(key)
                claims.held[key] = self
        self.bytes += len(key) + len(value)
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
        self._vanish(key)

    def put_new(self, entries: dict[bytes, Write], *, is_private: bool = False) -> None:
        """Buffer writes of keys that this transaction has not written yet, many at once (COPY, long INSERTs).

        Args:
            is_private: nobody else can come upon these keys before COMMIT, so that nothing has to be claimed: rows by their ids, plain entries, and what
                belongs to an index or a storage that this transaction makes.
        """
        if self.read_only and min(entries, default=TEMPORARY_KEYS) < TEMPORARY_KEYS:
            raise SqlError("25006", "cannot execute a data-modifying statement in a read-only transaction")
        if self.patient and not is_private:
            self._claim_new(entries)
        self.bytes += sum(map(len, entries)) + sum([len(value) for value, _ in entries.values()])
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
        """As `put_new` for keys that nobody else can come upon. Nobody may read them before COMMIT if `unread` takes them."""
        if not put_unread(self, writes):
            self.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    # ── large transactions ─────────────────────────────────────────────────────────────────────────────────────────

    def _is_spilled(self) -> bool:
        """Whether what is new goes to disk. Called with more than `bytes_max` written, which is raised where more may stay in memory.

        Raises:
            SqlError: 54000, above the transaction size limit; 53100, the disk does not take it.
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
                overflow.take(self)
        return True

    def _put_large(self, key: bytes, value: bytes, kind: int) -> None:
        """The end of `put`, from where on what is written may be on disk."""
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
        composed = kind if before is None else _COMPOSED.get((before[1], kind), kind)
        memory = in_memory(writes)
        was_there = key in memory
        with disk_errors():
            if composed == NOTHING:
                del writes[key]
            else:
                writes[key] = (value, composed)
        if key not in memory:
            self._vanish(key)
        elif self._ordered is not None and not was_there:
            self._unsorted.append(key)

    def _keep_replaced(self, before: Write) -> None:
        """What ROLLBACK TO may need is in memory, and bounded like everything there."""
        assert isinstance(self.writes, SpilledWrites)
        assert self.overflow is not None
        self.writes.replaced_bytes += len(before[0]) + _REPLACED_ROW_BYTES
        if self.writes.replaced_bytes > _REPLACED_BYTES_MAX:
            raise SqlError(
                "54000",
                "the transaction changes too many of the rows that it has written itself",
                hint="Commit before, or change them by the first statement of a transaction.",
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
        """Take over what a statement has written in a forked worker.

        Args:
            changed: new or replaced writes by key.
            removed: keys that are no longer written.
            undo: the worker's additions to the undo list.
        """
        writes, memory = self.writes, in_memory(self.writes)
        self._keep(removed)
        with disk_errors():
            for key in removed:
                writes.pop(key, None)
                self._vanish(key)
            if writes is memory:
                self._keep(changed)
                memory.update(changed)
                if self._ordered is not None:
                    self._unsorted.extend(changed)
                if self.overflow is not None and len(memory) > _IN_MEMORY_MAX:
                    self.overflow.take(self)
            else:
                old = [key for key in changed if key in writes]
                self._keep(old)
                writes.update(changed)
                for key in old:
                    self._vanish(key)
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

    def _claim_new(self, entries: dict[bytes, Write]) -> None:
        claims = self.claims
        assert claims is not None
        keys = claiming.checked(entries)
        if all(table.keys().isdisjoint(keys) for table in (claims.held, claims.shares, claims.queues)):
            if len(self.writes) < CLAIMS_MAX:
                self.claimed.extend(keys)
                claims.held.update(dict.fromkeys(keys, self))
            return
        for key in keys:
            claims.require(key, self, claiming.UPDATE)

    def lock(self, key: bytes, strength: int) -> None:
        """FOR UPDATE (EXCLUSIVE) or FOR KEY SHARE / foreign-key check (KEY_SHARE): a check at COMMIT. Raises KeyIsBusy."""
        if self.patient:
            assert self.claims is not None
            if strength == KEY_SHARE:
                self.claims.share(key, self)
            else:
                self.claims.require(key, self, STRENGTH_OF_LOCK[strength])
        self._lock(key, strength)

    def lock_row(self, key: bytes, strength: int, wait: str, relation: str) -> bool:
        """SELECT … FOR UPDATE and its kin. False: SKIP LOCKED passes the row over.

        Args:
            strength: a strength of `frontend.transaction.locks`.
            wait: "block", "nowait" or "skip locked"; the last two also concern transactions that wait for nobody.
            relation: the table's name.

        Raises:
            KeyIsBusy: another transaction has the row.
            SqlError: 55P03, the same with NOWAIT.
        """
        claims = self.claims
        if wait == "block":
            if self.patient:
                assert claims is not None
                claims.require(key, self, strength)
        elif wait == "skip locked" and self.store.changed((key,), self.snapshot, _NEWEST):
            return False  # whoever had it has just ended
        elif claims is not None and not claims.take_at_once(key, self, strength):
            if wait == "nowait":
                raise SqlError("55P03", f'could not obtain lock on row in relation "{relation}"')
            return False
        self._lock(key, _LOCK_OF_STRENGTH[strength])
        return True

    def lock_table(self, oid: int, lock: TableLock) -> None:
        """LOCK TABLE has claimed the table here: what other nodes write to it from now on is a conflict."""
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
        """Note the versions of the relations that a statement was planned with. Raises KeyIsBusy where DDL is changing one of them."""
        dependencies = self.dependencies
        for oid, version in relations:
            if oid not in dependencies:
                if self.patient and not is_temporary(oid):
                    assert self.claims is not None
                    self.claims.share(oid, self)
                dependencies[oid] = version

    def tell(self, message: StoredMessage) -> None:
        """Write a message for those who follow the journal. READ ONLY transactions may do so, too, as in PostgreSQL."""
        writes = self.writes
        # The first number that is free: there are no gaps, since ROLLBACK TO takes back the last messages.
        number = bisect_left(range(len(writes) + 1), True, key=lambda number: message_key(number) not in writes)
        self._tell(message_key(number), encode_message(message))

    def notify(self, notification: StoredNotification) -> None:
        """Tell those who listen, with the COMMIT; the same only once. READ ONLY transactions may do so, too, as in PostgreSQL.

        Raises:
            SqlError: 54000, it is more than `NOTIFICATION_BYTES_MAX`.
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
        self._tell(notification_key(len(notified)), value)
        notified.add(notification)
        self._notified_bytes += len(value)

    def _tell(self, key: bytes, value: bytes) -> None:
        read_only, self.read_only = self.read_only, False
        try:
            self.put(key, value, UNCHECKED)
        finally:
            self.read_only = read_only

    def _notification_keys(self) -> list[bytes]:
        """There are no gaps, since ROLLBACK TO takes back the last ones."""
        found: list[bytes] = []
        while (key := notification_key(len(found))) in self.writes:
            found.append(key)
        return found

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> int:
        """The present moment, for `rollback_to`. From now on it is kept what writes and locks replace."""
        self._has_marks = True
        if self._undo is None:
            self._undo = []
        self._marked = len(self._undo)
        return self._marked

    def keep_no_undo(self) -> None:
        """There is no mark any more to go back to."""
        self._has_marks = False
        self._undo = None

    def begin_statement(self) -> None:
        """What is written and locked from now on can be taken back by `undo_statement`. HOT."""
        self.told = False
        self._bytes_before = self.bytes
        self._ranges_before = len(self.ranges)
        if self.unread is not None:
            self._unread_mark = self.unread.mark()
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
        """Whether the running statement has written or locked anything."""
        if self._statement_mark == NOTHING:
            return bool(self.writes or self.locks)
        return len(self._undo or ()) > self._statement_mark

    def undo_statement(self) -> None:
        """The running statement has written and locked nothing. What it has claimed stays, or it might never get all it needs."""
        if self.unread is not None:
            self.unread.rollback_to(self._unread_mark)
        if self._statement_mark == NOTHING:
            self._forget_writes()
            self.locks.clear()
            self._ordered = None
            self._unsorted.clear()
            self._vanished.clear()
            self._notified = None
            self.dependencies.clear()
        else:
            self.rollback_to(self._statement_mark)
            for oid in list(self.dependencies)[self._dependencies_before :]:
                del self.dependencies[oid]  # it may be planned for a newer definition
        self.bytes = self._bytes_before
        if not self.serializable:
            del self.ranges[self._ranges_before :]  # what a definition has read

    def begin_again(self, snapshot: int) -> None:
        """The transaction has lost, and nobody has heard of it: it is another one now, which has the same claims."""
        self.begin_statement()
        self.keep_no_undo()
        self._statement_mark = NOTHING
        self._bytes_before = 0
        self.undo_statement()
        self.unread = None
        self.dependencies.clear()
        self.catalog_changes.clear()
        self.reads.clear()
        self.ranges.clear()
        self.table_locks = None
        self._txid = 0
        self.proposed = False
        self.snapshot = snapshot

    def rollback_to(self, mark: int, at_once: int = _NEWEST) -> bool:
        """Undo all writes and locks since a mark, or about `at_once` of them, the last ones. Whether that was all.

        Open views need not be told: one that outlives the rollback was opened before the mark, and has saved these keys.
        """
        undo = self._undo
        assert undo is not None
        while len(undo) > mark and at_once > 0:
            which, key, before = undo.pop()
            at_once -= 1
            if which == _NEW:
                assert isinstance(self.writes, SpilledWrites)
                first = max(before.start, before.stop - at_once - 1)
                self.writes.take_back(range(first, before.stop))
                at_once -= before.stop - first
                if first > before.start:
                    undo.append((_NEW, key, range(before.start, first)))
                continue
            target: MutableMapping[bytes, Any] = self.locks if which else self.writes
            if before is None:
                target.pop(key, None)
            else:
                target[key] = before
            if not which:
                self._vanish(key)  # also right for a key that comes back: the buffer decides in the end
        self._notified = None
        return len(undo) == mark

    def wrote_much_since(self, mark: int) -> bool:
        """Whether it takes long to go back to a mark."""
        undo = self._undo or []
        return len(undo) - mark > UNDONE_AT_ONCE or any(
            which == _NEW and len(before) > UNDONE_AT_ONCE for which, _, before in undo[mark:]
        )

    def release_claims(self, start: int) -> None:
        """Let go of what was claimed after the first `start`: it has been rolled back. A relation whose definition may change from now on is claimed
        again when it is used again."""
        claims = self.claims
        if claims is None:
            return
        claims.release(self, start)
        if self.table_locks is not None:
            for oid in [oid for oid in self.table_locks if claims.held.get(oid) is not self]:
                self.ranges.remove(self.table_locks.pop(oid).rows)
        if self.patient:
            for oid in [oid for oid in self.dependencies if not (is_temporary(oid) or claims.has(oid, self))]:
                del self.dependencies[oid]

    def release_unneeded(self, keys: Iterable[Claimed]) -> None:
        """A statement has ended that had waited for these. Where a row is gone, and nothing has taken its place, others need not wait for this one."""
        assert self.claims is not None
        for key in keys:
            if not isinstance(key, bytes) or key in self.writes or key in self.locks:
                continue
            if self._get_stored(key, self.snapshot) is None:
                self.claims.drop(key, self)

    def claim_for_commit(self) -> None:
        """Of a transaction that waits for nobody, when it is to be proposed: it gives way to those that wait, and they wait for its verdict.

        Raises:
            SqlError: 40001, a READ COMMITTED transaction has what this one has written or locked.
        """
        claims = self.claims
        if claims is None or self.movable:
            return
        strengths = STRENGTH_OF_KIND
        writes: Iterable[tuple[Claimed, Write]] = self.writes.items()
        if len(self.writes) > CLAIMS_MAX:  # what others have is less
            others = {*claims.held, *claims.shares}
            writes = [(key, self.writes[key]) for key in others if isinstance(key, bytes) and key in self.writes]
        wanted = [(key, strengths[kind]) for key, (_, kind) in writes if strengths[kind]]
        wanted += [(key, STRENGTH_OF_LOCK[strength]) for key, strength in self.locks.items()]
        wanted += [(oid, claiming.UPDATE) for oid in self.catalog_changes]
        wanted += [(oid, claiming.KEY_SHARE) for oid in self.dependencies]
        keeps = len(self.writes) + len(self.locks) <= CLAIMS_MAX
        for key, strength in wanted:
            if claims.blockers(key, self, strength) if not keeps else not claims.take(key, self, strength):
                raise KeyIsBusy(key, strength)

    # ── ending ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def must_propose(self) -> bool:
        """Whether COMMIT has anything to order; a transaction that only read ends locally."""
        return bool(self.writes or self.locks or self.unread)

    def proposal(self, provenance: Provenance, metadata: bytes = b"") -> Proposal:
        """What COMMIT submits.

        Args:
            metadata: the client's, which comes before all that was written.
        """
        writes = [(key, value, kind) for key, (value, kind) in self.writes.items()]
        if metadata and writes:
            writes.insert(0, (METADATA_KEY, metadata, UNCHECKED))
        return self._proposal(writes, provenance)

    def header(self, provenance: Provenance) -> Proposal:
        """The proposal of a large transaction, whose writes travel ahead of it (`chunks`). Only notifications come with it:
        who hands them on need not look for them elsewhere."""
        notifications = [(key, *self.writes[key]) for key in self._notification_keys()]
        return self._proposal(notifications, provenance)

    def chunks(self, chunk_bytes: int, chunk_writes: int, metadata: bytes = b"") -> Iterator[Chunk]:
        """The writes in pieces of about `chunk_bytes`, and no more than `chunk_writes`; `metadata` as in `proposal`."""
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
            fitting = len(some) * chunk_bytes // _STEPS_PER_CHUNK // max(added, 1)  # if the next ones are as large
            step = min(max(fitting, _CHUNK_STEP), _CHUNK_STEP_MAX)
            if size >= chunk_bytes or len(chunk) >= chunk_writes:
                yield chunk
                chunk, size = [], 0
        if chunk:
            yield chunk
        if self.unread is not None:
            yield from self.unread.all_pieces()

    def _proposal(self, writes: list[tuple[bytes, bytes, int]], provenance: Provenance) -> Proposal:
        if self.serializable and read_set.is_large(self.reads, self.ranges):
            self._remember_stretches()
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
