"""Translates a `POST /sql` request into PostgreSQL protocol messages.

The request format is that of `@neondatabase/serverless` 1.x; docs/reference/http-sql.md describes it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from struct import Struct
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from frontend.errors import SqlError, invalid_encoding
from frontend.wire.codec.messages import PROTOCOL_VERSION, STARTUP_BYTES_MAX, message

PARAMETERS_MAX = 65535
"""The protocol's limit on the parameters of one statement."""
BATCH_STATEMENTS_MAX, BATCH_PARAMETERS_MAX = 10_000, 200_000
"""Limits on one transaction, whose messages are built without letting other sessions run."""

_BLANK = r"(?>[\s;]+|--[^\n]*|/\*.*?\*/)*+"
_ENDS_TRANSACTION = re.compile(
    rf"{_BLANK}(?:commit|end|abort|rollback(?!{_BLANK}(?:work|transaction)?{_BLANK}to\b))\b", re.DOTALL | re.IGNORECASE
)
"""Finds a mistake in a batch. It need not resist evasion, because the transaction is the client's own."""

_INT32 = Struct("!i").pack
_DESCRIBE_EXECUTE = message(b"D", b"P\0") + message(b"E", b"\0" + _INT32(0))
_FLUSH = message(b"H", b"")
_SYNC = message(b"S", b"")

_TRANSPORT_PARAMETERS = ("ssl", "channel_binding", "connect_timeout", "keepalives", "tcp_user_timeout")
"""Name prefixes of the connection string parameters that configure a client's socket, and not the session."""

_TRANSACTION_MODES = {
    "Neon-Batch-Isolation-Level": {
        "ReadUncommitted": "ISOLATION LEVEL READ UNCOMMITTED",
        "ReadCommitted": "ISOLATION LEVEL READ COMMITTED",
        "RepeatableRead": "ISOLATION LEVEL REPEATABLE READ",
        "Serializable": "ISOLATION LEVEL SERIALIZABLE",
    },
    "Neon-Batch-Read-Only": {"true": "READ ONLY", "false": "READ WRITE"},
    "Neon-Batch-Deferrable": {"true": "DEFERRABLE", "false": "NOT DEFERRABLE"},
}


class _Query(msgspec.Struct, forbid_unknown_fields=True):
    query: str
    params: list[msgspec.Raw] = []


class _Body(msgspec.Struct, forbid_unknown_fields=True):
    query: str | None = None
    params: list[msgspec.Raw] = []
    queries: list[_Query] | None = None


_decode_body = msgspec.json.Decoder(_Body).decode


class Script(NamedTuple):
    """The messages that run a request's statements.

    Attributes:
        statements: Messages that run everything except the commit. The server sends `result_count` results.
        commit: Messages that commit, and end with Sync.
        is_batch: The request is a transaction, whose first result is that of BEGIN.
        rows_as_arrays: The client wants each row as an array instead of an object.
    """

    statements: bytes
    result_count: int
    commit: bytes
    is_batch: bool
    rows_as_arrays: bool


def login_messages(headers: Mapping[str, str]) -> tuple[bytes, bytes]:
    """Return the StartupMessage and the PasswordMessage for a request. A bearer token replaces the password.

    Raises:
        SqlError: 22023 if the connection string or the Authorization header is malformed.
    """
    try:
        url = urlsplit(headers.get("Neon-Connection-String", ""))
    except ValueError:
        url = urlsplit("")
    if url.scheme not in ("postgres", "postgresql") or not url.username:
        hint = "Send a header such as Neon-Connection-String: postgresql://ROLE:PASSWORD@HOST/DATABASE"
        raise SqlError("22023", "the header Neon-Connection-String is malformed", hint=hint)
    password = unquote(url.password or "")
    if "Authorization" in headers:
        scheme, _, password = headers["Authorization"].partition(" ")
        if scheme.lower() != "bearer":
            hint = "Put the password in the header Neon-Connection-String."
            raise SqlError("22023", "the Authorization header must contain a bearer token", hint=hint)
    parameters = {name: value for name, value in parse_qsl(url.query) if not name.startswith(_TRANSPORT_PARAMETERS)}
    return startup_messages(parameters | {"user": unquote(url.username), "database": unquote(url.path[1:])}, password)


def startup_messages(parameters: Mapping[str, str], password: str) -> tuple[bytes, bytes]:
    """Return a StartupMessage and a PasswordMessage. Raise SqlError if they cannot hold these values."""
    parameters = {**parameters, "client_encoding": "UTF8"}
    packet = _INT32(PROTOCOL_VERSION) + b"".join([_string(part) for pair in parameters.items() for part in pair])
    if len(packet) >= STARTUP_BYTES_MAX:
        raise SqlError("22023", f"the connection parameters are longer than {STARTUP_BYTES_MAX} bytes")
    return _INT32(len(packet) + 5) + packet + b"\0", message(b"p", _string(password))


def parse_script(headers: Mapping[str, str], body: bytes) -> Script:
    """Build the messages for a request's statement or transaction.

    Raises:
        SqlError: 22023 for a malformed body or header; 22021 for a zero byte in a statement; 54023 for too many
            parameters; 0A000 if the body is compressed or the client asks for values that are not text; 54000 or 2D000
            for a batch that is too long or ends its transaction.
    """
    if headers.get("Content-Encoding", "identity") != "identity":
        raise SqlError("0A000", "Content-Encoding is not supported", hint="Send the body uncompressed.")
    if _choice(headers, "Neon-Raw-Text-Output", {"true": "", "false": "typed"}):
        raise SqlError("0A000", "Neon-Raw-Text-Output: false is not supported", hint="Values are always sent as text.")
    as_arrays = bool(_choice(headers, "Neon-Array-Mode", {"true": "arrays", "false": ""}))
    modes = " ".join([_choice(headers, name, choices) for name, choices in _TRANSACTION_MODES.items()]).strip()
    try:
        given = _decode_body(body)
        if given.queries is None and given.query is not None:
            if modes:
                raise SqlError("22023", 'the Neon-Batch headers require a body with "queries"')
            return Script(_statement(given.query, given.params) + _FLUSH, 1, _SYNC, False, as_arrays)
        if given.queries is None or given.query is not None or given.params:
            raise ValueError('it needs either "query" or "queries"')
        _check_batch(given.queries)
        parts = [_statement(f"BEGIN {modes}", []), *[_statement(each.query, each.params) for each in given.queries]]
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        hint = 'Send {"query": "SELECT $1", "params": ["a"]}, or {"queries": [...]} with several such objects.'
        raise SqlError("22023", f"the request body is malformed: {error}", hint=hint) from None
    return Script(b"".join(parts) + _FLUSH, len(parts), _statement("COMMIT", []) + _SYNC, True, as_arrays)


def _check_batch(queries: list[_Query]) -> None:
    if len(queries) > BATCH_STATEMENTS_MAX or sum(len(each.params) for each in queries) > BATCH_PARAMETERS_MAX:
        limits = f"{BATCH_STATEMENTS_MAX} statements or {BATCH_PARAMETERS_MAX} parameters"
        raise SqlError("54000", f"a request cannot have more than {limits}", hint="Send less, or use a WebSocket.")
    if any(_ENDS_TRANSACTION.match(each.query) for each in queries):
        hint = "Leave it out. The statements run in one transaction, which commits if all of them succeed."
        raise SqlError("2D000", '"queries" cannot contain COMMIT or ROLLBACK', hint=hint)


def _choice(headers: Mapping[str, str], name: str, choices: Mapping[str, str]) -> str:
    """Return the entry of `choices` that the header selects, or "" if the request does not have the header."""
    value = headers.get(name)
    if value is not None and value not in choices:
        raise SqlError("22023", f"the header {name} must be one of {', '.join(choices)}")
    return "" if value is None else choices[value]


def _statement(sql: str, parameters: list[msgspec.Raw]) -> bytes:
    """Build Parse, Bind, Describe and Execute for the unnamed statement, with parameters and results as text."""
    if len(parameters) > PARAMETERS_MAX:
        raise SqlError("54023", f"a statement cannot have more than {PARAMETERS_MAX} parameters")
    bind = b"".join([b"\0\0\0\0", len(parameters).to_bytes(2), *map(_parameter, parameters), b"\0\0"])
    return message(b"P", b"\0" + _string(sql) + b"\0\0") + message(b"B", bind) + _DESCRIBE_EXECUTE


def _parameter(raw: msgspec.Raw) -> bytes:
    """Encode a parameter. Anything but a string or null is passed as its JSON text, so numbers keep all digits."""
    text = bytes(raw)
    if text == b"null":
        return _INT32(-1)
    if text.startswith(b'"'):
        text = msgspec.json.decode(text, type=str).encode()
    return _INT32(len(text)) + text


def _string(text: str) -> bytes:
    if "\0" in text:
        raise invalid_encoding(b"\0", 0)
    return text.encode() + b"\0"
