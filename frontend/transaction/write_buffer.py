"""A transaction's uncommitted writes and row locks, with the undo list for both.

The write buffer maps a storage key to (post-image, WriteKind). Two writes of one key are composed by one rule:

    The result leads from the state before the first write to the state after the second, and keeps the stronger of
    their conflict checks. If the key exists in neither state, nothing is written, and the check remains as a row lock.

Savepoints use an undo list: every write records what it replaced, and `rollback_to` applies the list in reverse. A READ
COMMITTED statement that has to be retried (`frontend.locks.table`) is undone the same way. The first writing
statement records no undo entries, because undoing it just empties the buffer.

Hot path: `put` and `begin_statement`. Guarded by tests/budget.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, MutableMapping
from typing import Any, NamedTuple, Protocol
from weakref import ref

from sortedcontainers import SortedSet

from frontend.errors import SqlError
from frontend.locks.table import STRENGTH_OF_KIND, STRENGTH_OF_LOCK
from frontend.transaction.limits import disk_error, disk_errors, transaction_too_large
from frontend.transaction.meter import Meter, metered_bytes
from frontend.transaction.write_only_buffer import WriteOnlyBuffer
from journal.event import LockStrength, WriteKind
from journal.proposals.large_transaction import PackedWrites
from storage.encoding.keys import TEMPORARY_KEYS
from storage.encoding.messages import StoredNotification
from storage.local.write_spill import Overflow, SpilledWrites, in_memory
from storage.store import NEWEST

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

NOTHING = -1


class _Effect(NamedTuple):
    """Whether a key exists before and after a write."""

    existed: bool
    exists: bool


_ADDS, _REPLACES, _REMOVES = _Effect(False, True), _Effect(True, True), _Effect(True, False)

_EFFECTS = (
    {INSERT: _ADDS, UPDATE: _REPLACES, KEY_UPDATE: _REPLACES, DELETE: _REMOVES},
    {UNIQUE_PUT: _ADDS, KEY_UPDATE: _REPLACES, UNIQUE_DELETE: _REMOVES},
    {ENTRY_PUT: _ADDS, UNCHECKED: _REPLACES, ENTRY_DELETE: _REMOVES},
)
"""The kinds of writes to rows, to unique index entries, and to other entries, which the check of their row covers."""


def _compose(effects: dict[int, _Effect], first: int, second: int) -> int:
    """Return the kind that two successive writes of a key amount to, or NOTHING."""
    effect = _Effect(effects[first].existed, effects[second].exists)
    strength = max(STRENGTH_OF_KIND[first], STRENGTH_OF_KIND[second])
    return next((kind for kind in effects if effects[kind] == effect and STRENGTH_OF_KIND[kind] == strength), NOTHING)


_COMPOSED = {
    (first, second): _compose(effects, first, second)
    for effects in _EFFECTS
    for first in effects
    for second in effects
    if effects[first].exists == effects[second].existed
}
"""Maps (kind in the buffer, new kind) to the resulting kind. In other pairs, as after MOVED, the new kind remains."""

_NEW = 2
"""The undo entry type for a range of new spilled writes, by sequence number. Type 0 is a write, and 1 is a lock."""

UNDO_BATCH_SIZE = 5000
"""The number of writes undone in one step, which takes a few milliseconds."""

_REPLACED_BYTES_MAX = 256 << 20
_REPLACED_ROW_BYTES = 200
"""Python's memory overhead for a row in the undo list, excluding its value."""

Write = tuple[bytes, int]


class OpenView(Protocol):
    """A reader that must not see later writes (`frontend.transaction.visibility.StatementView`)."""

    def keep(self, keys: Iterable[bytes]) -> None: ...
    def count_rewrite(self, key: bytes, change: int) -> None: ...


class WriteBuffer:
    """The changes of one transaction. The caller checks that it may write, and takes the locks in the lock table.

    Attributes:
        writes: Maps storage keys to (post-image, WriteKind). b"" is a tombstone.
        locks: Maps storage keys to a LockStrength, for rows that are locked but not necessarily written.
        bytes: The total size of all keys and post-images written so far, for the transaction size limit.
        bytes_max: The size above which writes take the large-transaction path (`_put_large`).
        overflow: Disk space for writes beyond `bytes_max`. If None, `bytes_max` is a hard limit.
        write_only: The buffer for writes that are never read before COMMIT, or None if the transaction may continue
            after the running statement.
        undo: (type, key, replaced value) entries, or None while nothing can be undone separately.
        has_marks: Whether the transaction has a savepoint.
        views: The statement views that may be open, and must not see later writes.
        notified, notified_bytes: A cache of the notifications in `writes`, and their size. None if it is out of date.
    """

    __slots__ = (
        "_bytes_before", "has_marks", "_marked", "_ordered", "_removed_keys", "_statement_mark", "_unsorted",
        "_write_only_mark", "bytes", "bytes_max", "locks", "notified", "notified_bytes", "overflow", "undo", "views",
        "write_only", "writes",
    )  # fmt: skip

    def __init__(self, bytes_max: int, overflow: Overflow | None) -> None:
        self.bytes_max = bytes_max
        self.overflow = overflow
        self.writes: MutableMapping[bytes, Write] = {}
        self.locks: dict[bytes, int] = {}
        self.bytes = 0
        self.undo: list[tuple[int, bytes, Any]] | None = None
        self._ordered: SortedSet | None = None
        self._unsorted: list[bytes] = []  # Keys written since `_ordered` was last updated
        self._removed_keys: list[bytes] = []  # Keys that may have left memory but that an open view may still need
        self.views: list[ref[OpenView]] = []
        self.notified: set[StoredNotification] | None = None
        self.notified_bytes = 0
        self.has_marks = False
        self._marked = 0  # Entries of `undo` before this index must not be modified.
        # The index in `undo` at which the running statement begins, or NOTHING if there were no earlier writes.
        self._statement_mark = NOTHING
        self._bytes_before = 0
        self.write_only: WriteOnlyBuffer | None = None
        self._write_only_mark = (0, 0)

    # ── writing ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, key: bytes, value: bytes, kind: int, size: int) -> SpilledWrites | None:
        """Add a write of `size` bytes. Raise 54000 if the transaction size limit is exceeded.

        Returns:
            The spilled writes, at least once for each group of new keys that goes to disk. Otherwise None.
        """
        self.bytes += size
        if self.bytes > self.bytes_max:
            return self._put_large(key, value, kind)
        if self.views:
            self._keep((key,))
        before = self.writes.get(key)
        if self.undo is not None:
            self.undo.append((0, key, before))
        if before is None:
            if self._ordered is not None:
                self._unsorted.append(key)
            self.writes[key] = (value, kind)
            return None
        kind = _COMPOSED.get((before[1], kind), kind)
        if kind != NOTHING:
            self.writes[key] = (value, kind)
            return None
        self._keep_check(key, before[1])
        del self.writes[key]
        self._note_removed(key)
        return None

    def _keep_check(self, key: bytes, kind: int) -> None:
        """Turn the conflict check of a write that is about to leave the buffer into a row lock."""
        if STRENGTH_OF_KIND[kind] and key < TEMPORARY_KEYS:
            self.lock(key, int(LockStrength.EXCLUSIVE))

    def put_new(self, entries: dict[bytes, Write], size: int) -> None:
        """Add writes, of `size` bytes in total, to keys that are not in the buffer."""
        self.bytes += size
        if self.bytes > self.bytes_max and self._is_spilled():
            self._add_spilled(entries)
            return
        self._keep(entries)
        if self.undo is not None:
            self.undo.extend([(0, key, None) for key in entries])
        if self._ordered is not None:
            self._unsorted.extend(entries)
        self.writes.update(entries)

    def lock(self, key: bytes, strength: int) -> None:
        """Record a row lock as a conflict check for COMMIT, unless the row has a stronger one."""
        before = self.locks.get(key)
        if before == strength or (before is not None and STRENGTH_OF_LOCK[before] > STRENGTH_OF_LOCK[strength]):
            return
        if self.undo is not None:
            self.undo.append((1, key, before))
        self.bytes += len(key)
        self.locks[key] = strength

    # ── scans and statement views ────────────────────────────────────────────────────────────────────────────────────

    def add_view(self, view: OpenView) -> None:
        """Make later writes save the values that `view` sees."""
        views = self.views
        if views:
            views = self.views = [each for each in views if each() is not None]
        if self._removed_keys and not views:
            self._forget_removed_keys()
        views.append(ref(view))

    def written_keys(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys with low <= key < high in the in-memory write buffer. An empty `high` is unbounded.

        The result may include keys that have since been removed from the buffer. Keys are sorted on demand rather than
        on each write, because most transactions that write many rows scan nothing afterwards. The iterator is valid
        until the next call of this method or of `add_view`.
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
        for each in self.views:
            if (view := each()) is not None:
                view.keep(keys)

    def _count_rewrite(self, key: bytes, change: int) -> None:
        for each in self.views:
            if (view := each()) is not None:
                view.count_rewrite(key, change)

    def _note_removed(self, key: bytes) -> None:
        """Record that a key has left the buffer or was overwritten on disk, so that older views can still scan it."""
        if self._ordered is not None:
            self._unsorted.append(key)
            self._removed_keys.append(key)
        elif self.views:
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

    # ── large transactions ───────────────────────────────────────────────────────────────────────────────────────────

    def _is_spilled(self) -> bool:
        """Check whether new writes go to disk, and start spilling if necessary.

        Called once the writes exceed `bytes_max`. If they still fit into memory, `bytes_max` is increased to the next
        check. If spilling is not available, it is increased to the transaction size limit.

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
            if (next_bytes := overflow.next_check_bytes(self.bytes, len(writes))) > self.bytes:
                self.bytes_max = next_bytes
                return False
            with disk_errors():
                overflow.start_spilling(self)
        return True

    def _put_large(self, key: bytes, value: bytes, kind: int) -> SpilledWrites | None:
        """Finish a `put` for a transaction that exceeds `bytes_max`, whose writes may be on disk."""
        # Most writes of a large statement have new keys, and come after spilling has begun.
        writes, undo, overflow = self.writes, self.undo, self.overflow
        is_allowed = overflow is not None and self.bytes <= overflow.bytes_max
        if is_allowed and type(writes) is SpilledWrites and writes.try_add(key, value, kind):
            if undo is not None:
                self._note_spilled(undo, range(writes.next_number - 1, writes.next_number))
            return None

        is_spilled = self._is_spilled()
        writes = self.writes
        before = writes.get(key)
        if before is None and is_spilled:
            return self._add_spilled({key: (value, kind)})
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
                self._keep_check(key, kind)
                del writes[key]
            else:
                writes[key] = (value, composed)
        if key not in memory:
            self._note_removed(key)
        elif self._ordered is not None and not was_there:
            self._unsorted.append(key)
        return None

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

    def _add_spilled(self, entries: dict[bytes, Write]) -> SpilledWrites:
        writes, undo = self.writes, self.undo
        assert type(writes) is SpilledWrites
        try:
            numbers = writes.add(entries)
        except OSError as error:
            raise disk_error(error) from error
        if undo is not None:
            self._note_spilled(undo, numbers)
        return writes

    def _note_spilled(self, undo: list[tuple[int, bytes, Any]], numbers: range) -> None:
        """Record the sequence numbers of new spilled keys for a rollback, in the last entry if they continue it."""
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
                if self.overflow is not None and len(memory) > self.overflow.writes_max:
                    self.overflow.start_spilling(self)
            else:
                old = [key for key in changed if key in writes]
                self._keep(old)
                writes.update(changed)
                for key in old:
                    self._note_removed(key)
        if self.undo is not None:
            self.undo.extend(undo)
        self.notified = None

    def _forget_writes(self) -> None:
        if isinstance(self.writes, SpilledWrites):
            assert self.overflow is not None
            before, self.writes, self.bytes_max = self.writes, {}, self.overflow.next_check_bytes()
            before.close()
        else:
            self.writes.clear()

    # ── the write-only buffer ────────────────────────────────────────────────────────────────────────────────────────

    def put_write_only(self, meter: Meter, writes: list[tuple[bytes, bytes, int]]) -> bool:
        """Add writes to the write-only buffer. Return False if there is none or it has no room.

        The keys must be new, need no locks, and not be read before COMMIT.

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if writing to disk fails.
        """
        unread = self.write_only
        if unread is None:
            return False
        sizes = [len(key) + len(value) for key, value, _ in writes]
        size = sum(sizes)
        with disk_errors():
            if not self._make_room(meter, unread, size, metered_bytes(sizes)):
                return False
            unread.add(writes, size)
        return True

    def put_packed(self, meter: Meter, chunk: PackedWrites, size: int, metered: int) -> bool:
        """Do the same as `put_write_only` for encoded writes of `size` bytes, which are metered as `metered` bytes."""
        unread = self.write_only
        with disk_errors():
            if unread is None or not self._make_room(meter, unread, size, metered):
                return False
            unread.add_chunk(chunk)
        return True

    def _make_room(self, meter: Meter, unread: WriteOnlyBuffer, size: int, metered: int) -> bool:
        """Count writes that are about to be added, or return False if there is no room for them."""
        overflow = self.overflow
        memory_bytes_max = self.bytes_max if overflow is None else max(self.bytes_max, overflow.memory_bytes_max)
        if self.bytes + size > memory_bytes_max and not unread.is_in_file:
            if overflow is None or not overflow.is_open:
                return False
            overflow.require_room(self.bytes)
            unread.move_to(overflow.new_file())
        meter.written += metered
        self.bytes += size
        if overflow is not None and self.bytes > overflow.bytes_max:
            raise transaction_too_large(self.bytes, overflow.bytes_max)
        if overflow is not None and unread.is_in_file:
            overflow.require_room(size)
        return True

    def merge_if_small(self) -> None:
        """Merge a write-only buffer of less than one chunk into the ordinary writes before COMMIT.

        This avoids sending those writes to the journal as a separate chunk ahead of the proposal. Spilled writes are
        left alone, because adding to them is slow and may fail.
        """
        unread = self.write_only
        if unread is not None and not (unread.chunks or unread.begun) and isinstance(self.writes, dict):
            self.writes.update([(key, (value, kind)) for key, value, kind in unread.rows])
            self.write_only = None

    # ── undo ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> int:
        """Return a savepoint mark for `rollback_to`, and record undo entries for writes and locks from now on."""
        self.has_marks = True
        if self.undo is None:
            self.undo = []
        self._marked = len(self.undo)
        return self._marked

    def keep_no_undo(self) -> None:
        """Note that no savepoint remains. Discard the undo list, unless `undo_statement` may still need it."""
        self.has_marks = False
        if self._statement_mark == NOTHING:
            self.undo = None

    def begin_statement(self) -> None:
        """Mark the start of a statement, so that `undo_statement` can undo its writes and locks. Hot path."""
        self._bytes_before = self.bytes
        if self.write_only is not None:
            self._write_only_mark = self.write_only.mark()
        if self.has_marks:
            self._statement_mark = self._marked = len(self.undo or ())
        elif self.writes or self.locks or self.views:
            self.undo = []
            self._statement_mark = self._marked = 0
        else:
            self.undo = None
            self._statement_mark = NOTHING

    @property
    def has_written(self) -> bool:
        """Check whether the running statement has written or locked anything."""
        if self._statement_mark == NOTHING:
            return bool(self.writes or self.locks)
        return len(self.undo or ()) > self._statement_mark

    def undo_statement(self) -> bool:
        """Undo the running statement's writes and row locks. Return False if there was nothing earlier to preserve."""
        if self.write_only is not None:
            self.write_only.rollback_to(self._write_only_mark)
        self.bytes = self._bytes_before
        if self._statement_mark != NOTHING:
            self.rollback_to(self._statement_mark)
            return True
        self._forget_writes()
        self.locks.clear()
        self._ordered = self.notified = None
        self._unsorted.clear()
        self._removed_keys.clear()
        return False

    def clear(self) -> None:
        """Discard all writes, row locks and marks."""
        self._statement_mark, self._bytes_before, self.write_only = NOTHING, 0, None
        self.keep_no_undo()
        self.undo_statement()

    def rollback_to(self, mark: int, batch_size: int = NEWEST) -> bool:
        """Undo the writes and row locks made since `mark`, newest first. Return True if all were undone.

        Open views need not save anything: a view that outlives the rollback was opened before the mark, and has saved
        these keys.

        Args:
            batch_size: The approximate maximum number of writes and locks to undo in this call.
        """
        undo = self.undo
        assert undo is not None
        while len(undo) > mark and batch_size > 0:
            which, key, before = undo.pop()
            batch_size -= 1
            if which == _NEW:
                assert isinstance(self.writes, SpilledWrites)
                first = max(before.start, before.stop - batch_size - 1)
                self.writes.roll_back(range(first, before.stop), self._keep)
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
        self.notified = None
        return len(undo) == mark

    def wrote_much_since(self, mark: int) -> bool:
        """Check whether rolling back to `mark` has more than `UNDO_BATCH_SIZE` writes to undo."""
        undo = self.undo or []
        return len(undo) - mark > UNDO_BATCH_SIZE or any(
            which == _NEW and len(before) > UNDO_BATCH_SIZE for which, _, before in undo[mark:]
        )
