"""A session's advisory locks: how many times it holds each lock, and until when.

    pg_advisory_lock        session level       released by pg_advisory_unlock or at the end of the session
    pg_advisory_xact_lock   transaction level   released at transaction end or by ROLLBACK TO an earlier savepoint

A retried statement starts with the lock counts that its first attempt started with. A lock that an earlier attempt
actually released stays released, because another session may hold it by now, but unlocking it again reports success. A
lock that an earlier attempt acquired is no longer counted, but stays reserved until the statement ends, because the
next attempt will probably acquire it again.

A lock can be held at both levels, and is released when both counts reach zero. The session, not its transaction, owns
it in the node's lock table (`frontend.locks.table`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, cast

from frontend.errors import SqlError
from frontend.evaluation.system_information import AdvisoryKey, Steps
from frontend.locks.modes import EXCLUSIVE, SHARE
from frontend.locks.table import FIRST_ADVISORY_KEY, LockConflict, LockedKeys, RemoteRequests, Waiter
from frontend.transaction.commit_errors import refusal
from frontend.transaction.lock_requests import confirm_locks
from frontend.transaction.region_waits import LOCK

if TYPE_CHECKING:
    from frontend.locks.takeovers import Holding, Takeovers
    from frontend.services.node_state import Services
    from frontend.session.state.retry import StatementRetry
    from frontend.session.state.slots import SessionSlots
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.stream.slots import Done

LOCKS_MAX = 10_000
"""Maximum number of advisory locks per session."""

_Name = tuple[AdvisoryKey, bool]
"""The lock key, and whether the lock is shared."""


class _Held:
    """An advisory lock that the session holds.

    Attributes:
        key, mode: Those in the lock table.
        holding: Its record for takeovers by other nodes, or None on a single process.
        session_count, transaction_count: Number of acquisitions at each level that have not been released.
    """

    __slots__ = ("holding", "key", "mode", "name", "session_count", "transaction_count")

    def __init__(self, name: _Name, key: int, mode: int) -> None:
        self.name = name
        self.key = key
        self.mode = mode
        self.holding: Holding | None = None
        self.session_count = 0
        self.transaction_count = 0


class SessionLocks:
    """The advisory locks of one session. It is their `frontend.locks.table.LockOwner`."""

    survives_errors, txid = True, 0
    writes: Mapping[bytes, tuple[bytes, int]] = {}
    locks: Mapping[bytes, int] = {}

    def __init__(
        self, services: Services, session: SessionSlots, retry: StatementRetry, block: TransactionBlock
    ) -> None:
        self.locked_keys: LockedKeys = []
        self.waiter: Waiter | None = None
        self.remote_requests: RemoteRequests | None = None
        self._table = services.row_locks
        self._takeovers = services.takeovers
        self._session = session
        self._retry = retry
        self._block = block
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

    def timed_for_regions(self, wake: Callable[[], object]) -> Callable[[], object]:
        """Begin a wait for another region, and return a function that ends it and calls `wake`."""
        waits = self._block.meter.region_waits
        return wake if waits is None else waits.timed(LOCK, wake)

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
            held = _Held(name, advisory_key(self._session.database, key), SHARE if is_shared else EXCLUSIVE)
            if not (yield from self._acquire(held, waits=waits)):
                return False
            self._held[name] = held
        if in_transaction:
            held.transaction_count += 1
            self._taken.append(held)
        else:
            self._remember(name)
            held.session_count += 1
        self._block.enlist_participants()
        return True

    def _acquire(self, held: _Held, *, waits: bool) -> Steps[bool]:
        """Take a lock in the lock table, and return whether it was granted."""
        lock_count = len(self.locked_keys)
        try:
            if not self._table.take_nowait(held.key, self, held.mode):
                if not waits:
                    return False
                yield from self._wait(held)
            if self._takeovers is not None:
                held.holding = self._takeovers.add(held.key, held.mode, self._schedule_termination)
                if self._takeovers.is_needed():
                    take_over = partial(self._take_over, self._takeovers, held)
                    yield from self._session.wait_for_verdict(take_over, cause=LOCK)
        except BaseException:
            if len(self.locked_keys) > lock_count:  # The grant has come together with the interruption.
                self._release(held)
            raise
        return True

    def _wait(self, held: _Held) -> Steps[None]:
        try:
            yield from cast("Steps[None]", self._retry.wait(LockConflict(held.key, held.mode), self))
        except SqlError as error:
            if error.sqlstate == "40P01":
                mode = "ShareLock" if held.mode == SHARE else "ExclusiveLock"
                lock = ",".join(map(str, advisory_fields(held.key)))
                error.detail = f"Process {self._session.process_id} waits for {mode} on advisory lock [{lock}]."
            raise

    def _take_over(self, takeovers: Takeovers, held: _Held, done: Done) -> None:
        assert held.holding is not None
        takeovers.take_over(
            held.holding, held.key, held.mode, lambda verdict: done(verdict if verdict.committed else refusal(verdict))
        )

    # ── releasing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def unlock(self, key: AdvisoryKey, *, is_shared: bool) -> bool:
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
        self._drop_unused(held)
        return True

    def unlock_all(self) -> None:
        """Release all session-level acquisitions."""
        for name in {*self._held, *self._released}:
            self._remember(name)
        self._released.clear()
        for held in list(self._held.values()):
            held.session_count = 0
            self._drop_unused(held)

    def _release(self, held: _Held) -> None:
        if self._takeovers is not None and held.holding is not None:
            self._takeovers.remove(held.holding)
        self._table.release_advisory(held.key, self, held.mode)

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
            self._release(each)

    def _schedule_termination(self) -> None:
        self._session.connection.loop.call_soon(self._lost)

    def _lost(self) -> None:
        """Terminate the connection because its locks were lost and can be granted to other sessions."""
        self._session.connection.terminate(_locks_lost())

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
        """Release the transaction-level locks acquired since `mark`."""
        undone, self._taken[mark:] = self._taken[mark:], []
        for held in undone:
            held.transaction_count -= 1
            self._drop_unused(held)

    def _drop_unused(self, held: _Held) -> None:
        if not held.transaction_count and not held.session_count and self._held.get(held.name) is held:
            del self._held[held.name]
            self._release(held)

    def proposing(self) -> None:
        """Make the commit depend on the session's locks, so that it fails if one was lost.

        Raises:
            SqlError: 57P01 if that is known already, and the session is about to be terminated.
        """
        transaction = self._block.transaction
        assert transaction is not None
        holdings = [held.holding for held in self._held.values() if held.holding is not None]
        if any(each.is_lost for each in holdings):
            raise _locks_lost()
        transaction.dependencies.update({each.identifier: each.version for each in holdings})

    def ended(self, *, committed: bool) -> None:
        """Release the transaction-level locks, or all locks if the session has been closed."""
        if self._is_closed:
            self._end()
            return
        self.rollback_to(0)
        self.end_statement()
        if self._held and self._takeovers is not None:
            self._block.participants.are_enlisted = True  # the next commit depends on these locks too


def _locks_lost() -> SqlError:
    return SqlError(
        "57P01",
        "terminating connection because its advisory locks were lost",
        detail="This node was out of reach for too long, so its locks can be granted to other sessions.",
        severity="FATAL",
    )


def advisory_key(database: int, key: AdvisoryKey) -> int:
    """Return the key of an advisory lock in the lock table."""
    classid, objid, objsubid = key
    return FIRST_ADVISORY_KEY | database << 72 | classid << 40 | objid << 8 | objsubid


def advisory_fields(key: int) -> tuple[int, int, int, int]:
    """Return the database, classid, objid and objsubid that pg_locks shows for a result of `advisory_key`."""
    return key >> 72 & 0xFFFFFFFF, key >> 40 & 0xFFFFFFFF, key >> 8 & 0xFFFFFFFF, key & 0xFF
