"""The PostgreSQL client behind `boreal sql`: explains a failed login, and prints results as psql does."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import ssl
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence

import click
import psycopg
from psycopg.errors import Diagnostic
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGresult
from rich.cells import cell_len

from deploy.server.sql_connection import LoginRejected, Row, SqlConnection
from deploy.tools.cli.discovery import NODE_DIRECTORY, START_HINT
from deploy.tools.cli.errors import CommandError, describe
from deploy.tools.cli.target import Target

SYSTEM_PATH = "pg_catalog, pg_temp"
"""The search_path for a command's own statements. Any other may contain functions that another role has planted."""
_NUMERIC_TYPES = {20, 21, 23, 26, 28, 29, 700, 701, 790, 1700, 5069}
"""OIDs of the types that psql aligns to the right."""
_LOGIN_HINTS = {
    "3D": "Name an existing database with -d. `SELECT datname FROM pg_database` lists them.",
    "28": "Name the role with -U, and put its password in PGPASSWORD or in the URL.",
}
"""Next steps after a rejected login, by SQLSTATE class."""


class PasswordError(CommandError):
    """Raised when the server rejects the password."""


class _Unavailable(CommandError):
    """Raised when a host cannot take the connection, but another may."""


class Client(SqlConnection):
    """A connection to the first host of a target that accepts it. Raises CommandError if it cannot be opened.

    Args:
        parameters: Configuration parameters for the start-up message.
    """

    def __init__(
        self,
        target: Target,
        *,
        application: str = "boreal sql",
        parameters: Mapping[str, str] | None = None,
        on_notice: Callable[[Diagnostic], None] = lambda _: None,
    ) -> None:
        super().__init__(target.connect_timeout or None)
        self.on_notice = on_notice
        *first, last = target.hosts()
        for each in first:
            with contextlib.suppress(_Unavailable):  # the last host's error is reported
                self._connect(each, application, parameters or {})
                return
        self._connect(last, application, parameters or {})

    def _connect(self, target: Target, application: str, parameters: Mapping[str, str]) -> None:
        place = f"{target.host}, port {target.port}{' (from PGHOST and PGPORT)' if target.is_from_variables else ''}"
        login = _libpq_login(target, application, parameters)
        try:
            self._open_any_address(target, login)
        except LoginRejected as error:
            hint = error.hint or _LOGIN_HINTS.get(error.sqlstate[:2], "Check the node with `boreal status`.")
            kind = {"28P01": PasswordError, "57P03": _Unavailable}.get(error.sqlstate, CommandError)
            raise kind(f"{place} rejected the login: {error.sqlstate}: {error}", hint) from None
        except OSError as error:
            if target.is_guess:
                raise CommandError(
                    f"found no running node in ./{NODE_DIRECTORY} or on port {target.port}",
                    START_HINT,
                ) from None
            raise _Unavailable(f"could not connect to {place}: {error}") from error
        except psycopg.Error as error:
            raise _handshake_error(str(error), target, place) from None

        if target.is_guess or target.is_from_variables:
            self._require_boreal(place)
        self.timeout_seconds = None  # statement_timeout and Ctrl-C limit a statement

    def _open_any_address(self, target: Target, login: Mapping[str, str]) -> None:
        """Try the addresses of a host in order. libpq would too, but not after one that is silent."""
        if target.host.startswith("/"):
            self.open(login)
            return
        found = socket.getaddrinfo(target.hostaddr or target.host, target.port, type=socket.SOCK_STREAM)
        *first, last = [{**login, "hostaddr": str(address[0])} for *_, address in found]
        for each in first:
            with contextlib.suppress(OSError):  # the last address's error is reported
                self.open(each)
                return
        self.open(last)

    def _require_boreal(self, place: str) -> None:
        """Close the connection and raise CommandError if the server is another one, such as PostgreSQL."""
        try:
            [[version]] = self.run("SELECT pg_catalog.version()")
        except (psycopg.Error, OSError) as error:
            self.close()
            raise _Unavailable(f"the server on {place} did not tell its version: {error}", START_HINT) from None
        if "Boreal" not in version:
            self.close()
            raise CommandError(f"the server on {place} is not a Boreal node", START_HINT)


def _libpq_login(target: Target, application: str, parameters: Mapping[str, str]) -> dict[str, str]:
    """Return all of libpq's parameters for a single host. Raise CommandError for an unusable certificate."""
    login = {"application_name": application, **target.libpq_parameters()}
    login |= {"user": target.user, "dbname": target.database, "password": target.find_password()}

    # libpq sends other parameters only as options. Ours come last, so that they take precedence.
    escaped = [re.sub(r"([\\\s])", r"\\\1", f"{name}={value}") for name, value in parameters.items()]
    login["options"] = " ".join([target.options, *(f"-c {each}" for each in escaped)]).lstrip()

    # With a CA's file, even its default one, libpq verifies the server in every mode.
    if target.sslmode == "prefer" or (target.sslmode == "require" and not target.sslrootcert):
        login["sslrootcert"] = f"{os.devnull}/none"
    if target.sslcert and target.sslmode != "disable":
        _with_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), target)  # libpq would skip a missing file
    return login


def _handshake_error(reason: str, target: Target, place: str) -> CommandError:
    """Return the error for a server that was reached, but has neither accepted nor rejected the login."""
    if re.search("certificate|private key", reason):
        hint = "Check the host name, and the CA's certificate in sslrootcert (for a DSQL endpoint, PGSSLROOTCERT)."
        if re.search("verify failed|does not match host name", reason):
            reason = f"the server's certificate was not accepted: {reason.removeprefix('SSL error: ')}"
        return CommandError(f"could not connect to {place}: {reason}", hint)
    needs_tls = target.sslmode not in ("disable", "prefer") and not target.host.startswith("/")
    return _Unavailable(
        f"the server on {place} did not complete a PostgreSQL login{' over TLS' if needs_tls else ''}",
        f"Check that this is the node's PostgreSQL port ({Target.port} by default), and check sslmode.",
    )


def _with_certificate(context: ssl.SSLContext, target: Target) -> ssl.SSLContext:
    try:
        if target.sslcert:
            context.load_cert_chain(target.sslcert, target.sslkey or None)
    except OSError as error:
        hint = "Name PEM files with the client's certificate in sslcert, and its key in sslkey."
        raise CommandError(f"sslcert {target.sslcert}: {describe(error)}", hint) from None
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
        super().__init__(target, on_notice=_report)

    def execute(self, text: str, copy_data: Iterable[bytes]) -> bool:
        """Send `text` as one query, print its results, and return whether it succeeded.

        Args:
            copy_data: Input for COPY FROM STDIN.

        Raises:
            CommandError: The connection was lost, or the text has a NUL character.
        """
        try:
            self.send(text)
            return self._print_results(text, copy_data)
        except psycopg.DataError as error:
            raise CommandError(str(error), "Remove it, and check that the input is UTF-8.") from None
        except psycopg.Error:
            raise CommandError(
                "the connection to the node was lost",
                "Check the node with `boreal status`. The last statement may or may not have been committed.",
            ) from None
        except KeyboardInterrupt:
            with contextlib.suppress(OSError):  # the node also notices the closed connection
                self.cancel()
            raise

    def _print_results(self, text: str, copy_data: Iterable[bytes]) -> bool:
        has_failed = follows_copy_out = False
        for result in self.results():
            if result.status == ExecStatus.COPY_IN:
                self.send_copy_data(copy_data)
            elif result.status == ExecStatus.COPY_OUT:
                sys.stdout.buffer.writelines(self.receive_copy_data())
            elif result.status == ExecStatus.FATAL_ERROR:
                # The error is printed immediately, because the server closes the connection after a fatal one.
                _report(Diagnostic(result, self.encoding), text)
                has_failed = True
            elif result.status != ExecStatus.EMPTY_QUERY and not follows_copy_out:  # its tag would spoil the data
                self._print_result(result)
            follows_copy_out = result.status == ExecStatus.COPY_OUT
        return not has_failed

    def _print_result(self, result: PGresult) -> None:
        """Print the rows and the command tag of one statement."""
        has_columns = result.status == ExecStatus.TUPLES_OK
        names, rows = self.names(result), self.rows(result)
        if self._is_plain:
            for row in rows:
                click.echo("\t".join(value or "" for value in row))
            return

        if has_columns and self._is_csv:
            for line in (names, *rows):
                click.echo(",".join(_csv_field(value or "") for value in line), color=True)  # keeps escape characters
        elif has_columns:
            click.echo(aligned(names, [result.ftype(column) for column in range(result.nfields)], rows))
        tag = (result.command_status or b"").decode()
        if not has_columns or tag.startswith(("INSERT", "UPDATE", "DELETE", "MERGE")):
            click.echo(tag)


def _csv_field(value: str) -> str:
    return '"' + value.replace('"', '""') + '"' if re.search('[,"\r\n]', value) or value == "\\." else value


def _report(report: Diagnostic, text: str = "") -> None:
    """Print an error or a notice that the server sent for the query `text`."""
    code = "" if (report.sqlstate or "00").startswith("00") else f"{report.sqlstate}: "
    lines = [f"{report.severity}:  {code}{report.message_primary}"]
    if report.statement_position and text:
        before = text[: int(report.statement_position) - 1].split("\n")
        label = f"LINE {len(before)}: "
        lines += [label + text.split("\n")[len(before) - 1], " " * cell_len(label + before[-1]) + "^"]
    further = {"DETAIL": report.message_detail, "HINT": report.message_hint, "CONTEXT": report.context}
    lines += [f"{label}:  {value}" for label, value in further.items() if value is not None]
    click.echo("\n".join(lines), err=True)


def aligned(names: Sequence[str], type_oids: Sequence[int], rows: Sequence[Row]) -> str:
    """Format a result in psql's aligned format. Lines have no trailing spaces."""
    # A cell is the list of its lines. Widths are in terminal columns, of which a wide character takes two.
    cells = [[(value or "").expandtabs().split("\n") for value in row] for row in rows]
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
                    pad("".join(cell[number : number + 1]), index, type_oids[index] in _NUMERIC_TYPES)
                    + ("+" if number + 1 < len(cell) else " ")
                    for index, cell in enumerate(row)
                )
            )
    lines.append(f"({len(rows)} row{'' if len(rows) == 1 else 's'})\n")
    return "\n".join(line.rstrip(" ") for line in lines)
