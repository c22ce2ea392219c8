"""The lock table: row and relation locks of open READ COMMITTED transactions, and their wait queues.

    row key or unique index key ─┬─ held    the one transaction that writes it or locks it FOR [NO KEY] UPDATE
    relation OID ────────────────┤─ shares  transactions that lock it FOR [KEY] SHARE, or that write to the relation
                                 └─ queues  transactions that wait for it, in order of arrival

These locks only keep transactions from failing with conflicts; correctness never depends on them.
The journal adjudicates every transaction at COMMIT regardless. Locks are lost when the node stops. `LockTable` is the
one interface that sessions use, and all that a single process needs. A node with peers has the subclass in
`frontend.locks.cluster_table`. A large transaction keeps most of its row locks on disk (`frontend.locks.spilled`).

**Strengths** 1 to 4 are PostgreSQL's four row lock modes. Two locks conflict if their strengths add up to 5 or more. A
holder's strength is derived from its writes and row locks, so there is no second record to keep consistent.

**Direct handoff.** When a holder ends, the first waiter is granted the lock before any session wakes up. Waiters
therefore do not race for the lock, and a later arrival cannot get ahead of them. A waiter retries its whole statement
on the newest committed data (`frontend.session.state.retry`).

**Upgrades.** A transaction that already has a weaker lock on the key waits only for the other holders, because the
waiters may be waiting for it. As in PostgreSQL, they queue behind it for a relation, but not for a row.

**Relations** have PostgreSQL's table-level modes (`frontend.locks.modes`). A statement that writes takes ROW
EXCLUSIVE, which is in `shares`, on all relations that it uses. ACCESS EXCLUSIVE is in `held`, and the other modes are
in `table_modes`. A request waits only for the holders and earlier requests that it conflicts with. An advisory lock is
a SHARE or EXCLUSIVE lock of this kind, on a number that no relation has.

Hot path: an uncontended lock is one store into `held`, which `Transaction.put` performs inline.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Protocol

from frontend.errors import SqlError
from frontend.locks.modes import ACCESS_EXCLUSIVE, CONFLICTS, ROW_EXCLUSIVE
from frontend.locks.spilled import HeldLocks, SpilledLocks
from journal.event import LockStrength, WriteKind
from storage.encoding.keys import TEMPORARY_KEYS
from storage.local.write_spill import Overflow

LOOK, KEY_SHARE, SHARE, NO_KEY_UPDATE, UPDATE = range(5)
"""Lock strengths.

LOOK only waits for the key's current writer to finish, to learn if the key exists; it holds no lock.
"""

EXCLUDING_SUM = 5

STRENGTH_MASK = 15
PROBE, WRITTEN, QUEUES, SKIPS, NEW, GUARDED, NEAR = (16 << number for number in range(7))
"""Flags that a request may add to its strength, in a table that `is_partial`.

PROBE only checks for a conflict and takes no lock. With WRITTEN, only a holder that has written the key conflicts.
QUEUES waits for the lock instead of being refused. SKIPS is for SKIP LOCKED. NEW and GUARDED are the two kinds of
inserts (`frontend.locks.cluster_table`). NEAR ignores other regions, as an optimistic transaction does.
"""

NEW_KINDS = frozenset({int(WriteKind.INSERT), int(WriteKind.UNIQUE_PUT)})
"""The checked writes of keys that did not exist."""

FIRST_ADVISORY_KEY = 1 << 104

QUEUED_ROUND_TRIPS = 6
"""A request that must not hold up a table's writers for long stays queued for this many `round_trip_seconds` more."""

_WRITE_LOCK_STRENGTHS: dict[int, int] = {
    WriteKind.INSERT: UPDATE,
    WriteKind.UPDATE: NO_KEY_UPDATE,
    WriteKind.DELETE: UPDATE,
    WriteKind.KEY_UPDATE: UPDATE,
    WriteKind.UNIQUE_PUT: UPDATE,
    WriteKind.UNIQUE_DELETE: UPDATE,
}

STRENGTH_OF_KIND = tuple(_WRITE_LOCK_STRENGTHS.get(kind, 0) for kind in range(max(WriteKind) + 1))
"""The lock strength that a write needs, indexed by WriteKind. 0 means that the key is not locked."""

STRENGTH_OF_LOCK: dict[int, int] = {
    LockStrength.KEY_SHARE: KEY_SHARE,
    LockStrength.SHARE: SHARE,
    LockStrength.NO_KEY_UPDATE: NO_KEY_UPDATE,
    LockStrength.EXCLUSIVE: UPDATE,
}

LOCKS_MAX = 50_000
"""The number of writes after which a transaction's bulk inserts stop locking their keys.

A concurrent insert of an unlocked key is detected at COMMIT instead. This is also the number of its newest locks that a
transaction always keeps in memory.
"""

SPILLED_PER_STEP = 2000
"""The number of locks that go to disk together, which takes a few milliseconds."""

LockKey = bytes | int
"""The target of a lock: a storage key, a relation OID, or the number of an advisory lock."""

LockedKeys = list[LockKey] | SpilledLocks


@dataclass(slots=True)
class RemoteRequests:
    """What a transaction needs of other nodes.

    Attributes:
        pending: The requests that await `LockTable.confirm`, as an ordered set.
        locked: Requests of the running SKIP LOCKED that another node would refuse.
        guarded: The new keys of ON CONFLICT and UPDATE, whose inserts are GUARDED.
        guards_all: Whether every insert is GUARDED.
        has_asked: Whether the running statement has lacked a token, so that it may have missed a lock's holder.
    """

    pending: dict[tuple[LockKey, int], None] = field(default_factory=dict)
    locked: set[tuple[LockKey, int]] = field(default_factory=set)
    guarded: set[bytes] = field(default_factory=set)
    guards_all: bool = False
    has_asked: bool = False


class LockOwner(Protocol):
    """The parts of a transaction, or of a session's advisory locks, that the lock table uses."""

    locked_keys: LockedKeys
    """The keys that the transaction has locked, in order of acquisition. May contain duplicates.

    A lock in `table_modes` is listed as ~(OID * 16 + mode), so that ROLLBACK TO releases exactly the later modes.
    """
    waiter: Waiter | None
    remote_requests: RemoteRequests | None

    @property
    def txid(self) -> int: ...

    @property
    def survives_errors(self) -> bool:
        """Check whether the transaction could go on after a statement has failed."""

    def timed_for_regions(self, wake: Callable[[], object]) -> Callable[[], object]:
        """Begin a wait for another region, and return a function that ends it and calls `wake`."""

    @property
    def writes(self) -> Mapping[bytes, tuple[bytes, int]]: ...

    @property
    def locks(self) -> Mapping[bytes, int]: ...


class LockConflict(Exception):
    """Raised inside a statement that needs a lock held by another open transaction.

    The statement is rolled back, waits for the lock, and is retried.

    Attributes:
        key, strength: The lock that the statement needs.
        then: Further (key, strength) locks that the statement is known to need, in order.
    """

    def __init__(self, key: LockKey, strength: int) -> None:
        super().__init__()
        self.key = key
        self.strength = strength
        self.then: list[tuple[LockKey, int]] = []


class WritesTooMuch(LockConflict):
    """Raised in a forked worker, which cannot spill writes to disk, when a statement writes too much.

    The statement is rolled back and retried as after a lock wait, but in the node process.
    """

    def __init__(self) -> None:
        super().__init__(b"", LOOK)


class MustRetry(LockConflict):
    """Raised when a statement must be rolled back and retried, without a lock wait."""

    def __init__(self) -> None:
        super().__init__(b"", LOOK)


def concurrent_update(detail: str | None = None) -> SqlError:
    """Return the 40001 error of a statement that has used an outdated row and cannot be retried."""
    return SqlError("40001", "could not serialize access due to concurrent update", detail=detail)


class Waiter:
    """One transaction's entry in the wait queue of one key."""

    __slots__ = ("is_granted", "is_upgrade", "key", "strength", "transaction", "wake")

    def __init__(self, busy: LockConflict, transaction: LockOwner, wake: Callable[[], object]) -> None:
        self.key = busy.key
        self.strength = busy.strength
        self.transaction = transaction
        self.wake = wake
        self.is_granted = self.is_upgrade = False

    def lacks_tokens(self) -> bool:
        """Check whether another node must agree before the lock is granted."""
        return False

    def waits_behind(self, earlier: Waiter) -> bool:
        """Check whether this waiter must wait for one that is ahead of it in the queue."""
        if self.is_upgrade:
            return False
        return earlier.strength in CONFLICTS[self.strength] if isinstance(self.key, int) else not earlier.is_upgrade


class LockTable:
    """The row, relation and advisory locks of one node.

    Attributes:
        is_partial: Whether other nodes may have locks too. A request is then certain only after `confirm`, and code
            that reads `held` and `shares` must also call `take` or `probe`.
        round_trip_seconds: How long another region has last taken to answer, or 0.
        held: The exclusive holder of each key.
        spilled: The `locked_keys` of each transaction that has locks on disk. `held` finds those too.
        shares: The shared holders of each key, with their strengths.
        table_modes: The other locks on each relation, as an ordered set of (holder, mode).
        queues: The waiters for each key: first the upgrades and then the others, both in order of arrival.
        ended: Transactions that have ended, and whose many locks are still being released in steps.
        ask_node: Set only in a forked worker, whose lock table dates from the fork. Makes the node call `take` for the
            worker's transaction.
        waits_count: The number of lock waits since the node started, for monitoring. Includes advisory locks.
        round_trips_count, distant_round_trips_count: How often sessions have awaited other nodes, and other regions.
        moves: For each table's storage ID, how often a session here has awaited another region for its rows.
        deadlocks: The number of deadlocks since the node started, by database OID. Includes advisory locks.
    """

    __slots__ = (
        "ask_node", "deadlocks", "distant_round_trips_count", "ended", "held", "is_partial", "moves", "queues",
        "round_trip_seconds", "round_trips_count", "shares", "spilled", "table_modes", "waits_count",
    )  # fmt: skip

    def __init__(self) -> None:
        self.held: dict[LockKey, LockOwner] = {}
        self.spilled: dict[LockOwner, SpilledLocks] = {}
        self.shares: dict[LockKey, dict[LockOwner, int]] = {}
        self.table_modes: dict[LockKey, dict[tuple[LockOwner, int], None]] = {}
        self.queues: dict[LockKey, deque[Waiter]] = {}
        self.is_partial = False
        self.round_trip_seconds = 0.0
        self.ended: set[LockOwner] = set()
        self.waits_count = self.round_trips_count = self.distant_round_trips_count = 0
        self.moves: Counter[int] = Counter()
        self.deadlocks: Counter[int] = Counter()
        self.ask_node: Callable[[LockKey, int], bool] | None = None

    # ── acquiring ──────────────────────────────────────────────────────────────────────────────────────────────────

    def blockers(self, key: LockKey, transaction: LockOwner, strength: int) -> list[LockOwner]:
        """Return the other transactions whose locks on `key` conflict with a lock of this strength.

        A KEY SHARE lock that the transaction has already is not blocked by a lock that only counts as UPDATE so far.
        """
        found: list[LockOwner] = []
        holder = self.held.get(key)
        if (
            holder is not None
            and holder is not transaction
            and (strength != KEY_SHARE or (strength_of(holder, key) == UPDATE and not self.has(key, transaction)))
        ):
            found.append(holder)
        if isinstance(key, int):
            conflicts = CONFLICTS[strength]
            others = [each for each, mode in self.table_modes.get(key, ()) if mode in conflicts]
            others += self.shares.get(key, ()) if ROW_EXCLUSIVE in conflicts else ()
            found += [each for each in others if each is not transaction]
        elif strength >= NO_KEY_UPDATE and (sharers := self.shares.get(key)):
            found += [
                each
                for each, theirs in sharers.items()
                if theirs + strength >= EXCLUDING_SUM and each is not transaction
            ]
        return found

    def is_blocked(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Check whether another transaction's lock on `key` conflicts with a lock of this strength."""
        return bool(self.blockers(key, transaction, strength))

    def is_awaited(self, transaction: LockOwner) -> bool:
        """Check whether another transaction waits for one of this transaction's locks."""
        return any(
            transaction in self.blockers(key, waiter.transaction, waiter.strength)
            for key, queue in self.queues.items()
            for waiter in queue
        )

    def take(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Try to acquire a lock without waiting. Return False if another transaction's lock conflicts with it.

        A new relation lock also fails if it conflicts with a queued request. A row lock bypasses the queue, as in
        PostgreSQL: applications whose transactions only share rows rely on never waiting for each other.
        """
        if self.blockers(key, transaction, strength):
            return False
        queue = self.queues.get(key) if isinstance(key, int) else None
        if queue is not None and not self._is_upgrade(key, transaction, strength):
            for waiter in queue:
                if strength in CONFLICTS[waiter.strength]:
                    return False
        self._give(key, transaction, strength)
        return True

    def take_nowait(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Try to acquire a lock for NOWAIT or SKIP LOCKED. Return False if another transaction's lock conflicts.

        A forked worker also acquires the lock in the node, so that only one of several workers gets the row.
        """
        if self.ask_node is not None and (
            self.blockers(key, transaction, strength) or not self.ask_node(key, strength)
        ):
            return False
        return self.take(key, transaction, strength)

    def require(self, key: LockKey, transaction: LockOwner, strength: int) -> None:
        """Acquire a lock without waiting, or raise `LockConflict` if it is not available."""
        if not self.take(key, transaction, strength):
            raise LockConflict(key, strength)

    def share(self, key: LockKey, transaction: LockOwner) -> None:
        """Acquire a KEY SHARE lock, or raise `LockConflict`. A row needs `require` if the table `is_partial`.

        Hot path: every writing statement takes this lock on its tables and on the rows that its foreign keys reference.
        """
        if key in self.held or key in self.queues or key in self.table_modes:
            self.require(key, transaction, KEY_SHARE)
            return
        sharers = self.shares.get(key)
        if sharers is None:
            sharers = self.shares[key] = {}
        if transaction not in sharers:
            transaction.locked_keys.append(key)
            sharers[transaction] = KEY_SHARE

    def require_for_write(self, key: bytes, transaction: LockOwner, kind: int) -> None:
        """Acquire the lock for a write of this WriteKind, or raise `LockConflict`."""
        self.require(key, transaction, STRENGTH_OF_KIND[kind])

    def require_new_keys(self, keys: list[bytes], transaction: LockOwner) -> None:
        """Lock a batch of new keys. Beyond `LOCKS_MAX` writes, only check that no other transaction has locked them."""
        is_free = all(table.keys().isdisjoint(keys) for table in (self.held, self.shares, self.queues))
        if not is_free or (self.spilled and any(map(self.held.__contains__, keys))):
            for key in keys:
                if not LockTable.take(self, key, transaction, UPDATE):
                    raise LockConflict(key, UPDATE)
        elif len(transaction.writes) < LOCKS_MAX:
            transaction.locked_keys.extend(keys)
            self.held.update(dict.fromkeys(keys, transaction))

    def probe(self, key: LockKey, transaction: LockOwner, strength: int, *, if_written: bool = False) -> None:
        """Make `confirm` check for a conflicting lock at other nodes. Callers look into this table themselves.

        Args:
            if_written: Only a holder that has written the key conflicts.
        """

    def confirm(self, transaction: LockOwner) -> None:
        """Raise `LockConflict` unless the transaction has all locks that it requested, as it has on a single node."""

    def confirming(self, transaction: LockOwner, wake: Callable[[], object]) -> Generator[None]:
        """Do what `confirm` does without a task: yield whenever the caller must wait until `wake` is called."""
        yield from ()

    def taken_since(self, start: int, transaction: LockOwner, batch_size: int) -> Iterator[list[tuple[LockKey, int]]]:
        """Yield batches of (key, strength) for the locks after the first `start` that the transaction still holds."""
        keys = transaction.locked_keys
        for place in range(start, len(keys), batch_size):
            found: list[tuple[LockKey, int]] = []
            for key in keys[place : place + batch_size]:
                if self.held.get(key) is transaction:
                    found.append((key, strength_of(transaction, key)))
                elif transaction in (sharers := self.shares.get(key, {})):
                    found.append((key, sharers[transaction]))
            yield found

    def take_from_worker(self, keys: list[tuple[LockKey, int]], transaction: LockOwner) -> LockConflict | None:
        """Acquire in the node, in order, the locks that a forked worker took in its copy of the lock table.

        Args:
            keys: A batch of `taken_since` in the worker.

        Returns:
            None on success, or the conflict for the first lock that another transaction has acquired since the fork.
                The locks after that one are not acquired.
        """
        for place, (key, strength) in enumerate(keys):
            if not self.take(key, transaction, strength):
                busy = LockConflict(key, strength)
                busy.then = keys[place + 1 :]
                return busy
        return None

    def has(self, key: LockKey, transaction: LockOwner) -> bool:
        """Check whether the transaction holds an exclusive or shared lock on `key`."""
        return bool(self.modes_of(key, transaction))

    def modes_of(self, key: LockKey, transaction: LockOwner) -> list[int]:
        """Return the modes in which the transaction has locked a relation."""
        modes = [mode for each, mode in self.table_modes.get(key, ()) if each is transaction]
        if transaction in self.shares.get(key, ()):
            modes.append(ROW_EXCLUSIVE)
        return [*modes, ACCESS_EXCLUSIVE] if self.held.get(key) is transaction else modes

    def _is_upgrade(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Check whether a request goes ahead of the queue, because the waiters may be waiting for its transaction."""
        modes = self.modes_of(key, transaction)
        if not modes or isinstance(key, bytes) or strength in modes:
            return bool(modes)
        return any(not CONFLICTS[each.strength].isdisjoint(modes) for each in self.queues[key])

    def _give(self, key: LockKey, transaction: LockOwner, strength: int) -> None:
        if strength == LOOK or self.held.get(key) is transaction:
            return
        if strength > UPDATE:
            assert isinstance(key, int)
            holders = self.table_modes.setdefault(key, {})
            if (transaction, strength) in holders:
                return
            holders[transaction, strength] = None
            key = ~(key * 16 + strength)
        elif strength >= NO_KEY_UPDATE:
            self.held[key] = transaction
        else:
            sharers = self.shares.setdefault(key, {})
            before = sharers.get(transaction, 0)
            sharers[transaction] = max(strength, before)
            if before:
                return  # List the key only once: ROLLBACK TO must not release a shared lock taken before its savepoint.
        transaction.locked_keys.append(key)

    def spill(self, transaction: LockOwner, overflow: Overflow) -> None:
        """Move some of the transaction's oldest row locks to disk, if it has well over `LOCKS_MAX`. Raises OSError."""
        locks = transaction.locked_keys
        if len(locks if isinstance(locks, list) else locks.recent) < LOCKS_MAX + SPILLED_PER_STEP:
            return
        if isinstance(locks, list):
            locks = transaction.locked_keys = self.spilled[transaction] = SpilledLocks(locks, overflow.new_keys())
            self.held = HeldLocks(self.held, self.spilled)

        # A key with a shared lock too is listed once for each lock, and `release` needs both entries.
        held, shares, oldest = self.held, self.shares, locks.recent[:SPILLED_PER_STEP]
        is_spilled = [
            type(key) is bytes and dict.get(held, key) is transaction and transaction not in shares.get(key, ())
            for key in oldest
        ]
        deque(map(held.pop, locks.spill(is_spilled)), 0)

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, busy: LockConflict, transaction: LockOwner, wake: Callable[[], object]) -> Waiter:
        """Acquire the lock that `busy` describes, or join its wait queue, and return the waiter.

        If the waiter is queued, `wake` is called once `is_granted` becomes true. The callback runs inside another
        session's work, so it must return immediately.

        Raises:
            SqlError: 40P01 if waiting would cause a deadlock.
        """
        waiter = Waiter(busy, transaction, lambda: None)  # The caller sees for itself a grant during this call.
        if self.take(busy.key, transaction, busy.strength):
            waiter.is_granted = True
            return waiter
        queue = self.queues.setdefault(busy.key, deque())
        waiter.is_upgrade = self._is_upgrade(busy.key, transaction, busy.strength)
        queue.insert(sum(each.is_upgrade for each in queue) if waiter.is_upgrade else len(queue), waiter)
        transaction.waiter = waiter
        self.waits_count += 1
        self._end_deadlock(waiter)
        waiter.wake = wake
        return waiter

    def _end_deadlock(self, waiter: Waiter) -> None:
        """Raise 40P01 if a new waiter closes a cycle in this table that reordering a queue cannot break."""
        while waiter.transaction.locked_keys and self._is_deadlocked(waiter.transaction):
            if not self._grant_out_of_order():
                self.cancel_wait(waiter)
                raise SqlError("40P01", "deadlock detected")

    def _grant_out_of_order(self) -> bool:
        """Grant a deadlocked request for a relation that waits only behind other requests, or return False."""
        for waiter in [each for key, queue in self.queues.items() if isinstance(key, int) for each in queue]:
            owner = waiter.transaction
            if (
                owner.locked_keys
                and not waiter.is_upgrade
                and not self.blockers(waiter.key, owner, waiter.strength)
                and self._is_deadlocked(owner)
            ):
                self.promote(waiter)
                return True
        return False

    def promote(self, waiter: Waiter) -> None:
        """Let a waiter pass the other waiters, which would otherwise deadlock with it."""
        waiter.is_upgrade = True
        self._advance(waiter.key)

    def cancel_wait(self, waiter: Waiter) -> None:
        """Remove a waiter from its queue, for example after a cancel request or a timeout."""
        waiter.transaction.waiter = None
        queue = self.queues.get(waiter.key)
        if queue is not None and waiter in queue:
            queue.remove(waiter)
            self._advance(waiter.key)

    def ahead_of(self, waiter: Waiter, start: int = 0) -> list[LockOwner]:
        """Return the transactions that `waiter` waits for: conflicting holders, and earlier waiters from index
        `start`.
        """
        ahead = self.blockers(waiter.key, waiter.transaction, waiter.strength)
        queue = self.queues[waiter.key]
        return ahead + [
            each.transaction for each in islice(queue, start, queue.index(waiter)) if waiter.waits_behind(each)
        ]

    def _is_deadlocked(self, start: LockOwner) -> bool:
        """Check whether `start` is on a cycle in the waits-for graph.

        Each queue is traversed only once for each strength; otherwise long queues would take quadratic time.
        """
        if not (self.table_modes or self.spilled) and self.queues.keys().isdisjoint(start.locked_keys):
            return False  # No transaction waits for `start`, which is last in the only queue that it is in.
        seen = {id(start)}
        todo = [start]
        followed: dict[tuple[LockKey, int], int] = {}
        while todo:
            waiter = todo.pop().waiter
            if waiter is None:
                continue
            done = followed.get((waiter.key, waiter.strength), 0)
            if not waiter.is_upgrade:
                followed[waiter.key, waiter.strength] = max(done, self.queues[waiter.key].index(waiter))
            for other in self.ahead_of(waiter, done):
                if other is start:
                    return True
                if id(other) not in seen:
                    seen.add(id(other))
                    todo.append(other)
        return False

    # ── releasing ──────────────────────────────────────────────────────────────────────────────────────────────────

    def release(self, transaction: LockOwner, start: int = 0) -> None:
        """Release the transaction's locks, except for the first `start`, and grant them to waiters. Hot path."""
        keys = transaction.locked_keys
        if start or self.spilled:
            keys = self._remove_listed(transaction, start)
        else:
            transaction.locked_keys = []
        held, shares = self.held, self.shares
        for key in keys:
            if held.get(key) is transaction:
                del held[key]
            elif (sharers := shares.get(key)) is not None and sharers.pop(transaction, 0) and not sharers:
                del shares[key]
        if self.table_modes:
            keys = [self._release_mode(key, transaction) if isinstance(key, int) and key < 0 else key for key in keys]
        if self.queues:
            for key in filter(self.queues.__contains__, keys):
                self._advance(key)

    def _remove_listed(self, transaction: LockOwner, start: int) -> list[LockKey]:
        """Shorten `locked_keys` to `start`, and return the removed keys that are in memory or that have waiters."""
        locks = transaction.locked_keys
        removed = locks[start:]
        if isinstance(locks, list):
            del locks[start:]
            return removed

        awaited = [*filter(locks.is_on_disk, self.queues)] if start < locks.recent_start else []
        locks.truncate(start)
        released = [key for key in awaited if not locks.is_on_disk(key)]
        if not start:
            transaction.locked_keys = []
            self.spilled.pop(transaction).close()
            if not self.spilled:
                self.held = dict(self.held.items())
        return removed + released

    def _release_mode(self, listed: int, transaction: LockOwner) -> int:
        """Remove the lock that `locked_keys` lists under this number from `table_modes`, and return its OID."""
        oid, mode = divmod(~listed, 16)
        del self.table_modes[oid][transaction, mode]
        if not self.table_modes[oid]:
            del self.table_modes[oid]
        return oid

    def drop(self, key: LockKey, transaction: LockOwner) -> None:
        """Release the exclusive lock on one key. The key harmlessly remains in the transaction's `locked_keys`."""
        if self.held.get(key) is transaction:
            del self.held[key]
        if key in self.queues:
            self._advance(key)

    def release_advisory(self, key: int, owner: LockOwner, mode: int) -> None:
        """Release one advisory lock."""
        listed = ~(key * 16 + mode)
        assert isinstance(owner.locked_keys, list)
        if owner.locked_keys[-1] == listed:  # Many locks are released in reverse order, which needs no search.
            owner.locked_keys.pop()
        else:
            owner.locked_keys.remove(listed)
        self._release_mode(listed, owner)
        if key in self.queues:
            self._advance(key)

    def grant_after_downgrade(self, transaction: LockOwner) -> None:
        """Grant locks to waiters that no longer conflict after `transaction` has made or undone some writes.

        The transaction still holds its keys, but possibly at a lower strength. Nothing else would wake these waiters,
        and because they no longer have a blocker, deadlock detection would miss cycles that pass through them.
        """
        # Go through the shorter of the two, because a transaction with many locks may roll back once for each.
        keys = transaction.locked_keys
        if isinstance(keys, list) and len(keys) < len(self.queues) and self.queues.keys().isdisjoint(keys):
            return
        for key in [key for key in self.queues if self.held.get(key) is transaction]:
            self._advance(key)

    def grant_unblocked(self) -> None:
        """Grant locks to all waiters that have no blocker any more. Called once a second.

        The first use of a granted lock can weaken it (see `strength_of`), and the write path does not look for waiters.
        """
        for key in list(self.queues):
            self._advance(key)

    def _advance(self, key: LockKey) -> None:
        """Grant the lock on `key` to each waiter for which `ahead_of` is empty, in order."""
        queue, place = self.queues[key], 0
        blocked: dict[int, Waiter] = {}  # The last of each strength stands for all.
        while place < len(queue):
            waiter = queue[place]
            is_behind = any(map(waiter.waits_behind, blocked.values()))
            if is_behind and isinstance(key, bytes) and not waiter.is_upgrade:
                return
            if is_behind or self.blockers(key, waiter.transaction, waiter.strength) or waiter.lacks_tokens():
                blocked[waiter.strength] = waiter
                place += 1
                continue
            del queue[place]
            self._give(key, waiter.transaction, waiter.strength)
            waiter.is_granted = True
            waiter.transaction.waiter = None
            waiter.wake()
        if not queue:
            del self.queues[key]


def strength_of(holder: LockOwner, key: LockKey) -> int:
    """Return the strength of `holder`'s lock on `key`. A lock that is granted but not used yet counts as UPDATE."""
    if isinstance(key, int):
        return UPDATE
    lock = holder.locks.get(key)
    if lock == LockStrength.EXCLUSIVE:
        return UPDATE
    written = holder.writes.get(key)
    if written is None:
        return UPDATE if lock is None else STRENGTH_OF_LOCK[lock]
    return max(STRENGTH_OF_KIND[written[1]], NO_KEY_UPDATE)


def keys_needing_locks(entries: Mapping[bytes, tuple[bytes, int]]) -> list[bytes]:
    """Return the keys among these writes that need a lock."""
    strengths = STRENGTH_OF_KIND
    return [key for key, (_, kind) in entries.items() if strengths[kind] and key < TEMPORARY_KEYS]
