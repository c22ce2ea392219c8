"""The database sessions of one tool call, and the bounds on them.

Every call opens its own sessions and closes them, so no state survives a call and a restarted node needs no handling.
What a session may do is fixed by a start-up parameter that the node enforces (`Mode`). Nothing here inspects SQL text.

Statements use the extended query protocol, which takes exactly one statement and can stop after a number of rows. The
messages are written here because pg8000, which logs in, can neither limit rows nor refuse an oversized one.
"""

from __future__ import annotations

import contextlib
import json
import re
import struct
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import BinaryIO, Literal, Protocol

from pydantic import JsonValue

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
"""The bound on one message from the node, and on the rows and notices that are kept of one statement or script."""
NOTICES_MAX = 10

_ERROR_FIELDS = {"C": "sqlstate", "M": "message", "D": "detail", "H": "hint"}
_JSON_INPUT: dict[int, Callable[[str], JsonValue]] = {16: "t".__eq__, 21: int, 23: int, 701: float}
"""Conversions by type OID for the tools' own queries. int8, numeric and jsonb stay text, which no client rounds."""


class Connection(Protocol):
    """A PostgreSQL connection that has logged in."""

    @property
    def stream(self) -> BinaryIO:
        """Return the buffered stream of protocol messages."""

    def shut_down(self) -> None:
        """Make reads and writes fail, without blocking. Any thread may call this."""

    def cancel(self) -> None:
        """Send a CancelRequest."""

    def close(self) -> None: ...


Connect = Callable[[Mapping[str, str]], Connection]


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
        self._connection: Connection | None = None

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

    def __init__(self, call: Call, connection: Connection) -> None:
        self._call = call
        self._stream = connection.stream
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
        finishes: bool = False,
    ) -> Result:
        """Run one statement.

        Args:
            parameters: Values for $1, $2, …. Those that are neither strings nor None are sent as JSON.
            finishes: Run the statement to its end even if it returns more than `rows_max` rows.

        Raises:
            StatementError: The statement failed.
            Failure: The connection was lost or the call was aborted.
        """
        values = b"".join(map(_parameter, parameters))
        messages = [
            _parse(sql),
            (b"B", struct.pack("!xxHH", 0, len(parameters)) + values + bytes(2)),
            (b"D", b"P\0"),
            (b"E", struct.pack("!xi", 0 if finishes else rows_max + 1)),
        ]
        return self._exchange(sql, messages, rows_max, bytes_max)

    def prepare(self, sql: str) -> None:
        """Let the node resolve the names and types of a statement without running it. Raises like `run`."""
        self._exchange(sql, [_parse(sql)], 0, 0)

    def _exchange(self, sql: str, messages: Iterable[tuple[bytes, bytes]], rows_max: int, bytes_max: int) -> Result:
        """Send messages and a Sync, and collect the replies up to ReadyForQuery. Raise Failure or StatementError."""
        result, error, kept_bytes = Result(), None, 0
        try:
            if self._call.is_aborted:
                raise EOFError
            self.is_running = True
            for kind, body in [*messages, (b"S", b"")]:
                self._stream.write(kind + struct.pack("!i", len(body) + 4) + body)
            self._stream.flush()

            # Every reply is read even after an error or a limit, so that the connection can be used again. Rows and
            # notices share the limit in bytes.
            while (message := self._receive())[0] != b"Z":
                kind, body = message
                if kind in b"DN":
                    kept_bytes += len(body)
                if kind == b"D":  # DataRow
                    result.is_cut = len(result.rows) == rows_max or kept_bytes > bytes_max
                    if not result.is_cut:
                        result.rows.append(_row(body))
                elif kind == b"T":  # RowDescription: each column has a name and 18 bytes, which include its type OID.
                    for name, oid in re.findall(rb"([^\0]*)\0.{6}(.{4}).{8}", body[2:], re.DOTALL):
                        result.columns.append(name.decode(errors="replace"))
                        result.type_oids.append(int.from_bytes(oid))
                elif kind == b"C":  # CommandComplete
                    result.tag = body[:-1].decode()
                elif kind == b"E":  # ErrorResponse
                    error = _report(body, sql)
                elif kind == b"N" and len(result.notices) < NOTICES_MAX and kept_bytes <= bytes_max:
                    result.notices.append(str(_report(body, sql)["message"]))
                elif kind in b"GH":  # CopyInResponse, CopyOutResponse
                    raise Failure("COPY is not supported. Use SELECT or INSERT.")
        except (OSError, EOFError):
            # A call is aborted by closing its socket. Otherwise, a server that closes it may have sent the reason
            # first.
            if self._call.is_aborted:
                seconds = self._call.database.timeout_seconds
                raise Failure(f"The call was stopped at its time limit of {seconds:g} s.") from None
            raise Failure("The connection to the database was lost.", **error or {}) from None

        self.is_running, self.in_block = False, message[1] != b"I"
        if error is not None:
            raise StatementError("The database reported an error.", **error)
        return result

    def _receive(self) -> tuple[bytes, bytes]:
        header = self._stream.read(5)
        length = int.from_bytes(header[1:]) - 4
        if length > MESSAGE_BYTES_MAX:
            raise Failure(f"A row is larger than {MESSAGE_BYTES_MAX >> 20} MiB. Select a part, such as left(c, 1000).")
        if len(header) < 5 or len(body := self._stream.read(length)) < length:
            raise EOFError
        return header[:1], body


def _parse(sql: str) -> tuple[bytes, bytes]:
    if "\0" in sql:  # it would end the text within the message
        raise Failure("SQL cannot contain a NUL character.")
    return b"P", b"\0" + sql.encode() + bytes(3)


def _parameter(value: JsonValue) -> bytes:
    if value is None:
        return struct.pack("!i", -1)
    text = (value if isinstance(value, str) else json.dumps(value)).encode()
    return struct.pack("!i", len(text)) + text


def _row(body: bytes) -> list[str | None]:
    values: list[str | None] = []
    offset = 2
    while offset < len(body):
        (length,) = struct.unpack_from("!i", body, offset)
        offset += 4 + max(length, 0)
        values.append(None if length < 0 else body[offset - length : offset].decode(errors="replace"))
    return values


def _report(body: bytes, sql: str) -> Record:
    """Decode an ErrorResponse or NoticeResponse. `near` is the text at its position, which models cannot count to."""
    fields = {part[:1].decode(): part[1:].decode(errors="replace") for part in body.split(b"\0")}
    report: Record = {name: fields[code] for code, name in _ERROR_FIELDS.items() if code in fields}
    if fields.get("M", "").startswith("cannot insert multiple commands"):
        report["hint"] = "Send one statement at a time."
    if "P" in fields:
        report["near"] = sql[int(fields["P"]) - 1 :][:40]
    return report
