"""Per-session resource limits: statement_timeout, work_mem, temporary file limits and the timeouts that end it."""

from __future__ import annotations

from dataclasses import dataclass
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.sql.executor.state import WORK_BYTES_MAX

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.settings.settings import Settings
    from frontend.sql.executor.temporary_files import TemporaryFiles
    from frontend.wire.session_contract import Connection


def _bytes(kilobytes: int) -> int | None:
    return None if kilobytes < 0 else kilobytes << 10


@dataclass(slots=True, eq=False, repr=False)
class Limits:
    """The limits of one session, cached from its settings.

    Attributes:
        work_bytes_max: Memory that a plan operator may use before it spills to disk (work_mem).
        hash_bytes_max: The same limit for hash tables.
        files: The session's temporary files.
        idle_in_block_ms: The idle timeout inside a transaction block, or 0.
        watches_ends: Whether `watch` must be called when a transaction ends.
    """

    _settings: Settings
    _block: TransactionBlock
    _tasks: TaskRunner
    _connection: Connection
    files: TemporaryFiles
    work_bytes_max: int = WORK_BYTES_MAX
    hash_bytes_max: int = WORK_BYTES_MAX
    idle_in_block_ms: int = 0
    watches_ends: bool = False
    _idle_ms: int = 0
    _transaction_ms: int = 0
    _version: int = -1
    _timer: Any = None
    _transaction_timer: Any = None
    _timeout_seconds: float = 0.0

    def refresh(self) -> None:
        """Reload the limits if the settings have changed."""
        settings = self._settings
        if settings.version != self._version:
            self._version = settings.version
            self._timeout_seconds = settings.amount("statement_timeout") / 1000
            self.idle_in_block_ms = settings.amount("idle_in_transaction_session_timeout")
            self._idle_ms = settings.amount("idle_session_timeout")
            self._transaction_ms = settings.amount("transaction_timeout")
            self.watches_ends = bool(self._idle_ms or self._transaction_ms)
            if not self._transaction_ms:
                self._stop_transaction_timer()
            self.work_bytes_max = settings.amount("work_mem") << 10
            self.hash_bytes_max = int(self.work_bytes_max * float(settings.get("hash_mem_multiplier") or 1))
            self.files.bytes_max = _bytes(settings.amount("temp_file_limit"))
            self.files.log_bytes_min = _bytes(settings.amount("log_temp_files"))

    def begin_statement(self) -> None:
        """Start the statement_timeout clock for a statement that runs in time slices."""
        self.refresh()
        self._tasks.deadline = perf_counter() + self._timeout_seconds if self._timeout_seconds else 0.0
        if self._transaction_ms:
            self.time_transaction()

    def time_transaction(self) -> None:
        """Start the transaction_timeout clock, if that is set and not running. `watch` stops it."""
        if self._transaction_ms and self._transaction_timer is None:
            self._transaction_timer = self._connection.loop.call_later(self._transaction_ms / 1000, self._too_long)

    def _stop_transaction_timer(self) -> None:
        if self._transaction_timer is not None:
            self._transaction_timer.cancel()
            self._transaction_timer = None

    def _too_long(self) -> None:
        block = self._block
        self._transaction_timer, transaction = None, block.transaction
        if not self._settings.amount("transaction_timeout"):  # The running statement has turned it off.
            return
        if block.state.status == "E" and not block.savepoints:  # It can only be rolled back.
            return
        is_open = transaction is not None or block.state.in_block or self._tasks.running
        if is_open and not (transaction is not None and transaction.proposed):  # The client must learn the outcome.
            message = "terminating connection due to transaction timeout"
            self._connection.terminate(SqlError("25P04", message, severity="FATAL"))

    def idle(self) -> None:
        """Start the idle timer after a message has been handled, if an idle timeout is set or the settings changed."""
        if self.idle_in_block_ms or self.watches_ends or self._version != self._settings.version:
            self.watch()

    def watch(self) -> None:
        """Restart the idle timer, unless its setting is 0, and start or stop the transaction's.

        The setting is idle_in_transaction_session_timeout inside a transaction block, and idle_session_timeout outside.
        """
        self.refresh()
        self._stop_idle_timer()
        in_block = self._block.state.in_block
        if in_block or self._block.transaction is not None:
            self.time_transaction()
        else:
            self._stop_transaction_timer()
        limit_ms = self.idle_in_block_ms if in_block else self._idle_ms
        if limit_ms:
            connection = self._connection
            self._timer = connection.loop.call_later(limit_ms / 1000, self._expired, connection.batches, in_block)

    @property
    def idle_deadline(self) -> float:
        """Return the event loop's time, in seconds, at which the idle timer expires, or infinity."""
        return float("inf" if self._timer is None else self._timer.when())

    def _expired(self, batches: int, in_block: bool) -> None:
        self._timer = None
        connection = self._connection
        if connection.batches == batches and connection.idle:
            if in_block:
                code, what = "25P03", "idle-in-transaction"
            else:
                code, what = "57P05", "idle-session"
            connection.terminate(SqlError(code, f"terminating connection due to {what} timeout", severity="FATAL"))

    def close(self) -> None:
        """Cancel the timers."""
        self._stop_transaction_timer()
        self._stop_idle_timer()

    def _stop_idle_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
