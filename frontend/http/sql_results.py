"""Collects a session's replies as the JSON results of `POST /sql`, within limits on rows and bytes."""

from __future__ import annotations

from dataclasses import dataclass
from struct import Struct

import msgspec

from frontend.errors import SqlError
from frontend.http.tunnel import Tunnel
from frontend.wire.codec.messages import take_string

_HEADER = Struct("!cI").unpack_from
_INT32 = Struct("!i").unpack_from
_COLUMN = Struct("!IhIhih")

_ERROR_FIELDS = {
    "S": "severity", "C": "code", "M": "message", "D": "detail", "H": "hint", "P": "position", "W": "where",
    "s": "schema", "t": "table", "c": "column", "d": "dataType", "n": "constraint", "R": "routine",
}  # fmt: skip
"""The names that node-postgres gives to the fields of ErrorResponse and NoticeResponse."""


@dataclass(frozen=True)
class SqlLimits:
    """The limits of one request, from the settings of the same names with the prefix `http_sql_`."""

    request_bytes_max: int
    result_bytes_max: int
    rows_max: int
    seconds_max: float


class Field(msgspec.Struct):
    """A result column. The JSON names are those of node-postgres."""

    name: str
    table_oid: int = msgspec.field(name="tableID")
    attribute_number: int = msgspec.field(name="columnID")
    type_oid: int = msgspec.field(name="dataTypeID")
    type_size: int = msgspec.field(name="dataTypeSize")
    type_modifier: int = msgspec.field(name="dataTypeModifier")
    format: str = "text"


class Result(msgspec.Struct, rename="camel"):
    """The result of one statement. `row_count` is None if the command tag has no count. The lists contain JSON."""

    command: str = ""
    row_count: int | None = None
    fields: list[msgspec.Raw] = []
    rows: list[msgspec.Raw] = []
    row_as_array: bool = False
    notices: list[msgspec.Raw] = []


class ServerError(Exception):
    """The session sent an ErrorResponse. `fields` is the body of the HTTP response."""

    def __init__(self, body: bytes) -> None:
        super().__init__()
        self.fields = _report_fields(body)


class ReplyReader:
    """Reads the replies of one request's session.

    Every method raises `ServerError` if the session reports an error, and SqlError if the connection ends (08006) or
    the replies exceed a limit (54000).
    """

    def __init__(self, tunnel: Tunnel, limits: SqlLimits) -> None:
        self._tunnel = tunnel
        self._limits = limits
        self._buffer = b""
        self._position = 0
        self._bytes_left: float = float("inf")

    async def until(self, wanted: bytes) -> bytes:
        """Skip messages up to the next one of type `wanted`, and return its body."""
        while True:
            kind, body = self._take() or await self._wait()
            if kind == wanted:
                return body

    async def results(self, count: int, *, as_arrays: bool) -> list[Result]:
        """Read the results of `count` statements. Raise SqlError (0A000) for COPY and for text that is not UTF-8."""
        results: list[Result] = []
        names: list[str] = []
        result, rows_left = Result(row_as_array=as_arrays), self._limits.rows_max
        self._bytes_left = self._limits.result_bytes_max
        try:
            while len(results) < count:
                kind, body = self._take() or await self._wait()
                if kind == b"D":
                    rows_left -= 1
                    if rows_left < 0:
                        raise _too_large(f"{self._limits.rows_max} rows", "http_sql_rows_max")
                    values = _values(body)
                    result.rows.append(self._json(values if as_arrays else dict(zip(names, values, strict=True))))
                elif kind == b"T":
                    fields = _fields(body)
                    names, result.fields = [field.name for field in fields], list(map(self._json, fields))
                elif kind == b"N":
                    result.notices.append(self._json(_report_fields(body)))
                elif kind in b"CI":  # CommandComplete, EmptyQueryResponse
                    words = body[:-1].decode().split(" ")
                    result.command, result.row_count = words[0], int(words[-1]) if words[-1].isdigit() else None
                    results.append(result)
                    result = Result(row_as_array=as_arrays)
                elif kind in b"GHW":
                    hint = "Use a WebSocket or the PostgreSQL port."
                    raise SqlError("0A000", "COPY to or from the client is not supported by POST /sql", hint=hint)
        except UnicodeDecodeError:
            raise SqlError("0A000", "a client_encoding other than UTF8 is not supported by POST /sql") from None
        self._bytes_left = float("inf")  # the outcome of the commit must be reported in any case
        return results

    def _json(self, part: object) -> msgspec.Raw:
        """Encode a part of a result and count it against the limit. JSON can be a hundred times the message's size."""
        text = msgspec.json.encode(part)
        self._require_room(len(text))
        self._bytes_left -= len(text)
        return msgspec.Raw(text)

    def _require_room(self, size: int) -> None:
        if size > self._bytes_left:
            raise _too_large(f"{self._limits.result_bytes_max} bytes", "http_sql_result_bytes_max")

    def _take(self) -> tuple[bytes, bytes] | None:
        """Return the type and body of the next message, or None if it has not arrived completely."""
        buffer, position = self._buffer, self._position
        if len(buffer) - position < 5:
            return None
        kind, length = _HEADER(buffer, position)
        self._require_room(length)
        end = position + 1 + length
        if end > len(buffer):
            return None
        self._position = end
        if kind == b"E":
            raise ServerError(buffer[position + 5 : end])
        return kind, buffer[position + 5 : end]

    async def _wait(self) -> tuple[bytes, bytes]:
        while data := await self._tunnel.read():
            self._buffer, self._position = self._buffer[self._position :] + data, 0
            if taken := self._take():
                return taken
        raise SqlError("08006", "the session ended unexpectedly")


def _too_large(limit: str, setting: str) -> SqlError:
    hint = f"The transaction was rolled back. Request less data, use a WebSocket, or raise the setting {setting}."
    return SqlError("54000", f"the result exceeds the limit of {limit}", hint=hint)


def _values(body: bytes) -> list[str | None]:
    values: list[str | None] = []
    position, size = 2, len(body)
    while position < size:
        (length,) = _INT32(body, position)
        position += 4
        if length < 0:
            values.append(None)
        else:
            values.append(body[position : position + length].decode())
            position += length
    return values


def _fields(body: bytes) -> list[Field]:
    fields, position = [], 2
    while position < len(body):
        name, position = take_string(body, position)
        fields.append(Field(name, *_COLUMN.unpack_from(body, position)[:5]))
        position += _COLUMN.size
    return fields


def _report_fields(body: bytes) -> dict[str, str]:
    parts = body.decode(errors="replace").split("\0")
    return {_ERROR_FIELDS[part[0]]: part[1:] for part in parts if part[:1] in _ERROR_FIELDS}
