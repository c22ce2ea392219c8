"""How long statements take: slow ones are logged (`log_min_duration_statement`), and all are counted (`pg_stat_statements.track`).

A session has a timer only where one of the settings asks for it. A statement lasts from its message to its answer, with its COMMIT where it is a transaction of its own.
What fails is neither logged nor counted, as in PostgreSQL.

HOT PATH. `Session.run_segment` looks at the clock itself, twice, and puts down how long the statement took in a list that its segment knows. It comes here only where
the statement was slow, the list is full, or the answer follows later. A session without a timer pays two comparisons. Guarded by
tests/frontend/bench_transactions.py --timed.
"""

from __future__ import annotations

import logging
import math
from time import perf_counter
from typing import TYPE_CHECKING

from frontend.gateway.statement_statistics import LATEST_MAX
from frontend.settings.settings import TRACK_STATEMENTS
from frontend.sql.parser.redaction import shown

if TYPE_CHECKING:
    from frontend.session.protocol.fast_path import PreparedSegment
    from frontend.session.state.client import Client

logger = logging.getLogger(__name__)

LOG_MIN_DURATION_STATEMENT = "log_min_duration_statement"


class StatementTimer:
    """Of one session.

    Attributes:
        seconds_min: what takes as long is logged.
    """

    __slots__ = ("_began", "_client", "_statistics", "_uncounted", "_who", "seconds_min")

    def __init__(self, client: Client, milliseconds_min: int, *, is_counted: bool) -> None:
        self._client = client
        self.seconds_min = milliseconds_min / 1000 if milliseconds_min >= 0 else math.inf
        self._statistics = client.gateway.statement_statistics if is_counted else None
        self._uncounted: list[float] = []  # takes the place of a statement's runs where only the log wants to know
        self._who = client.who
        self._began = 0.0  # of the statement that runs; 0: none does

    # ── a message after the other ──────────────────────────────────────────────────────────────────────────────────

    def begin(self) -> None:
        """A statement begins. `end` is called when it has been answered, also where several come before one Sync."""
        self.end()
        self._began = perf_counter()
        self._client.connection.report()

    def end(self) -> None:
        """The statement that is under way, if one is, has been answered."""
        if self._began:
            seconds, self._began = perf_counter() - self._began, 0.0
            self._note(seconds)

    def forget(self) -> None:
        """It has failed."""
        self._began = 0.0

    # ── segments ───────────────────────────────────────────────────────────────────────────────────────────────────

    def runs_of(self, sql: str) -> list[float]:
        """Where a segment puts down how long its runs take, in seconds, while there are fewer than `LATEST_MAX`."""
        return self._uncounted if self._statistics is None else self._statistics.times(*self._who, sql).latest

    def segment_has_run(self, segment: PreparedSegment, reply: bytes, began: float) -> None:
        """Put down how long a segment took; b"": it goes on."""
        if not reply:
            self.segment_goes_on(began)
            return
        seconds = perf_counter() - began
        if seconds < self.seconds_min and len(segment.runs) < LATEST_MAX:
            segment.runs.append(seconds)
        else:
            self._uncounted.clear()
            self._note(seconds)
            segment.runs = self.runs_of(segment.prepared.sql)

    def segment_goes_on(self, began: float) -> None:
        """The answer comes later: from `Replies.decided` where only the COMMIT is under way, else from the task that sends it."""
        self._began = began
        transaction = self._client.block.transaction
        if transaction is None or not transaction.proposed or self._client.tasks.running:
            self._client.connection.report()

    # ── what becomes of it ─────────────────────────────────────────────────────────────────────────────────────────

    def _note(self, seconds: float) -> None:
        if self._statistics is not None:
            self._statistics.add(*self._who, self._client.current_sql, seconds)
        if seconds >= self.seconds_min:
            self._log(seconds)

    def _log(self, seconds: float) -> None:
        context = self._client.context
        facts = {
            "process": context.backend_pid,
            "role": context.role_name(context.session_role_oid),
            "database": context.database_name,
            "duration_ms": round(seconds * 1000, 3),
            "statement": shown(self._client.current_sql),
        }
        form = "process %(process)d, role %(role)s, database %(database)s: duration: %(duration_ms).3f ms  statement: %(statement)s"
        logger.info(form, facts, extra={"facts": facts})


def timer_for(client: Client) -> StatementTimer | None:
    """What the client's settings ask for."""
    milliseconds_min = client.settings.amount(LOG_MIN_DURATION_STATEMENT)
    is_counted = client.settings.get(TRACK_STATEMENTS) != "none"
    return (
        StatementTimer(client, milliseconds_min, is_counted=is_counted) if is_counted or milliseconds_min >= 0 else None
    )
