"""The PostgreSQL client behind `boreal sql`: connects with pg8000, and prints results as psql does."""

from __future__ import annotations

import contextlib
import dataclasses
import re
import socket
import ssl
import struct
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, BinaryIO

import click
from pg8000.core import Context
from pg8000.exceptions import DatabaseError, InterfaceError
from pg8000.native import Connection
from rich.cells import cell_len

from deploy.tools.cli.discovery import NODE_DIRECTORY, START_HINT
from deploy.tools.cli.errors import CommandError, describe
from deploy.tools.cli.target import Target
from journal import system

SYSTEM_PATH = "pg_catalog, pg_temp"
"""The search_path for a command's own statements. Any other may contain functions that another role has planted."""
_CANCEL_REQUEST = struct.pack("!ii", 16, 80877102)
_SSL_REQUEST = struct.pack("!ii", 8, 80877103)
_NUMERIC_TYPES = {20, 21, 23, 26, 28, 29, 700, 701, 790, 1700, 5069}
"""OIDs of the types that psql aligns to the right."""
_TCP_OPTIONS = {
    "tcp_user_timeout": system.TCP_USER_TIMEOUT,
    "keepalives_idle": system.TCP_KEEPIDLE,
    "keepalives_interval": system.TCP_KEEPINTVL,
    "keepalives_count": system.TCP_KEEPCNT,
}
_LOGIN_HINTS = {
    "3D": "Name an existing database with -d. `SELECT datname FROM pg_database` lists them.",
    "28": "Name the role with -U, and put its password in PGPASSWORD or in the URL.",
}
"""Next steps after a rejected login, by SQLSTATE class."""


class PasswordError(CommandError):
    """Raised when the server rejects the password."""


class _Unavailable(CommandError):
    """Raised when a host cannot take the connection, but another may."""


class Client(Connection):  # type: ignore[misc]  # pg8000 has no type annotations
    """A connection that returns all values as text. Raises CommandError if it cannot be opened.

    Args:
        parameters: Configuration parameters for the start-up message.
    """

    def __init__(
        self, target: Target, *, application: str = "boreal sql", parameters: Mapping[str, str] | None = None
    ) -> None:
        for host, hostaddr, port in target.others:
            with contextlib.suppress(_Unavailable):  # the last host's error is reported
                self._connect(target, application, parameters or {})
                return
            target = dataclasses.replace(target, host=host, hostaddr=hostaddr, port=port)
        self._connect(target, application, parameters or {})

    def _connect(self, target: Target, application: str, parameters: Mapping[str, str]) -> None:
        self._target = target
        self._cancel_key = b""
        place = f"{target.host}, port {target.port}{' (from PGHOST and PGPORT)' if target.is_from_variables else ''}"
        tls, password = _tls(target), target.find_password()
        options = {"options": target.options} if target.options else {}
        try:
            connected = _open_socket(target)
        except OSError as error:
            if target.is_guess:
                raise CommandError(
                    f"found no running node in ./{NODE_DIRECTORY} or on port {target.port}",
                    START_HINT,
                ) from None
            raise _Unavailable(f"could not connect to {place}: {error}") from error
        try:
            if tls is None:  # pg8000's own fallback would load the system's CAs, which takes 0.1 s, and not use them
                connected.sendall(_SSL_REQUEST)
                if connected.recv(1) == b"S":
                    connected = _unverified_tls(target).wrap_socket(connected, server_hostname=target.host)
            super().__init__(
                target.user,
                host=target.host,
                database=target.database,
                password=password,
                application_name=target.application_name or application,
                # A database's owner can set its encoding, and in some a character would come back as a backslash.
                startup_params={**options, **parameters, "client_encoding": "UTF8"},
                sock=connected,
                ssl_context=tls or False,
            )
        except DatabaseError as error:
            fields = error.args[0]
            hint = fields.get("H") or _LOGIN_HINTS.get(fields.get("C", "")[:2], "Check the node with `boreal status`.")
            kind = {"28P01": PasswordError, "57P03": _Unavailable}.get(fields.get("C"), CommandError)
            raise kind(f"{place} rejected the login: {fields.get('C')}: {fields.get('M')}", hint) from None
        except ssl.SSLCertVerificationError as error:
            hint = "Check the host name, and the CA's certificate in sslrootcert (for a DSQL endpoint, PGSSLROOTCERT)."
            raise CommandError(f"could not connect to {place}: {error}", hint) from error
        except (InterfaceError, OSError, KeyError, ValueError, struct.error):  # pg8000 does not validate the reply
            connected.close()
            raise _Unavailable(
                f"the server on {place} did not complete a PostgreSQL login{' over TLS' if tls else ''}",
                f"Check that this is the node's PostgreSQL port ({Target.port} by default), and check sslmode.",
            ) from None
        if (target.is_guess or target.is_from_variables) and "Boreal" not in self.run("SELECT pg_catalog.version()")[0][
            0
        ]:
            self.close()
            raise CommandError(f"the server on {place} is not a Boreal node", START_HINT)
        self._usock.settimeout(None)  # statement_timeout and Ctrl-C limit a statement
        self.pg_types.clear()

    @property
    def stream(self) -> BinaryIO:
        """Return the buffered stream, for a caller that writes and reads protocol messages itself."""
        stream: BinaryIO = self._sock
        return stream

    def close(self) -> None:
        """Close the connection, if it is still open."""
        stream = getattr(self, "_sock", None)
        with contextlib.suppress(InterfaceError, OSError):  # the server has already closed the connection
            super().close()
        with contextlib.suppress(OSError):  # likewise; pg8000 leaves the stream, which keeps the socket open
            if stream is not None:
                stream.close()

    def shut_down(self) -> None:
        """Make reads and writes fail, including one that another thread is blocked in."""
        if (connected := self._usock) is not None:
            with contextlib.suppress(OSError):  # the connection has already ended
                socket.socket.shutdown(connected, socket.SHUT_RDWR)  # SSLSocket's method is not thread-safe

    def handle_BACKEND_KEY_DATA(self, data: bytes, context: Context) -> None:
        """Keep the key that `cancel` needs."""
        self._cancel_key = data

    def cancel(self) -> None:
        """Ask the server to cancel the running statement."""
        with _open_socket(self._target) as connected:
            connected.sendall(_CANCEL_REQUEST + self._cancel_key)
            connected.recv(1)  # the server closes the connection once it has handled the request


def _open_socket(target: Target) -> socket.socket:
    if not target.host.startswith("/"):
        address = target.hostaddr or target.host, target.port
        connected = socket.create_connection(address, target.connect_timeout or None)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, amount in target.tcp_options:
            if amount and (option := _TCP_OPTIONS[name]) is not None:  # As in libpq, 0 selects the system's default.
                connected.setsockopt(socket.IPPROTO_TCP, option, amount)
        return connected
    with socket.socket(socket.AF_UNIX) as connected:
        connected.settimeout(target.connect_timeout or None)
        connected.connect(f"{target.host}/.s.PGSQL.{target.port}")
        return connected.dup()


def _unverified_tls(target: Target) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return _with_certificate(context, target)


def _with_certificate(context: ssl.SSLContext, target: Target) -> ssl.SSLContext:
    try:
        if target.sslcert:
            context.load_cert_chain(target.sslcert, target.sslkey or None)
    except OSError as error:
        hint = "Name PEM files with the client's certificate in sslcert, and its key in sslkey."
        raise CommandError(f"sslcert {target.sslcert}: {describe(error)}", hint) from None
    return context


def _tls(target: Target) -> ssl.SSLContext | bool | None:
    """Return pg8000's `ssl_context` for the target's sslmode, or None if TLS is optional."""
    if target.host.startswith("/") or target.sslmode == "disable":
        return False
    if target.sslmode == "prefer":
        return None
    if target.sslmode == "require" and not target.sslrootcert:
        return _unverified_tls(target)
    context = verified_tls(target)
    context.check_hostname = target.sslmode == "verify-full"
    return context


def verified_tls(target: Target) -> ssl.SSLContext:
    """Return a context that verifies the server's certificate and name. Raise CommandError for an unusable file."""
    try:
        context = ssl.create_default_context(cafile=target.sslrootcert or None)
    except OSError as error:
        raise CommandError(
            f"sslrootcert {target.sslrootcert}: {describe(error)}", "Name a PEM file with the CA's certificate."
        ) from None
    return _with_certificate(context, target)


class PrintingClient(Client):
    """A connection that prints each result to standard output, and notices and errors to standard error.

    Args:
        is_plain: Print only rows, with tab-separated values.
        is_csv: Print results as CSV.
    """

    def __init__(self, target: Target, *, is_plain: bool, is_csv: bool = False) -> None:
        self._is_plain, self._is_csv = is_plain, is_csv
        self._copy_data: Iterable[bytes] = ()
        super().__init__(target)
        # The handlers are replaced only now, so that the login and its queries print nothing.
        self.message_types.update({b"C": self._print_result, b"E": self._print_error})

    def execute(self, text: str, copy_data: Iterable[bytes]) -> bool:
        """Send `text` as one query, print its results, and return whether it succeeded.

        Args:
            copy_data: Input for COPY FROM STDIN.

        Raises:
            CommandError: The connection was lost.
        """
        self._copy_data = copy_data
        try:
            self.run(text)
        except DatabaseError:  # already printed
            return False
        except InterfaceError:
            raise CommandError(
                "the connection to the node was lost",
                "Check the node with `boreal status`. The last statement may or may not have been committed.",
            ) from None
        except KeyboardInterrupt:
            self.cancel()
            raise
        return True

    def _print_result(self, data: bytes, context: Context) -> None:
        """Print the result of one statement. pg8000 itself would merge the results of all statements."""
        tag, columns, rows = data[:-1].decode(), context.columns, context.rows or []
        if self._is_plain:
            for row in rows:
                click.echo("\t".join(value or "" for value in row))
        elif columns is not None and self._is_csv:
            for row in [[column["name"] for column in columns], *rows]:
                click.echo(",".join(_csv_field(value or "") for value in row), color=True)  # keeps escape characters
        elif columns is not None:
            click.echo(aligned(columns, rows))
        has_tag = columns is None or tag.startswith(("INSERT", "UPDATE", "DELETE", "MERGE"))
        if has_tag and not self._is_plain and context.stream is None:
            click.echo(tag)
        context.columns = context.rows = context.stream = None

    def _print_error(self, data: bytes, context: Context) -> None:
        """Print an error immediately, because the server closes the connection after a fatal one."""
        self.handle_ERROR_RESPONSE(data, context)
        _report(data, context.statement)

    def handle_NOTICE_RESPONSE(self, data: bytes, context: Context) -> None:
        """Print a notice."""
        _report(data, "")

    def handle_COPY_OUT_RESPONSE(self, data: bytes, context: Context) -> None:
        """Send the output of COPY TO STDOUT to standard output."""
        context.stream = sys.stdout.buffer
        super().handle_COPY_OUT_RESPONSE(data, context)

    def handle_COPY_IN_RESPONSE(self, data: bytes, context: Context) -> None:
        """Send the input of COPY FROM STDIN. pg8000 would add a Sync, which a simple query must not have."""
        for chunk in self._copy_data:
            self._send_message(b"d", chunk)
        self._send_message(b"c", b"")
        self._sock.flush()


def _csv_field(value: str) -> str:
    return '"' + value.replace('"', '""') + '"' if re.search('[,"\r\n]', value) or value == "\\." else value


def _report(data: bytes, text: str) -> None:
    """Print the body of an ErrorResponse or NoticeResponse that the server sent for the query `text`."""
    fields = {field[:1].decode(): field[1:].decode(errors="replace") for field in data.split(b"\0")}
    code = "" if fields["C"].startswith("00") else f"{fields['C']}: "
    lines = [f"{fields['S']}:  {code}{fields['M']}"]
    if "P" in fields and text:
        before = text[: int(fields["P"]) - 1].split("\n")
        label = f"LINE {len(before)}: "
        lines += [label + text.split("\n")[len(before) - 1], " " * cell_len(label + before[-1]) + "^"]
    lines += [
        f"{label}:  {fields[key]}" for key, label in (("D", "DETAIL"), ("H", "HINT"), ("W", "CONTEXT")) if key in fields
    ]
    click.echo("\n".join(lines), err=True)


def aligned(columns: Sequence[dict[str, Any]], rows: Sequence[Sequence[str | None]]) -> str:
    """Format a result in psql's aligned format, given pg8000's column descriptions. Lines have no trailing spaces."""
    # A cell is the list of its lines. Widths are in terminal columns, of which a wide character takes two.
    cells = [[(value or "").expandtabs().split("\n") for value in row] for row in rows]
    names = [column["name"] for column in columns]
    widths = [
        max([cell_len(name), *(cell_len(line) for row in cells for line in row[index])])
        for index, name in enumerate(names)
    ]

    def pad(text: str, index: int, left_share: float) -> str:
        spare = widths[index] - cell_len(text)
        left = int(spare * left_share)
        return " " * (left + 1) + text + " " * (spare - left)

    # Headings are centered, and numbers are aligned right. A plus marks a value that continues on the next line.
    lines = ["|".join(pad(name, index, 0.5) + " " for index, name in enumerate(names))]
    lines.append("+".join("-" * (width + 2) for width in widths))
    for row in cells:
        for number in range(max(map(len, row), default=0)):
            lines.append(
                "|".join(
                    pad("".join(cell[number : number + 1]), index, columns[index]["type_oid"] in _NUMERIC_TYPES)
                    + ("+" if number + 1 < len(cell) else " ")
                    for index, cell in enumerate(row)
                )
            )
    lines.append(f"({len(rows)} row{'' if len(rows) == 1 else 's'})\n")
    return "\n".join(line.rstrip(" ") for line in lines)
