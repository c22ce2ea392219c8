"""Statement timing for the slow query log (`log_min_duration_statement`) and `pg_stat_statements.track`.

A session has a timer unless both are off. A statement is timed from its message to its reply, including the commit of
an autocommit statement. As in PostgreSQL, failed statements are neither logged nor counted. A statement's CPU time and
bytes are what the session's meter has counted meanwhile. The planning in its Parse message adds CPU time only.

Hot path: statistics are on by default, and must cost less than 3% of any statement. An inline statement is timed with
the clock readings that the meter takes anyway, and its entry is cached: in the `PreparedBatch`, or by its plan cache
key. `Session.run_extended_batch` inlines `count_inline`. Guarded by tests/budget; tests/frontend/bench_transactions.py
--untracked gives the comparison.
"""

from __future__ import annotations

import logging
import math
from time import perf_counter
from typing import TYPE_CHECKING

from frontend.services.statement_statistics import StatementTimings
from frontend.settings.settings import TRACK_STATEMENTS
from frontend.sql.parser.redaction import format_for_log

if TYPE_CHECKING:
    from frontend.session.state.client import Client

logger = logging.getLogger(__name__)

LOG_MIN_DURATION_STATEMENT = "log_min_duration_statement"


class StatementTimer:
    """The statement timer of one session.

    Attributes:
        plain_seconds_max: An execution that is shorter than this needs nothing but the additions to its entry.
    """

    __slots__ = (
        "_alias", "_began", "_client", "_known", "_login", "_meter", "_reading", "_seconds_min", "_sql", "_statistics",
        "plain_seconds_max",
    )  # fmt: skip

    def __init__(self, client: Client, milliseconds_min: int, *, is_counted: bool) -> None:
        self._client = client
        self._meter = client.meter
        self._login = client.login
        self._statistics = client.services.statement_statistics if is_counted else None
        self._known = {} if self._statistics is None else self._statistics.known(*self._login)
        self._seconds_min = milliseconds_min / 1000 if milliseconds_min >= 0 else math.inf  # for the log
        self.plain_seconds_max = self._seconds_min if client.meter.region_waits is None else 0.0

        # The statement that is being timed. `_began` is 0 if there is none.
        self._began = 0.0
        self._sql = self._alias = ""
        self._reading = 0.0, 0, 0

    # ── statements that may wait ──────────────────────────────────────────────────────────────────────────────────────

    def begin(self, sql: str, alias: str = "") -> None:
        """Start timing a statement. `end` is called once it is answered, even if several precede one Sync.

        Args:
            sql: Its text, or "" to take the session's `current_sql` at the end.
            alias: The statement's plan cache key, if the caller has it.
        """
        if self._began:
            self.end()
        meter = self._meter
        self._sql, self._alias, self._began = sql, alias or sql, perf_counter()
        self._reading = meter.seconds, meter.read, meter.written
        self._client.connection.report()

    def resume(self, sql: str, alias: str, began: float, reading: tuple[float, int, int]) -> None:
        """Keep timing an inline statement whose reply is sent later. `reading` is the meter's from before it.

        The timing ends in `Replies.decided` if only the COMMIT is pending, and otherwise after the task that sends the
        reply.
        """
        if self._began:
            self._end_earlier(perf_counter() - began, reading[1], reading[2])
        self._sql, self._alias, self._began, self._reading = sql, alias or sql, began, reading
        transaction = self._client.block.transaction
        if transaction is None or not transaction.proposed or self._client.tasks.running:
            self._client.connection.report()

    def end(self) -> None:
        """Record the duration of the current statement, if there is one."""
        if self._began:
            seconds, self._began = perf_counter() - self._began, 0.0
            timings = self._known.get(self._alias) or self._look_up(self._sql, self._alias)
            meter, (cpu_seconds, read, written) = self._meter, self._reading
            timings.latest.append(seconds)
            timings.cpu_seconds += meter.seconds - cpu_seconds
            timings.bytes_read += meter.read - read
            timings.bytes_written += meter.written - written
            if seconds >= self.plain_seconds_max:
                self._add_details(timings, self._sql, seconds)

    def _end_earlier(self, seconds: float, read: int, written: int) -> None:
        """End the timing of a pipeline's previous statement, without the inline one that has run since."""
        meter, earlier = self._meter, self._reading
        self._began += seconds
        cpu_seconds = min(earlier[0] + seconds, meter.seconds)
        self._reading = cpu_seconds, earlier[1] + meter.read - read, earlier[2] + meter.written - written
        self.end()

    def forget(self) -> None:
        """Discard the timing and the waits of a statement that has failed."""
        self._began = 0.0
        if self._meter.region_waits is not None:
            self._meter.region_waits.unreported.clear()

    # ── statements that have not waited ───────────────────────────────────────────────────────────────────────────────

    def count_inline(self, sql: str, alias: str, seconds: float, read: int, written: int) -> StatementTimings:
        """Record an execution whose duration is also its CPU time, and return its entry.

        Args:
            alias: The statement's plan cache key, or "".
            read, written: The meter's bytes before the execution.
        """
        if self._began:
            self._end_earlier(seconds, read, written)
        timings = self._known.get(alias or sql) or self._look_up(sql, alias)
        timings.latest_inline.append(seconds)
        timings.bytes_read += self._meter.read - read
        timings.bytes_written += self._meter.written - written
        if seconds >= self.plain_seconds_max:
            self._add_details(timings, sql, seconds)
        return timings

    def count_control(self, sql: str, began: float, *, is_answered: bool) -> None:
        """Record a BEGIN, COMMIT or ROLLBACK of the fast path, or keep timing it until its commit is decided."""
        if is_answered:
            seconds, timings = perf_counter() - began, self._known.get(sql) or self._look_up(sql, sql)
            timings.latest.append(seconds)
            if seconds >= self.plain_seconds_max:
                self._add_details(timings, sql, seconds)
        else:
            meter = self._meter
            self.resume(sql, sql, began, (meter.seconds, meter.read, meter.written))

    def count_planning(self, sql: str, cpu_seconds: float) -> None:
        """Add the CPU time of a Parse message to its statement's entry."""
        self._look_up(sql, sql).cpu_seconds += cpu_seconds

    # ── recording ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _look_up(self, sql: str, alias: str) -> StatementTimings:
        """Return a statement's entry. A session that only logs gets one that is discarded."""
        if self._statistics is None:
            return StatementTimings("", is_open=False)
        return self._statistics.times(*self._login, sql or self._client.current_sql, alias)

    def _add_details(self, timings: StatementTimings, sql: str, seconds: float) -> None:
        """Add the waits for other regions to an entry, and log the statement if it is slow."""
        waits = self._meter.region_waits
        if waits is not None and waits.unreported:
            totals = [*timings.region_seconds]
            for cause, waited_seconds in waits.unreported.items():
                totals[cause] += waited_seconds
            timings.region_seconds = tuple(totals)
            waits.unreported.clear()
        if seconds >= self._seconds_min:
            self._log(sql or self._client.current_sql, seconds)

    def _log(self, sql: str, seconds: float) -> None:
        context = self._client.context
        facts = {
            "process": context.backend_pid,
            "role": context.role_name(context.session_role_oid),
            "database": context.database_name,
            "duration_ms": round(seconds * 1000, 3),
            "statement": format_for_log(sql),
        }
        form = (
            "process %(process)d, role %(role)s, database %(database)s: duration: %(duration_ms).3f ms  statement: "
            "%(statement)s"
        )
        logger.info(form, facts, extra={"facts": facts})


def timer_for(client: Client) -> StatementTimer | None:
    """Return a timer for the session's settings, or None if they enable neither logging nor tracking."""
    milliseconds_min = client.settings.amount(LOG_MIN_DURATION_STATEMENT)
    # What a rollback-only session tries is not part of the workload.
    is_counted = client.settings.get(TRACK_STATEMENTS) != "none" and not client.block.modes.is_rollback_only
    if not is_counted and milliseconds_min < 0:
        return None
    timer = StatementTimer(client, milliseconds_min, is_counted=is_counted)
    timer.forget()
    return timer
