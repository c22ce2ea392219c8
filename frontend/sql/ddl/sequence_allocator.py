"""Sequences at run time: each value is given once, whatever the number of nodes, and nobody gets 40001 for it.

    nextval ──▶ SequenceState (one a sequence and node): a block of values that only this node has, and a spare one
                     └── reservation: a tiny proposal of its own, outside of every transaction ──▶ journal

The state of a sequence is a row of storage id 2, keyed by OID and generation, that says where the reserved values end. A node
reserves what follows by writing that row anew. The proposal carries the snapshot at which the row was *read*, so of two nodes that
start from the same row one gets a conflict, reads again and takes what follows the other's block. No value is given before its
reservation is in the journal; ROLLBACK and a crash take nothing back, which leaves gaps, as in PostgreSQL. A node that drains gives back
what it has not used.

**Waiting.** The next block is reserved when half of the present one is used. Where that comes too late, and for a node's first value,
nextval waits, as deep in an expression as it may be called (`TaskRunner.stand_still`). A block that lasts less than a second makes
the next one twice as large, so that nodes far from the leader do not lose the race for the row again and again.

**setval** writes the row under a new epoch, which voids every block of the former one: each node looks at the row before it gives a
value (a look-up among the versions written lately), so the next value of a session that sees the setval is the one that it asks for.

**ALTER SEQUENCE** is transactional. RESTART begins a new generation, and thereby a new row. Where only the options change, values go on
in the same row: this node's unused ones are given back, others use up what they hold, as PostgreSQL's sessions do under CACHE.

**Copies of the node** have the node's session draw, a run of values at a time, and return what they have not used.

HOT PATH: nextval inside a block is four dictionary look-ups and some integer arithmetic.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from frontend.errors import SqlError
from frontend.transaction.commit_errors import refusal
from journal.event import Outcome, Proposal, Verdict, WriteKind
from storage.catalog.objects import FIRST_TEMPORARY_OID, SEQUENCE_STORAGE_ID, Catalog, Sequence, is_temporary
from storage.encoding import keys

if TYPE_CHECKING:
    from storage.mvcc.store import VersionedStore

BLOCK_MIN = 32
BLOCK_MAX = 65_536
BLOCK_SECONDS_MIN = 1.0
"""A block that is used up sooner is followed by one of twice the size."""
BLOCK_SECONDS_MAX = 60.0
"""One that lasts longer, by one of half the size."""
SHARE_MAX = 8
"""A reservation takes at most this part of what is left of the sequence, so that short ones end near their bound on several nodes."""
STATES_MAX = 10_000
"""Sequences in use on a node; beyond, the unused values of those that came first are lost."""
LOOK_SECONDS = 1.0
"""Who waits for values looks again so often, should nobody have called."""

_PREFIX = keys.prefix(SEQUENCE_STORAGE_ID, 0)
_KEY = struct.Struct(">IQ")
ATTEMPTS_MAX = 100
"""So often in a row a reservation may lose against others."""

_LOST = frozenset({Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.GIVEN_UP})
"""What ends so has not been written, and is tried again from the row as it is then."""
_HARMLESS = _LOST | {Outcome.UNKNOWN}
"""A reservation may have been made without our knowing: its values are lost, and the next one follows it."""


class StoredPosition(NamedTuple):
    """The state row: the last value that is reserved, whether it may have been given out, and the setval that all goes back to."""

    last: int
    is_called: bool
    epoch: int = 0


class ValueBlock(NamedTuple):
    """Values that are reserved: `first`, and so many in all, each by the sequence's increment after the one before."""

    first: int
    length: int


class ValueRun(NamedTuple):
    """Values that a copy of the node may give out: `first`, and so many in all. `mark` says how far the sequence was then."""

    first: int
    length: int
    increment: int
    mark: tuple[Any, ...]


class Used(NamedTuple):
    """What a copy has done with its last run of a sequence: the value that it gave last, and how many are left."""

    oid: int
    value: int
    left: int
    mark: tuple[Any, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(StoredPosition).decode


def state_key(oid: int, generation: int) -> bytes:
    """The view key of a sequence's state."""
    return _PREFIX + _KEY.pack(oid, generation)


def state_row(sequence: Sequence, last: int, is_called: bool) -> tuple[bytes, bytes]:
    """Key and value of the state of a sequence that goes on behind `last`."""
    return state_key(sequence.oid, sequence.generation), _encode(StoredPosition(last, is_called))


class View(Protocol):
    """What is read of the node's view."""

    @property
    def store(self) -> VersionedStore: ...

    @property
    def snapshot(self) -> int: ...


class Journal(Protocol):
    """The way to the journal."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Order the proposal; the callback comes when this node's view has applied its event."""


class Node(Protocol):
    """What the allocator needs of the gateway."""

    @property
    def view(self) -> View: ...

    @property
    def journal(self) -> Journal: ...

    @property
    def next_transaction_id(self) -> Callable[[], int]: ...


class Waiting(Protocol):
    """The task of the statement that draws (`frontend.offload.tasks.TaskRunner`)."""

    def stand_still(self, seconds: float) -> None: ...

    def wake(self) -> None: ...


class SequenceState:
    """One sequence's generation on this node.

    The newest values that this node has reserved, without another node's or a setval in between, are *its run*. While the state row is
    the one that ends it, this node alone knows how far the sequence has come.

    Attributes:
        definition: as the session that asked last sees it.
    """

    __slots__ = (
        "_allocator", "_before_run", "_began", "_block_count", "_flying", "_has_ended", "_in_run", "_is_called", "_known_through",
        "_last", "_left", "_next", "_own_ts", "_refused", "_row_ts", "_spare", "_stored", "_view", "_waiting", "definition", "key",
    )  # fmt: skip

    def __init__(self, definition: Sequence, allocator: SequenceAllocator) -> None:
        self.definition = definition
        self.key = state_key(definition.oid, definition.generation)
        self._allocator = allocator
        self._view = allocator.node.view
        self._next = 0
        self._left = 0  # of the block in use
        self._spare: ValueBlock | None = None
        self._block_count = BLOCK_MIN
        self._began = float("-inf")  # when the block in use was taken
        self._flying = False
        self._has_ended = False
        self._refused: SqlError | None = None
        self._waiting: list[Callable[[], None]] = []
        self._stored = _first_position(definition)
        self._row_ts = 0  # of the state row that `_stored` is
        self._known_through = -1
        self._own_ts = -1  # of the row that ends this node's run
        self._in_run = True
        self._before_run = self._stored
        self._last, self._is_called, _ = self._stored
        self._look()

    # ── the state row ──────────────────────────────────────────────────────────────────────────────────────────────

    def _look(self) -> None:
        """Notice what has become of the state row. HOT."""
        view = self._view
        recent = view.store.recent
        version = recent.young.get(self.key) or recent.older.get(self.key)
        if version is None and recent.known_since > self._known_through:
            version = view.store.get_version(self.key, view.snapshot)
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

    @property
    def position(self) -> StoredPosition:
        """How far the sequence has come: exactly if this node alone knows, else as far as values are reserved."""
        self._look()
        if self._row_ts != self._own_ts:
            return self._stored
        return StoredPosition(self._last, self._is_called, self._stored.epoch) if self._in_run else self._before_run

    def _write(
        self,
        make: Callable[[], StoredPosition | None],
        done: Callable[[Verdict | None], None],
        repeated: frozenset[Outcome] = _HARMLESS,
        attempt: int = 0,
    ) -> None:
        """Write the row that `make` derives from the present one; again, as long as somebody else has been faster.

        Args:
            done: gets the last verdict; None if `make` has nothing to write.
            repeated: after what it is tried again.
        """
        self._look()
        position = make()
        if position is None:
            done(None)
            return
        kind = WriteKind.UPDATE if self._row_ts else WriteKind.INSERT
        txid = self._allocator.node.next_transaction_id()
        # The snapshot is that of the look: what was written since is a conflict.
        proposal = Proposal(txid, self._known_through, [(self.key, _encode(position), int(kind))])

        def decided(verdict: Verdict) -> None:
            if verdict.outcome in repeated and attempt < ATTEMPTS_MAX:
                self._write(make, done, repeated, attempt + 1)
            else:
                done(verdict)

        self._allocator.node.journal.propose(proposal, decided)

    def redefine(self, definition: Sequence) -> None:
        """The definition is another one, for everybody or in this transaction. If that concerns values, unused ones are given back."""
        before, self.definition = self.definition, definition
        if _options(before) != _options(definition):
            self._left = 0
            self._spare = None
            self._has_ended = False

    # ── giving values ──────────────────────────────────────────────────────────────────────────────────────────────

    def next_value(self, task: Waiting) -> int:
        """nextval; 2200H at the end of a sequence that does not cycle. HOT."""
        self._look()
        if not self._left:
            self._refill(task)
        value = self._last = self._next
        self._is_called = True
        self._next = value + self.definition.increment
        self._left -= 1
        if self._left < self._block_count >> 1 and self._spare is None and not self._flying and not self._has_ended:
            self._reserve()
        return value

    def next_run(self, count: int, task: Waiting) -> ValueRun:
        """Up to `count` values that follow each other, at least one."""
        first = self.next_value(task)
        increment = self.definition.increment
        more = min(count - 1, self._left)
        self._last += more * increment
        self._next += more * increment
        self._left -= more
        return ValueRun(first, 1 + more, increment, self._mark())

    def _mark(self) -> tuple[Any, ...]:
        return self._next, self._left, self._stored.epoch, _options(self.definition)

    def take_back(self, count: int, mark: tuple[Any, ...]) -> None:
        """The last values of a run were not used. They are lost if something else has happened to the sequence since."""
        self._look()
        if self._mark() == mark:
            self._next -= count * self.definition.increment
            self._left += count
            self._last = self._next - self.definition.increment

    def has_values(self, count: int) -> bool:
        """Whether so many calls of `next_value` need not wait, if they come before anything else happens."""
        self._look()
        return self._left >= count

    def _refill(self, task: Waiting) -> None:
        """Begin another block, as soon as there is one."""
        self._refused = None
        while not self._left:
            if self._spare is not None:
                self._take(self._spare)
            elif self._has_ended:
                raise _end_reached(self.definition)
            elif self._refused is not None:
                raise self._refused
            elif not self._flying:
                self._reserve()
            else:
                _wait(task, self._waiting)
                self._look()

    def _take(self, block: ValueBlock) -> None:
        self._next, self._left = block
        self._spare = None
        self._in_run = True
        now = self._allocator.clock()
        seconds, self._began = now - self._began, now
        if seconds < BLOCK_SECONDS_MIN:
            self._block_count = min(self._block_count * 2, BLOCK_MAX)
        elif seconds > BLOCK_SECONDS_MAX:
            self._block_count = max(self._block_count // 2, BLOCK_MIN)

    def _reserve(self) -> None:
        """Reserve this node's next block."""
        self._flying = True
        block: ValueBlock | None = None
        base = self._stored
        definition = self.definition
        follows = False

        def make() -> StoredPosition | None:
            nonlocal block, base, definition, follows
            if block is not None:  # another node was faster: with larger blocks they meet less often
                self._block_count = min(self._block_count * 2, BLOCK_MAX)
            definition = self.definition
            follows = self._row_ts == self._own_ts
            base = self._stored if self._left else self.position
            block = following(definition, base, max(self._block_count, min(definition.cache, BLOCK_MAX)))
            return None if block is None else _end(definition, block, base.epoch)

        def done(verdict: Verdict | None) -> None:
            self._flying = False
            if verdict is None:
                self._has_ended = True
            elif verdict.committed:
                self._look()
                if base.epoch == self._stored.epoch:
                    self._own_ts = verdict.commit_ts
                    if not follows:
                        self._before_run = base
                        self._in_run = False
                    if _options(definition) == _options(self.definition):
                        self._spare = block
            else:
                self._refused = _refusal(verdict)
            _call(self._waiting)

        self._write(make, done)

    def give_back(self, done: Callable[[], None]) -> None:
        """Let others go on right behind the last value that was given, if this node alone knows it. Nothing is drawn any more."""
        self._flying = True

        def make() -> StoredPosition | None:
            position = self.position
            return None if position == self._stored else position

        self._write(make, lambda _: done(), _LOST)

    def set_value(self, value: int, is_called: bool, done: Callable[[SqlError | None], None]) -> None:
        """setval: what was reserved before is void, everywhere."""
        position = StoredPosition(value, is_called, self._allocator.node.next_transaction_id())

        def decided(verdict: Verdict | None) -> None:
            assert verdict is not None
            done(None if verdict.committed else _refusal(verdict))

        self._write(lambda: position, decided, _LOST)


def _first_position(definition: Sequence) -> StoredPosition:
    """Where a new generation begins."""
    first = definition.start if definition.first is None else definition.first
    return StoredPosition(first, definition.first is not None and definition.first_is_called)


def following(definition: Sequence, position: StoredPosition, count: int) -> ValueBlock | None:
    """The values that come after a position: up to `count`, none beyond the sequence's bound; None at its end."""
    increment, low, high = definition.increment, definition.minimum, definition.maximum
    first = position.last + increment if position.is_called else position.last
    if not low <= first <= high:
        if not definition.cycle:
            return None
        first = low if increment > 0 else high
    left = (high - first if increment > 0 else first - low) // abs(increment) + 1
    return ValueBlock(first, max(1, min(count, left // SHARE_MAX)))


def _end(definition: Sequence, block: ValueBlock, epoch: int) -> StoredPosition:
    return StoredPosition(block.first + (block.length - 1) * definition.increment, True, epoch)


def _options(definition: Sequence) -> tuple[int, int, int, bool]:
    """What decides which values follow."""
    return definition.increment, definition.minimum, definition.maximum, definition.cycle


def _end_reached(definition: Sequence) -> SqlError:
    """2200H."""
    bound = f'maximum value of sequence "{definition.name}" ({definition.maximum})'
    if definition.increment < 0:
        bound = f'minimum value of sequence "{definition.name}" ({definition.minimum})'
    return SqlError("2200H", f"nextval: reached {bound}")


def _refusal(verdict: Verdict) -> SqlError:
    """Why nothing can be reserved now. Losing against others is no reason: after so many attempts there are too many of them."""
    return refusal(Verdict(Outcome.OVERLOADED) if verdict.outcome in _LOST else verdict)


def _call(waiting: list[Callable[[], None]]) -> None:
    """A session that goes on takes itself off the list."""
    for wake in tuple(waiting):
        wake()


def _wait(task: Waiting, waiting: list[Callable[[], None]]) -> None:
    """Have the task stand still until what is in `waiting` is called, or for a moment."""
    wake = task.wake
    waiting.append(wake)
    try:
        task.stand_still(LOOK_SECONDS)
    finally:
        if wake in waiting:
            waiting.remove(wake)


class SequenceAllocator:
    """The sequences of one node, shared by its sessions.

    Args:
        node: the gateway.
        clock: seconds, monotonic.
    """

    def __init__(self, node: Node, clock: Callable[[], float] = time.monotonic) -> None:
        self.node = node
        self.clock = clock
        self._states: dict[tuple[int, int], SequenceState] = {}

    def session(self, task: Waiting) -> SessionSequences:
        """The part that belongs to one session, whose statements run as `task`."""
        return SessionSequences(self, task)

    def state(self, definition: Sequence) -> SequenceState:
        """The state of a sequence's present generation; loaded when first asked for."""
        key = (definition.oid, definition.generation)
        state = self._states.get(key)
        if state is None:
            if len(self._states) >= STATES_MAX:
                del self._states[next(iter(self._states))]
            state = self._states[key] = SequenceState(definition, self)
        elif state.definition is not definition:
            state.redefine(definition)
        return state

    def position(self, definition: Sequence) -> StoredPosition:
        """What the sequence relation shows as last_value and is_called."""
        return self.state(definition).position

    def last_value(self, definition: Sequence) -> int | None:
        """The last value given out (pg_sequences.last_value); None before the first."""
        last, is_called, _ = self.position(definition)
        return last if is_called else None

    def give_back(self, done: Callable[[], None]) -> None:
        """The node drains: return what it has reserved and not given, as far as nobody has reserved behind it. `done` comes at the end."""
        states = list(self._states.values())
        self._states = {}
        left = len(states)

        def returned() -> None:
            nonlocal left
            left -= 1
            if not left:
                done()

        for state in states:
            state.give_back(returned)
        if not states:
            done()


class TemporarySequence:
    """A generation of a temporary sequence, with the methods of `SequenceState`. Only its session draws from it, which counts by itself.

    Attributes:
        position: how far it has come.
    """

    __slots__ = ("definition", "position")

    def __init__(self, definition: Sequence) -> None:
        self.definition = definition
        self.position = _first_position(definition)

    def next_value(self, task: Waiting) -> int:
        """nextval."""
        return self.next_run(1, task).first

    def next_run(self, count: int, task: Waiting) -> ValueRun:
        """Up to `count` values that follow each other, at least one."""
        definition = self.definition
        block = following(definition, self.position, count)
        if block is None:
            raise _end_reached(definition)
        self.position = _end(definition, block, 0)
        return ValueRun(*block, definition.increment, (self.position, definition))

    def take_back(self, count: int, mark: tuple[Any, ...]) -> None:
        """The last values of a run were not used."""
        if mark == (self.position, self.definition):
            self.position = StoredPosition(self.position.last - count * self.definition.increment, True)

    def has_values(self, count: int) -> bool:
        """Nobody ever waits here."""
        return True

    def set_value(self, value: int, is_called: bool, done: Callable[[SqlError | None], None]) -> None:
        """setval."""
        self.position = StoredPosition(value, is_called)
        done(None)


TEMPORARY_STATES_MAX = 100
"""Beyond so many it is worth looking for those whose sequences are gone."""


class SessionSequences:
    """nextval, setval, currval and lastval of one session."""

    __slots__ = ("_allocator", "_last", "_task", "_temporary", "_values")

    def __init__(self, allocator: SequenceAllocator, task: Waiting) -> None:
        self._allocator = allocator
        self._task = task
        self._values: dict[int, int] = {}
        self._last = 0
        self._temporary: dict[tuple[int, int], TemporarySequence] = {}

    def state(self, definition: Sequence) -> SequenceState | TemporarySequence:
        """Where the sequence's present generation is."""
        if not is_temporary(definition.oid):
            return self._allocator.state(definition)
        key = (definition.oid, definition.generation)
        state = self._temporary.get(key)
        if state is None:
            state = self._temporary[key] = TemporarySequence(definition)
        state.definition = definition
        return state

    def forget_dropped(self, catalog: Catalog) -> None:
        """A transaction has ended: temporary sequences that are not in the catalog are gone for good."""
        if len(self._temporary) > TEMPORARY_STATES_MAX:
            self._temporary = {key: state for key, state in self._temporary.items() if key[0] in catalog.objects}

    def next_value(self, oid: int, catalog: Catalog) -> int:
        """nextval(oid). HOT."""
        definition = _definition(oid, catalog)
        state = self._allocator.state(definition) if oid < FIRST_TEMPORARY_OID else self.state(definition)
        value = state.next_value(self._task)
        self._values[oid] = value
        self._last = oid
        return value

    def next_run(self, oid: int, count: int, catalog: Catalog) -> ValueRun:
        """nextval(oid) up to `count` times, for a copy of the node, which says in the end what it has `used`."""
        run = self.state(_definition(oid, catalog)).next_run(count, self._task)
        self._values[oid] = run.first + (run.length - 1) * run.increment
        self._last = oid
        return run

    def used(self, used: Used, catalog: Catalog) -> None:
        """See `next_run`."""
        self._values[used.oid] = used.value
        self._last = used.oid
        if used.left and used.oid in catalog.objects:
            self.state(_definition(used.oid, catalog)).take_back(used.left, used.mark)

    def has_values(self, oid: int, count: int, catalog: Catalog) -> bool:
        """Whether nextval(oid) can be called so many times without waiting."""
        return self.state(_definition(oid, catalog)).has_values(count)

    def current_value(self, oid: int, catalog: Catalog) -> int:
        """currval(oid); 55000 before the first nextval of this session."""
        definition = _definition(oid, catalog)
        value = self._values.get(oid)
        if value is None:
            raise SqlError("55000", f'currval of sequence "{definition.name}" is not yet defined in this session')
        return value

    def last_value(self, catalog: Catalog) -> int:
        """lastval(); 55000 before the first nextval of this session."""
        if not self._last or self._last not in catalog.objects:
            raise SqlError("55000", "lastval is not yet defined in this session")
        return self._values[self._last]

    @property
    def last_sequence(self) -> int:
        """OID of the sequence that lastval() is about; 0 before the first nextval of this session."""
        return self._last

    def set_value(self, oid: int, value: int, is_called: bool, catalog: Catalog) -> int:
        """setval(oid, value, is_called); 22003 outside of the sequence's bounds."""
        definition = _definition(oid, catalog)
        if not definition.minimum <= value <= definition.maximum:
            raise SqlError(
                "22003",
                f'setval: value {value} is out of bounds for sequence "{definition.name}" '
                f"({definition.minimum}..{definition.maximum})",
            )
        self._set_and_wait(definition, value, is_called)
        if is_called:
            self._values[oid] = value
        return value

    def _set_and_wait(self, definition: Sequence, value: int, is_called: bool) -> None:
        ends: list[SqlError | None] = []
        waiting: list[Callable[[], None]] = []

        def done(error: SqlError | None) -> None:
            ends.append(error)
            _call(waiting)

        self.state(definition).set_value(value, is_called, done)
        while not ends:
            _wait(self._task, waiting)
        if ends[0] is not None:
            raise ends[0]

    def restorer(self) -> Callable[[], None]:
        """What makes currval and lastval again what they are now."""
        values, last = self._values.copy(), self._last

        def restore() -> None:
            self._values, self._last = values, last

        return restore

    def discard(self) -> None:
        """DISCARD SEQUENCES: currval and lastval are undefined again."""
        self._values = {}
        self._last = 0


def _definition(oid: int, catalog: Catalog) -> Sequence:
    item = catalog.objects.get(oid)
    if isinstance(item, Sequence):
        return item
    if item is None:
        raise SqlError("42P01", f"could not open relation with OID {oid}")
    raise SqlError("42809", f'"{item.name}" is not a sequence')
