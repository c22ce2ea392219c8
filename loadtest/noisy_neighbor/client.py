"""The noisy client: sends one statement, reads or ignores its results, and ends it on request.

It uses psycopg's non-blocking libpq interface, so that sending a 10 MB statement to a node that has stopped reading
does not block the client as well.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import psycopg
from psycopg import pq

Connection = psycopg.Connection[tuple[object, ...]]

_SHOWN_BYTES_MAX = 60
_CANCEL_SECONDS_MAX = 5.0
_SEND_SECONDS_MAX = 5.0
_ROWS = (pq.ExecStatus.SINGLE_TUPLE, pq.ExecStatus.TUPLES_OK)
_STEP_SECONDS = 0.05
NO_END = "no end"
LOST = "connection lost"


@dataclass(frozen=True, slots=True)
class Ended:
    """The outcome of a statement.

    Attributes:
        answer: The first result value, the command tag if there are no rows, the SQLSTATE of an error, `NO_END` or
            `LOST`.
        seconds: Time from sending the statement until it ended.
        ending_seconds: Time from the request to end it until it ended, or None if it finished before that request.
    """

    answer: str
    seconds: float
    ending_seconds: float | None = None


def run(
    connection: Connection,
    text: str,
    *,
    parameters: tuple[bytes, ...] | None = None,
    copied: Iterator[bytes] | None = None,
    end: Callable[[Connection], None],
    end_after_seconds: float,
    give_up_after_seconds: float,
) -> Ended:
    """Run a statement until it ends, reading all of its results.

    Args:
        parameters: Parameters for the extended query protocol, or None to use the simple protocol.
        copied: The data for COPY FROM STDIN.
        end: Asks the server to end the statement, without waiting for it to end.
        end_after_seconds: Time after which `end` is called.
        give_up_after_seconds: How long to wait for the statement to end after that request.
    """
    pgconn = connection.pgconn
    pgconn.nonblocking = 1
    began = time.perf_counter()
    asked_at: float | None = None
    try:
        if parameters is None:
            pgconn.send_query(text.encode())
        else:
            pgconn.send_query_params(text.encode(), parameters)
        pgconn.set_single_row_mode()
        answer = _Answer(pgconn, copied or iter(()))
        while not answer.complete:
            now = time.perf_counter()
            if asked_at is None and now - began > end_after_seconds:
                asked_at = now
                end(connection)
            elif asked_at is not None and now - asked_at > give_up_after_seconds:
                return Ended(NO_END, now - began, now - asked_at)
            answer.proceed()
    except psycopg.OperationalError:
        ended = time.perf_counter()
        return Ended(LOST, ended - began, None if asked_at is None else ended - asked_at)
    ended = time.perf_counter()
    return Ended(answer.shown, ended - began, None if asked_at is None else ended - asked_at)


def cancel(connection: Connection) -> None:
    """Send a cancel request, as Ctrl-C does in psql."""
    try:
        connection.cancel_safe(timeout=_CANCEL_SECONDS_MAX)
    except psycopg.Error:
        return  # a failed request shows up in the measured time until the statement ends


class _Answer:
    """Consumes all results of one statement and keeps only a short summary."""

    def __init__(self, pgconn: pq.abc.PGconn, copied: Iterator[bytes]) -> None:
        self._pgconn = pgconn
        self._copied = copied
        self._copying = False
        self.shown = ""
        self.complete = False

    def proceed(self) -> None:
        """Send and receive as much as possible without blocking, waiting up to `_STEP_SECONDS` for the socket."""
        pgconn = self._pgconn
        unsent = pgconn.flush()
        writes = [pgconn.socket] if unsent or self._copying else []
        readable, _, _ = select.select([pgconn.socket], writes, [], _STEP_SECONDS)
        if readable:
            pgconn.consume_input()
        if self._copying and not unsent:
            self._copy()
        while not self.complete and not self._copying and not pgconn.is_busy():
            self._take(pgconn.get_result())

    def _copy(self) -> None:
        try:
            chunk = next(self._copied, None)
            if chunk is None:
                self._copying = False
                self._pgconn.put_copy_end()
            else:
                self._pgconn.put_copy_data(chunk)
        except psycopg.OperationalError:  # the server aborted the COPY; its error is the next result
            self._copying = False

    def _take(self, result: pq.abc.PGresult | None) -> None:
        if result is None:
            self.complete = True
        elif result.status == pq.ExecStatus.COPY_IN:
            self._copying = True
        elif result.status == pq.ExecStatus.FATAL_ERROR:
            self.shown = (result.error_field(pq.DiagnosticField.SQLSTATE) or LOST.encode()).decode()
        elif result.status in _ROWS and result.ntuples:
            if not self.shown:
                value = result.get_value(0, 0) or b""
                self.shown = value.decode() if len(value) <= _SHOWN_BYTES_MAX else f"{len(value)} bytes"
        elif not self.shown:
            self.shown = (result.command_status or b"").decode()


def send_without_reading(connection: Connection, text: str, parameters: tuple[bytes, ...] | None = None) -> None:
    """Send a statement without reading its results. With `parameters`, use the extended query protocol."""
    pgconn = connection.pgconn
    pgconn.nonblocking = 1
    if parameters is None:
        pgconn.send_query(text.encode())
    else:
        pgconn.send_query_params(text.encode(), parameters)
    deadline = time.perf_counter() + _SEND_SECONDS_MAX
    while pgconn.flush() and time.perf_counter() < deadline:
        select.select([], [pgconn.socket], [], _STEP_SECONDS)
