"""The client that is no good neighbour: sends one statement, reads the answer or does not, and ends it when told to.

libpq without blocking, by way of psycopg: a statement of 10 MB to a node that has stopped reading must not stop this client, too.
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
    """How a statement ended.

    Attributes:
        answer: the first value, else the command's tag; the SQLSTATE of an error; `NO_END`, `LOST`.
        seconds: from sending it to its end.
        ending_seconds: from the request to end it until the end; None where it ended by itself.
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
    """Run a statement to its end, and read all it sends.

    Args:
        parameters: of the extended protocol; None: the simple one.
        copied: what COPY FROM STDIN gets.
        end: asks the server to end it, without waiting for the answer.
        end_after_seconds: when that is called.
        give_up_after_seconds: how long after that request to wait for the end.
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
    """A cancel request, as Ctrl-C in psql."""
    try:
        connection.cancel_safe(timeout=_CANCEL_SECONDS_MAX)
    except psycopg.Error:
        return  # a node that does not take it: the statement's end, which is measured, tells


class _Answer:
    """Everything that comes back for one statement, of which little is kept."""

    def __init__(self, pgconn: pq.abc.PGconn, copied: Iterator[bytes]) -> None:
        self._pgconn = pgconn
        self._copied = copied
        self._copying = False
        self.shown = ""
        self.complete = False

    def proceed(self) -> None:
        """Send and take what can be sent and taken now; wait a moment if that is nothing."""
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
        except psycopg.OperationalError:  # the server has ended the COPY, and its error is the next result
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
    """Send a statement, with parameters by the extended protocol; nobody reads the answer."""
    pgconn = connection.pgconn
    pgconn.nonblocking = 1
    if parameters is None:
        pgconn.send_query(text.encode())
    else:
        pgconn.send_query_params(text.encode(), parameters)
    deadline = time.perf_counter() + _SEND_SECONDS_MAX
    while pgconn.flush() and time.perf_counter() < deadline:
        select.select([], [pgconn.socket], [], _STEP_SECONDS)
