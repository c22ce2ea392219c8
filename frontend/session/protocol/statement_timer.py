"""Statement timing for the slow query log (`log_min_duration_statement`) and `pg_stat_statements.track`.

A session has a timer only if one of these settings requires it. A statement is timed from its message to its reply,
including the commit of an autocommit statement. As in PostgreSQL, failed statements are neither logged nor counted.

Hot path: `Session.run_extended_batch` reads the clock twice itself and appends the duration to a list cached in its
`PreparedBatch`. It calls this module only if the statement was slow, the list is full, or the reply is sent later. A
session without a timer pays two comparisons. Guarded by tests/frontend/bench_transactions.py --timed.
"""

from __future__ import annotations

import logging
import math
from time import perf_counter
from typing import TYPE_CHECKING

from frontend.gateway.statement_statistics import LATEST_MAX
from frontend.settings.settings import TRACK_STATEMENTS
from frontend.sql.parser.redaction import format_for_log

if TYPE_CHECKING:
    from frontend.session.protocol.fast_path import PreparedBatch
    from frontend.session.state.client import Client

logger = logging.getLogger(__name__)

LOG_MIN_DURATION_STATEMENT = "log_min_duration_statement"


class StatementTimer:
    """The statement timer of one session.

    Attributes:
        seconds_min: Statements that take at least this long are logged.
    """

    __slots__ = ("_began", "_client", "_statistics", "_uncounted", "_login", "seconds_min")

    def __init__(self, client: Client, milliseconds_min: int, *, is_counted: bool) -> None:
        self._client = client
        self.seconds_min = milliseconds_min / 1000 if milliseconds_min >= 0 else math.inf
        self._statistics = client.gateway.statement_statistics if is_counted else None
        self._uncounted: list[float] = []  # dummy list of durations, used if only logging is enabled
        self._login = client.login
        self._began = 0.0  # start of the current statement; 0 if there is none

    # ── individual messages ───────────────────────────────────────────────────────────────────────────────────────────

    def begin(self) -> None:
        """Start timing a statement. `end` is called once it is answered, even if several precede one Sync."""
        self.end()
        self._began = perf_counter()
        self._client.connection.report()

    def end(self) -> None:
        """Record the duration of the current statement, if there is one."""
        if self._began:
            seconds, self._began = perf_counter() - self._began, 0.0
            self._note(seconds)

    def forget(self) -> None:
        """Discard the timing of a statement that has failed."""
        self._began = 0.0

    # ── extended-query fast path ──────────────────────────────────────────────────────────────────────────────────────

    def runs_of(self, sql: str) -> list[float]:
        """Return the list to which the fast path appends durations in seconds, up to `LATEST_MAX` entries."""
        return self._uncounted if self._statistics is None else self._statistics.times(*self._login, sql).latest

    def record_batch(self, batch: PreparedBatch, reply: bytes, began: float) -> None:
        """Record the duration of a fast path execution. An empty `reply` means that it is still running."""
        if not reply:
            self.continue_batch(began)
            return
        seconds = perf_counter() - began
        if seconds < self.seconds_min and len(batch.runs) < LATEST_MAX:
            batch.runs.append(seconds)
        else:
            self._uncounted.clear()
            self._note(seconds)
            batch.runs = self.runs_of(batch.prepared.sql)

    def continue_batch(self, began: float) -> None:
        """Keep timing a fast path execution whose reply is sent later.

        The timing ends in `Replies.decided` if only the COMMIT is pending, and otherwise after the task that sends the
        reply.
        """
        self._began = began
        transaction = self._client.block.transaction
        if transaction is None or not transaction.proposed or self._client.tasks.running:
            self._client.connection.report()

    # ── recording ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _note(self, seconds: float) -> None:
        if self._statistics is not None:
            self._statistics.add(*self._login, self._client.current_sql, seconds)
        if seconds >= self.seconds_min:
            self._log(seconds)

    def _log(self, seconds: float) -> None:
        context = self._client.context
        facts = {
            "process": context.backend_pid,
            "role": context.role_name(context.session_role_oid),
            "database": context.database_name,
            "duration_ms": round(seconds * 1000, 3),
            "statement": format_for_log(self._client.current_sql),
        }
        form = (
            "process %(process)d, role %(role)s, database %(database)s: duration: %(duration_ms).3f ms  statement: "
            "%(statement)s"
        )
        logger.info(form, facts, extra={"facts": facts})


def timer_for(client: Client) -> StatementTimer | None:
    """Return a timer for the session's settings, or None if they enable neither logging nor tracking."""
    milliseconds_min = client.settings.amount(LOG_MIN_DURATION_STATEMENT)
    is_counted = client.settings.get(TRACK_STATEMENTS) != "none"
    return (
        StatementTimer(client, milliseconds_min, is_counted=is_counted) if is_counted or milliseconds_min >= 0 else None
    )
