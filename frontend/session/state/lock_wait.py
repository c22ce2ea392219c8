"""A session's waits for locks of all kinds: rows and definitions that another transaction has claimed, and advisory locks.

    begin("relation") ──▶ pause() ──▶ sleep ──▶ pause() … ──▶ end()          lock_timeout, and the node's log of long waits

Who watches the node sees them: pg_stat_activity says what for, pg_locks since when, the metrics how many and how often.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Literal

from frontend.errors import SqlError

if TYPE_CHECKING:
    from frontend.evaluation.system_information import LockRow
    from frontend.session.state.context import SessionContext
    from frontend.settings.settings import Settings

_PAUSE_SECONDS_MAX = 3600.0
_NEVER = float("inf")

logger = logging.getLogger(__name__)


class LockWait:
    """The one wait that a session may be in, used again for the next.

    Attributes:
        kind: what it waits for, as pg_locks calls it; "": it does not wait.
        since_us: µs since the Unix epoch.
    """

    __slots__ = ("_began", "_context", "_give_up", "_lock", "_settings", "_tell", "kind", "since_us")

    def __init__(self, settings: Settings, context: SessionContext) -> None:
        self._settings = settings
        self._context = context
        self.kind: Literal["", "transactionid", "relation", "advisory"] = ""
        self.since_us = 0
        self._began = 0.0
        self._give_up = self._tell = _NEVER
        self._lock = ""  # what the log has been told of

    def begin(self, kind: Literal["transactionid", "relation", "advisory"]) -> None:
        """The session waits from now on."""
        settings = self._settings
        limit_ms = settings.amount("lock_timeout")
        self.kind = kind
        self.since_us = time.time_ns() // 1000
        self._began = now = time.monotonic()
        self._give_up = now + limit_ms / 1000 if limit_ms else _NEVER
        self._tell = (
            now + settings.amount("deadlock_timeout") / 1000 if settings.get("log_lock_waits") == "on" else _NEVER
        )

    def pause(self) -> float:
        """How many seconds to sleep at most before asking again whether the lock is had.

        Raises:
            SqlError: 55P03 after lock_timeout.
        """
        now = time.monotonic()
        if now >= self._give_up:
            raise SqlError("55P03", "canceling statement due to lock timeout")
        if now >= self._tell:
            self._tell = _NEVER
            self._log_waiting()
        return min(self._give_up - now, self._tell - now, _PAUSE_SECONDS_MAX)

    def end(self, *, is_granted: bool) -> None:
        """It has the lock, or has given up."""
        if self._lock:
            what = "acquired" if is_granted else "gave up waiting for"
            logger.info("process %d %s %s after %.3f ms", self._process_id, what, self._lock, self._waited_ms)
            self._lock = ""
        self.kind = ""

    @property
    def _process_id(self) -> int:
        return self._context.connection.startup.process_id

    @property
    def _waited_ms(self) -> float:
        return (time.monotonic() - self._began) * 1000

    def _log_waiting(self) -> None:
        system, process_id = self._context.system, self._process_id
        self._lock = next(
            (_name(row) for row in system.locks() if row.process_id == process_id and not row.granted), ""
        )
        if not self._lock:
            return  # it has just been given the lock
        blocking = ", ".join(map(str, system.blocking(process_id)))
        logger.info(
            "process %d still waiting for %s after %.3f ms, behind: %s",
            process_id,
            self._lock,
            self._waited_ms,
            blocking,
        )


def _name(lock: LockRow) -> str:
    """As PostgreSQL's messages name it."""
    if lock.locktype == "transactionid":
        return f"{lock.mode} on transaction {lock.transactionid}"
    if lock.locktype == "relation":
        return f"{lock.mode} on relation {lock.relation} of database {lock.database}"
    return f"{lock.mode} on advisory lock [{lock.database},{lock.classid},{lock.objid},{lock.objsubid}]"
