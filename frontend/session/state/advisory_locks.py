"""A session's advisory locks: how many times it holds each lock, and until when.

    pg_advisory_lock        session level       released by pg_advisory_unlock or at the end of the session
    pg_advisory_xact_lock   transaction level   released at transaction end or by ROLLBACK TO an earlier savepoint

A retried statement starts with the lock counts that its first attempt started with. A lock that an earlier attempt
actually released stays released, because another session may hold it by now, but unlocking it again reports success. A
lock that an earlier attempt acquired is no longer counted, but stays reserved until the statement ends, because the
next attempt will probably acquire it again.

A lock can be held at both levels, and is released when both counts reach zero. The wait queues that sessions share are
in `frontend.services.locks.advisory_locks`.
"""

from __future__ import annotations

from functools import partial
from itertools import filterfalse
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.system_information import AdvisoryKey, LockRow, Steps
from frontend.offload.tasks import Wakeup
from frontend.services.locks.advisory_locks import AdvisoryLockRequest, LockKey
from frontend.transaction.lock_requests import confirm_locks

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.services.locks.advisory_locks import AdvisoryLocks, Done
    from frontend.services.node_state import Services
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.slots import SessionSlots
    from frontend.session.state.transaction_block import TransactionBlock
    from journal.event import Verdict

LOCKS_MAX = 10_000
"""Maximum number of advisory locks per session."""
POLL_SECONDS = 1.0
"""Interval at which a waiting session rechecks the queue if it has not been woken."""


_Name = tuple[AdvisoryKey, bool]
"""The lock key, and whether the lock is shared."""


class _Held:
    """An advisory lock that the session holds.

    Attributes:
        session_count, transaction_count: Number of acquisitions at each level that have not been released.
    """

    __slots__ = ("name", "session_count", "ticket", "transaction_count")

    def __init__(self, name: _Name, ticket: AdvisoryLockRequest) -> None:
        self.name = name
        self.ticket = ticket
        self.session_count = 0
        self.transaction_count = 0


class SessionLocks:
    """The advisory locks of one session."""

    def __init__(
        self,
        services: Services,
        session: SessionSlots,
        lock_wait: LockWait,
        block: TransactionBlock,
        tasks: TaskRunner,
    ) -> None:
        self._locks = services.locks
        self._row_locks = services.row_locks
        self._session = session
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._held: dict[_Name, _Held] = {}
        self._taken: list[_Held] = []  # transaction-level locks, in order of acquisition
        self._released: dict[_Name, int] = {}  # release counts from earlier attempts of the current statement
        self._kept: set[_Held] = set()  # acquired by earlier attempts; reserved until the statement ends
        self._is_closed = False
        block.participants.members.append(self)

    @property
    def has_any(self) -> bool:
        """Check whether the session holds an advisory lock."""
        return bool(self._held)

    # ── acquiring ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, key: AdvisoryKey, *, is_shared: bool, in_transaction: bool, waits: bool) -> Steps[bool]:
        """Acquire an advisory lock. Return False if `waits` is false and the lock is not available.

        Raises:
            SqlError: 40P01 on deadlock; 55P03 after lock_timeout; 53200 if the session already holds `LOCKS_MAX` locks.
            LockConflict: The statement must first wait for a row lock that it has requested from another node.
        """
        name = key, is_shared
        held = self._held.get(name)
        if held is None:
            if len(self._held) >= LOCKS_MAX:
                raise SqlError("53200", "out of shared memory", hint=f"A session can have {LOCKS_MAX} advisory locks.")
            if self._block.transaction is not None:
                confirm_locks(self._block.transaction)  # taking the locks out of order could cause a deadlock
            ticket = self._locks.ticket(
                LockKey(self._session.database, *key), self._session.process_id, is_shared=is_shared
            )
            if not (yield from self._enter(ticket, waits=waits)):
                return False
            held = self._held[name] = _Held(name, ticket)
        if in_transaction:
            held.transaction_count += 1
            self._taken.append(held)
        else:
            self._remember(name)
            held.session_count += 1
        self._block.enlist_participants()
        return True

    def _enter(self, ticket: AdvisoryLockRequest, *, waits: bool) -> Steps[bool]:
        """Add the ticket to the lock's queue, and return whether the lock was granted."""
        locks = self._locks
        if not waits and locks.would_wait(ticket):
            yield from self._session.wait_for_verdict(partial(locks.learn_releases, ticket))
            if locks.would_wait(ticket):
                return False
        ticket.on_lost = partial(self._session.connection.loop.call_soon, self._lost)
        leave = partial(locks.leave, ticket, _ignore)
        yield from self._session.wait_for_verdict(partial(locks.enter, ticket), leave)
        try:
            if waits:
                self._check_deadlock(ticket)
            elif locks.would_wait(ticket):  # another session got into the queue first
                leave()
                return False
            yield from self._wait_until_granted(ticket)
        except BaseException:
            leave()
            raise
        return True

    def _wait_until_granted(self, ticket: AdvisoryLockRequest) -> Steps[None]:
        """Wait until no conflicting ticket precedes `ticket` in the queue."""
        locks = self._locks
        if not locks.queues().blockers(ticket):
            return
        lock_wait = self._lock_wait
        wakeup, is_granted = Wakeup(self._tasks), False
        ticket.on_granted = partial(self._session.connection.loop.call_soon, wakeup)
        self._row_locks.waits_count += 1
        lock_wait.begin("advisory" if ticket.key.objsubid else "relation")
        try:
            while locks.queues().blockers(ticket):
                yield from wakeup.sleep(min(lock_wait.pause(), POLL_SECONDS))
            is_granted = True
        finally:
            lock_wait.end(is_granted=is_granted)

    def _check_deadlock(self, ticket: AdvisoryLockRequest) -> None:
        """Raise 40P01 if waiting for `ticket` would close a cycle of advisory lock waits."""
        queues = self._locks.queues()
        if not self._held or not queues.blockers(ticket):
            return
        circle = queues.deadlock_cycle(ticket)
        if circle:
            following = [*circle[1:], ticket]
            detail = [
                f"Process {each.process_id} waits for {_mode(each)} on advisory lock [{','.join(map(str, each.key))}]; "
                f"blocked by process {other.process_id}."
                for each, other in zip(circle, following, strict=True)
            ]
            self._row_locks.deadlocks[self._session.database] += 1
            raise SqlError("40P01", "deadlock detected", detail="\n".join(detail))

    # ── releasing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def unlock(self, key: AdvisoryKey, *, is_shared: bool) -> Steps[bool]:
        """Release one session-level acquisition of a lock. Return False if the session has none."""
        name = key, is_shared
        held = self._held.get(name)
        if held is None or not held.session_count:
            if not self._released.get(name):
                return False
            self._remember(name)
            self._released[name] -= 1
            return True
        self._remember(name)
        held.session_count -= 1
        if not held.transaction_count and not held.session_count:
            yield from self._leave([held])
        return True

    def unlock_all(self) -> Steps[None]:
        """Release all session-level acquisitions."""
        for name in {*self._held, *self._released}:
            self._remember(name)
        self._released.clear()
        for held in self._held.values():
            held.session_count = 0
        yield from self._leave([held for held in self._held.values() if not held.transaction_count])

    def _leave(self, several: list[_Held]) -> Steps[None]:
        """Remove the locks from their queues, and wait until the release is visible to other sessions."""
        if not several:
            return
        left = len(several)

        def one_left(done: Done, result: SqlError | Verdict) -> None:
            nonlocal left
            left -= 1
            if not left:
                done(result)

        def begin(done: Done) -> None:
            for held in several:
                del self._held[held.name]
                self._locks.leave(held.ticket, partial(one_left, done))

        yield from self._session.wait_for_verdict(begin)

    def close(self) -> None:
        """Release all of the session's advisory locks, because its connection has closed.

        If the session has sent a COMMIT to the journal and the outcome is not known yet, the locks are released only
        when that transaction ends. Otherwise the next holder of a lock could miss the writes that the lock protected.
        """
        self._is_closed = True
        transaction = self._block.transaction
        if transaction is None or not transaction.proposed:
            self._end()
        else:
            self._block.participants.are_enlisted = True

    def _end(self) -> None:
        held, self._held, self._taken = self._held, {}, []
        for each in held.values():
            self._locks.leave(each.ticket, _ignore)

    def _lost(self) -> None:
        """Terminate the connection because its locks were lost and can be granted to other sessions."""
        self._session.connection.terminate(
            SqlError(
                "57P01",
                "terminating connection because its advisory locks were lost",
                detail=(
                    "This node lost contact with a quorum of the cluster for too long, so its locks can be granted to "
                    "other sessions."
                ),
                severity="FATAL",
            )
        )

    # ── statement retries ─────────────────────────────────────────────────────────────────────────────────────────────

    def undo(self, mark: int) -> None:
        """Undo the transaction-level acquisitions after the first `mark`, but keep the locks reserved for the retry."""
        while len(self._taken) > mark:
            held = self._taken.pop()
            held.transaction_count -= 1
            self._kept.add(held)

    def end_statement(self) -> None:
        """Release the locks that only earlier attempts of the statement acquired."""
        self._released.clear()
        while self._kept:
            self._drop_unused(self._kept.pop())

    def _remember(self, name: _Name) -> None:
        """Register a restorer before the current statement changes the session-level count of a lock."""
        if name not in self._block.statement.restorers:
            held = self._held.get(name)
            counts = 0 if held is None else held.session_count, self._released.get(name, 0)
            self._block.statement.restorers[name] = partial(self._restore, name, held, *counts)

    def _restore(self, name: _Name, before: _Held | None, count: int, given_up_count: int) -> None:
        held = self._held.get(name)
        is_kept = held is before
        self._released[name] = given_up_count if is_kept else given_up_count + count
        if held is not None:
            held.session_count = count if is_kept else 0
            self._kept.add(held)

    # ── transactions (`frontend.session.state.participants.Participant`) ─────────────────────────────────────────

    def mark(self) -> int:
        """Return the number of transaction-level acquisitions so far, as a savepoint for `rollback_to` and `undo`."""
        return len(self._taken)

    def rollback_to(self, mark: int) -> None:
        """Release the transaction-level locks acquired since `mark`, without waiting for the journal."""
        undone, self._taken[mark:] = self._taken[mark:], []
        for held in undone:
            held.transaction_count -= 1
            self._drop_unused(held)

    def _drop_unused(self, held: _Held) -> None:
        if not held.transaction_count and not held.session_count and self._held.get(held.name) is held:
            del self._held[held.name]
            self._locks.leave(held.ticket, _ignore)

    def proposing(self) -> None:
        """Make the commit depend on the session's journaled locks, so that it fails if one was lost."""
        transaction = self._block.transaction
        assert transaction is not None
        tickets = [held.ticket for held in self._held.values()]
        transaction.depend(tuple([(ticket.number, ticket.version) for ticket in tickets if ticket.version]))

    def ended(self, *, committed: bool) -> None:
        """Release the transaction-level locks, or all locks if the session has been closed."""
        if self._is_closed:
            self._end()
            return
        self.rollback_to(0)
        self.end_statement()
        if any(held.ticket.version for held in self._held.values()):
            self._block.participants.are_enlisted = True  # the next commit depends on these locks too


def _mode(ticket: AdvisoryLockRequest) -> str:
    return "ShareLock" if ticket.is_shared else "ExclusiveLock"


def _ignore(result: SqlError | Verdict) -> None:
    """Discard the result of a lock release that the session does not wait for."""


def lock_rows(locks: AdvisoryLocks) -> list[LockRow]:
    """Return the pg_locks rows of all granted and awaited locks in the advisory lock queues."""
    queues = locks.queues()
    rows = []
    for ticket in filterfalse(locks.is_released, queues):
        is_granted = not queues.blockers(ticket)
        waits_since = None if is_granted else ticket.entered_us
        key = ticket.key
        if not key.objsubid:  # LOCK TABLE
            lock = "relation", key.database, None, None, None, ticket.process_id, "ShareUpdateExclusiveLock"
            rows.append(LockRow(*lock, is_granted, waits_since, relation=key.objid))
            continue
        rows.append(
            LockRow(
                "advisory",
                key.database,
                key.classid,
                key.objid,
                key.objsubid,
                ticket.process_id,
                _mode(ticket),
                is_granted,
                waits_since,
            )
        )
    return rows
