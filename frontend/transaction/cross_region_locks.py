"""The locks of a READ COMMITTED transaction in a cluster that serves SQL in several regions.

    request under a shared lease ──────────────────────────────────────────▶ the region's lock table
    any other request ── pending ── confirm ──▶ the cluster's lock manager ──▶ the region's lock table

The region's table has all locks of the region, so optimistic transactions and background jobs need no other. The
cluster's manager has those that no shared lease covers (`frontend.transaction.shared_leases`). It grants them first, so
the transactions of all regions wait in one queue, and a waiter holds nothing that the lock's holder may need.

Until its first such request, a transaction uses its region's table as if there were no other region. From then on it
`is_remote`: as with `RemoteLocks`, a statement only records its requests, and `confirm` has them granted in order.

**SKIP LOCKED** asks for each row. Far from the manager, nearer workers would take each next row of a queue before the
request arrives. After a refusal, the statement therefore skips the following rows too, asks for the first of them that
is free, and runs again with that lock. While that pays off, later statements on the table begin in this way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Set
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from frontend.transaction.lock_leases import Request, Scope, scope_of
from frontend.transaction.lock_modes import BLOCKS_WRITERS, ROW_EXCLUSIVE
from frontend.transaction.locks import (
    CLAUSE,
    KEY_SHARE,
    LOCKS_MAX,
    LOOK,
    NO_KEY_UPDATE,
    SKIPS,
    UPDATE,
    LockConflict,
    LockKey,
    LockOwner,
    LockTable,
    MustRetry,
    Waiter,
    strength_of,
)
from frontend.transaction.region_waits import LOCK
from frontend.transaction.remote_locks import (
    AWAITED,
    FEW_REQUESTS,
    LISTS_LOCKED,
    PROBE,
    QUEUES,
    REQUESTS_MAX,
    STRENGTH_MASK,
    WRITTEN,
    Answer,
    Release,
    Requester,
    Take,
    is_private,
    merged_mode,
    try_request,
)
from frontend.transaction.shared_leases import (
    HOLDS,
    RELEASE,
    TAKE,
    TAKE_ANY,
    Holds,
    Link,
    SharedLeases,
    TakeAny,
    row_scopes,
    shared_scope,
)
from journal.adjudication.adjudicator import LOCK_OF_STRENGTH
from journal.event import FIRST_TABLE, RELATION_BYTES
from storage.catalog.objects import Table
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from journal.channel import Kind

BATCH_REQUESTS = 5000
"""The number of requests that are confirmed in one round trip."""

CANDIDATES_MAX = 64
"""The number of rows among which SKIP LOCKED asks for a free one."""

CHOICES_MAX = 100
"""How often one statement may do that. One that calls routines does it once, because all their work is repeated."""


@dataclass(slots=True)
class _OpenRequest:
    """A message that awaits its answer, and the link and request number with which it was last sent."""

    kind: Kind[Any, Answer]
    message: Take
    done: Callable[[int], object]
    sent: tuple[Link, int] | None = None


class CrossRegionLocks(LockTable):
    """The lock table of one transaction. Its session must call `close` when the transaction has ended.

    Args:
        regional: The table that the transaction would have in a cluster of one region.
        owner: A number that no other transaction of this node has.
        current: Returns the transaction, or None if the session has forgotten it.
        never_shares: Whether every row lock recalls its table's lease, as a locking clause does.
        node_locks: The node's own lock table, which counts lock waits.

    Attributes:
        has_conflicted: Whether `note_conflict` has been called since the transaction began or restarted.
    """

    __slots__ = (
        "_candidates", "_choices_count", "_clause_keys", "_current", "_granted", "_is_known", "_leases", "_locked",
        "_never_shares", "_node_locks", "_only_granted", "_only_regional", "_open", "_owner", "_pending", "_recalls",
        "_refused", "_regional", "_reported", "_requester", "has_conflicted",
    )  # fmt: skip

    spans_regions = True

    def __init__(
        self,
        regional: LockTable,
        leases: SharedLeases,
        owner: int,
        requester: Requester,
        current: Callable[[], Transaction | None],
        node_locks: LockTable,
        *,
        never_shares: bool,
    ) -> None:
        self.held, self.shares, self.table_modes = regional.held, regional.shares, regional.table_modes
        self.queues, self.ended = regional.queues, regional.ended
        self.is_remote, self.is_partial = regional.is_remote or never_shares, True
        self.leased_rows = ()
        self.has_conflicted = False
        self._regional = regional
        self._leases = leases
        self._owner = owner
        self._requester = requester
        self._current = current
        self._node_locks = node_locks
        self._never_shares = never_shares
        self._is_known = False  # whether the manager has had a message about the transaction
        self._pending: dict[Request, None] = {}  # an ordered set
        self._granted: dict[LockKey, tuple[int, ...]] = {}  # the locks at the manager, as in `Holds`
        self._reported: set[LockKey] = set()  # those of them that may conflict with another region's
        self._clause_keys: set[LockKey] = set()  # the rows that a locking clause, or `never_shares`, has asked for
        self._recalls: set[Scope] = set()
        self._only_granted: list[LockKey] = []  # locks at the manager that the region's table may lack
        self._only_regional: list[LockKey] = []  # and the reverse
        self._open: _OpenRequest | None = None
        self._refused: LockKey | None = None  # the key for which `wait` must queue at the manager
        self._locked: set[LockKey] = set()  # rows that the running SKIP LOCKED need not ask for
        self._candidates: list[Request] | None = None  # rows that it has skipped without asking
        self._choices_count = 0
        leases.transactions[owner] = self

    @property
    def ask_node(self) -> Callable[[LockKey, int], bool] | None:
        """Return the forked worker's function of the region's table, which needs it to recall its own leases."""
        return self._regional.ask_node

    @ask_node.setter
    def ask_node(self, ask: Callable[[LockKey, int], bool] | None) -> None:
        self._regional.ask_node = ask

    @property
    def is_waiting_for_manager(self) -> bool:
        """Check whether a request awaits the answer of the cluster's lock manager."""
        return self._open is not None

    @property
    def _transaction(self) -> Transaction:
        transaction = self._current()
        assert transaction is not None
        return transaction

    def stop_sharing(self) -> None:
        """Apply `never_shares` to the rest of the transaction."""
        self._never_shares = True

    # ── requests of a running statement ────────────────────────────────────────────────────────────────────────────

    def take(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Try to acquire a lock in the region's table, or record a request for `confirm` and return True."""
        if not self.is_remote:
            if not self._needs_manager(key, strength):
                return self._regional.take(key, transaction, strength & STRENGTH_MASK)
            self._become_remote()
        self._pending[key, strength] = None
        return True

    def share(self, key: LockKey, transaction: LockOwner) -> None:
        """Acquire or request a writer's lock on a relation."""
        if not self.is_remote and self._leases.recalled and isinstance(key, int):
            table = self._transaction.database.catalog.objects.get(key)
            if isinstance(table, Table) and table.storage.to_bytes(RELATION_BYTES) in self._leases.recalled:
                self._become_remote()  # before the statement draws sequence values that a retry would waste
        self.require(key, transaction, KEY_SHARE)

    def probe(self, key: LockKey, transaction: LockOwner, strength: int, *, if_written: bool = False) -> None:
        """Prepare the region's table for a look, or record a check for `confirm`."""
        if not self.is_remote and not self._needs_manager(key, strength):
            self._regional.probe(key, transaction, strength, if_written=if_written)
        elif len(self._pending) < LOCKS_MAX:
            self.take(key, transaction, strength | PROBE | (WRITTEN if if_written else 0))

    def for_new_keys(self, keys: Iterable[bytes]) -> LockTable:
        """Return the region's table if it alone decides on these keys, otherwise this one."""
        may_need = self._leases.recalled or self._never_shares
        if not self.is_remote and may_need and any(self._needs_manager(key, UPDATE) for key in keys):
            self._become_remote()
        return self if self.is_remote else self._regional

    def take_nowait(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Try to acquire a lock now. Return False if another transaction's lock conflicts.

        Raises:
            LockConflict: An earlier request of the statement was refused, or the statement must run again.
        """
        if not self._needs_manager(key, strength):
            if self._pending and self.ask_node is None:
                self._confirm_pending()
            return self._regional.take_nowait(key, transaction, strength & STRENGTH_MASK)
        if self.ask_node is not None:
            return self.ask_node(key, strength)
        if strength & SKIPS and key in self._locked:
            return False
        self._become_remote()
        if self._transaction.results_sent:
            choices_max = 0  # A choice restarts the statement, and sent rows cannot be recalled.
        elif self._transaction.stays_in_node:
            choices_max = 1  # Each restart repeats all the work of its routines.
        else:
            choices_max = CHOICES_MAX
        may_choose = strength & SKIPS and self._leases.is_manager_distant and self._choices_count < choices_max
        if may_choose and key not in self._granted and scope_of(key) in self._leases.contended:
            self._candidates = self._candidates or []
        if strength & SKIPS and self._candidates is not None:
            self._candidates.append((key, strength))
            if len(self._candidates) >= CANDIDATES_MAX:
                self._take_candidate()
            return False
        self._confirm_pending()
        if not self._ask([(key, strength | (LISTS_LOCKED if strength & SKIPS else 0))]):
            if may_choose:
                self._locked.add(key)  # The answer lists only exclusive locks.
                self._candidates = []
            return False
        is_taken = False
        try:
            is_taken = self._regional.take_nowait(key, transaction, strength & STRENGTH_MASK)
        finally:
            if not is_taken:
                self._weaken([key])
        return is_taken

    def _take_candidate(self) -> None:
        """Lock the first free row that SKIP LOCKED has skipped without asking. If there is one, raise `MustRetry`."""
        candidates, self._candidates = self._candidates or [], None
        self._recall_for(candidates)
        count = self._await_answer(TAKE_ANY, [(key, request & STRENGTH_MASK) for key, request in candidates])
        self._locked.update([key for key, _ in candidates[:count]])
        self._leases.contended.discard(scope := scope_of(candidates[0][0]))
        if count < len(candidates) and self._locked and ENABLED.busy_queues:
            self._leases.contended.add(scope)
        if count < len(candidates):
            self._choices_count += 1
            self._only_granted.append(candidates[count][0])
            raise MustRetry

    def is_blocked(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Check whether the lock of another transaction, in any region, conflicts with a lock of this strength."""
        self._become_remote()
        return not self._ask([(key, strength | PROBE)]) or self._regional.is_blocked(key, transaction, strength)

    def is_awaited(self, transaction: LockOwner) -> bool:
        """Check whether another transaction waits for one of this transaction's locks."""
        if self._regional.is_awaited(transaction):
            return True
        if self._granted:
            self._become_remote()
        return bool(self._granted) and not self._await_answer(TAKE, [(0, PROBE | AWAITED)])

    def taken_since(self, start: int, transaction: LockOwner, batch_size: int) -> Iterator[list[Request]]:
        """Yield batches of a forked worker's locks, and then of its pending requests, which are removed."""
        yield from self._regional.taken_since(start, transaction, batch_size)
        pending, self._pending = list(self._pending), {}
        for place in range(0, len(pending), batch_size):
            yield pending[place : place + batch_size]

    def _needs_manager(self, key: LockKey, request: int) -> bool:
        if isinstance(key, int):
            is_explicit = request & STRENGTH_MASK > ROW_EXCLUSIVE
        else:
            is_explicit = self._never_shares or bool(request & CLAUSE)
        recalled = self._leases.recalled
        return (is_explicit or (bool(recalled) and shared_scope(key, request) in recalled)) and not is_private(key)

    def _become_remote(self) -> None:
        """Make the session confirm its statements' locks. Raise `MustRetry` if the running one could not."""
        self.is_remote = self._transaction.has_remote_locks = True
        if self.ask_node is None:
            self._require_task()

    def _require_task(self) -> None:
        if self._requester.tasks is None or not self._requester.tasks.is_running_here:
            raise MustRetry

    # ── confirming ─────────────────────────────────────────────────────────────────────────────────────────────────

    def confirm(self, transaction: LockOwner) -> None:
        """Suspend the session's task until the pending requests are granted.

        Raises:
            LockConflict: A request was refused. The later ones are discarded.
            SqlError: The statement was canceled or timed out.
        """
        if self.ask_node is not None:
            return
        if self._candidates:
            pending, self._pending = self._pending, {}  # They are void if the statement runs again.
            self._take_candidate()
            self._pending = pending
        self._candidates = None
        if all(self.has(key, transaction) for key in self._only_granted):
            self._only_granted.clear()
            self._locked.clear()
        self._confirm_pending()
        self._regional.confirm(transaction)

    def end_statement(self) -> None:
        """Release the rows that were locked for a SKIP LOCKED which has not used them."""
        self._weaken(self._only_granted)
        self._only_granted.clear()
        self._locked.clear()
        self._candidates, self._choices_count = None, 0

    @property
    def has_leases(self) -> bool:
        """Check whether a statement may be confirmed without any message."""
        return self._regional.has_leases and not self._never_shares

    def confirm_by_lease(self, transaction: LockOwner) -> bool:
        """Do what `confirm` does if that needs no message. Otherwise return False, and keep the pending requests."""
        if self.ask_node is not None:
            return True
        if any(self._needs_manager(*each) for each in self._pending):
            return False
        for key, request in self._pending:
            self._regional.take(key, transaction, request & ~CLAUSE)
        if is_confirmed := self._regional.confirm_by_lease(transaction):
            self._pending.clear()
        return is_confirmed

    def _confirm_pending(self) -> None:
        transaction, pending, self._pending = self._transaction, list(self._pending), {}
        held_count = len(transaction.locked_keys)
        for start in range(0, len(pending), BATCH_REQUESTS):
            if start:
                self._suspend(lambda done: asyncio.get_running_loop().call_soon(done, 0))
            try:
                self._confirm_batch(pending[start : start + BATCH_REQUESTS])
            except LockConflict as conflict:
                place = next((at for at in range(start, len(pending)) if pending[at][0] == conflict.key), start)
                if all(isinstance(key, int) and request == KEY_SHARE for key, request in pending[: place + 1]):
                    self._release_from(held_count)  # as in `Transaction.depend`, or DDL could deadlock
                rest = pending[place + 1 :] if len(pending) - place > FEW_REQUESTS else []
                conflict.then = [each for each in rest if not each[1] & PROBE]
                raise

    def _confirm_batch(self, requests: list[Request]) -> None:
        """Acquire locks in both tables, up to the first that either refuses, and raise `LockConflict` for that."""
        transaction = self._transaction
        while True:
            recalled = set(self._leases.recalled)
            count = self._ask(requests)
            held_count = len(transaction.locked_keys)
            try:
                self._take_in_region(requests[:count])
            except BaseException as error:
                awaited = error.key if isinstance(error, LockConflict) else None
                self._refused = None
                self._weaken([key for key, _ in requests[:count] if key != awaited])
                self._only_granted += [] if awaited is None else [awaited]
                raise
            missed = self._leases.recalled - recalled  # during the waits, so the report has lacked these locks
            if not missed or not any(
                shared_scope(key, request) in missed and not request & PROBE and not self._has_granted(key, request)
                for key, request in requests[:count]
            ):
                break
            self._release_from(held_count)
        if count < len(requests):
            raise LockConflict(requests[count][0], requests[count][1] & STRENGTH_MASK)

    def _take_in_region(self, requests: list[Request]) -> None:
        transaction, regional = self._transaction, self._regional
        for key, request in requests:
            if regional.is_remote:
                regional.take(key, transaction, request & ~CLAUSE)
            elif not try_request(regional, key, transaction, request):
                raise LockConflict(key, request & STRENGTH_MASK)
        if regional.is_remote and not regional.confirm_by_lease(transaction):
            self._require_task()
            regional.confirm(transaction)

    # ── messages to the manager ────────────────────────────────────────────────────────────────────────────────────

    def _ask(self, requests: list[Request]) -> int:
        """Have the manager grant the requests that need it. Return the number of requests before the first refusal."""
        has_recalled, writes = self._recall_for(requests), self._transaction.writes

        # Only the locks that the manager has not granted yet are asked for. For one that it has, it only needs to learn
        # that the key has been written since, which takes no answer.
        places, asked, written = [], [], []
        for place, (key, request) in enumerate(requests):
            if not self._needs_manager(key, request):
                continue
            if request & CLAUSE or self._never_shares:
                self._clause_keys.add(key)
            is_written = not request & PROBE and isinstance(key, bytes) and key in writes
            if not self._has_granted(key, request):
                places.append(place)
                asked.append((key, request & ~(CLAUSE | SKIPS) | (WRITTEN if is_written else 0)))
            elif is_written and not self._granted[key][0] & WRITTEN:
                self._granted[key] = (self._granted[key][0] | WRITTEN,)
                written.append(key)
        if written:
            self._send_holds(written)

        # A new recall needs an answer even without a request, because the other regions must first hand in their locks.
        # The manager counts within `asked`, and `places` translates that back.
        count = self._await_answer(TAKE, asked) if asked or has_recalled else 0
        self._refused = asked[count][0] if count < len(asked) else None
        return places[count] if count < len(asked) else len(requests)

    def _has_granted(self, key: LockKey, request: int) -> bool:
        granted, strength = self._granted.get(key), request & STRENGTH_MASK
        if granted is None:
            return False
        if isinstance(key, int):
            return strength in granted or UPDATE in granted
        return (strength or NO_KEY_UPDATE) <= granted[0] & STRENGTH_MASK

    def _recall_for(self, requests: list[Request]) -> bool:
        """Recall the leases that could hide a conflict with an explicit lock. Return whether there are new ones."""
        scopes: set[Scope] = set()
        for key, request in requests:
            if isinstance(key, int):
                if request & STRENGTH_MASK in BLOCKS_WRITERS and not is_private(key):
                    scopes.add(key)
            elif (request & CLAUSE or self._never_shares) and not is_private(key):
                scopes |= row_scopes(key, request & STRENGTH_MASK)
        if scopes := scopes - self._recalls:
            self._recalls |= scopes
            self._send_holds([], scopes)
            self._leases.give_back(scopes)
        return bool(scopes)

    def _await_answer(self, kind: Kind[Any, Answer], requests: list[Request]) -> int:
        try:
            return self._suspend(partial(self._request, kind, requests))
        except BaseException:
            self._withdraw()
            self._weaken([key for key, _ in requests])  # The answer may have come together with the interruption.
            raise

    def _suspend(self, start: Callable[[Callable[[int], None]], object]) -> int:
        """Call `start` with a callback, and suspend the session's task until that is called. Return its argument."""
        self._require_task()
        tasks, results = self._requester.tasks, []
        assert tasks is not None

        def done(result: int) -> None:
            results.append(result)
            tasks.wake()

        start(done)
        while not results:
            tasks.wait_for_wake(1.0, keeps_barrier=True)
        return results[0]

    def _request(self, kind: Kind[Any, Answer], requests: list[Request], done: Callable[[int], object]) -> None:
        """Send requests, record the granted ones, and call `done` with `Answer.granted_count` from the event loop."""
        if (waits := self._transaction.meter.region_waits) is not None:
            done = waits.timed(LOCK, done)
        make = Take if kind is TAKE else partial(TakeAny, snapshot=self._transaction.snapshot)
        self._open = _OpenRequest(kind, make(*self._identity(), requests), done)
        self._leases.round_trips_count += self._leases.is_manager_distant
        self.request_again()

    def request_again(self) -> None:
        """Send the open request, if there is one, to the current manager."""
        if (request := self._open) is None:
            return

        def answered(answer: Answer | None) -> None:
            if answer is not None:  # Otherwise the link is lost, and the request goes to the next manager.
                self._leases.frontier.when_applied(answer.snapshot, partial(applied, answer))

        def applied(answer: Answer) -> None:
            if self._open is request and request.sent is sent:
                self._open, count, requests = None, answer.granted_count, request.message.requests
                self._record(requests[:count] if request.kind is TAKE else requests[count : count + 1])
                self._locked.update(answer.locked)
                request.done(count)

        if request.sent is not None:
            request.sent[0].forget(request.sent[1])
        link, self._is_known = self._leases.link, True
        sent = request.sent = link, link.request(request.kind, request.message, answered)

    def _record(self, granted: list[Request]) -> None:
        for key, request in granted:
            if request & PROBE or (strength := request & STRENGTH_MASK) == LOOK:
                continue
            if isinstance(key, int):
                self._granted[key] = (*self._granted.get(key, ()), strength)
            else:
                self._granted[key] = (merged_mode(self._granted.get(key, (0,))[0], request),)

    def _withdraw(self) -> None:
        """Give up the open request, including any locks that the manager has granted for it meanwhile."""
        if (request := self._open) is not None and request.sent is not None:
            self._open = None
            request.sent[0].forget(request.sent[1])
            self._send_holds([key for key, _ in request.message.requests], withdraws=True)

    def _send_holds(self, keys: list[LockKey], recalls: Iterable[Scope] = (), *, withdraws: bool = False) -> None:
        self._is_known = True
        for start in range(0, len(keys) or 1, REQUESTS_MAX):
            locks = [(key, self._granted.get(key, ())) for key in keys[start : start + REQUESTS_MAX]]
            self._leases.link.send(HOLDS, Holds(*self._identity(), locks, sorted(recalls, key=repr), withdraws))

    def _identity(self) -> tuple[int, int, int, int]:
        transaction = self._current()
        return self._owner, self._requester.process_id, self._requester.database, transaction.txid if transaction else 0

    # ── recalls ────────────────────────────────────────────────────────────────────────────────────────────────────

    def note_conflict(self, key: bytes) -> None:
        """Recall the leases under which another transaction has committed a change to `key`, if it is a table's."""
        self.has_conflicted = True
        if key >= FIRST_TABLE:
            self._leases.give_back(row_scopes(key, strength_of(self._transaction, key)))

    def prepare_restart(self) -> None:
        """Release the first lock that another region may hold too, and all later ones, which its holder may need.

        The earlier locks are kept, so that a job which the transaction has taken from a queue stays its own.
        """
        self.has_conflicted = False
        if (place := self._first_doubtful_lock()) is not None:
            self._transaction.release_locks(place)

    def _first_doubtful_lock(self) -> int | None:
        for place, key in enumerate(self._transaction.locked_keys[:LOCKS_MAX]):
            is_granted = key in self._granted and key not in self._reported
            if isinstance(key, bytes) and not is_granted and self._needs_manager(key, self._regional_mode(key)):
                return place
        return None

    def promised_locks(self) -> dict[bytes, int]:
        """Return the LockStrength of each row that the transaction uses, and has locked against all regions.

        No other transaction can have committed a conflicting change to these rows, unless the lock was lost.
        """
        transaction = self._transaction
        keys = [key for key in self._clause_keys | (self._granted.keys() - self._reported) if isinstance(key, bytes)]
        used = [key for key in keys if key in transaction.writes or key in transaction.locks]
        return {key: LOCK_OF_STRENGTH[self._regional_mode(key) & STRENGTH_MASK or NO_KEY_UPDATE] for key in used}

    def restart_releases(self, keys: Iterable[bytes]) -> bool:
        """Check whether `prepare_restart` would release the lock of a locking clause on one of these rows."""
        if (place := self._first_doubtful_lock()) is None:
            return False
        return not self._clause_keys.intersection(keys) <= set(self._transaction.locked_keys[:place])

    def report(self, scopes: Set[Scope]) -> None:
        """Tell the manager of the locks that were taken under these leases. COMMIT checks rows beyond `LOCKS_MAX`."""
        if (transaction := self._current()) is None:
            return
        reported: list[LockKey] = [
            oid
            for oid in sorted(each for each in scopes if isinstance(each, int))
            if transaction in self.shares.get(oid, ()) and not self._has_granted(oid, ROW_EXCLUSIVE)
        ]
        self._record([(oid, ROW_EXCLUSIVE) for oid in reported])
        for key in transaction.locked_keys[:LOCKS_MAX] if any(isinstance(each, bytes) for each in scopes) else ():
            if isinstance(key, bytes) and (mode := self._regional_mode(key)) and shared_scope(key, mode) in scopes:
                if key in transaction.writes or key in transaction.locks:
                    self._record([(key, mode)])
                    reported.append(key)
                else:  # A report may conflict. The statement asks for this lock when it uses it.
                    self._only_regional.append(key)
        if reported:
            self._reported.update(reported)
            self._send_holds(reported)

    def report_again(self) -> None:
        """Tell a new manager of all that the previous one knew."""
        if self._is_known:
            self._send_holds(list(self._granted), self._recalls)

    def _regional_mode(self, key: bytes) -> int:
        """Return the strength and WRITTEN flag of the transaction's row lock in its region, or 0."""
        transaction = self._transaction
        if self.held.get(key) is transaction:
            return strength_of(transaction, key) | (WRITTEN if key in transaction.writes else 0)
        return self.shares.get(key, {}).get(transaction, 0)

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, busy: LockConflict, transaction: LockOwner, wake: Callable[[], object]) -> Waiter:
        """Queue for a lock in the table that has refused it. The next `confirm` acquires it in the other."""
        self._pending.clear()
        self._candidates = None
        is_refused, self._refused = busy.key == self._refused, None
        if not is_refused and (
            busy.strength == LOOK
            or not self._needs_manager(busy.key, busy.strength)
            or self._has_granted(busy.key, busy.strength)
        ):
            self._only_regional = [*self._only_regional[-FEW_REQUESTS:], busy.key]
            return self._regional.wait(busy, transaction, wake)
        self.is_remote = self._transaction.has_remote_locks = True
        self._release_only_regional()
        waiter = Waiter(busy, transaction, wake)

        def done(count: int) -> None:
            waiter.is_granted, waiter.is_deadlocked = bool(count), not count
            if count and busy.strength != LOOK:
                self._pending[busy.key, busy.strength] = None
                self._only_granted.append(busy.key)
            wake()

        self._node_locks.waits_count += 1
        self._request(TAKE, [(busy.key, busy.strength | QUEUES)], done)
        return waiter

    def _release_only_regional(self) -> None:
        """Release the unused locks from before a recall. The manager may have granted them to another transaction."""
        transaction, keys, self._only_regional = self._transaction, self._only_regional, []
        for key in keys:
            if isinstance(key, bytes) and key not in self._granted and self._needs_manager(key, UPDATE):
                is_used = key in transaction.writes or key in transaction.locks
                if not is_used:
                    self._regional.drop(key, transaction)

    def cancel_wait(self, waiter: Waiter) -> None:
        """Leave the queue."""
        self._withdraw()
        self._regional.cancel_wait(waiter)

    # ── releasing ──────────────────────────────────────────────────────────────────────────────────────────────────

    def release(self, transaction: LockOwner, start: int = 0) -> None:
        """Release the transaction's locks, except for the first `start`, and discard its pending requests."""
        self._pending.clear()
        if self.ask_node is not None:
            self._regional.release(transaction, start)
        elif start and transaction not in self.ended:
            self._withdraw()
            self._release_from(start)
            self.end_statement()
        else:
            self._regional.release(transaction, start)
            self._release_at_manager()

    def _release_from(self, start: int) -> None:
        released = self._transaction.locked_keys[start:] if self._granted else []
        self._regional.release(self._transaction, start)
        self._weaken([~key // 16 if isinstance(key, int) and key < 0 else key for key in released])

    def _release_at_manager(self) -> None:
        if self._is_known:
            self._withdraw()
            self._is_known, self._granted, self._reported, self._recalls = False, {}, set(), set()
            self.end_statement()
            self._leases.link.send(RELEASE, Release(self._owner, 0, self._leases.frontier.snapshot))

    def _weaken(self, keys: Iterable[LockKey]) -> None:
        """Reduce the locks that the manager has granted on these keys to those that the region's table has."""
        changed = []
        for key in keys:
            if (before := self._granted.get(key)) is None:
                continue
            if isinstance(key, int):
                modes = self.modes_of(key, self._transaction)
                now = tuple([mode for mode in modes if self._has_granted(key, mode)])
            else:
                mode = self._regional_mode(key)
                now = (min(mode & STRENGTH_MASK, before[0] & STRENGTH_MASK) | mode & WRITTEN,) if mode else ()
            if now != before:
                changed.append(key)
                self._granted[key] = now
            if not now:
                del self._granted[key]
                self._reported.discard(key)
        if changed:
            self._send_holds(changed)

    def grant_after_downgrade(self, transaction: LockOwner) -> None:
        """Weaken locks after ROLLBACK TO. Many locks keep their strength at the manager, which saves a search."""
        self._regional.grant_after_downgrade(transaction)
        if len(self._granted) <= REQUESTS_MAX:
            self._weaken(list(self._granted))

    def drop(self, key: LockKey, transaction: LockOwner) -> None:
        """Release the exclusive lock on one key."""
        self._regional.drop(key, transaction)
        if self.ask_node is None:
            self._weaken([key])

    def close(self) -> None:
        """Release what the manager still has of the ended transaction."""
        self._release_at_manager()
        del self._leases.transactions[self._owner]
