"""Encoding and decoding of the messages of PostgreSQL protocol 3.0, without I/O.

A message consists of a type byte, a length that includes itself but not the type, and a body. Only the first packet of
a connection has no type byte. This module builds backend messages as bytes that can be concatenated and written, and
parses the bodies of frontend messages. It raises 08P01 for a malformed body and 22021 for text that is not UTF-8, both
with PostgreSQL's messages. The connection is responsible for framing (finding where a message ends).

Source: PostgreSQL manual, sections 55.7 "Message Formats" and 55.8 "Error and Notice Message Fields".

Hot path: `parse_bind`, `parse_execute`, `command_complete` and the constants each cost well under 2 µs
(tests/frontend/wire/bench_wire.py). DataRow, the most frequent message, is built by row_encoder.py.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from struct import Struct
from struct import error as StructError
from typing import Literal, NamedTuple, NoReturn

from frontend.errors import SqlError, invalid_encoding

PROTOCOL_VERSION = 196608
CANCEL_REQUEST = 80877102
SSL_REQUEST = 80877103
GSSENC_REQUEST = 80877104

STARTUP_BYTES_MAX = 10_000
"""Maximum length of a startup packet, excluding its length field, as in PostgreSQL."""

_HEADER = Struct("!cI").pack
_UINT16 = Struct("!H")
_INT32 = Struct("!i")
_COLUMN = Struct("!IhIhih").pack
_OPTION_WORD = re.compile(r"(?:\\.?|\S)+", re.ASCII | re.DOTALL)
_ESCAPED = re.compile(r"\\(.?)", re.DOTALL)
_STARTUP_HEAD = Struct("!I").unpack_from


# --- errors -------------------------------------------------------------------------------------------------------


def admin_shutdown() -> SqlError:
    """Return the FATAL 57P01 error for a node shutdown or a session terminated by an administrator."""
    return SqlError("57P01", "terminating connection due to administrator command", severity="FATAL")


def protocol_violation(message: str, *, severity: str = "ERROR") -> SqlError:
    """Return a protocol violation error (08P01)."""
    return SqlError("08P01", message, severity=severity)


def _string(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise invalid_encoding(data, error.start) from None


def _refuse(error: Exception) -> NoReturn:
    raise protocol_violation("insufficient data left in message") from error


# --- frontend messages --------------------------------------------------------------------------------------------


class Bind(NamedTuple):
    """The body of a Bind message. The fields are in the argument order of `Session.bind`."""

    portal: str
    statement: str
    parameter_formats: tuple[int, ...]
    parameters: list[bytes | None]
    result_formats: tuple[int, ...]


def take_string(body: bytes, position: int) -> tuple[str, int]:
    """Return the zero-terminated string at `position` and the offset after it."""
    end = body.find(0, position)
    if end < 0:
        raise protocol_violation("invalid string in message")
    return _string(body[position:end]), end + 1


def parse_string(body: bytes) -> str:
    """Parse a body that consists of one string (Query, CopyFail, PasswordMessage)."""
    text, end = take_string(body, 0)
    if end != len(body):
        raise protocol_violation("invalid message format")
    return text


def parse_empty(body: bytes) -> None:
    """Raise 08P01 unless the body is empty (Sync, Flush, CopyDone)."""
    if body:
        raise protocol_violation("invalid message format")


def parse_parse(body: bytes) -> tuple[str, str, tuple[int, ...]]:
    """Parse a Parse message into (statement name, SQL, parameter type OIDs); OID 0 means unspecified."""
    name, position = take_string(body, 0)
    sql, position = take_string(body, position)
    try:
        (count,) = _UINT16.unpack_from(body, position)
        types: tuple[int, ...] = Struct(f"!{count}I").unpack_from(body, position + 2) if count else ()
    except StructError as error:
        _refuse(error)
    if position + 2 + 4 * count != len(body):
        raise protocol_violation("invalid message format")
    return name, sql, types


def _take_formats(body: bytes, position: int) -> tuple[tuple[int, ...], int]:
    (count,) = _UINT16.unpack_from(body, position)
    position += 2
    if count == 0:
        return (), position
    formats: tuple[int, ...] = Struct(f"!{count}h").unpack_from(body, position)
    return formats, position + 2 * count


def parse_bind(body: bytes) -> Bind:
    """Parse a Bind message, leaving the parameters as raw bytes, with None for NULL."""
    portal, position = take_string(body, 0)
    statement, position = take_string(body, position)
    size = len(body)
    take_length = _INT32.unpack_from
    try:
        parameter_formats, position = _take_formats(body, position)
        (count,) = _UINT16.unpack_from(body, position)
        position += 2
        if len(parameter_formats) > 1 and len(parameter_formats) != count:
            raise protocol_violation(
                f"bind message has {len(parameter_formats)} parameter formats but {count} parameters"
            )
        parameters: list[bytes | None] = []
        for _ in range(count):
            (length,) = take_length(body, position)
            position += 4
            if length == -1:
                parameters.append(None)
            else:
                end = position + length
                if length < 0 or end > size:
                    raise protocol_violation("insufficient data left in message")
                parameters.append(body[position:end])
                position = end
        result_formats, position = _take_formats(body, position)
    except StructError as error:
        _refuse(error)
    if position != size:
        raise protocol_violation("invalid message format")
    return Bind(portal, statement, parameter_formats, parameters, result_formats)


class FunctionCall(NamedTuple):
    """A FunctionCall message. The arguments are raw bytes, with None for NULL."""

    oid: int
    formats: tuple[int, ...]
    arguments: list[bytes | None]
    result_format: int


def parse_function_call(body: bytes) -> FunctionCall:
    """Parse a FunctionCall message, whose arguments have the layout of Bind's parameters."""
    try:
        formats, position = _take_formats(body, 4)
    except StructError as error:
        _refuse(error)
    bind = parse_bind(b"".join((bytes(4), body[position:-2], b"\0\1", body[-2:])))
    if len(bind.result_formats) != 1:
        raise protocol_violation("invalid message format")
    return FunctionCall(int.from_bytes(body[:4]), formats, bind.parameters, bind.result_formats[0])


def bind_head(body: bytes) -> bytes | None:
    """Return the prefix of a Bind body that is the same for every execution of a statement.

    The prefix consists of the unnamed portal, the statement name, the parameter formats and the parameter count. Return
    None for a named portal, more than 255 format codes, or a truncated body.
    """
    end = body.find(0, 1) + 1
    if body[:1] != b"\0" or not end or len(body) < end + 4 or body[end]:
        return None
    end += 4 + 2 * body[end + 1]
    return body[:end] if end <= len(body) else None


USUAL_RESULT_FORMATS: dict[bytes, tuple[int, ...]] = {
    b"\0\0": (),
    b"\0\1\0\0": (0,),
    b"\0\1\0\1": (1,),
}
"""The common endings of a Bind body, mapped to the result format codes that they encode."""


def parse_target(body: bytes, message: Literal["DESCRIBE", "CLOSE"]) -> tuple[str, str]:
    """Parse a Describe or Close message into (kind, name); kind is "S" (statement) or "P" (portal)."""
    if not body:
        raise protocol_violation("no data left in message")
    name, end = take_string(body, 1)
    if end != len(body):
        raise protocol_violation("invalid message format")
    kind = chr(body[0])
    if kind not in "SP":
        raise protocol_violation(f"invalid {message} message subtype {body[0]}")
    return kind, name


def parse_execute(body: bytes) -> tuple[str, int]:
    """Parse an Execute message into (portal name, row limit); a zero or negative limit gives 0, all rows."""
    portal, position = take_string(body, 0)
    if position + 4 != len(body):
        raise protocol_violation(
            "insufficient data left in message" if position + 4 > len(body) else "invalid message format"
        )
    (count,) = _INT32.unpack_from(body, position)
    return portal, max(count, 0)


def parse_sasl_initial_response(body: bytes) -> tuple[str, bytes | None]:
    """Parse a SASLInitialResponse into (mechanism, the client's first message or None if absent)."""
    mechanism, position = take_string(body, 0)
    try:
        (length,) = _INT32.unpack_from(body, position)
    except StructError as error:
        _refuse(error)
    position += 4
    if length == -1:
        data = None
    else:
        data = body[position : position + length]
        if length < 0 or len(data) != length:
            raise protocol_violation("insufficient data left in message")
        position += length
    if position != len(body):
        raise protocol_violation("invalid message format")
    return mechanism, data


def startup_code(packet: bytes) -> int:
    """Return the protocol version or request code of a startup packet given without its length field."""
    (code,) = _STARTUP_HEAD(packet)
    return int(code)


def parse_startup(packet: bytes) -> dict[str, str]:
    """Return the parameters of a StartupMessage given without its length field; the last duplicate wins."""
    if packet[-1:] != b"\0":
        raise _startup_layout()
    parameters: dict[str, str] = {}
    position = 4
    while position < len(packet) and packet[position]:
        try:
            name, position = take_string(packet, position)
            value, position = take_string(packet, position)
        except SqlError as error:
            if error.sqlstate == "08P01":
                raise _startup_layout() from None
            raise
        parameters[name] = value
    if position != len(packet) - 1:
        raise _startup_layout()
    return parameters


def _startup_layout() -> SqlError:
    return protocol_violation("invalid startup packet layout: expected terminator as last byte", severity="FATAL")


def parse_options(options: str) -> list[tuple[str, str]]:
    """Parse the `options` startup parameter into (name, value) pairs.

    Settings have the form `-c name=value` or `--name=value`. Arguments are separated by whitespace, and a backslash
    escapes the next character. As in PostgreSQL, "-" in a name is replaced with "_".

    Raises:
        SqlError: FATAL 42601 for an argument that is not a setting.
    """
    settings: list[tuple[str, str]] = []
    remaining = (_ESCAPED.sub(r"\1", word) for word in _OPTION_WORD.findall(options))
    for argument in remaining:
        if argument == "-c":
            assignment = next(remaining, "")
        elif argument.startswith(("-c", "--")) and len(argument) > 2:
            assignment = argument[2:]
        else:
            raise SqlError("42601", f"invalid command-line argument for server process: {argument}", severity="FATAL")
        name, equals, value = assignment.partition("=")
        if not equals or not name:
            raise SqlError(
                "42601",
                f"{'--' if argument.startswith('--') else '-c '}{assignment} requires a value",
                severity="FATAL",
            )
        settings.append((name.replace("-", "_"), value))
    return settings


# --- backend messages ---------------------------------------------------------------------------------------------


def message(kind: bytes, body: bytes) -> bytes:
    """Build a message from its type byte and body, inserting the length."""
    return _HEADER(kind, len(body) + 4) + body


def _cstring(text: str) -> bytes:
    # A zero byte would end the string early and corrupt the message, so it is replaced.
    return text.encode("utf-8", "replace").replace(b"\0", b"?") + b"\0"


READY_FOR_QUERY = {status: message(b"Z", status.encode()) for status in "ITE"}
"""ReadyForQuery for each transaction status."""
AUTHENTICATION_OK = message(b"R", _INT32.pack(0))
AUTHENTICATION_CLEARTEXT_PASSWORD = message(b"R", _INT32.pack(3))
NO_DATA = message(b"n", b"")
PARSE_COMPLETE = message(b"1", b"")
BIND_COMPLETE = message(b"2", b"")
CLOSE_COMPLETE = message(b"3", b"")
PORTAL_SUSPENDED = message(b"s", b"")
EMPTY_QUERY_RESPONSE = message(b"I", b"")
COPY_DONE = message(b"c", b"")


def authentication_sasl(mechanisms: Sequence[str]) -> bytes:
    """Build an AuthenticationSASL message that offers the mechanisms in order of preference."""
    return message(b"R", _INT32.pack(10) + b"".join(map(_cstring, mechanisms)) + b"\0")


def authentication_sasl_continue(data: bytes) -> bytes:
    """Build an AuthenticationSASLContinue message."""
    return message(b"R", _INT32.pack(11) + data)


def authentication_sasl_final(data: bytes) -> bytes:
    """Build an AuthenticationSASLFinal message."""
    return message(b"R", _INT32.pack(12) + data)


def parameter_status(name: str, value: str) -> bytes:
    """Build a ParameterStatus message, which reports the current value of a setting."""
    return message(b"S", _cstring(name) + _cstring(value))


def backend_key_data(process_id: int, secret_key: int) -> bytes:
    """Build a BackendKeyData message with the cancel key, two unsigned 32-bit integers."""
    return message(b"K", Struct("!II").pack(process_id, secret_key))


def negotiate_protocol_version(options: Sequence[str]) -> bytes:
    """Build a NegotiateProtocolVersion message that announces version 3.0 and the unrecognized options."""
    body = Struct("!II").pack(PROTOCOL_VERSION, len(options)) + b"".join(map(_cstring, options))
    return message(b"v", body)


class Column(NamedTuple):
    """One column of a RowDescription.

    Args:
        type_size: pg_type.typlen; -1 and -2 denote variable-length types.
        type_modifier: atttypmod, or -1 for none.
        format_code: 0 for text, 1 for binary.
    """

    name: str
    table_oid: int
    attribute_number: int
    type_oid: int
    type_size: int
    type_modifier: int
    format_code: int = 0


def row_description(columns: Iterable[Column]) -> bytes:
    """Build a RowDescription message."""
    parts = [
        _cstring(name) + _COLUMN(table, attribute, oid, size, modifier, format_code)
        for name, table, attribute, oid, size, modifier, format_code in columns
    ]
    return message(b"T", _UINT16.pack(len(parts)) + b"".join(parts))


def parameter_description(type_oids: Sequence[int]) -> bytes:
    """Build a ParameterDescription message."""
    return message(b"t", Struct(f"!H{len(type_oids)}I").pack(len(type_oids), *type_oids))


def command_complete(tag: str) -> bytes:
    """Build a CommandComplete message with a tag such as `INSERT 0 1`."""
    body = tag.encode() + b"\0"
    return _HEADER(b"C", len(body) + 4) + body


_ROUTINES = {
    "23502": "ExecConstraints",
    "23503": "ri_ReportViolation",
    "23505": "_bt_check_unique",
    "23514": "ExecConstraints",
    "26000": "FetchPreparedStatement",
    "28P01": "auth_failed",
}
"""The PostgreSQL routine that raises each of these SQLSTATEs, by which some clients identify the error.

Other errors specify their routine in `SqlError.routine`.
"""


def _report(kind: bytes, error: SqlError, severity: str) -> bytes:
    fields: list[tuple[str, str | None]] = [
        ("S", severity),
        ("V", severity),
        ("C", error.sqlstate),
        ("M", error.message),
        ("D", error.detail),
        ("H", error.hint),
        ("P", None if error.position is None else str(error.position)),
        ("p", None if error.internal_position is None else str(error.internal_position)),
        ("q", error.internal_query),
        ("W", error.context),
        ("s", error.schema),
        ("t", error.table),
        ("c", error.column),
        ("d", error.datatype),
        ("n", error.constraint),
        ("L", "0" if error.is_from_raise else None),  # Notice handlers may expect a line of the server's source.
        ("R", error.routine or _ROUTINES.get(error.sqlstate)),
    ]
    body = b"".join(code.encode() + _cstring(value) for code, value in fields if value is not None)
    return message(kind, body + b"\0")


errors_sent: Counter[str] = Counter()
"""Number of errors sent since the process started, by SQLSTATE; exported at /metrics."""


def error_response(error: SqlError, *, severity: str | None = None) -> bytes:
    """Build an ErrorResponse. `severity` overrides the error's own, e.g. with FATAL when disconnecting."""
    errors_sent[error.sqlstate] += 1
    return _report(b"E", error, severity or error.severity)


def notice_response(notice: SqlError) -> bytes:
    """Build a NoticeResponse. The severity of `notice` must be WARNING, NOTICE, INFO, LOG or DEBUG."""
    return _report(b"N", notice, notice.severity)


def notification_response(process_id: int, channel: str, payload: str) -> bytes:
    """Build the NotificationResponse for a NOTIFY sent by the session `process_id`."""
    return message(b"A", Struct("!I").pack(process_id) + _cstring(channel) + _cstring(payload))


def _copy_response(kind: bytes, format_code: int, column_formats: Sequence[int]) -> bytes:
    count = len(column_formats)
    return message(kind, Struct(f"!bH{count}h").pack(format_code, count, *column_formats))


def copy_in_response(format_code: int, column_formats: Sequence[int]) -> bytes:
    """Build a CopyInResponse from the overall format (0 text or CSV, 1 binary) and one format per column."""
    return _copy_response(b"G", format_code, column_formats)


def copy_out_response(format_code: int, column_formats: Sequence[int]) -> bytes:
    """Build a CopyOutResponse from the overall format (0 text or CSV, 1 binary) and one format per column."""
    return _copy_response(b"H", format_code, column_formats)


def copy_data(data: bytes) -> bytes:
    """Build a CopyData message."""
    return message(b"d", data)
