"""Claims: which open READ COMMITTED transaction of this node has written or locked what, and who waits for it.

    key of a row or of a unique entry ─┬─ held    by the one transaction that writes it, or has it FOR [NO KEY] UPDATE
    OID of a relation ─────────────────┤─ shared  by those that refer to it: FOR [KEY] SHARE; writers by a relation's definition
                                       └─ queue   of those that want it, in order of arrival

Manners, no judgement: a claim keeps transactions of one node from failing because of each other, and nothing is right because of it.
The journal decides at COMMIT whatever happened here; claims are in memory, and gone with the node.

**Strengths** are PostgreSQL's four row locks, 1 to 4; two exclude each other if they add up to 5 or more. How strongly a holder needs a key is
read from what it has written and locked, so there is no second record to keep right.

**Handed over, not dropped.** When a holder ends, the first in line has the key before anybody is woken. So there is no race for it, and who
comes later does not come first. A waiter runs its whole statement again, on what has been committed by then (`frontend.session.state.retry`).

**Definitions.** A transaction that writes by the definition of a relation shares the relation's OID until it ends. DDL takes the OID for itself,
and so waits for them, while those that come later wait for the DDL.

HOT PATH. Where nobody else has a key, claiming it is a store in `held` that `Transaction.put` makes itself.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Protocol

from frontend.errors import SqlError
from journal.event import LockStrength, WriteKind
from storage.encoding.keys import TEMPORARY_KEYS

LOOK, KEY_SHARE, SHARE, NO_KEY_UPDATE, UPDATE = range(5)
"""LOOK: wants to know whether a key is there, when whoever is changing it has decided; it keeps nothing."""

EXCLUDING_SUM = 5

_CLAIMING: dict[int, int] = {
    WriteKind.INSERT: UPDATE,
    WriteKind.UPDATE: NO_KEY_UPDATE,
    WriteKind.DELETE: UPDATE,
    WriteKind.KEY_UPDATE: UPDATE,
    WriteKind.UNIQUE_PUT: UPDATE,
    WriteKind.UNIQUE_DELETE: UPDATE,
}

STRENGTH_OF_KIND = tuple(_CLAIMING.get(kind, 0) for kind in range(max(WriteKind) + 1))
"""By the number of a WriteKind; 0: the key is not claimed."""

STRENGTH_OF_LOCK: dict[int, int] = {
    LockStrength.KEY_SHARE: KEY_SHARE,
    LockStrength.NO_KEY_UPDATE: NO_KEY_UPDATE,
    LockStrength.EXCLUSIVE: UPDATE,
}

CLAIMS_MAX = 50_000
"""A transaction that inserts more rows at once than this claims no more of their keys: whoever inserts one of them too is told at COMMIT."""

Claimed = bytes | int
"""A view key, or a relation's OID."""


class Claimant(Protocol):
    """What a transaction is to this module."""

    claimed: list[Claimed]
    """What it has, in order; some may be there twice."""
    waiter: Waiter | None

    @property
    def writes(self) -> Mapping[bytes, tuple[bytes, int]]: ...

    @property
    def locks(self) -> Mapping[bytes, int]: ...


class KeyIsBusy(Exception):
    """Raised inside a statement: another open transaction has what it needs. The statement is undone, waits, and runs again.

    Attributes:
        key, strength: what it needs.
        then: what it is known to need after that, in order.
    """

    def __init__(self, key: Claimed, strength: int) -> None:
        super().__init__()
        self.key = key
        self.strength = strength
        self.then: list[tuple[Claimed, int]] = []


class WritesTooMuch(KeyIsBusy):
    """Raised in a copy of the node, which cannot keep writes on disk. The statement is undone and runs again like one that has waited, but in the node."""

    def __init__(self) -> None:
        super().__init__(b"", LOOK)


class Waiter:
    """One transaction in line for one key."""

    __slots__ = ("is_granted", "key", "strength", "transaction", "wake")

    def __init__(self, busy: KeyIsBusy, transaction: Claimant, wake: Callable[[], object]) -> None:
        self.key = busy.key
        self.strength = busy.strength
        self.transaction = transaction
        self.wake = wake
        self.is_granted = False


class Claims:
    """Of one node.

    Attributes:
        held, shares, queues: see the module's text.
        ask_node: in a copy of the node, which knows the claims of the moment when it was made: has the node `take` a key for the transaction that the
            copy works for.
        waits_count: since the node was started, for who watches it; deadlocks: the same, by the database's OID. Those of advisory locks are counted here, too.
    """

    __slots__ = ("ask_node", "deadlocks", "held", "queues", "shares", "waits_count")

    def __init__(self) -> None:
        self.held: dict[Claimed, Claimant] = {}
        self.shares: dict[Claimed, dict[Claimant, int]] = {}
        self.queues: dict[Claimed, deque[Waiter]] = {}
        self.waits_count = 0
        self.deadlocks: Counter[int] = Counter()
        self.ask_node: Callable[[Claimed, int], bool] | None = None

    # ── asking and taking ──────────────────────────────────────────────────────────────────────────────────────────

    def blockers(self, key: Claimed, transaction: Claimant, strength: int) -> list[Claimant]:
        """Who has the key so that this transaction cannot have it."""
        found: list[Claimant] = []
        holder = self.held.get(key)
        if (
            holder is not None
            and holder is not transaction
            and (strength != KEY_SHARE or strength_of(holder, key) == UPDATE)
        ):
            found.append(holder)
        if strength >= NO_KEY_UPDATE and (sharers := self.shares.get(key)):
            found += [
                each
                for each, theirs in sharers.items()
                if theirs + strength >= EXCLUDING_SUM and each is not transaction
            ]
        return found

    def take(self, key: Claimed, transaction: Claimant, strength: int) -> bool:
        """Claim the key, unless somebody has it who excludes that. A relation is not had past those who wait for it, either; a row is, as in PostgreSQL:
        a program whose transactions only share rows counts on never waiting for each other."""
        if self.blockers(key, transaction, strength):
            return False
        queue = self.queues.get(key) if isinstance(key, int) else None
        if queue is not None and not self.has(key, transaction):
            for waiter in queue:
                if waiter.strength + strength >= EXCLUDING_SUM:
                    return False
        self._give(key, transaction, strength)
        return True

    def take_at_once(self, key: Claimed, transaction: Claimant, strength: int) -> bool:
        """`take` for a statement that will not wait: of several that run in copies of the node only one may be given a row."""
        if self.ask_node is not None and (
            self.blockers(key, transaction, strength) or not self.ask_node(key, strength)
        ):
            return False
        return self.take(key, transaction, strength)

    def require(self, key: Claimed, transaction: Claimant, strength: int) -> None:
        """The same; KeyIsBusy where it cannot be had."""
        if not self.take(key, transaction, strength):
            raise KeyIsBusy(key, strength)

    def share(self, key: Claimed, transaction: Claimant) -> None:
        """`require` a KEY SHARE: what each statement that writes needs of its tables, and of the rows that foreign keys lead to. HOT."""
        if key in self.held or key in self.queues:
            self.require(key, transaction, KEY_SHARE)
            return
        sharers = self.shares.get(key)
        if sharers is None:
            sharers = self.shares[key] = {}
        if transaction not in sharers:
            transaction.claimed.append(key)
            sharers[transaction] = KEY_SHARE

    def strengths(self, keys: Iterable[Claimed], transaction: Claimant) -> list[tuple[Claimed, int]]:
        """How strongly the transaction has these keys; without those that it has let go."""
        found: list[tuple[Claimed, int]] = []
        for key in keys:
            if self.held.get(key) is transaction:
                found.append((key, strength_of(transaction, key)))
            elif transaction in (sharers := self.shares.get(key, {})):
                found.append((key, sharers[transaction]))
        return found

    def take_again(self, keys: list[tuple[Claimed, int]], transaction: Claimant) -> KeyIsBusy | None:
        """Take what a copy of the node has taken for the transaction, in that order, by what it knew of the others: what has `strengths` there.

        Returns:
            What somebody else has been given since the copy was made. As anywhere, nothing is taken behind it.
        """
        for place, (key, strength) in enumerate(keys):
            if not self.take(key, transaction, strength):
                busy = KeyIsBusy(key, strength)
                busy.then = keys[place + 1 :]
                return busy
        return None

    def has(self, key: Claimed, transaction: Claimant) -> bool:
        """Whether the transaction has claimed the key, or shares it."""
        return self.held.get(key) is transaction or transaction in self.shares.get(key, ())

    def _give(self, key: Claimed, transaction: Claimant, strength: int) -> None:
        if strength == LOOK or self.held.get(key) is transaction:
            return
        if strength >= NO_KEY_UPDATE:
            self.held[key] = transaction
        else:
            sharers = self.shares.setdefault(key, {})
            before = sharers.get(transaction, 0)
            sharers[transaction] = max(strength, before)
            if before:
                return  # in the list once: ROLLBACK TO must not let go of what was shared before its savepoint
        transaction.claimed.append(key)

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, busy: KeyIsBusy, transaction: Claimant, wake: Callable[[], object]) -> Waiter:
        """Join the line. `wake` is called once the waiter `is_granted`, from within another session's work; it must return at once.

        Raises:
            SqlError: 40P01, those in front wait for this transaction.
        """
        waiter = Waiter(busy, transaction, wake)
        if self.take(busy.key, transaction, busy.strength):
            waiter.is_granted = True
            return waiter
        self.queues.setdefault(busy.key, deque()).append(waiter)
        transaction.waiter = waiter
        self.waits_count += 1
        if transaction.claimed and self._closes_circle(transaction):
            self.leave(waiter)
            raise SqlError("40P01", "deadlock detected")
        return waiter

    def leave(self, waiter: Waiter) -> None:
        """It waits no more: it was cancelled, or has timed out."""
        waiter.transaction.waiter = None
        queue = self.queues.get(waiter.key)
        if queue is not None and waiter in queue:
            queue.remove(waiter)
            self._advance(waiter.key)

    def ahead_of(self, waiter: Waiter, start: int = 0) -> list[Claimant]:
        """For whom it waits: who has the key, and who is in line before it, from number `start` on."""
        ahead = self.blockers(waiter.key, waiter.transaction, waiter.strength)
        queue = self.queues[waiter.key]
        ahead += [other.transaction for other in islice(queue, start, queue.index(waiter))]
        return ahead

    def _closes_circle(self, start: Claimant) -> bool:
        """Whether this transaction waits for itself. Each queue is followed once, or long ones would cost their square."""
        if self.queues.keys().isdisjoint(start.claimed):
            return False  # nobody waits for it: it is the last in the only line that it is in
        seen = {id(start)}
        todo = [start]
        followed: dict[Claimed, int] = {}
        while todo:
            waiter = todo.pop().waiter
            if waiter is None:
                continue
            done = followed.get(waiter.key, 0)
            followed[waiter.key] = max(done, self.queues[waiter.key].index(waiter))
            for other in self.ahead_of(waiter, done):
                if other is start:
                    return True
                if id(other) not in seen:
                    seen.add(id(other))
                    todo.append(other)
        return False

    # ── letting go ─────────────────────────────────────────────────────────────────────────────────────────────────

    def release(self, transaction: Claimant, start: int = 0) -> None:
        """Let go of what the transaction has claimed: all of it, or what came after the first `start`. HOT."""
        keys = transaction.claimed
        if start:
            keys = keys[start:]
            del transaction.claimed[start:]
        else:
            transaction.claimed = []
        held, shares = self.held, self.shares
        for key in keys:
            if held.get(key) is transaction:
                del held[key]
            elif (sharers := shares.get(key)) is not None and sharers.pop(transaction, 0) and not sharers:
                del shares[key]
        if self.queues:
            for key in keys:
                if key in self.queues:
                    self._advance(key)

    def drop(self, key: Claimed, transaction: Claimant) -> None:
        """Let go of one key. It stays in the transaction's list, where it does no harm."""
        if self.held.get(key) is transaction:
            del self.held[key]
        if key in self.queues:
            self._advance(key)

    def weakened(self, transaction: Claimant) -> None:
        """The transaction has undone some of its writes and locks, and still has the keys. Who needs one of them less than whole may have it now.

        Nobody else would let them go on: as they wait for nothing any more, no circle would be found that leads through them.
        """
        for key in [key for key in self.queues if self.held.get(key) is transaction]:
            self._advance(key)

    def _advance(self, key: Claimed) -> None:
        """Give the key to those in line whose turn it is."""
        queue = self.queues[key]
        while queue:
            waiter = queue[0]
            if self.blockers(key, waiter.transaction, waiter.strength):
                return
            queue.popleft()
            self._give(key, waiter.transaction, waiter.strength)
            waiter.is_granted = True
            waiter.transaction.waiter = None
            waiter.wake()
        del self.queues[key]


def strength_of(holder: Claimant, key: Claimed) -> int:
    """How strongly who holds a key needs it. Who has just been given it is believed to need all of it."""
    if isinstance(key, int):
        return UPDATE
    lock = holder.locks.get(key)
    if lock == LockStrength.EXCLUSIVE:
        return UPDATE
    written = holder.writes.get(key)
    if written is None:
        return UPDATE if lock is None else STRENGTH_OF_LOCK[lock]
    return max(STRENGTH_OF_KIND[written[1]], NO_KEY_UPDATE)


def checked(entries: Mapping[bytes, tuple[bytes, int]]) -> Iterable[bytes]:
    """The keys among these writes that are claimed."""
    strengths = STRENGTH_OF_KIND
    return [key for key, (_, kind) in entries.items() if strengths[kind] and key < TEMPORARY_KEYS]
