"""The database sessions of one tool call, and the bounds on them.

Every call opens its own sessions and closes them, so no state survives a call and a restarted node needs no handling.
What a session may do is fixed by a start-up parameter that the node enforces (`Mode`). Nothing here inspects SQL text.

Statements use the extended query protocol, which takes exactly one statement. Rows are received one at a time, and
those beyond a limit are dropped.
"""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

import psycopg
import sqlglot
from psycopg.errors import Diagnostic
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from pydantic import JsonValue
from sqlglot import exp

from deploy.server.sql_connection import SqlConnection
from journal.errors import BorealError

Mode = Literal["on", "rollback", "off"]
"""A value of `MODE_PARAMETER`: only read; write but never commit; or do all that the role may do."""

Record = dict[str, JsonValue]

MODE_PARAMETER = "boreal.read_only_session"
AUTHOR_PARAMETER = "boreal.statement_author"
APPLICATION = "boreal mcp"
OWN_MARK = "/* boreal mcp */ "
"""Starts the statements that the tools compose, so that they can be left out of the recorded workload."""
OWN_STATEMENT = r"^/\* boreal (mcp|console) \*/"
"""Matches the statements that the tools or the web console have composed."""

ROWS_MAX = 1000
MESSAGE_BYTES_MAX = 16 << 20
"""The bound on one row, and on the rows and notices that are kept of one statement or script."""
NOTICES_MAX = 10

_JSON_INPUT: dict[int, Callable[[str], JsonValue]] = {16: "t".__eq__, 21: int, 23: int, 701: float}
"""Conversions by type OID for the tools' own queries. int8, numeric and jsonb stay text, which no client rounds."""


Connect = Callable[[Mapping[str, str]], SqlConnection]


@dataclass(frozen=True)
class Database:
    """The database that the tools work on, and the operator's limits.

    Attributes:
        connect: Opens a connection with the given start-up parameters, or raises BorealError.
        label: Stored under the key `mcp` in the metadata of every transaction that the tools commit.
        branch: Takes a role, a database and a profile, and runs a disposable branch for a `with` block, or raises
            Failure. None if the operator has not allowed branches.
    """

    connect: Connect
    allows_writes: bool = False
    label: str = "agent"
    timeout_seconds: float = 30.0
    branch: Callable[[str, str, str], contextlib.AbstractContextManager[Connect]] | None = None


class Failure(Exception):
    """A tool call failed. The message is ours; `facts` may quote the database."""

    def __init__(self, message: str, /, **facts: JsonValue) -> None:
        super().__init__(message)
        self.facts = facts


class StatementError(Failure):
    """The node answered a statement with an error. The session is still usable."""


class ModeNotEnforced(Failure):
    """The server took one of our parameters for a custom parameter without meaning, or never received it."""


@dataclass
class Result:
    """The result of one statement.

    Attributes:
        rows: Values in PostgreSQL's text format.
        tag: The command tag, such as `UPDATE 3`. It is empty if the statement was stopped at the row limit.
        is_cut: The statement had more rows.
    """

    columns: list[str] = field(default_factory=list)
    type_oids: list[int] = field(default_factory=list)
    rows: list[list[str | None]] = field(default_factory=list)
    tag: str = ""
    notices: list[str] = field(default_factory=list)
    is_cut: bool = False


class Call:
    """One tool call.

    Attributes:
        notes: Sentences for the agent. They must not quote the database, because they are not marked as data.
        is_cut: The result is incomplete, and a note says why.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self.notes: list[str] = []
        self.is_cut = False
        self.is_aborted = False
        self._deadline = time.monotonic() + database.timeout_seconds
        self._connection: SqlConnection | None = None

    @property
    def seconds_left(self) -> float:
        return self._deadline - time.monotonic()

    def cut(self, note: str) -> None:
        """Record that the result is incomplete."""
        self.is_cut = True
        if note not in self.notes:
            self.notes.append(note)

    def abort(self) -> None:
        """Make the call's current and future statements fail. Any thread may call this."""
        self.is_aborted = True
        if (connection := self._connection) is not None:
            connection.shut_down()

    @contextlib.contextmanager
    def session(self, mode: Mode = "on", *, reason: str = "") -> Iterator[Session]:
        """Open a session for a `with` block. Closing it rolls back any open transaction.

        Args:
            reason: Why the session writes. It is stored with the label.

        Raises:
            Failure: The node cannot be reached, or writes are not allowed.
            ModeNotEnforced: The server lacks the mode.
        """
        parameters: dict[str, str] = {MODE_PARAMETER: mode}
        if mode == "off":
            if not self.database.allows_writes:
                raise Failure("Writing is not allowed, because `boreal mcp` was started without --allow-writes.")
            parameters = {"boreal.metadata": self.metadata(reason)}
        try:
            connection = self._connection = self.database.connect(parameters)
        except BorealError as error:
            if mode == "rollback" and ": 25006: " in str(error):
                # The role must have read-only sessions. The tool can still do whatever needs no writes.
                with self.session("on") as session:
                    yield session
                return
            raise Failure("Could not connect to the database. The next call tries again.", message=str(error)) from None
        session = Session(self, connection)
        try:
            if mode != "off":
                session.require_setting(MODE_PARAMETER, mode)
            yield session
        finally:
            self._connection = None
            if session.is_running:
                # The node also notices the closed socket, but later, and a session can turn that check off.
                with contextlib.suppress(OSError):  # a node that cannot be reached runs nothing for this session
                    connection.cancel()
            connection.close()

    def metadata(self, reason: str, **more: str) -> str:
        """Return the value of `boreal.metadata` for a transaction of this call."""
        return json.dumps({"mcp": self.database.label, "reason": reason, **more})


class Session:
    """A database session.

    Attributes:
        in_block: The session is inside BEGIN … COMMIT.
        is_running: A statement was sent and has not ended.
    """

    def __init__(self, call: Call, connection: SqlConnection) -> None:
        self._call = call
        self._connection = connection
        self._error: Record | None = None
        self.in_block = False
        self.is_running = False

    def require_setting(self, name: str, value: str) -> None:
        """Raise ModeNotEnforced unless the server knows the parameter, and it has this value.

        SHOW would prove nothing, because PostgreSQL and earlier builds of Boreal store any parameter with a dot in its
        name. They do not list such a parameter in pg_settings.
        """
        sql = "SELECT setting FROM pg_catalog.pg_settings WHERE name = $1"
        if self.value(sql, name) != value:
            raise ModeNotEnforced(
                f"The server does not enforce {name}, so nothing was run. Connect to a current version of "
                "Boreal directly, and not through a connection pooler."
            )

    def records(self, sql: str, *parameters: JsonValue, rows_max: int = ROWS_MAX) -> list[Record]:
        """Run a statement that a tool has composed, and return its rows by column name, without the NULLs.

        It finds only built-in objects by unqualified names, because other roles may have put theirs into the path.
        """
        set_path, path = "SELECT pg_catalog.set_config('search_path', $1, false)", self.value("SHOW search_path")
        self.value(set_path, "pg_catalog, pg_temp")
        result = self.run(OWN_MARK + sql, parameters, rows_max=rows_max)
        self.value(set_path, path)
        if result.is_cut:
            self._call.cut(f"A list was cut after entry {len(result.rows)}.")
        if any(notice.startswith('node "') for notice in result.notices):
            self._call.cut("A node did not answer, so its sessions, locks, statements and conflicts are left out.")
        inputs = [_JSON_INPUT.get(oid, str) for oid in result.type_oids]
        return [
            {name: read(text) for name, read, text in zip(result.columns, inputs, row, strict=True) if text is not None}
            for row in result.rows
        ]

    def relation(self, sql: str, name: str) -> Record:
        """Run a query on `pg_class c` for the relation with this name, as written in SQL, and return its row."""
        oid = self.value("SELECT $1::pg_catalog.regclass::pg_catalog.oid", name)
        for found in self.records(f"{sql} WHERE c.oid = $1", oid):
            return found
        raise Failure("There is no table of this name.", name=name)  # regclass takes any number for an OID

    def value(self, sql: str, *parameters: JsonValue) -> str | None:
        """Run a statement that a tool has composed, and return its first value, or None if it has no rows.

        It runs with the session's search_path, so all of its names must be qualified.
        """
        rows = self.run(OWN_MARK + sql, parameters).rows
        return rows[0][0] if rows else None

    @property
    def is_strict(self) -> bool:
        """Return whether the node has the profile `dsql-strict`."""
        return self.value("SHOW boreal.profile") == "dsql-strict"

    @contextlib.contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Run a `with` block in a transaction with one snapshot, and roll that back."""
        self.value("BEGIN ISOLATION LEVEL REPEATABLE READ")
        try:
            yield
        finally:
            if not self.is_running:
                self.value("ROLLBACK")

    def run(
        self,
        sql: str,
        parameters: Sequence[JsonValue] = (),
        *,
        rows_max: int = ROWS_MAX,
        bytes_max: int = MESSAGE_BYTES_MAX,
        stops_early: bool = False,
    ) -> Result:
        """Run one statement.

        Args:
            parameters: Values for $1, $2, …. Those that are neither strings nor None are sent as JSON.
            stops_early: Return as soon as the result is cut. The session must then be closed, which cancels the rest.

        Raises:
            StatementError: The statement failed.
            Failure: The connection was lost or the call was aborted.
        """
        values = [each if each is None or isinstance(each, str) else json.dumps(each) for each in parameters]
        with self._running():
            self._connection.send(_with_limit(sql, rows_max + 1) if stops_early else sql, values)
            self._connection.pgconn.set_single_row_mode()
            return self._receive(sql, rows_max, bytes_max, stops_early=stops_early)

    def prepare(self, sql: str) -> None:
        """Let the node resolve the names and types of a statement without running it. Raises like `run`."""
        with self._running():
            self._connection.pgconn.send_prepare(b"", self._connection.encode(sql))
            self._receive(sql, 0, 0, stops_early=False)

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        """Convert the driver's errors of a block that sends a statement and receives its result."""
        self._error = None
        try:
            if self._call.is_aborted:
                raise psycopg.OperationalError
            yield
        except psycopg.DataError:
            raise Failure("SQL and its parameters cannot contain a NUL character.") from None
        except psycopg.Error:
            self.is_running = True  # the node may not have noticed
            if self._call.is_aborted:
                seconds = self._call.database.timeout_seconds
                raise Failure(f"The call was stopped at its time limit of {seconds:g} s.") from None
            raise Failure("The connection to the database was lost.", **self._error or {}) from None

    def _receive(self, sql: str, rows_max: int, bytes_max: int, *, stops_early: bool) -> Result:
        connection, result, received_bytes = self._connection, Result(), 0

        def keep_notice(notice: Diagnostic) -> None:
            nonlocal received_bytes
            received_bytes += len(message := notice.message_primary or "")
            if len(result.notices) < NOTICES_MAX and received_bytes <= bytes_max:
                result.notices.append(message)

        self.is_running, connection.on_notice = True, keep_notice
        for part in connection.results():
            if part.status in (ExecStatus.COPY_IN, ExecStatus.COPY_OUT):
                raise Failure("COPY is not supported. Use SELECT or INSERT.")
            if part.status == ExecStatus.FATAL_ERROR:
                self._error = _report(Diagnostic(part, connection.encoding), sql)
                continue

            # Every part describes the columns. Each has one row, except for the last, which has the tag.
            if not result.columns:
                result.columns = connection.names(part)
                result.type_oids = [part.ftype(column) for column in range(part.nfields)]
            if part.status != ExecStatus.SINGLE_TUPLE:
                result.tag = (part.command_status or b"").decode()
                continue
            received_bytes += _row_bytes(part)
            result.is_cut = len(result.rows) == rows_max or received_bytes > bytes_max
            if not result.is_cut:
                result.rows += connection.rows(part)
            elif stops_early:
                return result

        self.is_running, self.in_block = False, connection.pgconn.transaction_status != TransactionStatus.IDLE
        if self._error is not None:
            raise StatementError("The database reported an error.", **self._error)
        return result


def _with_limit(sql: str, row_count: int) -> str:
    """Append LIMIT to a SELECT that has none, so that the node computes no rows that would be dropped.

    Any other text is returned as it is, and its rows are cut off when they arrive.
    """
    text = sql.rstrip("; \t\r\n")
    if ";" in text or not re.match(r"(?i)[\s(]*(select|with)\b", text):
        return sql
    try:
        tree = sqlglot.parse_one(text, read="postgres")
    except sqlglot.errors.SqlglotError, RecursionError:  # The node decides whether it is valid.
        return sql
    is_unlimited = isinstance(tree, exp.Select | exp.SetOperation) and tree.args.get("limit") is None
    return f"{text}\nLIMIT {row_count}" if is_unlimited else sql


def _row_bytes(part: PGresult) -> int:
    """Return the size of a single row, with a length word for each value. Raise Failure if it is too large."""
    size_bytes = sum(4 + len(part.get_value(0, column) or b"") for column in range(part.nfields))
    if size_bytes > MESSAGE_BYTES_MAX:
        raise Failure(f"A row is larger than {MESSAGE_BYTES_MAX >> 20} MiB. Select a part, such as left(c, 1000).")
    return size_bytes


def _report(error: Diagnostic, sql: str) -> Record:
    """Return the fields of an error. `near` is the text at its position, which models cannot count to."""
    fields = {
        "sqlstate": error.sqlstate,
        "message": error.message_primary,
        "detail": error.message_detail,
        "hint": error.message_hint,
    }
    report: Record = {name: value for name, value in fields.items() if value is not None}
    if (error.message_primary or "").startswith("cannot insert multiple commands"):
        report["hint"] = "Send one statement at a time."
    if error.statement_position:
        report["near"] = sql[int(error.statement_position) - 1 :][:40]
    return report
