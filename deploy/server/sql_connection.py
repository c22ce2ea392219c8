"""A client's connection to a node, for the commands and the fleet's hosts. Import it lazily, as it loads psycopg.

It uses psycopg's interface to libpq, because psycopg's own connections cannot limit a wait for a silent server, report
the SQLSTATE of a rejected login, or ignore libpq's environment variables. A forked process must not use or close a
connection that it has inherited.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import inspect
import os
import re
import select
import socket
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Self

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.errors import Diagnostic, error_from_result
from psycopg.pq.abc import PGconn, PGresult
from psycopg.pq.misc import find_libpq_full_path

CANCEL_SECONDS_MAX = 15.0
_VERBOSE = 2
"""libpq's PQERRORS_VERBOSE."""
_EVENTS: dict[int, int] = {pq.PollingStatus.READING: select.POLLIN, pq.PollingStatus.WRITING: select.POLLOUT}
_ERRNO_BY_TEXT = {os.strerror(number): number for number in errno.errorcode}
_ENVIRONMENT_LOCK = threading.Lock()

Row = list[Any]
"""Each value is a string, or None for NULL."""


class LoginRejected(Exception):
    """The server has answered a login with an error. `sqlstate` is 28P01 also if it wants a password and got none."""

    def __init__(self, sqlstate: str, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.sqlstate, self.hint = sqlstate, hint


class SqlConnection:
    """A connection that returns all values as text. Call `open` first.

    Methods raise `psycopg.Error`, whose `sqlstate` is None if the connection has failed.

    Attributes:
        timeout_seconds: The limit on each wait for the server, after which TimeoutError is raised, or None.
        on_notice: Gets each notice, which is valid only during the call. The method that is reading raises its errors.
    """

    pgconn: PGconn

    def __init__(self, timeout_seconds: float | None = None) -> None:
        self.timeout_seconds = timeout_seconds
        self.on_notice: Callable[[Diagnostic], None] = lambda _: None
        self._notice_error: BaseException | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self, parameters: Mapping[str, str]) -> None:
        """Log in with libpq's parameters, which name one address. libpq's variables do not complete them.

        Raises:
            OSError: The server cannot be reached, or is silent.
            LoginRejected: The server has refused the login.
            psycopg.OperationalError: TLS has failed, or the server does not speak the protocol.
        """
        # A database's owner can set its encoding, and in some a character would come back as a backslash.
        fixed = {"client_encoding": "UTF8", "gssencmode": "disable"}
        with _without_variables():
            self.pgconn = pq.PGconn.connect_start(os.fsencode(make_conninfo("", **{**parameters, **fixed})))
        next(receiver := self._receive_notices())
        self.pgconn.notice_handler = receiver.send
        try:
            self._log_in()
            self.pgconn.nonblocking = 1
            # libpq cannot prepare a cancel request any more once the connection has failed.
            with _without_variables():
                self._cancel = self.pgconn.cancel_conn()
            # libpq closes its descriptor on an error, and another thread may then get the same number.
            self._socket = socket.socket(fileno=os.dup(self.pgconn.socket))
        except BaseException:
            self.pgconn.finish()
            raise

    def _log_in(self) -> None:
        _report_sqlstates(self.pgconn)
        progress: int = pq.PollingStatus.WRITING
        while progress != pq.PollingStatus.OK:
            # A complete line is an error. With sslmode=prefer, libpq would now try again without TLS.
            text = self.pgconn.error_message.decode(errors="replace")
            if "\n" in text or progress == pq.PollingStatus.FAILED:
                raise _login_error(text, needs_password=self.pgconn.needs_password)
            _wait(self.pgconn.socket, _EVENTS[progress], self.timeout_seconds)
            with _without_variables():  # libpq reads PGTZ and PGDATESTYLE when it sends the start-up message
                progress = self.pgconn.connect_poll()

    def _receive_notices(self) -> Generator[None, PGresult]:
        """Pass notices to `on_notice`, and keep any exception, because psycopg discards those of its callbacks.

        This is a generator so that it is entered within `try`. A function would get a pending Ctrl-C before that.
        """
        while True:
            try:
                while True:
                    self.on_notice(Diagnostic((yield), self.encoding))
            except (KeyboardInterrupt, Exception) as error:
                self._notice_error = self._notice_error or error

    def _raise_notice_error(self) -> None:
        error, self._notice_error = self._notice_error, None
        if error is not None:
            raise error

    def close(self) -> None:
        """Close the connection, if it is still open."""
        self.pgconn.finish()
        self._socket.close()

    def shut_down(self) -> None:
        """Make reads and writes fail, including one that another thread is blocked in."""
        with contextlib.suppress(OSError):  # the connection has already ended
            self._socket.shutdown(socket.SHUT_RDWR)

    def cancel(self) -> None:
        """Ask the server to cancel the running statement. Raise OSError if it cannot be reached."""
        self._cancel.reset()
        try:
            self._cancel.start()
        except psycopg.OperationalError as error:
            raise ConnectionError(str(error)) from None
        progress: int = pq.PollingStatus.WRITING
        while progress != pq.PollingStatus.OK:
            _wait(self._cancel.socket, _EVENTS[progress], CANCEL_SECONDS_MAX)
            if (progress := self._cancel.poll()) == pq.PollingStatus.FAILED:
                raise ConnectionError(self._cancel.error_message.decode(errors="replace"))

    def run(self, sql: str, *parameters: str) -> list[Row]:
        """Run statements, or one with parameters, and return the rows of the last."""
        return self.rows(self.query(sql, *parameters))

    def query(self, sql: str, *parameters: str) -> PGresult:
        """Run statements, or one with parameters, and return the result of the last."""
        self.send(sql, parameters or None)
        return self._last_result()

    def copy_out(self, sql: str) -> Iterator[bytes]:
        """Run COPY TO STDOUT, and yield each row."""
        self.send(sql, ())
        first = next(self.results())
        if first.status != pq.ExecStatus.COPY_OUT:
            raise error_from_result(first, self.encoding)
        yield from self.receive_copy_data()
        self._last_result()

    def send(self, sql: str, parameters: Sequence[str | None] | None = None) -> None:
        """Start a query. With a sequence of parameters, even an empty one, it must be a single statement."""
        if parameters is None:
            self.pgconn.send_query(self.encode(sql))
        else:
            values = [None if each is None else self.encode(each) for each in parameters]
            self.pgconn.send_query_params(self.encode(sql), values)

    def results(self) -> Iterator[PGresult]:
        """Yield the query's results, including the server's errors. The caller must complete each COPY."""
        self._flush()
        while True:
            while self.pgconn.is_busy():
                self._receive()
            result = self.pgconn.get_result()
            self._raise_notice_error()
            if result is None:
                return
            if result.status == pq.ExecStatus.FATAL_ERROR and Diagnostic(result).sqlstate is None:
                raise error_from_result(result)  # this is libpq's own report of a failed connection
            yield result

    def receive_copy_data(self) -> Iterator[bytes]:
        """Yield the rows of a COPY TO STDOUT that has begun."""
        while (found := self.pgconn.get_copy_data(1))[0] >= 0:
            if found[0]:
                yield bytes(found[1])
            else:
                self._receive()

    def send_copy_data(self, chunks: Iterable[bytes]) -> None:
        """Send all input of a COPY FROM STDIN that has begun."""
        # Each call finds libpq's buffer empty, so it accepts the data.
        for chunk in chunks:
            self.pgconn.put_copy_data(chunk)
            self._flush()
        self.pgconn.put_copy_end()
        self._flush()

    @property
    def encoding(self) -> str:
        """Return Python's name of the client encoding."""
        return psycopg.ConnectionInfo(self.pgconn).encoding

    def encode(self, text: str) -> bytes:
        """Return a statement or a parameter as libpq takes it."""
        if "\0" in text:  # libpq would drop the rest, which may be a WHERE clause
            raise psycopg.errors.CharacterNotInRepertoire("SQL cannot contain a NUL character")
        return text.encode(self.encoding)

    def names(self, result: PGresult) -> list[str]:
        """Return the names of a result's columns."""
        return [(result.fname(column) or b"").decode(self.encoding, "replace") for column in range(result.nfields)]

    def rows(self, result: PGresult) -> list[Row]:
        """Return the rows of a result."""
        encoding, rows = self.encoding, []
        for number in range(result.ntuples):
            values = [result.get_value(number, column) for column in range(result.nfields)]
            rows.append([None if value is None else value.decode(encoding, "replace") for value in values])
        return rows

    def _last_result(self) -> PGresult:
        *_, last = self.results()  # an error is always the last
        if last.status == pq.ExecStatus.FATAL_ERROR:
            raise error_from_result(last, self.encoding)
        return last

    def _flush(self) -> None:
        self._raise_notice_error()
        while self.pgconn.flush():
            # The server may itself be waiting to write.
            if _wait(self.pgconn.socket, select.POLLIN | select.POLLOUT, self.timeout_seconds) & select.POLLIN:
                self.pgconn.consume_input()

    def _receive(self) -> None:
        while self.pgconn.notifies() is not None:  # libpq would keep them without a limit
            pass
        self._raise_notice_error()
        _wait(self.pgconn.socket, select.POLLIN, self.timeout_seconds)
        self.pgconn.consume_input()


def _wait(descriptor: int, events: int, seconds_max: float | None) -> int:
    """Wait for one of `events` on a socket, and return those that have occurred. Raise TimeoutError."""
    waiting = select.poll()
    waiting.register(descriptor, events)
    if not (ready := waiting.poll(None if seconds_max is None else seconds_max * 1000)):
        raise TimeoutError("timed out")
    return ready[0][1]


@contextlib.contextmanager
def _without_variables() -> Iterator[None]:
    """Hide libpq's variables from C code during a block that does not wait. `os.environ` keeps them.

    Parameters cannot override all of them: no value disables PGSERVICE, and PGTZ has no parameter.
    """
    with _ENVIRONMENT_LOCK:
        variables = {name: value for name, value in os.environ.copy().items() if name.startswith("PG")}
        try:
            for name in variables:
                os.unsetenv(name)
            yield
        finally:
            for name, value in variables.items():
                os.putenv(name, value)


def _report_sqlstates(pgconn: PGconn) -> None:
    """Have libpq put the SQLSTATE into its messages, which is the only way to learn that of a rejected login."""
    # psycopg does not wrap this function. A search in its extension module also covers the libpq that it has loaded.
    library = find_libpq_full_path() if pq.__impl__ == "python" else inspect.getfile(pq.PGconn)
    ctypes.CDLL(library).PQsetErrorVerbosity(ctypes.c_void_p(pgconn.pgconn_ptr), _VERBOSE)


def _login_error(text: str, *, needs_password: bool) -> Exception:
    """Convert libpq's message, such as `connection to server at … failed: Connection refused`."""
    reason = text.partition("\n")[0].split(" failed: ", 1)[-1]
    if rejection := re.fullmatch(r"\S+:  (\w{5}): (.*)", reason):
        hint = re.search(r"^HINT:  (.*)", text, re.MULTILINE)
        return LoginRejected(rejection[1], rejection[2], hint[1] if hint else "")
    if needs_password:
        return LoginRejected("28P01", "a password is required")
    if reason in _ERRNO_BY_TEXT:
        return OSError(_ERRNO_BY_TEXT[reason], reason)
    return psycopg.OperationalError(reason)
