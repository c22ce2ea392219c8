"""Delays the statements of a role that has exceeded its budget (`boreal.dpu_per_minute`).

A statement waits before it starts, when it holds neither a forked worker nor locks of its own. Its transaction may hold
locks from earlier statements. If a session of another role may be waiting for one of those, the statement does not
wait, and adds to the role's debt. Transaction control and SET never call `Throttle.wait`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from frontend.offload.tasks import Signal
    from frontend.services.node_state import Services
    from frontend.session.state.context import SessionContext
    from frontend.session.state.lock_wait import LockWait

CHECK_SECONDS = 0.1
"""The longest sleep before a delayed statement checks again for lock waiters and for a changed budget."""


class Peer(Protocol):
    """A session of the same node."""

    context: SessionContext
    lock_wait: LockWait


class Throttle:
    """The budget check of one session.

    Attributes:
        is_waiting: Whether a statement is being delayed.
    """

    __slots__ = ("_context", "_services", "_meter", "_peers", "is_waiting")

    def __init__(self, services: Services, context: SessionContext, peers: Callable[[], Iterable[Peer]]) -> None:
        self._services = services
        self._context = context
        self._meter = context.block.meter
        self._peers = peers
        self.is_waiting = False

    def is_due(self) -> bool:
        """Check whether the role is in debt, so that a statement must start in a task, where it can wait."""
        return self._services.usage.delay_seconds(self._meter) > 0

    def wait(self) -> Generator[Signal, None, None]:
        """Wait until the role is within its budget. A cancel request or statement_timeout ends the wait."""
        if not self._meter.has_budget or self._services.workers.worker_side is not None:
            return
        try:
            while (seconds := self._services.usage.delay_seconds(self._meter)) and not self._delays_others():
                self.is_waiting = True
                yield min(seconds, CHECK_SECONDS)
        finally:
            self.is_waiting = False

    def _delays_others(self) -> bool:
        """Check whether a session waits for this one, and a session of another role or node waits for any lock.

        The second may be waiting behind the first. A role thus gains nothing by waiting for its own locks.
        """
        context, advisory = self._context, self._services.locks.queues()
        transaction, process_id = context.block.transaction, context.connection.startup.process_id
        held = {request.key for request in advisory if request.process_id == process_id}
        waiting = {request.process_id for request in advisory if request.key in held and advisory.blockers(request)}
        row_locks = transaction.lock_manager if transaction is not None else None
        is_awaited = transaction is not None and row_locks is not None and row_locks.is_awaited(transaction)
        if not (waiting or is_awaited):
            return False
        if (row_locks is not None and row_locks.is_remote and is_awaited) or any(
            owner.waiter is not None for owner in self._services.region_locks.owners()
        ):
            return True  # the roles of other nodes' sessions are not known here
        for peer in self._peers():
            if peer.context.login_role_oid == context.login_role_oid:
                waiting.discard(peer.context.connection.startup.process_id)
            elif peer.lock_wait.kind:
                return True
        return bool(waiting)
