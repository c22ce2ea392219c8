"""The session of a rewrite job, which has the roles and settings of the session that submitted it, but no client."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, cast

from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError
from frontend.session.commands import rewrite_jobs
from frontend.session.protocol.handlers import Session
from frontend.wire.session_contract import Connection, Startup

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.wire.cancellation import CancelRegistry
    from storage.mvcc.index_jobs import Job, Rewrite


class JobConnection:
    """The part of `Connection` that a DDL statement uses. It starts the statement, and implements `JobSession`."""

    idle = write_paused = False
    batches = stalled_bytes = 0
    fresh_until = 0.0

    def __init__(self, services: Services, registry: CancelRegistry, job: Job, rewrite: Rewrite) -> None:
        role, catalog = services.view.catalogs.find(rewrite.login_role), services.view.catalogs.of(job.database)
        if role is None or catalog is None:
            raise SqlError("42704", "the role or the database of the job was dropped")

        def restore(session: Session) -> None:
            session.settings.restore(*rewrite.settings)
            session.context.identity_changed()

        process_id, secret = registry.allocate()
        self.startup = Startup(role.name, catalog.database.name, process_id=process_id)
        self.loop = asyncio.get_running_loop()
        self.error: SqlError | None = None
        self._registry, self._is_closed = registry, False
        self.session = Session(cast(Connection, self), services, LoggedIn(role.oid, job.database), restore)
        self.session.current_sql = f"/* job {job.job_id} */ {rewrite.sql}"
        registry.register(process_id, secret, self)
        task = rewrite_jobs.run(self.session, job, rewrite.sql)
        self._start = self.loop.call_soon(self.session.tasks.start_suspended, task)

    def _discard(self, *_: object) -> None:
        """Ignore output and its options, because no client reads it."""

    send = flush = report = suspend = set_connection_option = set_client_encoding = set_sql_rewriter = _discard

    def resume(self, error: SqlError | None = None) -> None:
        """Record the outcome of the statement, and end the session."""
        self.error = self.error or error
        self.loop.call_soon(self.close)

    terminate = resume

    def cancel(self) -> None:
        """Cancel the statement, for pg_cancel_backend."""
        self.session.cancel()

    def close(self) -> None:
        """End the session, and roll back its transaction unless that has been proposed."""
        if not self._is_closed:
            self._is_closed = True
            self._start.cancel()
            self._registry.release(self.startup.process_id)
            self.loop.call_soon(self.session.connection_lost)  # The caller may be a function of its own statement.
