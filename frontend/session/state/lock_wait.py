"""Timeouts and logging for a session's waits on row locks, relation locks and advisory locks.

    begin("relation") ──▶ sleep ──▶ pause() ──▶ sleep … ──▶ end()

`pause` enforces lock_timeout and logs long waits. For monitoring, pg_stat_activity shows the kind of wait, pg_locks
shows its start time, and the metrics count current and total waits.
"""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import TYPE_CHECKING, Literal

from frontend.errors import SqlError

if TYPE_CHECKING:
    from frontend.evaluation.system_information import LockRow
    from frontend.session.state.context import SessionContext
    from frontend.settings.settings import Settings

_NEVER = float("inf")

logger = logging.getLogger(__name__)


class LockWait:
    """The state of a session's current lock wait, reused for each wait.

    Attributes:
        kind: The lock type as shown in pg_locks, or "" if the session is not waiting.
        since_us: Start of the wait in microseconds since the Unix epoch.
    """

    __slots__ = (
        "_began", "_context", "_deadline", "_lock", "_log_at", "_log_seconds", "_settings", "_timeout_seconds",
        "_version", "kind", "since_us",
    )  # fmt: skip

    def __init__(self, settings: Settings, context: SessionContext) -> None:
        self._settings = settings
        self._context = context
        self.kind: Literal["", "transactionid", "relation", "advisory"] = ""
        self.since_us = 0
        self._began = 0.0
        self._deadline = self._log_at = self._timeout_seconds = self._log_seconds = _NEVER
        self._version = -1  # of the settings that the two durations were read from
        self._lock = ""  # description of the lock, once the wait has been logged

    def begin(self, kind: Literal["transactionid", "relation", "advisory"]) -> float:
        """Start a wait, set the deadlines for lock_timeout and log_lock_waits, and return the seconds to the first."""
        settings = self._settings
        if settings.version != self._version:
            self._timeout_seconds = settings.amount("lock_timeout") / 1000 or _NEVER
            is_logged = settings.get("log_lock_waits") == "on"
            self._log_seconds = settings.amount("deadlock_timeout") / 1000 if is_logged else _NEVER
            self._version = settings.version
        self.kind = kind
        self.since_us = time.time_ns() // 1000
        self._began = now = time.monotonic()
        self._deadline = now + self._timeout_seconds
        self._log_at = now + self._log_seconds
        return min(self._timeout_seconds, self._log_seconds)

    def pause(self) -> float:
        """Return the maximum number of seconds to sleep before checking the lock again, which may be infinite.

        Raises:
            SqlError: 55P03 after lock_timeout.
        """
        now = time.monotonic()
        if now >= self._deadline:
            raise SqlError("55P03", "canceling statement due to lock timeout")
        if now >= self._log_at:
            self._log_at = _NEVER
            self._context.system.describe_own_wait(partial(self._log_waiting, self._began))
        return min(self._deadline, self._log_at) - now

    def end(self, *, is_granted: bool) -> None:
        """End the wait, and log its outcome if the wait itself was logged."""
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

    def _log_waiting(self, began: float, lock: LockRow, blocking: list[int]) -> None:
        if not self.kind or began != self._began:
            return  # the wait has ended before the other nodes answered
        self._lock = _name(lock)
        logger.info(
            "process %d still waiting for %s after %.3f ms, behind: %s",
            self._process_id,
            self._lock,
            self._waited_ms,
            ", ".join(map(str, blocking)),
        )


def _name(lock: LockRow) -> str:
    """Describe a lock as PostgreSQL's log messages do."""
    if lock.locktype == "transactionid":
        return f"{lock.mode} on transaction {lock.transactionid}"
    if lock.locktype == "relation":
        return f"{lock.mode} on relation {lock.relation} of database {lock.database}"
    return f"{lock.mode} on advisory lock [{lock.database},{lock.classid},{lock.objid},{lock.objsubid}]"
