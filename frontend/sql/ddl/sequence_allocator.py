"""Allocates sequence values. Each value is issued once across all nodes, and allocation never causes a 40001.

    nextval ──▶ SequenceState (one per sequence and node): a block of values reserved for this node, and a spare block
                     └── reservation: a small separate proposal, outside of any transaction ──▶ journal

A sequence's state is a row under storage id 2, keyed by OID and generation, that records the last reserved value. A
node reserves the following values by overwriting that row. The proposal carries the snapshot at which the row was
*read*, so if two nodes start from the same row, one gets a conflict, reads the row again and reserves the values after
the other's block. No value is issued before its reservation is in the journal. ROLLBACK and crashes do not return
values, which leaves gaps, as in PostgreSQL. A draining node returns its unused values.

**Order.** With CACHE 1, only one node has blocks at a time. Another node *takes over* with a reservation that begins a
new epoch (see setval), so its values are greater than all earlier ones. If the first node then needs a value again,
it opens a range that both share (`frontend.sql.ddl.shared_ranges`). With a larger CACHE, each node has its own blocks.

**Waiting.** The next block is reserved when half of the current block is used. If the reservation completes too late,
and for a node's first value, nextval blocks, however deeply it is nested in an expression
(`frontend.offload.tasks.TaskRunner`). A block that lasts less than a second doubles the size of the next one, so that
nodes far from the leader do not repeatedly lose the race for the row.

**setval** writes the row with a new epoch, which invalidates every block of the previous epoch. Each node checks the
row before it issues a value (a lookup among recently written versions), so a session that sees the setval gets the
requested value next. But a step forward on one node can be a step back behind another's block, so the row then keeps
its last value.

**ALTER SEQUENCE** is transactional. It begins a new generation and therefore a new row, so that ROLLBACK also undoes
later calls of nextval and setval. It first invalidates all blocks, so every nextval needs a reservation. That is where
it waits for the ALTER's lock. If it cannot wait, its reservation makes the ALTER conflict (`usage_key`). An ALTER that
is a transaction of its own and has no RESTART keeps the row, and conflicts only if it narrows the bounds.

**Forked workers** ask the session in the main process for a run of values at a time, and return the values they do not
use.

Hot path: nextval within a block costs four dictionary lookups and some integer arithmetic.
"""

from __future__ import annotations

import struct
import time
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl.shared_ranges import Announcement, SharedRange, SharedRanges, View
from frontend.transaction.commit_errors import refusal
from frontend.transaction.proposer import Proposer
from journal.event import LockStrength, Outcome, Proposal, Verdict, Write, WriteKind
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_TEMPORARY_OID, SEQUENCE_STORAGE_ID, Sequence, is_temporary
from storage.encoding import keys
from storage.encoding.sequence_marks import ANNOUNCEMENTS_PREFIX, RANGE_ID, encode_mark

BLOCK_MIN = 32
BLOCK_MAX = 65_536
BLOCK_SECONDS_MIN = 1.0
"""If a block is used up in less time than this, the next block is twice as large."""
BLOCK_SECONDS_MAX = 60.0
"""If a block lasts longer than this, the next block is half as large."""
SHARE_MAX = 8
"""A reservation takes at most 1/SHARE_MAX of the remaining values.

This lets a short sequence that is used on several nodes get close to its bound before it is exhausted.
"""
STATES_MAX = 10_000
"""Maximum number of sequences cached on a node. Beyond it, the oldest is evicted and its unused values are lost."""
RECHECK_SECONDS = 1.0
"""Interval at which a session that waits for values checks again, in case it was not woken."""
RECALL_CHECK_COUNT = 3
"""For how many of those intervals a session waits for another node to give back its block."""

_PREFIX = keys.prefix(SEQUENCE_STORAGE_ID, 0)
_KEY = struct.Struct(">IQ")
_RECALL_KEY = _PREFIX + _KEY.pack(0, 0)
"""Holds the key of the state row whose newest block its node should give back."""
ATTEMPTS_MAX = 100
"""Maximum number of consecutive retries of a reservation that conflicts with other nodes."""
_SHARING_FORMAT = 7
"""The first `journal.raft.transport.RECORD_FORMAT` whose nodes can share a range."""
_TAKEOVERS_MAX = 1 << 16
"""A takeover adds 1 to the epoch. That of a setval is a transaction ID, which is much further from the last one."""

_NOT_WRITTEN = frozenset({Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.GIVEN_UP})
"""Outcomes for which the row was not written. The write is retried from the row's current state."""
_RETRYABLE = _NOT_WRITTEN | {Outcome.UNKNOWN}
"""Outcomes after which a reservation is retried.

If the outcome is unknown, the reservation may have committed. Its values are then lost, and the retry reserves the
values after them.
"""


class StoredPosition(NamedTuple):
    """The durable state of a sequence, stored as one row that nodes overwrite to reserve blocks of values.

    Attributes:
        last: The last reserved value.
        is_called: Whether `last` may already have been issued.
        epoch: Identifies the most recent setval, invalidation or takeover; 0 if there was none.
    """

    last: int
    is_called: bool
    epoch: int = 0


class ValueBlock(NamedTuple):
    """A block of `length` reserved values, starting at `first` and spaced by the sequence's increment."""

    first: int
    length: int


class ValueRun(NamedTuple):
    """`length` sequence values from `first` on, `increment` apart, handed to a forked worker for its nextval calls.

    `mark` records the sequence's state at that time, to determine later whether unused values can be returned.
    """

    first: int
    length: int
    increment: int
    mark: tuple[Any, ...]


class RunUsage(NamedTuple):
    """A forked worker's report on the last batch of sequence values that it was given.

    `value` is the last one that it issued, `left` is the number unused, and `mark` is copied from the `ValueRun`.
    """

    oid: int
    value: int
    left: int
    mark: tuple[Any, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(StoredPosition).decode


def state_key(oid: int, generation: int) -> bytes:
    """Return the key of the row that records a sequence's last reserved value."""
    return _PREFIX + _KEY.pack(oid, generation)


def state_row(sequence: Sequence, last: int, is_called: bool) -> tuple[bytes, bytes]:
    """Return (key, value) of the row that stores a sequence's state, set so that it continues from `last`."""
    return state_key(sequence.oid, sequence.generation), _encode(StoredPosition(last, is_called))


def position_in(sequence: Sequence, row: bytes | None) -> StoredPosition:
    """Return the position in a sequence's state row, or its first position if it has no row."""
    return _decode(row) if row else _first_position(sequence)


def is_reservation(proposal: Proposal) -> bool:
    """Check whether a proposal only reserves a block of values, which leaves the blocks of other nodes valid."""
    if not 1 <= len(proposal.writes) <= 2 or len(proposal.locks) != 1:
        return False
    if len(proposal.writes) == 2 and not proposal.writes[1][0].startswith(ANNOUNCEMENTS_PREFIX):
        return False
    (key, value, _), (used, _) = proposal.writes[0], proposal.locks[0]
    is_use = key.startswith(_PREFIX) and used[: -_KEY.size] == key and bool(value)
    return is_use and _decode(value).epoch == _KEY.unpack(used[-_KEY.size :])[1]


def usage_key(definition: Sequence, epoch: int) -> bytes:
    """Return the key that each reservation and setval locks while the sequence has this definition and epoch."""
    options = zlib.crc32(repr(_options(definition)).encode())
    return state_key(definition.oid, definition.generation) + _KEY.pack(options, epoch)


class _NoValues(Exception):
    """The node has no reserved value left, and the caller has not allowed waiting."""


class Marks(Protocol):
    """How a session's transaction keeps the order of a shared range (`frontend.sql.ddl.shared_ranges`)."""

    def last_slot_in_flight(self, range_id: bytes, *, may_wait: bool) -> int | None:
        """Return the highest mark of the commits that the snapshot includes and this node has yet to apply, or -1.

        Return None if that takes a wait, and `may_wait` is false.
        """

    def add_mark(self, mark: bytes) -> None:
        """Have the transaction commit a mark."""


class Node(Protocol):
    """The parts of the backend that the allocator uses."""

    @property
    def view(self) -> View: ...

    @property
    def journal(self) -> Proposer: ...

    @property
    def next_transaction_id(self) -> Callable[[], int]: ...

    def node_formats(self) -> dict[str, int]: ...


class SuspendableTask(Protocol):
    """The interface for suspending a statement while nextval waits for values to be reserved.

    `frontend.offload.tasks.TaskRunner` implements it.
    """

    def wait_for_wake(self, seconds: float) -> None:
        """Suspend the statement until `wake` is called, or for at most `seconds`."""

    def wake(self) -> None: ...

    def abandon_attempt(self) -> None:
        """Make a statement that runs outside a task start over in one."""


class SequenceState:
    """This node's state for one generation of a sequence.

    Nodes reserve blocks of values by overwriting the sequence's state row. This node's *run* consists of the newest
    values that it has reserved without an intervening reservation by another node or a setval. While the state row is
    the one that ends the run, only this node knows the sequence's exact position.

    Attributes:
        definition: The sequence's catalog record, as seen by the session that used the sequence last.
    """

    def __init__(self, definition: Sequence, allocator: SequenceAllocator) -> None:
        self.definition = definition
        self.key = state_key(definition.oid, definition.generation)
        self._allocator = allocator
        self._view = allocator.node.view
        self._next = 0
        self._left = 0  # Values left in the current block.
        self._spare: ValueBlock | None = None
        self._block_count = BLOCK_MIN
        self._left_min = 0  # With fewer values left, the next block is reserved.
        self._began = float("-inf")  # When the current block was started.
        self._in_flight = False
        self._has_ended = False
        self._refused: SqlError | None = None
        self._waiting: list[Callable[[], None]] = []
        self._stored = _first_position(definition)
        self._row_ts = 0  # Commit timestamp of the state row in `_stored`.
        self._known_through = -1
        self._own_ts = -1  # Commit timestamp of the row that ends this node's run.
        self._exact_ts = 0  # Commit timestamp of a row after which no node has unused values.
        self._has_issued = False  # Whether `_last` was issued after the most recent setval or invalidation.
        self._is_contested = False  # Whether the current block is a single value, taken back from another node.
        self._failures_count = 0  # Consecutive failed reservations for a shared range.
        self._needed_count = 0  # The size of a block that a setval needs for this node alone.
        self._in_run = True
        self._before_run = self._stored
        self._last, self._is_called, _ = self._stored
        self._refresh()

    # ── the state row ──────────────────────────────────────────────────────────────────────────────────────────────

    def _refresh(self) -> None:
        """Load the state row if it has changed. Hot path: called for every nextval."""
        view = self._view
        version = view.store.version_if_changed(self.key, self._known_through, view.snapshot)
        self._known_through = view.snapshot
        if version is not None and version[0] != self._row_ts:
            self._take_row(*version)

    def _take_row(self, commit_ts: int, value: bytes) -> None:
        epoch = self._stored.epoch
        self._row_ts = commit_ts
        self._stored = _decode(value)
        self._has_ended = False
        if self._stored.epoch != epoch:
            self._left = 0
            self._spare = None
            self._own_ts = -1
            self._block_count, self._began = BLOCK_MIN, float("-inf")  # A lost block says nothing about the rate.
            self._has_issued &= 0 < self._stored.epoch - epoch < _TAKEOVERS_MAX

    def _range_id(self, epoch: int) -> bytes:
        return RANGE_ID.pack(self.definition.oid, self.definition.generation, epoch)

    def _shared_range(self) -> SharedRange | None:
        """Return the range from which this node draws together with others, if there is one. Call `_refresh` first."""
        shared = self._allocator.ranges.find(self._range_id(self._stored.epoch))
        if shared is None or shared.announced.increment != self.definition.increment:
            return None

        # A larger CACHE, or release 0.2.0, reserves blocks above the range without ending it.
        return shared if shared.announced.value_of(shared.announced.slots_count - 1) == self._stored.last else None

    @property
    def is_exact(self) -> bool:
        """Check whether `position` is known to count no value that another node has reserved and not issued."""
        self._refresh()
        return self._row_ts in (self._own_ts, self._exact_ts)

    @property
    def has_row(self) -> bool:
        """Check whether any node has used the sequence."""
        self._refresh()
        return bool(self._row_ts)

    @property
    def position(self) -> StoredPosition:
        """Return the sequence's last_value and is_called, as far as this node knows them.

        They are exact if this node made the latest reservation of values. Otherwise the last reserved value is
        reported, which may not have been issued yet.
        """
        self._refresh()
        if self._row_ts != self._own_ts:
            return self._stored
        return StoredPosition(self._last, self._is_called, self._stored.epoch) if self._in_run else self._before_run

    def _write(
        self,
        make: Callable[[], StoredPosition | None],
        done: Callable[[Verdict | None], None],
        repeated: frozenset[Outcome] = _RETRYABLE,
        is_use: bool = True,
        announced: list[Write] | None = None,
        attempt: int = 0,
    ) -> None:
        """Propose the state row that `make` derives from the current one, and retry on conflict.

        Args:
            done: Called with the final verdict, or with None if `make` returns nothing to write.
            repeated: The outcomes that cause a retry.
            is_use: Whether an ALTER SEQUENCE that is in progress must notice the write.
            announced: Further writes, which `make` may replace.
        """
        self._refresh()
        position = make()
        if position is None:
            done(None)
            return
        kind = WriteKind.UPDATE if self._row_ts else WriteKind.INSERT
        txid = self._allocator.node.next_transaction_id()
        # Use the snapshot at which the row was read, so that any later write to it is a conflict.
        locks = [(usage_key(self.definition, self._stored.epoch), int(LockStrength.EXCLUSIVE))] if is_use else []
        writes = [(self.key, _encode(position), int(kind)), *(announced or ())]
        proposal = Proposal(txid, self._known_through, writes, locks=locks)

        def decided(verdict: Verdict) -> None:
            if verdict.outcome in repeated and attempt < ATTEMPTS_MAX:
                self._write(make, done, repeated, is_use, announced, attempt + 1)
            else:
                done(verdict)

        self._allocator.node.journal.propose(proposal, decided)

    def redefine(self, definition: Sequence) -> None:
        """Switch to a new definition, committed or not. Release unused values if it changes which values follow."""
        before, self.definition = self.definition, definition
        if _options(before) != _options(definition):
            self._give_up_values()
            self._has_ended = False
        elif before.cache > 1:
            self.restore_order()

    def restore_order(self) -> None:
        """Give up this node's blocks if the values should be ordered, and another node has later ones."""
        if self.definition.cache == 1 and not self.is_exact:
            self._left, self._spare = 0, None

    def _give_up_values(self) -> None:
        self._left, self._spare = 0, None
        self._allocator.ranges.leave(self._range_id(self._stored.epoch))

    # ── issuing values ─────────────────────────────────────────────────────────────────────────────────────────────

    def next_value(self) -> int:
        """Return the next value of this node's own blocks, or raise _NoValues. Hot path."""
        self._refresh()
        if not self._left:
            if self._spare is None:
                raise _NoValues
            self._take(self._spare)
        value = self._last = self._next
        self._is_called = True
        self._next = value + self.definition.increment
        self._left -= 1
        if self._left < self._left_min and self._spare is None and not self._in_flight and not self._has_ended:
            self._reserve()
        return value

    def next_run(self, count: int, task: SuspendableTask | None, marks: Marks) -> ValueRun:
        """Take at least one and at most `count` values, suspending `task` if none is reserved yet.

        Raises:
            SqlError: 2200H at the end of a sequence that does not cycle.
            _NoValues: It would have to wait, and `task` is None.
        """
        if not self.has_values(1) and (shared := self._refill(task, marks)) is not None:
            return self._next_shared_run(shared, count, marks)
        first = self.next_value()
        increment = self.definition.increment
        more = min(count - 1, self._left)
        self._last += more * increment
        self._next += more * increment
        self._left -= more
        return ValueRun(first, 1 + more, increment, self._mark())

    def _next_shared_run(self, shared: SharedRange, count: int, marks: Marks) -> ValueRun:
        """Take values from a shared range. They are never taken back, because a mark may have covered them."""
        announced, slots = shared.announced, shared.take(count)
        marks.add_mark(encode_mark(announced.range_id, slots[-1]))
        self._failures_count = 0
        self._last, self._is_called, self._has_issued = announced.value_of(slots[-1]), True, True
        is_due = shared.is_running_out or not shared.other_members(self._view.snapshot)
        if is_due and not self._in_flight and not self._has_ended:
            self._reserve()
        return ValueRun(announced.value_of(slots[0]), len(slots), shared.stride * announced.increment, ())

    def _mark(self) -> tuple[Any, ...]:
        return self._next, self._left, self._stored.epoch, _options(self.definition)

    def take_back(self, count: int, mark: tuple[Any, ...]) -> None:
        """Make the last `count` values from `next_run` available again, because they were not used.

        They are lost if the sequence has changed since that call, whose result supplied `mark`.
        """
        self._refresh()
        if self._mark() == mark:
            self._next -= count * self.definition.increment
            self._left += count
            self._last = self._next - self.definition.increment

    def has_values(self, count: int) -> bool:
        """Check whether the next `count` calls of `next_value` would not wait, if made immediately."""
        self._refresh()
        return self._left >= count

    def has_shared_values(self, count: int, marks: Marks) -> bool:
        """Check the same for `next_run` and a shared range."""
        try:
            shared = self._ordered_range(marks, may_wait=False)
        except _NoValues:
            return False
        return shared is not None and shared.left_count >= count

    def _ordered_range(self, marks: Marks, *, may_wait: bool) -> SharedRange | None:
        """Return the shared range, advanced past all commits in the session's snapshot.

        Raises:
            _NoValues: That takes a wait, and `may_wait` is false.
        """
        while (shared := self._shared_range()) is not None:
            slot = marks.last_slot_in_flight(shared.announced.range_id, may_wait=may_wait)
            if slot is None:
                raise _NoValues
            shared.skip_past(slot)

            # The range may have ended during a wait.
            self._refresh()
            if self._shared_range() is shared:
                break
        return shared

    def _refill(self, task: SuspendableTask | None, marks: Marks) -> SharedRange | None:
        """Wait until a shared range has a value, and return it, or until this node has a block of its own."""
        self._refused = None
        while True:
            shared = self._ordered_range(marks, may_wait=task is not None)
            if self._left or self._spare is not None:
                return None
            if shared is not None and shared.left_count:
                return shared

            if task is None:
                raise _NoValues
            if self._has_ended:
                raise _end_reached(self.definition)
            if self._refused is not None:
                raise self._refused
            if self._in_flight:
                _wait(task, self._waiting)
            else:
                self._reserve()
            self._refresh()

    def _take(self, block: ValueBlock) -> None:
        self._next, self._left = block
        self._spare = None
        self._in_run = self._has_issued = True
        now = self._allocator.clock()
        seconds, self._began = now - self._began, now
        self._block_count = _next_size(self._block_count, seconds)
        self._left_min = self._block_count >> 1 if block.length > 1 else 0  # the last values go to any node

    # ── reserving values ───────────────────────────────────────────────────────────────────────────────────────────

    def _reserve(self) -> None:
        """Start to reserve values: in a shared range if other nodes are drawing ordered values too, else in a block."""
        self._refresh()
        self._allocator.has_unordered_blocks |= not self._allocator.may_order()
        others: dict[int, int] = {}
        if self._takes_over and not self._needed_count:
            range_id = self._range_id(self._stored.epoch)
            others = self._allocator.ranges.other_members(range_id, is_contested=self._has_issued)
        if not (others and self._reserve_shared(others)):
            self._reserve_block()

    @property
    def _takes_over(self) -> bool:
        """Check whether a reservation must end the values of other nodes, which may be lower than its own."""
        is_foreign = self._row_ts not in (0, self._own_ts, self._exact_ts)
        return self.definition.cache == 1 and is_foreign and self._allocator.may_order()

    def _reserve_shared(self, others: dict[int, int]) -> bool:
        """Extend this node's range, or open one with other members. Return False if too few values are left."""
        definition, stored, shared = self.definition, self._stored, self._shared_range()
        members = {self._allocator.ranges.enter(): self._view.snapshot} | others

        # The size follows the rate of use, like that of a block.
        count = BLOCK_MIN
        if shared is not None:
            seconds = (self._view.snapshot - shared.announced_us) / 1e6
            count = _next_size(shared.announced.added_count // shared.stride, seconds)
        block = next_value_block(definition, stored, max(count, BLOCK_MIN) * len(members))
        if block is None or block.length < len(members):
            return shared is not None and shared.left_count > 0  # The node first uses up what it has.

        # A range has no gap, so it cannot continue when the sequence cycles.
        last = None if shared is None else shared.announced
        if last is not None and members.keys() == {*last.members} and block.first == last.value_of(last.slots_count):
            epoch = stored.epoch
            slots_count, active_us = last.slots_count + block.length, tuple(map(members.__getitem__, last.members))
            announced = replace(last, active_us=active_us, slots_count=slots_count, added_count=block.length)
        else:
            epoch = stored.epoch + 1
            announced = self._opening(epoch, members, block)

        # The announcement takes effect in `SharedRanges`. After a conflict, a waiting session decides anew.
        def done(verdict: Verdict | None) -> None:
            assert verdict is not None
            self._in_flight = False
            self._failures_count = 0 if verdict.committed else self._failures_count + 1
            if self._failures_count and (verdict.outcome not in _RETRYABLE or self._failures_count > ATTEMPTS_MAX):
                self._refused = _refusal(verdict)
            _call(self._waiting)

        self._in_flight = True
        self._write(lambda: _end(definition, block, epoch), done, frozenset(), True, [announced.write()])
        return True

    def _opening(self, epoch: int, members: dict[int, int], block: ValueBlock) -> Announcement:
        """Return the announcement of a new range. `members` has the time (µs) at which each one last drew."""
        first, count = block
        range_id, increment = self._range_id(epoch), self.definition.increment
        return Announcement(range_id, tuple(members), tuple(members.values()), first, increment, count, count)

    def _reserve_block(self) -> None:
        """Reserve the next block for this node alone."""
        self._in_flight = True
        block: ValueBlock | None = None
        base = self._stored
        definition = self.definition
        announced: list[Write] = []
        epoch = 0
        follows = is_contested = False

        def make() -> StoredPosition | None:
            nonlocal block, base, definition, epoch, follows, is_contested
            if block is not None:
                # The values that follow a setval belong to the next caller of nextval, which may be on another node.
                if base.epoch != self._stored.epoch:
                    return None
                # This is a retry after a conflict with another node. Larger blocks conflict less often.
                self._block_count = min(self._block_count * 2, BLOCK_MAX)
            definition, takes_over = self.definition, self._takes_over
            follows = self._row_ts == self._own_ts
            base = self._stored if self._left else self.position

            # Nodes that draw in turn, but too rarely to share, would each waste a block for every value.
            is_contested = takes_over and self._has_issued and not self._needed_count and not self._shared_range()
            count = min(max(self._block_count, definition.cache, self._needed_count), BLOCK_MAX)
            block = next_value_block(definition, base, 1 if is_contested else count)
            if block is None:
                return None

            # A node that loses its blocks finds in the announcement with whom to share.
            epoch = base.epoch + takes_over
            announced.clear()
            if takes_over:
                own = {self._allocator.ranges.enter(): self._view.snapshot}
                announced.append(self._opening(epoch, own, block).write())
            return _end(definition, block, epoch)

        def done(verdict: Verdict | None) -> None:
            self._in_flight = False
            if verdict is None:
                self._has_ended = block is None
            elif verdict.committed:
                self._refresh()
                if epoch == self._stored.epoch:
                    self._own_ts, self._is_contested, self._needed_count = verdict.commit_ts, is_contested, 0
                    if not follows:
                        self._before_run = base
                        self._in_run = False
                    if _options(definition) == _options(self.definition):
                        self._spare = block
            else:
                self._refused = _refusal(verdict)
            _call(self._waiting)

        self._write(make, done, _RETRYABLE, True, announced)

    def release_unused(self, done: Callable[[], None]) -> None:
        """Release the values that this node reserved but did not issue, to avoid a gap, and then call `done`.

        This has no effect if another node has reserved values or called setval since. No values may be requested
        afterwards.
        """
        self._in_flight = True

        def make() -> StoredPosition | None:
            position = self.position
            return None if position == self._stored else position

        self._write(make, lambda _: done(), _NOT_WRITTEN)

    def _reaches(self, one: int, other: int) -> bool:
        """Check whether the value `one` is `other` or comes after it."""
        return (one - other) * self.definition.increment >= 0

    def leave_block_before(self, drawn: int, value: int) -> bool:
        """Give up this node's block if other nodes have values between its last, `drawn`, and `value`. Return if so."""
        end, top = self._last + self._left * self.definition.increment, self.position.last
        may_have_others = self._last != top or self._is_contested or self._shared_range() is not None
        is_crossing = self._has_issued and drawn == self._last and may_have_others and not self._reaches(end, value)
        if is_crossing:
            self._give_up_values()
            self._needed_count = (value - drawn) // self.definition.increment + 1
        return is_crossing

    def set_value(self, value: int, is_called: bool, has_drawn: bool, done: Callable[[SqlError | None], None]) -> None:
        """Perform setval, which invalidates all earlier reservations on every node.

        Args:
            has_drawn: Whether the session has a currval, from which it may have computed `value`.
            done: Called with None on success, otherwise with the error.
        """
        self._refresh()
        increment, epoch = self.definition.increment, self._stored.epoch
        following = value + increment * is_called
        own_count = max((self._last - following) // increment + self._left + 1, 0)  # in this node's block, from there
        is_forward = self._has_issued and not self.definition.cycle and not self._reaches(self._last, following)
        skips = keeps_block = False

        def make() -> tuple[int, bool]:
            nonlocal skips, keeps_block
            last, was_called, current_epoch = self.position
            skips = is_forward and (has_drawn or own_count > 0) and was_called and self._reaches(last, following)
            keeps_block = skips and current_epoch == epoch and self._row_ts == row_ts and self.definition.cache > 1
            return (last, True) if skips else (value, is_called)

        def written(verdict: Verdict) -> None:
            self._refresh()
            if verdict.committed and not skips:
                self._exact_ts = verdict.commit_ts
            elif keeps_block and self._row_ts == verdict.commit_ts and options == _options(self.definition):
                self._next, self._left, self._last, self._has_issued = following, own_count, following - increment, True
            done(None if verdict.committed else _refusal(verdict))

        row_ts, options = self._row_ts, _options(self.definition)
        self._begin_epoch(self._allocator.node.next_transaction_id(), make, written, is_use=True)

    def invalidate(self, epoch: int, done: Callable[[SqlError | None], None]) -> None:
        """End the blocks of all nodes with a new epoch, and give back this node's if it is the newest."""
        was_exact = self.is_exact

        def written(verdict: Verdict) -> None:
            if verdict.committed and was_exact:
                self._exact_ts = verdict.commit_ts
            # TRUNCATE must work on a full disk, where no insert can commit.
            done(None if verdict.outcome in (Outcome.COMMITTED, Outcome.DISK_FULL) else _refusal(verdict))

        self._begin_epoch(epoch, lambda: self.position[:2], written, is_use=False)

    def _begin_epoch(
        self, epoch: int, position: Callable[[], tuple[int, bool]], done: Callable[[Verdict], None], *, is_use: bool
    ) -> None:
        def make() -> StoredPosition:
            self._give_up_values()  # a value that is issued from now on would not be counted
            return StoredPosition(*position(), epoch)

        def decided(verdict: Verdict | None) -> None:
            assert verdict is not None
            done(verdict)

        self._write(make, decided, _NOT_WRITTEN if is_use else _RETRYABLE, is_use)


def _first_position(definition: Sequence) -> StoredPosition:
    """Return the initial position of a new generation."""
    first = definition.start if definition.first is None else definition.first
    return StoredPosition(first, definition.first is not None and definition.first_is_called)


def next_value_block(definition: Sequence, position: StoredPosition, count: int) -> ValueBlock | None:
    """Return the next block of up to `count` values after `position`, or None if the sequence is exhausted.

    A block takes only a share of the values that remain before the sequence's bound. A CYCLE sequence wraps around.
    """
    increment, low, high = definition.increment, definition.minimum, definition.maximum
    first = position.last + increment if position.is_called else position.last
    if not low <= first <= high:
        if not definition.cycle:
            return None
        first = low if increment > 0 else high
    left = (high - first if increment > 0 else first - low) // abs(increment) + 1
    return ValueBlock(first, max(1, min(count, left // SHARE_MAX)))


def _next_size(count: int, seconds: float) -> int:
    """Return how many values to reserve for a node whose last `count` values have lasted for `seconds`."""
    if seconds < BLOCK_SECONDS_MIN:
        return min(count * 2, BLOCK_MAX)
    return max(count // 2, BLOCK_MIN) if seconds > BLOCK_SECONDS_MAX else count


def _end(definition: Sequence, block: ValueBlock, epoch: int) -> StoredPosition:
    return StoredPosition(block.first + (block.length - 1) * definition.increment, True, epoch)


def _options(definition: Sequence) -> tuple[int, int, int, bool]:
    """Return the options that determine which values follow."""
    return definition.increment, definition.minimum, definition.maximum, definition.cycle


def changes_values(before: Sequence, after: Sequence) -> bool:
    """Check whether a new definition changes which values follow, or begins to order them."""
    is_reordered = after.cache == 1 < before.cache
    return is_reordered or (before.generation, _options(before)) != (after.generation, _options(after))


def _end_reached(definition: Sequence) -> SqlError:
    """Build error 2200H for a sequence that has reached its bound."""
    bound = f'maximum value of sequence "{definition.name}" ({definition.maximum})'
    if definition.increment < 0:
        bound = f'minimum value of sequence "{definition.name}" ({definition.minimum})'
    return SqlError("2200H", f"nextval: reached {bound}")


def _refusal(verdict: Verdict) -> SqlError:
    """Build the error for a failed write of the state row.

    Conflicts are not reported as such: a write that has used up its retries is reported as overload.
    """
    return refusal(Verdict(Outcome.OVERLOADED) if verdict.outcome in _NOT_WRITTEN else verdict)


def _call(waiting: list[Callable[[], None]]) -> None:
    """Wake all waiting sessions. Iterate over a copy, because a woken session removes itself from the list."""
    for wake in tuple(waiting):
        wake()


def _wait(task: SuspendableTask, waiting: list[Callable[[], None]]) -> None:
    """Suspend the task until the callbacks in `waiting` are called, or for at most `RECHECK_SECONDS`."""
    wake = task.wake
    waiting.append(wake)
    try:
        task.wait_for_wake(RECHECK_SECONDS)
    finally:
        if wake in waiting:
            waiting.remove(wake)


class SequenceAllocator:
    """The sequence states of one node, shared by its sessions.

    Args:
        node: The backend.
        clock: A monotonic clock, in seconds.

    Attributes:
        ranges: The values that this node shares with others.
        has_unordered_blocks: It has reserved values during an upgrade, so other nodes may have later ones.
    """

    def __init__(self, node: Node, clock: Callable[[], float] = time.monotonic) -> None:
        self.node = node
        self.clock = clock
        self._states: dict[tuple[int, int], SequenceState] = {}
        self._polled_ts = node.view.snapshot
        self.has_unordered_blocks = False
        self.ranges = SharedRanges(node.view, lambda: node.next_transaction_id())

    def may_order(self) -> bool:
        """Check that no node is known to run release 0.2.0, which would waste a large block after each takeover."""
        return not any(0 < each < _SHARING_FORMAT for each in self.node.node_formats().values())

    def poll(self) -> None:
        """Notice the end of an upgrade, and give back a block that another node has recalled. Call it once a second."""
        self.ranges.poll()
        if self.has_unordered_blocks and self.may_order():
            self.has_unordered_blocks = False
            for state in self._states.values():
                state.restore_order()

        view, since = self.node.view, self._polled_ts
        self._polled_ts = view.snapshot
        recall = view.store.version_if_changed(_RECALL_KEY, since, view.snapshot) if self._states else None
        if recall is not None and recall[0] > since:
            for state in self._states.values():
                if state.key == recall[1] and state.is_exact:
                    state.invalidate(self.node.next_transaction_id(), lambda _: None)  # the other node stops waiting

    def session(self, task: SuspendableTask) -> SessionSequences:
        """Create the per-session sequence state for a session whose statements run as `task`."""
        return SessionSequences(self, task)

    def state(self, definition: Sequence) -> SequenceState:
        """Return this node's allocation state for the sequence, loading it on first use or after a RESTART."""
        key = (definition.oid, definition.generation)
        state = self._states.get(key)
        if state is None:
            if len(self._states) >= STATES_MAX:
                del self._states[next(iter(self._states))]
            state = self._states[key] = SequenceState(definition, self)
        elif state.definition is not definition:
            state.redefine(definition)
        return state

    def peek(self, definition: Sequence) -> SequenceState:
        """Return the sequence's state without adopting `definition`, which may be an old one."""
        return self._states.get((definition.oid, definition.generation)) or SequenceState(definition, self)

    def position(self, definition: Sequence) -> StoredPosition:
        """Return the sequence's last_value and is_called."""
        return self.peek(definition).position

    def release_unused(self, done: Callable[[], None]) -> None:
        """Release this node's unused values when it drains, and call `done` when finished.

        A sequence's values are released only if no other node has reserved values after them.
        """
        states = list(self._states.values())
        self._states = {}
        left = len(states)

        def returned() -> None:
            nonlocal left
            left -= 1
            if not left:
                done()

        for state in states:
            state.release_unused(returned)
        if not states:
            done()


class TemporarySequence:
    """The state of a temporary sequence since its creation or last RESTART, with the methods of `SequenceState`.

    Only the owning session uses it, so its position is kept in memory and needs no reservations.

    Attributes:
        position: The sequence's current position.
    """

    __slots__ = ("definition", "position")

    def __init__(self, definition: Sequence) -> None:
        self.definition = definition
        self.position = _first_position(definition)

    def next_value(self) -> int:
        """Return the next value."""
        return self.next_run(1).first

    def next_run(self, count: int, task: SuspendableTask | None = None, marks: Marks | None = None) -> ValueRun:
        """Take at least one and at most `count` consecutive values. This never waits."""
        definition = self.definition
        block = next_value_block(definition, self.position, count)
        if block is None:
            raise _end_reached(definition)
        self.position = _end(definition, block, 0)
        return ValueRun(*block, definition.increment, (self.position, definition))

    def take_back(self, count: int, mark: tuple[Any, ...]) -> None:
        """Make the last `count` values from `next_run` available again, because they were not used.

        They are lost if the sequence has changed since that call, whose result supplied `mark`.
        """
        if mark == (self.position, self.definition):
            self.position = StoredPosition(self.position.last - count * self.definition.increment, True)

    def has_values(self, count: int) -> bool:
        """Return True: a temporary sequence never waits."""
        return True

    def has_shared_values(self, count: int, marks: Marks) -> bool:
        """Return False: no other node draws from it."""
        return False

    def set_value(self, value: int, is_called: bool, has_drawn: bool, done: Callable[[SqlError | None], None]) -> None:
        """Perform setval, and call `done` with None."""
        self.position = StoredPosition(value, is_called)
        done(None)


TEMPORARY_STATES_MAX = 100
"""Number of temporary sequence states above which those of dropped sequences are removed."""


class SessionSequences:
    """One session's implementation of nextval, setval, currval and lastval.

    Attributes:
        lock: Called with (OID, catalog) before the session writes a sequence's row. It waits for DDL on the sequence,
            and returns the catalog to use then.
        marks: The session's transaction, which the session sets before it draws.
    """

    marks: Marks

    __slots__ = (
        "_allocator", "_first_private_oid", "_last", "_redrawn", "_task", "_temporary", "_values", "drawn", "lock",
        "marks",
    )  # fmt: skip

    def __init__(self, allocator: SequenceAllocator, task: SuspendableTask) -> None:
        self._allocator = allocator
        self._task = task
        self._values: dict[int, int] = {}
        self._last = 0
        self.drawn: list[Callable[[], None]] | None = None  # During an attempt, callbacks that return its values
        self._temporary: dict[tuple[int, int], TemporarySequence] = {}
        self._first_private_oid = FIRST_TEMPORARY_OID
        self._redrawn = (0, 0)
        self.lock: Callable[[int, Catalog], Catalog] = lambda oid, catalog: catalog

    def make_private(self) -> None:
        """Treat every sequence as temporary: the session continues it in a copy, which no other session sees."""
        self._first_private_oid = 0

    def state(self, definition: Sequence) -> SequenceState | TemporarySequence:
        """Return the object that issues the sequence's values: per session if it is temporary, else per node."""
        if definition.oid < self._first_private_oid:
            return self._allocator.state(definition)
        key = (definition.oid, definition.generation)
        state = self._temporary.get(key)
        if state is None:
            state = self._temporary[key] = TemporarySequence(definition)
            if not is_temporary(definition.oid):
                state.position = self._allocator.position(definition)
        state.definition = definition
        return state

    def forget_dropped(self, catalog: Catalog) -> None:
        """Discard the states of dropped temporary sequences once more than `TEMPORARY_STATES_MAX` states are kept.

        Called when a transaction ends.
        """
        if len(self._temporary) > TEMPORARY_STATES_MAX:
            self._temporary = {key: state for key, state in self._temporary.items() if key[0] in catalog.objects}

    def next_value(self, oid: int, catalog: Catalog) -> int:
        """Return nextval(oid). Hot path."""
        definition = _definition(oid, catalog)
        state = self._allocator.state(definition) if oid < self._first_private_oid else self.state(definition)
        if self.drawn is None:
            try:
                value = state.next_value()
            except _NoValues:
                return self.next_run(oid, 1, catalog).first
        else:
            if not (state.has_values(1) or state.has_shared_values(1, self.marks)):
                self._task.abandon_attempt()
            run = state.next_run(1, self._task, self.marks)
            value = run.first
            self.drawn.append(partial(state.take_back, 1, run.mark))
        self._values[oid] = value
        self._last = oid
        return value

    def next_run(self, oid: int, count: int, catalog: Catalog) -> ValueRun:
        """Return up to `count` values of nextval(oid) for a forked worker, which later reports back with `used`."""
        try:
            run = self.state(_definition(oid, catalog)).next_run(count, None, self.marks)
        except _NoValues:
            for definition in self._generations(oid, catalog):
                run = self.state(definition).next_run(count, self._task, self.marks)
        self._values[oid] = run.first + (run.length - 1) * run.increment
        self._last = oid
        return run

    def _generations(self, oid: int, catalog: Catalog) -> Iterator[Sequence]:
        """Lock a sequence and yield it. Repeat that if DDL has replaced its row while the caller was writing it."""
        generation = None
        while True:
            definition = _definition(oid, self.lock(oid, catalog) if self.is_shared(oid) else catalog)
            if definition.generation == generation:
                return
            generation = definition.generation
            yield definition

    def used(self, used: RunUsage, catalog: Catalog) -> None:
        """Record the last value that a forked worker issued from a `next_run`, and take back the unused values."""
        self._values[used.oid] = used.value
        self._last = used.oid
        if used.left and used.oid in catalog.objects:
            self.state(_definition(used.oid, catalog)).take_back(used.left, used.mark)

    def has_values(self, oid: int, count: int, catalog: Catalog) -> bool:
        """Check whether nextval(oid) can be called `count` times without waiting."""
        state = self.state(_definition(oid, catalog))
        return state.has_values(count) or state.has_shared_values(count, self.marks)

    def current_value(self, oid: int, catalog: Catalog) -> int:
        """Return currval(oid). Raise 55000 before this session's first nextval on the sequence."""
        definition = _definition(oid, catalog)
        value = self._values.get(oid)
        if value is None:
            raise SqlError("55000", f'currval of sequence "{definition.name}" is not yet defined in this session')
        return value

    def last_value(self, catalog: Catalog) -> int:
        """Return lastval(). Raise 55000 before this session's first nextval."""
        if not self._last or self._last not in catalog.objects:
            raise SqlError("55000", "lastval is not yet defined in this session")
        return self._values[self._last]

    @property
    def last_sequence(self) -> int:
        """Return the OID of the sequence that lastval() refers to, or 0 before this session's first nextval."""
        return self._last

    def set_value(self, oid: int, value: int, is_called: bool, catalog: Catalog) -> int:
        """Perform setval(oid, value, is_called). Raise 22003 if the value is outside the sequence's bounds."""
        if self.drawn is not None:
            self._task.abandon_attempt()
        _definition(oid, catalog)  # Other kinds of relation must not be locked.
        for definition in self._generations(oid, catalog):
            if not definition.minimum <= value <= definition.maximum:
                raise SqlError(
                    "22003",
                    f'setval: value {value} is out of bounds for sequence "{definition.name}" '
                    f"({definition.minimum}..{definition.maximum})",
                )
            self._wait_for(partial(self.state(definition).set_value, value, is_called, oid in self._values))
        if is_called:
            self._values[oid] = value
        return value

    def is_shared(self, oid: int) -> bool:
        """Check whether other sessions draw from the same sequence."""
        return oid < self._first_private_oid

    def should_draw_again(self, oid: int, value: int, catalog: Catalog) -> bool:
        """Check whether the range from currval to the `value` of a setval has other nodes' values.

        If so, the next value comes after all of theirs. The answer is True only once for each currval.
        """
        drawn = self._values.get(oid)
        if drawn is None or not self.is_shared(oid) or self._redrawn == (oid, drawn) or self.drawn is not None:
            return False
        self._redrawn = oid, drawn
        return self._allocator.state(_definition(oid, catalog)).leave_block_before(drawn, value)

    def prepare_change(self, committed: Sequence, changed: Sequence, *, restarts: bool) -> bytes | None:
        """Invalidate all blocks before DDL changes which values follow.

        Return the key to check at COMMIT, or None if values that others draw until then cannot contradict the change.
        """
        state, epoch = self._allocator.peek(committed), 0
        last, is_called, _ = state.position
        if not (restarts or changed.minimum <= last <= changed.maximum or state.is_exact or not is_called):
            self._recall(state)
        if state.has_row or not restarts:
            epoch = self._allocator.node.next_transaction_id()
            self._wait_for(partial(state.invalidate, epoch))
        is_narrower = changed.minimum > committed.minimum or changed.maximum < committed.maximum
        return usage_key(committed, epoch) if changed.generation != committed.generation or is_narrower else None

    def _recall(self, state: SequenceState) -> None:
        """Ask the node with the newest block to give it back. If that node has crashed, the values count as used."""
        node, before = self._allocator.node, state.position
        write = (_RECALL_KEY, state.key, int(WriteKind.UNCHECKED))
        node.journal.propose(Proposal(node.next_transaction_id(), node.view.snapshot, [write]), lambda _: None)
        for _ in range(RECALL_CHECK_COUNT):
            if state.position == before:
                _wait(self._task, [])

    def _wait_for(self, write: Callable[[Callable[[SqlError | None], None]], None]) -> None:
        ends: list[SqlError | None] = []
        waiting: list[Callable[[], None]] = []

        def done(error: SqlError | None) -> None:
            ends.append(error)
            _call(waiting)

        write(done)
        while not ends:
            _wait(self._task, waiting)
        if ends[0] is not None:
            raise ends[0]

    def restorer(self) -> Callable[[], None]:
        """Return a function that restores currval and lastval to their current values."""
        return partial(self.restore, self._values.copy(), self._last)

    def save(self) -> tuple[dict[int, int], int]:
        """Return currval by OID, and `last_sequence`."""
        return self._values, self._last

    def restore(self, values: dict[int, int], last: int) -> None:
        """Set currval and lastval to a result of `save`."""
        self._values, self._last = values.copy(), last

    def discard(self) -> None:
        """Perform DISCARD SEQUENCES, which makes currval and lastval undefined again."""
        self._values = {}
        self._last = 0


def _definition(oid: int, catalog: Catalog) -> Sequence:
    item = catalog.objects.get(oid)
    if isinstance(item, Sequence):
        return item
    if item is None:
        raise SqlError("42P01", f"could not open relation with OID {oid}")
    raise SqlError("42809", f'"{item.name}" is not a sequence')
