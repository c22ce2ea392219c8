"""Delays the statements of a role that has exceeded its budget (`boreal.dpu_per_minute`).

A statement waits before it starts, when it holds neither a forked worker nor locks of its own. Its transaction may hold
locks from earlier statements. If a session of another role may be waiting for one of those, the statement does not
wait, and adds to the role's debt. Transaction control and SET never call `Throttle.wait`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Protocol

from frontend.locks.token_table import RemoteOwner

if TYPE_CHECKING:
    from frontend.offload.tasks import Signal
    from frontend.services.node_state import Services
    from frontend.session.state.advisory_locks import SessionLocks
    from frontend.session.state.context import SessionContext
    from frontend.session.state.lock_wait import LockWait

CHECK_SECONDS = 0.1
"""The longest sleep before a delayed statement checks again for lock waiters and for a changed budget."""


class Peer(Protocol):
    """A session of the same node."""

    context: SessionContext
    lock_wait: LockWait
    locks: SessionLocks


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

    def wait(self) -> Generator[Signal]:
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
        context, row_locks = self._context, self._services.row_locks
        peers = list(self._peers()) if row_locks.queues else []
        owners = [peer.locks for peer in peers if peer.context is context] + [context.block.transaction]
        if not any(owner is not None and row_locks.is_awaited(owner) for owner in owners):
            return False
        if any(isinstance(each.transaction, RemoteOwner) for queue in row_locks.queues.values() for each in queue):
            return True  # the roles of other nodes' sessions are not known here
        return any(peer.lock_wait.kind and peer.context.login_role_oid != context.login_role_oid for peer in peers)
