"""The locks of a transaction whose region keeps its lock table on another node, the lock manager.

    statement runs ── take, probe ──▶ pending requests, in order           never waits, assumes success
    statement ends ── confirm ──Take──▶ lock manager: grants them up to the first that conflicts
                      ◀──Answer── all granted: reply to the client
                                  refused: raise LockConflict, so that the statement is undone, waits and is retried

The manager thus sees the same requests in the same order as a local lock table would, at the cost of one round trip per
statement that needs a new lock. NOWAIT and SKIP LOCKED ask for each row, because the answer decides what the statement
does next. Requests that the node's leases cover need no round trip (`frontend.transaction.lock_leases`).

An answer carries the manager's snapshot, which includes the commits of all earlier holders. The transaction continues
only when its own node has applied that snapshot, so that it detects a row that changed while the statement ran.

`held`, `shares` and the transaction's `locked_keys` list only confirmed locks, in the manager's order, so a savepoint's
lock count is valid on both nodes. If the link to the manager is lost, every request counts as granted: the transaction
continues optimistically, and the journal decides at COMMIT as always. `frontend.services.locks.region_locks` is the
other end.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Set
from contextlib import closing
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from frontend.transaction.lock_leases import HeldLeases, Request
from frontend.transaction.locks import (
    KEY_SHARE,
    LOCKS_MAX,
    LOOK,
    NO_KEY_UPDATE,
    UPDATE,
    LockConflict,
    LockKey,
    LockOwner,
    LockTable,
    MustRetry,
    Waiter,
    strength_of,
)
from frontend.transaction.row_claims import REPORTED, Reported
from journal.channel import Kind
from storage.catalog.objects import is_temporary
from storage.encoding.keys import TEMPORARY_KEYS
from storage.optimizations import ENABLED

STRENGTH_MASK = 15
PROBE, WRITTEN, LISTS_LOCKED, QUEUES, AWAITED = 16, 32, 64, 128, 256
"""Flags that a request adds to its lock strength.

PROBE only checks for a conflict and takes no lock. WRITTEN says that the transaction has written the key; with PROBE,
it says that only a holder that has written the key conflicts. LISTS_LOCKED asks for `Answer.locked`. QUEUES waits for
the lock instead of being refused. A PROBE with AWAITED is refused if another transaction waits for this one.
"""

REQUESTS_MAX = 1000
"""The number of requests in one message, which the manager handles in about two milliseconds."""

FEW_REQUESTS = 100
"""If more requests than this follow a refused one, they are all acquired before the statement is retried.

Otherwise a large statement would run again for every row that it has to wait for.
"""


class Take(msgspec.Struct, array_like=True):
    """Lock requests of one transaction, to be granted in order.

    Attributes:
        owner: Identifies the transaction among those of the sending node.
        process_id, database, txid: What pg_locks shows for it. A background job has the process ID 0.
        wants_leases: Whether the sending node can use lock leases.
        claimant: The `RowClaims.number` of the sending node, or 0 if it cannot use joint leases.
        is_report: Whether the transaction has these locks already, so that the message must not wait for others.
    """

    owner: int
    process_id: int
    database: int
    txid: int
    requests: list[Request]
    wants_leases: bool = False
    claimant: int = 0
    is_report: bool = False


class Answer(msgspec.Struct, array_like=True):
    """The lock manager's reply to `Take`.

    Attributes:
        snapshot: The manager's newest snapshot.
        granted_count: The number of granted requests. The next one conflicts, or would deadlock if it has QUEUES.
        locked: Other rows of the same table on which the refused request would conflict.
    """

    snapshot: int
    granted_count: int
    locked: list[bytes] = []


class Release(msgspec.Struct, array_like=True):
    """Ends a transaction's lock wait, if it has one, and releases locks.

    Attributes:
        kept_count: How many of the transaction's first locks it keeps.
        snapshot: What the manager must have applied first, because the transaction may have committed; or 0.
        weakened: The new strength, with the WRITTEN flag, of exclusive locks that are kept. LOOK releases the lock.
    """

    owner: int
    kept_count: int
    snapshot: int = 0
    weakened: list[Request] = []


_NO_KEYS: Set[LockKey] = frozenset()

TAKE = Kind[Take, Answer]("take locks")
RELEASE = Kind[Release, None]("release locks")


class Frontier(Protocol):
    """The progress of this node's storage view."""

    @property
    def snapshot(self) -> int: ...

    def when_applied(self, snapshot: int, callback: Callable[[], None]) -> None:
        """Call `callback` once the storage view has reached `snapshot`, or after a bounded time."""


class Waiting(Protocol):
    """The part of `frontend.offload.tasks.TaskRunner` that suspends a statement."""

    @property
    def is_running_here(self) -> bool: ...

    def wait_for_wake(self, seconds: float, *, keeps_barrier: bool) -> None: ...

    def wake(self) -> None: ...


class Requester(NamedTuple):
    """The session on whose behalf locks are requested. A background job has no `tasks`, and uses `confirming`."""

    process_id: int = 0
    database: int = 0
    tasks: Waiting | None = None


class RemoteLocks(LockTable):
    """The lock table of one transaction, which passes its requests to the region's lock manager.

    Args:
        owner: A number that no other transaction of this node has.
        node_locks: The node's own lock table, which counts lock waits and round trips.
    """

    __slots__ = (
        "_asked", "_asked_strong", "_frontier", "_has_ended", "_is_known", "_leases", "_link", "_locked", "_modes",
        "_node_locks", "_open", "_owner", "_pending", "_requester", "_strengthened", "_unreported", "claimed",
    )  # fmt: skip

    def __init__(
        self, leases: HeldLeases, frontier: Frontier, owner: int, requester: Requester, node_locks: LockTable
    ) -> None:
        self.held, self.shares, self.table_modes, self.queues = {}, {}, {}, {}
        self.ended = set()
        self.ask_node = self.recall = None
        self.is_remote = self.is_partial = True
        self.leased_rows = ()
        self.claimed: set[int] = set()  # its words of `RowClaims`
        self._leases = leases
        self._link = leases.link
        self._frontier = frontier
        self._owner = owner
        self._has_ended = False
        self._is_known = False  # whether the manager has had a message about the transaction
        self._requester = requester
        self._node_locks = node_locks
        self._pending: dict[Request, None] = {}  # an ordered set
        self._modes: dict[LockKey, int] = {}  # strength and WRITTEN of each key in `held`, as the manager knows them
        self._strengthened: list[tuple[int, LockKey]] = []  # (lock count at the time, key) for each change of a mode
        self._locked: set[Request] = set()  # requests that the running statement need not make, as they would conflict
        self._open: int | None = None  # the number of the request that awaits its answer
        self._asked: Set[LockKey] = _NO_KEYS  # the keys of that request
        self._asked_strong: Set[LockKey] = _NO_KEYS  # those for which it asks for more than KEY SHARE
        self._unreported: Take | None = None  # the requests that a lease has granted since the last message

    # ── requests of a running statement ────────────────────────────────────────────────────────────────────────────

    def take(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Record a request for `confirm`, and return True."""
        if not is_private(key):
            self._pending[key, strength] = None
        return True

    def share(self, key: LockKey, transaction: LockOwner) -> None:
        """Record a KEY SHARE request for `confirm`."""
        self.take(key, transaction, KEY_SHARE)

    def probe(self, key: LockKey, transaction: LockOwner, strength: int, *, if_written: bool = False) -> None:
        """Record a check for `confirm`. In a statement with `LOCKS_MAX` requests, further checks are left to COMMIT."""
        if len(self._pending) < LOCKS_MAX and not is_private(key):
            self._pending[key, strength | PROBE | (WRITTEN if if_written else 0)] = None

    def take_nowait(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Ask the manager for a lock now. Return False if another transaction's lock conflicts.

        Raises:
            LockConflict: An earlier request of the statement was refused, or the statement is not running as a task.
        """
        if self.ask_node is not None:
            return self.ask_node(key, strength)
        return (key, strength) not in self._locked and self._ask_now(key, transaction, strength | LISTS_LOCKED)

    def is_blocked(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Ask the manager now whether another transaction's lock conflicts with a lock of this strength."""
        return not self._ask_now(key, transaction, strength | PROBE)

    def is_awaited(self, transaction: LockOwner) -> bool:
        """Ask the manager now whether another transaction waits for one of this transaction's locks."""
        return bool(transaction.locked_keys) and not self._ask_now(0, transaction, PROBE | AWAITED)

    def _ask_now(self, key: LockKey, transaction: LockOwner, request: int) -> bool:
        if is_private(key):
            return True
        tasks = self._requester.tasks
        if tasks is None or not tasks.is_running_here:
            raise MustRetry
        self._pending[key, request] = None
        refused = self._wait_for(self._asking(transaction, tasks.wake))
        if refused and refused[0] != (key, request):
            raise _conflict(refused[:-1])
        return not refused

    def taken_since(self, start: int, transaction: LockOwner, batch_size: int) -> Iterator[list[Request]]:
        """Remove and yield a forked worker's pending requests in batches. The node ignores those that it has."""
        pending, self._pending = list(self._pending), {}
        for place in range(0, len(pending), batch_size):
            yield pending[place : place + batch_size]

    # ── confirming ─────────────────────────────────────────────────────────────────────────────────────────────────

    def confirm(self, transaction: LockOwner) -> None:
        """Send the pending requests to the manager, and suspend the session's task until all are granted.

        Raises:
            LockConflict: A request was refused. The later ones are discarded.
            SqlError: The statement was canceled or timed out.
        """
        self._locked.clear()
        if self._pending and self.ask_node is None:
            assert self._requester.tasks is not None
            if refused := self._wait_for(self._asking(transaction, self._requester.tasks.wake)):
                raise _conflict(refused)

    def confirming(self, transaction: LockOwner, wake: Callable[[], object]) -> Generator[None, None, None]:
        """Do what `confirm` does without a task: yield whenever the caller must wait until `wake` is called."""
        if refused := (yield from self._asking(transaction, wake)):
            raise _conflict(refused)

    def _wait_for(self, steps: Generator[None, None, list[Request]]) -> list[Request]:
        assert self._requester.tasks is not None
        with closing(steps):
            try:
                while True:
                    next(steps)
                    self._requester.tasks.wait_for_wake(1.0, keeps_barrier=True)
            except StopIteration as end:
                refused: list[Request] = end.value
                return refused

    def _asking(self, transaction: LockOwner, wake: Callable[[], object]) -> Generator[None, None, list[Request]]:
        """Send the pending requests. Return the first refused one and those after it, or [] if all were granted."""
        pending, self._pending, held_count = list(self._pending), {}, len(transaction.locked_keys)
        for start in range(0, len(pending), REQUESTS_MAX):
            places, requests, has_new = self._needed(transaction, pending[start : start + REQUESTS_MAX])
            is_large = len(pending) > REQUESTS_MAX  # waiting lets other sessions run between the batches
            if not is_large and self._grant_by_lease(transaction, requests):
                continue
            if not (has_new or is_large):
                if not self._link.is_closed:
                    self._report_for(requests)
                    self._link.send(TAKE, self._message(transaction, requests, is_report=True))
                self._record(transaction, requests)
                continue
            counts: list[int] = []
            self._request(transaction, requests, partial(_append_and_wake, counts, wake))
            try:
                while not counts:
                    yield None
            finally:
                if not counts:
                    self._withdraw(transaction)
            if counts[0] < len(requests):
                refused = start + places[counts[0]]
                if all(isinstance(key, int) and request == KEY_SHARE for key, request in pending[: refused + 1]):
                    self.release(transaction, held_count)  # as in `Transaction.depend`, or DDL could deadlock
                return pending[refused:]
        return []

    def _needed(self, transaction: LockOwner, pending: Iterable[Request]) -> tuple[list[int], list[Request], bool]:
        """Return the places and final forms of the requests that change anything, and whether any could conflict."""
        places, requests, has_new = [], [], False
        for place, (key, request) in enumerate(pending):
            if not request & PROBE and isinstance(key, bytes) and key in transaction.writes:
                request |= WRITTEN
            if self._is_new(key, transaction, request):
                has_new = True
            elif request & PROBE or key not in self._modes or not (request ^ self._modes[key]) & WRITTEN:
                continue
            places.append(place)
            requests.append((key, request))
        return places, requests, has_new

    def _is_new(self, key: LockKey, transaction: LockOwner, request: int) -> bool:
        """Check whether the request could conflict with another transaction, given the locks already granted."""
        if request & STRENGTH_MASK > UPDATE:
            return key not in self.held and (transaction, request & STRENGTH_MASK) not in self.table_modes.get(key, ())
        if key in self._modes:
            return request & STRENGTH_MASK > self._modes[key] & STRENGTH_MASK
        return not 0 < request & STRENGTH_MASK <= self.shares.get(key, {}).get(transaction, 0)

    def _message(self, transaction: LockOwner, requests: list[Request], *, is_report: bool = False) -> Take:
        process_id, database, _ = self._requester
        claimant = claims.number if (claims := self._leases.claims) else 0
        return Take(
            self._owner, process_id, database, transaction.txid, requests, ENABLED.lock_leases, claimant, is_report
        )

    def _request(self, transaction: LockOwner, requests: list[Request], done: Callable[[int], object]) -> None:
        """Send requests, record the granted ones, and call `done` with their number from the event loop."""

        def answered(answer: Answer | None) -> None:
            if answer is None:
                applied(len(requests))
                return
            if answer.locked:
                strength = requests[answer.granted_count][1] & STRENGTH_MASK
                self._locked.update([(key, strength) for key in answer.locked])
            self._frontier.when_applied(answer.snapshot, partial(applied, answer.granted_count))

        def applied(count: int) -> None:
            if self._open == number:
                self._record(transaction, requests[:count])
                self._close_request(transaction)
                done(count)

        self._report_for(requests)
        self._node_locks.round_trips_count += 1
        self._leases.users[self] = None
        self._asked = {key for key, _ in requests}
        self._asked_strong = {key for key, request in requests if request != KEY_SHARE}
        self._open = number = self._link.request(TAKE, self._message(transaction, requests), answered)

    def _close_request(self, transaction: LockOwner) -> None:
        self._open, self._asked, self._asked_strong = None, _NO_KEYS, _NO_KEYS
        if not transaction.locked_keys:
            self._leases.users.pop(self, None)

    def _record(self, transaction: LockOwner, granted: Iterable[Request]) -> None:
        for key, request in granted:
            if request & PROBE:
                continue
            self._give(key, transaction, request & STRENGTH_MASK)
            if key in self.held and request & STRENGTH_MASK != LOOK:
                before = self._modes.get(key)
                self._modes[key] = merged_mode(before or 0, request)
                if before not in (None, self._modes[key]):
                    self._strengthened.append((len(transaction.locked_keys), key))

    def _withdraw(self, transaction: LockOwner) -> None:
        """Give up the open request, including any locks that the manager has granted for it meanwhile."""
        if self._open is not None:
            self._link.forget(self._open)
            self._close_request(transaction)
            self._send_release(len(transaction.locked_keys))

    # ── leases ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_leases(self) -> bool:
        """Check whether the node has any lease from this transaction's lock manager."""
        return bool(self._leases.snapshots)

    def confirm_by_lease(self, transaction: LockOwner) -> bool:
        """Do what `confirm` does if that needs no message. Otherwise return False, and keep the pending requests."""
        if self.ask_node is not None:
            return True
        pending = self._pending
        if len(pending) > REQUESTS_MAX or not self._grant_by_lease(transaction, self._needed(transaction, pending)[1]):
            return False
        pending.clear()
        return True

    def _grant_by_lease(self, transaction: LockOwner, requests: list[Request]) -> bool:
        """Grant all the requests without a message, or return False if the manager must decide."""
        leases = self._leases
        if not leases.allow(self, requests, self._frontier.snapshot):
            return False
        taken = [each for each in requests if not each[1] & PROBE and each[1] & STRENGTH_MASK != LOOK]
        if not leases.claim(self, requests, taken, self._frontier.snapshot):
            return False
        if taken:
            if self._unreported is not None and len(self._unreported.requests) + len(taken) > REQUESTS_MAX:
                self.report()
            if self._unreported is None:
                self._unreported = self._message(transaction, taken, is_report=True)
                leases.users[self] = leases.unreported[self] = None
            else:
                self._unreported.txid = transaction.txid
                self._unreported.requests += taken
            self._record(transaction, taken)
        return True

    def may_conflict(self, keys: Set[bytes], strong_keys: Set[bytes]) -> bool:
        """Check whether a lock or the open request may conflict with locks on `keys`, which are KEY SHARE locks
        except for `strong_keys`.
        """
        return not (
            self.held.keys().isdisjoint(keys)
            and self.shares.keys().isdisjoint(strong_keys)
            and self._asked_strong.isdisjoint(keys)
            and self._asked.isdisjoint(strong_keys)
        )

    def report(self) -> None:
        """Tell the manager of the locks that a lease has granted."""
        if self._unreported is not None:
            self._is_known = True
            self._link.send(TAKE, self._unreported)
            self._forget_unreported()

    def _report_for(self, requests: list[Request]) -> None:
        """Report what the manager must know before it gets these requests."""
        self._is_known = True
        self.report()
        self._leases.report_for(requests)

    def _forget_unreported(self) -> None:
        self._unreported = None
        self._leases.unreported.pop(self, None)

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, busy: LockConflict, transaction: LockOwner, wake: Callable[[], object]) -> Waiter:
        """Queue for a lock at the manager. `wake` is called once the waiter `is_granted` or `is_deadlocked`."""
        waiter = Waiter(busy, transaction, wake)
        self._pending.clear()

        def done(count: int) -> None:
            waiter.is_granted, waiter.is_deadlocked = bool(count), not count
            wake()

        self._node_locks.waits_count += 1
        self._request(transaction, [(busy.key, busy.strength | QUEUES)], done)
        return waiter

    def cancel_wait(self, waiter: Waiter) -> None:
        """Leave the queue at the manager."""
        self._withdraw(waiter.transaction)

    # ── releasing ──────────────────────────────────────────────────────────────────────────────────────────────────

    def release(self, transaction: LockOwner, start: int = 0) -> None:
        """Release the transaction's locks, except for the first `start`, and discard its pending requests."""
        self._withdraw(transaction)
        self._pending.clear()
        self._locked.clear()
        released = transaction.locked_keys[start:]
        super().release(transaction, start)
        for key in released:
            if key not in self.held:
                self._modes.pop(key, None)
        if not start:
            self._leases.users.pop(self, None)
        if released and not self._has_ended:
            self._has_ended = transaction in self.ended  # the manager releases many locks in steps of its own
            snapshot = self._frontier.snapshot if transaction.proposed else 0
            self._send_release(0 if self._has_ended else start, snapshot)

    def _send_release(self, kept_count: int, snapshot: int = 0, weakened: Iterable[Request] = ()) -> None:
        if kept_count:
            self.report()
        else:
            self._forget_unreported()
        if self._is_known:
            self._link.send(RELEASE, Release(self._owner, kept_count, snapshot, list(weakened)))
        if self.claimed and not kept_count and (claims := self._leases.claims):
            words, self.claimed = self.claimed, set()
            if self._is_known:  # Otherwise the manager could get the next holder's report before this release.
                self._link.request(REPORTED, Reported([]), lambda _: claims.release(words, self._frontier.snapshot))
            else:
                claims.release(words, self._frontier.snapshot)

    def grant_after_downgrade(self, transaction: LockOwner) -> None:
        """Tell the manager of the locks that the transaction holds at a lower strength after ROLLBACK TO."""
        count, modes, changes = len(transaction.locked_keys), self._modes, self._strengthened
        changed: dict[LockKey, None] = {}
        while changes and changes[-1][0] >= count:
            changed[changes.pop()[1]] = None
        weakened: list[Request] = []
        for key in changed:
            if isinstance(key, bytes) and (before := modes.get(key)) is not None:
                strength = min(max(strength_of(transaction, key), NO_KEY_UPDATE), before & STRENGTH_MASK)
                modes[key] = strength | (WRITTEN if key in transaction.writes else 0)
                changes.append((count, key))  # an earlier savepoint may weaken it further
                if modes[key] != before:
                    weakened.append((key, modes[key]))
        for start in range(0, len(weakened), REQUESTS_MAX):
            self._send_release(count, 0, weakened[start : start + REQUESTS_MAX])

    def drop(self, key: LockKey, transaction: LockOwner) -> None:
        """Release the exclusive lock on one key."""
        if self._modes.pop(key, None) is not None:
            super().drop(key, transaction)
            self._send_release(len(transaction.locked_keys), 0, [(key, LOOK)])


def try_request(table: LockTable, key: LockKey, owner: LockOwner, request: int) -> bool:
    """Make a request with flags in a table of this node, without waiting. Return False if it is refused."""
    strength = request & STRENGTH_MASK
    if request & AWAITED:
        return not table.is_awaited(owner)
    if not request & PROBE:
        return table.take(key, owner, strength)
    table.probe(key, owner, strength)
    return not any(not request & WRITTEN or key in holder.writes for holder in table.blockers(key, owner, strength))


def merged_mode(mode: int, request: int) -> int:
    """Return the strength and WRITTEN flag of an exclusive lock after a further request for its key was granted."""
    written = mode if request & QUEUES else request  # a waiting statement has been undone
    return max(mode & STRENGTH_MASK, request & STRENGTH_MASK) | written & WRITTEN


def is_private(key: LockKey) -> bool:
    """Check whether the key belongs to a temporary object, whose identifiers other nodes use too."""
    return key >= TEMPORARY_KEYS if isinstance(key, bytes) else is_temporary(key)


def _append_and_wake(counts: list[int], wake: Callable[[], object], count: int) -> None:
    counts.append(count)
    wake()


def _conflict(refused: list[Request]) -> LockConflict:
    key, request = refused[0]
    conflict = LockConflict(key, request & STRENGTH_MASK)
    if len(refused) > FEW_REQUESTS:
        conflict.then = [each for each in refused[1:] if each[1] <= STRENGTH_MASK]
    return conflict
