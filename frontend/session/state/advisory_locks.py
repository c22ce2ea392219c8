"""A session's advisory locks: how often it has which, and until when.

    pg_advisory_lock        counts for the session      ──pg_advisory_unlock, the end of the session──▶ given up
    pg_advisory_xact_lock   counts for the transaction  ──its end, or ROLLBACK TO a savepoint before──▶ given up

A statement that runs again begins with the locks that it began with. One that it has really given up stays free, since others may have it by now; giving it back
succeeds once more. One that it has taken counts no more, but nobody else gets it before the statement ends: the next try will probably take it again.

Both may have the same lock; it is free when nothing counts any more. What others have to wait for is `frontend.gateway.advisory_locks`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.system_information import AdvisoryKey, LockRow, Steps
from frontend.gateway.advisory_locks import LockKey, Ticket

if TYPE_CHECKING:
    from frontend.gateway.advisory_locks import AdvisoryLocks, Done
    from frontend.gateway.node_state import Gateway
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.slots import SessionSlots
    from frontend.session.state.transaction_block import TransactionBlock
    from journal.event import Verdict

LOCKS_MAX = 10_000
"""Of one session."""
LOOK_SECONDS = 1.0
"""Who waits looks again so often, should nobody have called."""


_Name = tuple[AdvisoryKey, bool]
"""What is locked, and whether it is shared."""


class _Held:
    """A lock that the session has.

    Attributes:
        session_count, transaction_count: how often it was taken, and not given back.
    """

    __slots__ = ("name", "session_count", "ticket", "transaction_count")

    def __init__(self, name: _Name, ticket: Ticket) -> None:
        self.name = name
        self.ticket = ticket
        self.session_count = 0
        self.transaction_count = 0


class SessionLocks:
    """Of one session."""

    def __init__(
        self,
        gateway: Gateway,
        session: SessionSlots,
        lock_wait: LockWait,
        block: TransactionBlock,
        tasks: TaskRunner,
    ) -> None:
        self._locks = gateway.locks
        self._claims = gateway.claims
        self._session = session
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._held: dict[_Name, _Held] = {}
        self._taken: list[_Held] = []  # for this transaction, in order
        self._given_up: dict[_Name, int] = {}  # how often, by earlier tries of the running statement
        self._kept: set[_Held] = set()  # taken by those
        self._is_closed = False

    # ── taking ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, key: AdvisoryKey, *, is_shared: bool, in_transaction: bool, waits: bool) -> Steps[bool]:
        """Take a lock; False: it cannot be had without waiting. 40P01, 55P03."""
        name = key, is_shared
        held = self._held.get(name)
        if held is None:
            if len(self._held) >= LOCKS_MAX:
                raise SqlError("53200", "out of shared memory", hint=f"A session can have {LOCKS_MAX} advisory locks.")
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
        self._block.join()
        return True

    def _enter(self, ticket: Ticket, *, waits: bool) -> Steps[bool]:
        """Join the queue until the lock is had; whether it is."""
        locks = self._locks
        if not waits and locks.would_wait(ticket):
            return False
        ticket.on_lost = partial(self._session.connection.loop.call_soon, self._lost)
        leave = partial(locks.leave, ticket, _ignore)
        yield from self._session.decided(partial(locks.enter, ticket), leave)
        try:
            if waits:
                self._refuse_deadlock(ticket)
            elif locks.would_wait(ticket):  # somebody was faster
                leave()
                return False
            yield from self._await_turn(ticket)
        except BaseException:
            leave()
            raise
        return True

    def _await_turn(self, ticket: Ticket) -> Steps[None]:
        """Until no ticket before this one excludes it."""
        locks, tasks = self._locks, self._tasks
        if not locks.queues().before(ticket):
            return
        lock_wait = self._lock_wait
        is_waiting = is_granted = False

        def called() -> None:
            if is_waiting:
                tasks.wake()

        ticket.on_turn = partial(self._session.connection.loop.call_soon, called)
        self._claims.waits_count += 1
        lock_wait.begin("advisory" if ticket.key.objsubid else "relation")
        try:
            while locks.queues().before(ticket):
                pause_seconds = min(lock_wait.pause(), LOOK_SECONDS)
                is_waiting = True
                yield pause_seconds
                is_waiting = False
            is_granted = True
        finally:
            is_waiting = False
            lock_wait.end(is_granted=is_granted)

    def _refuse_deadlock(self, ticket: Ticket) -> None:
        """40P01 where others wait for this session before it can have the lock."""
        queues = self._locks.queues()
        if not self._held or not queues.before(ticket):
            return
        circle = queues.circle(ticket)
        if circle:
            following = [*circle[1:], ticket]
            detail = [
                f"Process {each.process_id} waits for {_mode(each)} on advisory lock [{','.join(map(str, each.key))}]; "
                f"blocked by process {other.process_id}."
                for each, other in zip(circle, following, strict=True)
            ]
            self._claims.deadlocks[self._session.database] += 1
            raise SqlError("40P01", "deadlock detected", detail="\n".join(detail))

    # ── giving back ────────────────────────────────────────────────────────────────────────────────────────────────

    def give_back(self, key: AdvisoryKey, *, is_shared: bool) -> Steps[bool]:
        """Once what was taken for the session; False: there is nothing."""
        name = key, is_shared
        held = self._held.get(name)
        if held is None or not held.session_count:
            if not self._given_up.get(name):
                return False
            self._remember(name)
            self._given_up[name] -= 1
            return True
        self._remember(name)
        held.session_count -= 1
        if not held.transaction_count and not held.session_count:
            yield from self._leave([held])
        return True

    def give_all_back(self) -> Steps[None]:
        """All that was taken for the session."""
        for name in {*self._held, *self._given_up}:
            self._remember(name)
        self._given_up.clear()
        for held in self._held.values():
            held.session_count = 0
        yield from self._leave([held for held in self._held.values() if not held.transaction_count])

    def _leave(self, several: list[_Held]) -> Steps[None]:
        """Give up locks, and wait until others know."""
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

        yield from self._session.decided(begin)

    def close(self) -> None:
        """The session has ended. What a COMMIT of it that is still to be decided was protected by stays until then."""
        self._is_closed = True
        transaction = self._block.transaction
        if transaction is None or not transaction.proposed:
            self._end()
        else:
            self._block.has_participants = True

    def _end(self) -> None:
        held, self._held, self._taken = self._held, {}, []
        for each in held.values():
            self._locks.leave(each.ticket, _ignore)

    def _lost(self) -> None:
        """Others may get what this session has had."""
        self._session.connection.terminate(
            SqlError(
                "57P01",
                "terminating connection because its advisory locks were lost",
                detail="No majority of the cluster has heard of this node for some time, so that others may get them.",
                severity="FATAL",
            )
        )

    # ── statements that run again ──────────────────────────────────────────────────────────────────────────────────

    def undo(self, mark: int) -> None:
        """See `Participant`."""
        while len(self._taken) > mark:
            held = self._taken.pop()
            held.transaction_count -= 1
            self._kept.add(held)

    def end_statement(self) -> None:
        """See `Participant`."""
        self._given_up.clear()
        while self._kept:
            self._drop_unused(self._kept.pop())

    def _remember(self, name: _Name) -> None:
        """The running statement is about to take or give back a lock of the session's."""
        if name not in self._block.restorers:
            held = self._held.get(name)
            counts = 0 if held is None else held.session_count, self._given_up.get(name, 0)
            self._block.restorers[name] = partial(self._restore, name, held, *counts)

    def _restore(self, name: _Name, before: _Held | None, count: int, given_up_count: int) -> None:
        held = self._held.get(name)
        is_kept = held is before
        self._given_up[name] = given_up_count if is_kept else given_up_count + count
        if held is not None:
            held.session_count = count if is_kept else 0
            self._kept.add(held)

    # ── transactions (`frontend.session.state.transaction_block.Participant`) ────────────────────────────────────────────────────────

    def mark(self) -> int:
        """See `Participant`."""
        return len(self._taken)

    def rollback_to(self, mark: int) -> None:
        """See `Participant`. Others hear of it a little later, where they have to."""
        undone, self._taken[mark:] = self._taken[mark:], []
        for held in undone:
            held.transaction_count -= 1
            self._drop_unused(held)

    def _drop_unused(self, held: _Held) -> None:
        if not held.transaction_count and not held.session_count and self._held.get(held.name) is held:
            del self._held[held.name]
            self._locks.leave(held.ticket, _ignore)

    def proposing(self) -> None:
        """See `Participant`. Whoever has lost a lock commits nothing that it was to protect."""
        transaction = self._block.transaction
        assert transaction is not None
        tickets = [held.ticket for held in self._held.values()]
        transaction.depend(tuple([(ticket.number, ticket.version) for ticket in tickets if ticket.version]))

    def ended(self, *, committed: bool) -> None:
        """See `Participant`."""
        if self._is_closed:
            self._end()
            return
        self.rollback_to(0)
        self.end_statement()
        if any(held.ticket.version for held in self._held.values()):
            self._block.has_participants = True  # in the next transaction, too


def _mode(ticket: Ticket) -> str:
    return "ShareLock" if ticket.is_shared else "ExclusiveLock"


def _ignore(result: SqlError | Verdict) -> None:
    """Nobody waits for it."""


def lock_rows(locks: AdvisoryLocks) -> list[LockRow]:
    """All that are had or waited for, as pg_locks shows them."""
    queues = locks.queues()
    rows = []
    for ticket in queues:
        is_granted = not queues.before(ticket)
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
