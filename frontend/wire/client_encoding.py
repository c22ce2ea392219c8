"""Client encodings other than UTF-8: converts the text in incoming messages to UTF-8, and back in outgoing messages.

Data values are not converted here, because a message does not specify their types. They are converted where the types
are known: parameters in session/state/prepared.py, rows in session/state/replies.py, and COPY data in
session/commands/copy.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from struct import Struct
from typing import Protocol

from frontend.errors import SqlError
from frontend.types.encodings import Recoder
from frontend.wire.codec import messages
from frontend.wire.session_contract import Session

_HEADER = Struct("!cI").unpack_from
_FRAME = Struct("!cI").pack
_FIXED_COLUMN_BYTES = 18  # the fields that follow a column's name in RowDescription


class Channel(Protocol):
    """A byte filter between a connection and its transport: TLS, encoding conversion, or both."""

    @property
    def closed_by_peer(self) -> bool: ...
    def receive(self, data: bytes) -> bytes: ...
    def encrypt(self, data: bytes) -> bytes: ...
    def outgoing(self) -> bytes: ...
    def close_notify(self) -> bytes: ...


_QUERY, _PARSE, _BIND, _EXECUTE, _SYNC, _DESCRIBE, _CLOSE, _COPY_FAIL = b"QPBESDCf"
_STRINGS = {
    **dict.fromkeys((_QUERY, _EXECUTE, _COPY_FAIL), (0, 1)),
    **dict.fromkeys((_PARSE, _BIND), (0, 2)),
    **dict.fromkeys((_DESCRIBE, _CLOSE), (1, 1)),
}
"""By frontend message type: (offset of the first string, number of strings)."""


CLIENT_ONLY = ("SJIS", "GBK", "UHC", "GB18030")
"""The encodings in which a client can take part of a character for a backslash, or the reverse."""

_QUOTED = re.compile(
    rb"""--[^\n\r]*+|/\*.*?(?:\*/|(?P<nested>/\*)|\Z)|"[^"]*+"?|(?P<tag>\$(?!\d)[\w\x80-\xff]*+\$).*?(?:(?P=tag)|\Z)"""
    rb"""|[eE]'(?>[^'\\]++|'(?>\s|--[^\n\r]*+)*+'|\\[^'])*+(?P<escape>\\')?'?"""
    rb"""|'[^']*+'?|[\w\x80-\xff][\w$\x80-\xff]*+""",
    re.DOTALL,
)
_TOKENS_MAX = 500_000
"""The scan cannot be preempted. A backslash before a quote is taken for an escape if it comes after more tokens, or
after a nested comment.
"""


def _refuse_escaped_quotes(sql: bytes) -> None:
    """Raise 22P06 if an escape string has a backslash before a quote, as backslash_quote = safe_encoding demands."""
    tokens = _QUOTED.finditer(sql, 0, sql.rindex(b"\\'") + 2)
    if any(found["escape"] or found["nested"] or count > _TOKENS_MAX for count, found in enumerate(tokens)):
        hint = "Use '' to write quotes in strings. \\' is insecure in client-only encodings."
        raise SqlError("22P06", "unsafe use of \\' in a string literal", hint=hint)


def _to_server(recoder: Recoder, kind: int, body: bytes) -> bytes:
    """Convert the strings in a frontend message body to UTF-8. Malformed bodies are left to the parser."""
    if kind not in _STRINGS:
        return body
    start, count = _STRINGS[kind]
    end = start
    for _ in range(count):
        end = body.find(0, end) + 1
        if not end:
            return body
    strings = [recoder.to_server(text) for text in body[start : end - 1].split(b"\0")]
    if kind in (_QUERY, _PARSE) and recoder.encoding.name in CLIENT_ONLY and b"\\'" in strings[-1]:
        _refuse_escaped_quotes(strings[-1])
    return b"".join((body[:start], b"\0".join(strings), body[end - 1 :]))


def handle_translated(
    session: Session, recoder: Recoder | None, rewrite: Callable[[str], str] | None, kind: int, body: bytes
) -> bool:
    """Convert a client message to UTF-8, parse it, `rewrite` its SQL, and call the session method that handles it.

    Return True for Query, Parse, Bind, Describe, Execute and Sync. Return False, without handling the message, for any
    other type byte `kind`.
    """
    if recoder is not None:
        body = _to_server(recoder, kind, body)
    if kind == _QUERY:
        sql = messages.parse_string(body)
        session.query(sql if rewrite is None else rewrite(sql))
    elif kind == _PARSE:
        name, sql, types = messages.parse_parse(body)
        session.parse(name, sql if rewrite is None else rewrite(sql), types)
    elif kind == _BIND:
        session.bind(*messages.parse_bind(body))
    elif kind == _EXECUTE:
        session.execute(*messages.parse_execute(body))
    elif kind == _SYNC:
        messages.parse_empty(body)
        session.sync()
    elif kind == _DESCRIBE:
        target, name = messages.parse_target(body, "DESCRIBE")
        if target == "S":
            session.describe_statement(name)
        else:
            session.describe_portal(name)
    else:
        return False
    return True


class TranslatedChannel:
    """A channel that converts outgoing messages to the client encoding and passes them to `inner` (TLS), if any."""

    def __init__(self, recoder: Recoder, inner: Channel | None) -> None:
        self.inner = inner
        self._recoder = recoder
        self._held = b""  # the start of a message that must be complete before it is converted
        self._passing = 0  # remaining bytes of a message that passes through unchanged

    @property
    def closed_by_peer(self) -> bool:
        """Check whether the peer has closed the inner channel."""
        return self.inner is not None and self.inner.closed_by_peer

    def receive(self, data: bytes) -> bytes:
        """Pass input through `inner`. `handle_translated` converts it later, one message at a time."""
        return data if self.inner is None else self.inner.receive(data)

    def outgoing(self) -> bytes:
        """Return the inner channel's pending protocol output."""
        return b"" if self.inner is None else self.inner.outgoing()

    def close_notify(self) -> bytes:
        """Return the inner channel's close_notify alert, if there is an inner channel."""
        return b"" if self.inner is None else self.inner.close_notify()

    def encrypt(self, data: bytes) -> bytes:
        """Convert backend messages to the client encoding, then encrypt them with `inner`, if any."""
        data = self._translated(data)
        return data if self.inner is None else self.inner.encrypt(data)

    def _translated(self, data: bytes) -> bytes:
        data = self._held + data
        size = len(data)
        position = self._passing
        done = 0
        parts: list[bytes] = []
        while position + 5 <= size:
            kind, length = _HEADER(data, position)
            end = position + 1 + length
            if kind in b"TENSA":
                if end > size:
                    break
                body = self._body(kind, data[position + 5 : end])
                parts += (data[done:position], _FRAME(kind, len(body) + 4), body)
                done = end
            position = end
        if position < size:
            self._held, self._passing = data[position:], 0
            parts.append(data[done:position])
        else:
            self._held, self._passing = b"", position - size
            parts.append(data[done:])
        return b"".join(parts)

    def _body(self, kind: bytes, body: bytes) -> bytes:
        """Convert the body of a RowDescription, a NotificationResponse, or a message that has only strings."""
        if body.isascii():
            return body
        translate = self._recoder.to_client_lossy
        if kind == b"A":
            return body[:4] + translate(body[4:])
        if kind != b"T":
            return translate(body)
        parts = [body[:2]]
        position = 2
        while position < len(body):
            end = body.index(0, position)
            parts += (translate(body[position:end]), body[end : end + 1 + _FIXED_COLUMN_BYTES])
            position = end + 1 + _FIXED_COLUMN_BYTES
        return b"".join(parts)


def copy_data_to_client(recoder: Recoder, data: bytes) -> bytes:
    """Convert one or more complete text-format CopyData messages to the client encoding."""
    parts: list[bytes] = []
    position = 0
    while position < len(data):
        _, length = _HEADER(data, position)
        body = recoder.to_client(data[position + 5 : position + 1 + length])
        parts += (_FRAME(b"d", len(body) + 4), body)
        position += 1 + length
    return b"".join(parts)
