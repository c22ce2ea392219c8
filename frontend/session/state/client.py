"""One client: the parts of its session, as commands, COPY, cursors, DDL and EXPLAIN are given them.

    settings ── block ── context          what holds now: parameters; transaction, snapshot and schema; who, when and where
    limits ── tasks                       how statements run: how long, in which slices
    lock_wait ── turns ── runner          when they have what others had locked, and in which way
    statements ── portals ── replies      what the client has named, what it reads, what it is told
    slots                                 what it does with replication slots
    inbox, locks                          what it listens to; its advisory locks

Each part knows only those before it. `Client` does nothing itself; what the messages of the protocol do is in `protocol/handlers.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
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
from frontend.session.state.retry import Turns
from frontend.session.state.runner import Runner
from frontend.session.state.slots import SessionSlots
from frontend.session.state.transaction_block import TransactionBlock
from frontend.settings.settings import Settings
from frontend.sql.executor.temporary_files import TemporaryFiles

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway
    from frontend.session.state.copy_input import CopyInput
    from frontend.session.state.walsender import Sender
    from frontend.wire.session_contract import Connection


class Client:
    """See the module's text.

    Attributes:
        gateway: what it shares with the node's other sessions; `view` and `copies` are the gateway's.
        copy_input: what COPY FROM STDIN has got, while one is under way.
        sender: what streams to it, while it is a replication connection that follows the journal.
        timer: tells how long statements take; None: nobody wants to know.
        current_sql: text of the statement that runs, or ran last.
        started_us, state_changed_us: µs since 2000.
    """

    def __init__(self, connection: Connection, gateway: Gateway, who: LoggedIn) -> None:
        self.connection = connection
        self.gateway = gateway
        self.view = gateway.view
        self.copies = gateway.copies
        self.settings = Settings()
        self.tasks = TaskRunner(connection)
        self.block = TransactionBlock(gateway, self.settings, who.database)
        self.context = SessionContext(
            connection, gateway, self.settings, self.block, gateway.sequences.session(self.tasks), who.role
        )
        files = TemporaryFiles(gateway.temporary_directory, self.block.counts)
        self.limits = Limits(self.settings, self.block, self.tasks, connection, files)
        self.replies = Replies(connection, self.settings, self.context)
        self.lock_wait = LockWait(self.settings, self.context)
        self.turns = Turns(gateway.claims, self.lock_wait, self.block, self.tasks, connection, self.context.notices)
        self.runner = Runner(self, self.block, self.context, self.limits, self.turns)
        self.statements = Statements(gateway, self.block, self.context)
        self.portals = Portals(self.block, self.runner)
        self.portals.of_others = self._portals_of_others
        self.block.context = self.context
        self.block.ended = self._transaction_ended
        self.block.oldest_cursor = lambda: self.portals.oldest_snapshot
        self.block.has_unstarted_plan = self.portals.has_unstarted_plan
        self.inbox = SessionInbox(gateway.notifications, who.database, connection, self.block)
        self.slots = SessionSlots(gateway, connection, self.context, self.tasks)
        self.locks = SessionLocks(gateway, self.slots, self.lock_wait, self.block, self.tasks)
        self.block.participants = (self.inbox, self.locks)
        self.sender: Sender | None = None
        self.copy_input: CopyInput | None = None
        self.timer: Timer | None = None
        self.current_sql = ""
        self.started_us = self.state_changed_us = postgres_now()

    @property
    def who(self) -> LoggedIn:
        """Who has logged in, and where."""
        return LoggedIn(self.context.login_role_oid, self.block.newest.catalog.database_oid)

    @property
    def session(self) -> Client:
        """Whose work it is (`frontend.evaluation.safepoints.BOUNDED`)."""
        return self

    def _transaction_ended(self, committed: bool) -> None:
        """The one end of every transaction. HOT."""
        if self.portals.by_name:
            self.portals.transaction_ended(committed)
        self.context.end_transaction()
        if self.block.temporary is not None:
            self.context.sequences.forget_dropped(self.block.newest_catalog)
        if self.limits.idle_ms:
            self.limits.watch()

    def _portals_of_others(self) -> Iterator[Portals]:
        return (client.portals for client in clients_of(self.gateway) if client is not self)


def clients_of(gateway: Gateway) -> set[Client]:
    """All of this node's."""
    return cast("set[Client]", gateway.sessions)
