"""Statement timing for the slow query log (`log_min_duration_statement`) and `pg_stat_statements.track`.

A session has a timer only if one of these settings requires it. A statement is timed from its message to its reply,
including the commit of an autocommit statement. As in PostgreSQL, failed statements are neither logged nor counted.

A statement's CPU time and bytes are what the session's meter has counted since the previous statement ended, so they
include its Parse and Bind messages.

Hot path: `record_batch` adds to an entry that is cached in the `PreparedBatch`. A session without a timer pays one
comparison. Guarded by tests/frontend/bench_transactions.py --timed.
"""

from __future__ import annotations

import logging
import math
from operator import add
from time import perf_counter
from typing import TYPE_CHECKING

from frontend.services.statement_statistics import LATEST_MAX, StatementTimings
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

    __slots__ = ("_began", "_client", "_login", "_meter", "_reading", "_statistics", "seconds_min")

    def __init__(self, client: Client, milliseconds_min: int, *, is_counted: bool) -> None:
        self._client = client
        self.seconds_min = milliseconds_min / 1000 if milliseconds_min >= 0 else math.inf
        self._statistics = client.services.statement_statistics if is_counted else None
        self._meter = client.meter
        self._reading = (
            client.meter.seconds,
            client.meter.read,
            client.meter.written,
        )  # when the previous statement ended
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
        self._reading = self._meter.seconds, self._meter.read, self._meter.written

    # ── extended-query fast path ──────────────────────────────────────────────────────────────────────────────────────

    def record_batch(self, batch: PreparedBatch, reply: bytes, began: float) -> None:
        """Record the duration of a fast path execution. An empty `reply` means that it is still running."""
        if not reply:
            self.continue_batch(began)
            return
        seconds = perf_counter() - began
        if self._statistics is not None:
            timings = batch.timings
            if timings is None or len(timings.latest) >= LATEST_MAX:
                timings = batch.timings = self._statistics.add(*self._login, batch.prepared.sql, seconds)
            else:
                timings.latest.append(seconds)
            self._count(timings)
        if seconds >= self.seconds_min:
            self._log(seconds)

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
            self._count(self._statistics.add(*self._login, self._client.current_sql, seconds))
        if seconds >= self.seconds_min:
            self._log(seconds)

    def _count(self, timings: StatementTimings) -> None:
        meter, (cpu_seconds, read, written) = self._meter, self._reading
        self._reading = meter.seconds, meter.read, meter.written
        timings.cpu_seconds += meter.seconds - cpu_seconds
        timings.bytes_read += meter.read - read
        timings.bytes_written += meter.written - written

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


class RegionTimer(StatementTimer):
    """The timer of a session that also waits for other regions."""

    __slots__ = ()

    def forget(self) -> None:
        """Discard the timing and the waits of a statement that has failed."""
        super().forget()
        self._take_waits()

    def _count(self, timings: StatementTimings) -> None:
        super()._count(timings)
        timings.region_seconds = tuple(map(add, timings.region_seconds, self._take_waits(), strict=False))

    def _take_waits(self) -> list[float]:
        waits = self._meter.region_waits
        assert waits is not None
        taken, waits.unreported = waits.unreported, [0.0] * len(waits.unreported)
        return taken


def timer_for(client: Client) -> StatementTimer | None:
    """Return a timer for the session's settings, or None if they enable neither logging nor tracking."""
    milliseconds_min = client.settings.amount(LOG_MIN_DURATION_STATEMENT)
    # What a rollback-only session tries is not part of the workload.
    is_counted = client.settings.get(TRACK_STATEMENTS) != "none" and not client.block.modes.is_rollback_only
    if not is_counted and milliseconds_min < 0:
        return None
    timer = (RegionTimer if client.meter.region_waits else StatementTimer)(
        client, milliseconds_min, is_counted=is_counted
    )
    timer.forget()
    return timer
