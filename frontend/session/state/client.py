"""The components of one session, as passed to commands, COPY, cursors, DDL and EXPLAIN.

    settings ── block ── context          parameters; transaction, snapshot and schema; role, time and database
    limits ── tasks                       timeouts, memory limits and time slices
    lock_wait ── throttle ── runner       lock waits; the role's budget; statement execution, retries and commits
    statements ── portals ── replies      prepared statements, portals and cursors, responses
    slots                                 replication slot operations
    inbox, locks                          LISTEN channels; advisory locks

Each component depends only on those listed before it. `Client` only wires them together; the protocol messages are
handled in `frontend.session.protocol.handlers`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, cast

from frontend.access.memberships import LoggedIn
from frontend.offload.tasks import TaskRunner
from frontend.session.state.advisory_locks import SessionLocks
from frontend.session.state.clock import postgres_now
from frontend.session.state.context import SessionContext
from frontend.session.state.limits import Limits
from frontend.session.state.listen import SessionInbox
from frontend.session.state.lock_wait import LockWait
from frontend.session.state.portals import Portals
from frontend.session.state.prepared import Statements
from frontend.session.state.replies import Replies, Timer
from frontend.session.state.retry import StatementRetry
from frontend.session.state.runner import Runner
from frontend.session.state.sequence_functions import TimedReservations
from frontend.session.state.slots import SessionSlots
from frontend.session.state.throttle import Throttle
from frontend.session.state.transaction_block import TransactionBlock
from frontend.settings.settings import Settings
from frontend.sql.executor.temporary_files import TemporaryFiles
from frontend.transaction.meter import Meter
from frontend.transaction.region_waits import RegionWaits

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.copy_input import CopyInput
    from frontend.session.state.walsender import WalSender
    from frontend.wire.session_contract import Connection


class Client:
    """The components of one session: settings, transaction state, prepared statements, portals, locks and replies.

    Attributes:
        services: State shared with the node's other sessions. `view` and `workers` are shortcuts into it.
        copy_input: Buffered input of the COPY FROM STDIN in progress, or None.
        sender: The WAL sender while the session streams logical replication, or None.
        timer: Measures statement durations; None if they are neither logged nor tracked.
        current_sql: Text of the current or most recent statement.
        invalid_sql_hash: The hash of the last text that failed with an error of class 42, such as a syntax error.
        started_us: When the session began, in microseconds since 2000-01-01 UTC.
        statement_began: The perf_counter() time at which the current or most recent statement began.
        missed_nodes: The start time of the last statement that was warned about other nodes, and their names.
    """

    __slots__ = (
        "__weakref__", "block", "connection", "context", "copy_input", "current_sql", "services", "inbox",
        "invalid_sql_hash", "limits", "lock_wait", "locks", "meter", "missed_nodes", "portals", "replies", "runner",
        "sender", "settings", "slots", "started_us", "statement_began", "statements", "tasks", "throttle", "timer",
        "view", "workers",
    )  # fmt: skip

    tasks_class = TaskRunner
    lock_wait_class = LockWait

    def __init__(self, connection: Connection, services: Services, login: LoggedIn) -> None:
        self.connection = connection
        self.services = services
        self.view = services.view
        self.workers = services.workers
        self.settings = Settings()
        self.meter = Meter()
        if services.backend.is_multi_region():
            self.meter.region_waits = RegionWaits(services.region_wait_seconds, lambda: connection.batches)
        self.tasks = self.tasks_class(connection, self.meter)
        self.block = TransactionBlock(self, services, self.settings, self.meter, login.database)
        waits = self.meter.region_waits
        sequences = services.sequences.session(self.tasks if waits is None else TimedReservations(self.tasks, waits))
        self.context = SessionContext(
            connection, services, self.settings, self.block, sequences, login.role, self.tasks.hold_back
        )
        # The statement's timestamp is taken when it is first needed, which must not be after a wait.
        self.tasks.before_pause = partial(getattr, self.context, "statement_timestamp")
        require_room = services.options.overflow.require_room if services.options.overflow is not None else None
        files = TemporaryFiles(services.options.temporary_directory, self.block.counts, require_room)
        self.limits = Limits(self.settings, self.block, self.tasks, connection, files)
        self.replies = Replies(connection, self.settings, self.context)
        self.lock_wait = self.lock_wait_class(self.settings, self.context)
        retry = StatementRetry(services.row_locks, self.lock_wait, self.block, self.tasks, connection)
        self.context.sequences.lock = partial(self.context.sequence_functions.lock_for_use, self.tasks, retry.wait)
        self.context.sequences.marks = self.context.sequence_functions
        self.throttle = Throttle(services, self.context, partial(clients_of, services))
        self.runner = Runner(self, self.block, self.context, self.limits, retry, self.throttle)
        registry = services.transactions  # A process that has just started may not have polled yet.
        is_tracked = registry.tracked_since(login.database, self.view.snapshot) > 0
        self.runner.set_tracking(is_tracked or login.database in registry.tracking_polls)
        self.statements = Statements(services, self.block, self.context)
        self.portals = Portals(self.block, self.runner)
        self.portals.of_others = self._portals_of_others
        self.inbox = SessionInbox(services.notifications, login.database, connection, self.block)
        self.slots = SessionSlots(services, connection, self.context, self.tasks)
        self.locks = SessionLocks(services, self.slots, retry, self.block)
        self.sender: WalSender | None = None
        self.copy_input: CopyInput | None = None
        self.timer: Timer | None = None
        self.current_sql = ""
        self.invalid_sql_hash: int | None = None
        self.missed_nodes: tuple[int, frozenset[str]] = 0, frozenset()
        self.started_us, self.statement_began = postgres_now(), perf_counter()

    @property
    def login(self) -> LoggedIn:
        """Return the OIDs of the login role and the database."""
        return LoggedIn(self.context.login_role_oid, self.block.newest.catalog.database_oid)

    @property
    def session(self) -> Client:
        """Return this object. Offloading reads `self.session` from a stack frame to find a statement's session."""
        return self

    def transaction_ended(self, committed: bool) -> None:
        """Clean up session state at the end of every transaction. Hot path."""
        if self.portals.by_name:
            self.portals.transaction_ended(committed)
        if self.context.undone_oids and not (self.portals.by_name or self.context.routines.depth):
            self.context.undone_oids.clear()
        self.context.transaction_us = 0  # the next statement sets a new timestamp
        if self.block.temporary is not None:
            self.context.sequences.forget_dropped(self.block.newest_catalog)
        if self.limits.watches_ends:
            self.limits.watch()

    def _portals_of_others(self) -> Iterator[Portals]:
        return (client.portals for client in clients_of(self.services) if client is not self)


def clients_of(services: Services) -> set[Client]:
    """Return all sessions of this node."""
    return cast("set[Client]", services.sessions.open)
