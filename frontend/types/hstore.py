"""The type of the hstore extension: a set of text keys with text or NULL values.

A value is stored as the text of a JSON object whose members are in hstore's order, shortest key first:

    "a"=>"1", "b c"=>NULL        {"a":"1","b c":null}
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import decode_utf8
from frontend.types.interface import BinaryReader, TypeBehavior

Pairs = dict[str, str | None]

_SPACE = " \t\n\r\f\v"
_encode = msgspec.json.Encoder().encode
members = msgspec.json.Decoder(Pairs).decode
"""Decodes an hstore value into a dict from key to text or None."""


def hstore_of(pairs: Iterable[tuple[str, str | None]]) -> str:
    """Build an hstore value from (key, value) pairs. For a duplicate key, the first pair wins."""
    found: Pairs = {}
    for name, text in pairs:
        found.setdefault(name, text)
    ordered = sorted(found.items(), key=lambda pair: (len(encoded := pair[0].encode()), encoded))
    return _encode(dict(ordered)).decode()


def order_key(value: str) -> tuple[str, int, tuple[tuple[int, bool], ...]]:
    """Return the sort key: all keys and values joined, then their number, then the length of each.

    Index keys are the stored text, and so have another order.
    """
    texts = [text for pair in members(value).items() for text in pair]
    return "".join(filter(None, texts)), len(texts), tuple([(len(text or ""), text is None) for text in texts])


# ── text ────────────────────────────────────────────────────────────────────────────────────────────────────────────


class _Reader:
    """Parses the text format from left to right, like PostgreSQL's hstore_in."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._place = 0

    def pairs(self) -> Iterable[tuple[str, str | None]]:
        """Yield the (key, value) pairs in input order. Raises 42601 for a syntax error."""
        while (name := self._word("=")) is not None:
            self._skip_space()
            self._expect("=")
            self._expect(">")
            value = self._word(",")
            if value is None:
                raise _ends_early()
            text, is_quoted = value
            yield name[0], None if text.lower() == "null" and not is_quoted else text
            self._skip_space()
            if self._place == len(self._text):
                return
            self._expect(",")

    def _skip_space(self) -> None:
        while self._text[self._place : self._place + 1] in tuple(_SPACE):
            self._place += 1

    def _expect(self, character: str) -> None:
        if self._place == len(self._text):
            raise _ends_early()
        if self._text[self._place] != character:
            raise self._wrong()
        self._place += 1

    def _wrong(self) -> SqlError:
        near, position = self._text[self._place], len(self._text[: self._place].encode())
        return SqlError("42601", f'syntax error in hstore, near "{near}" at position {position}')

    def _word(self, end: str) -> tuple[str, bool] | None:
        """Read a key or value and return (text, whether it was quoted), or None at the end of the input.

        An unquoted token ends at whitespace or at `end`.
        """
        text = self._text
        self._skip_space()
        if self._place == len(text):
            return None
        is_quoted = text[self._place] == '"'
        if end == "=" and text[self._place] == "=":
            raise self._wrong()
        if is_quoted:
            self._place += 1
        parts: list[str] = []
        while self._place < len(text):
            character = text[self._place]
            if character == '"' if is_quoted else parts and (character == end or character in _SPACE):
                self._place += is_quoted or character != end
                return "".join(parts), is_quoted
            if character == "\\":
                self._place += 1
                if self._place == len(text):
                    raise _ends_early()
                character = text[self._place]
            parts.append(character)
            self._place += 1
        if is_quoted:
            raise _ends_early()
        return "".join(parts), False


def _ends_early() -> SqlError:
    return SqlError("42601", "syntax error in hstore: unexpected end of string")


def _read(text: str, typmod: int, context: Context) -> str:
    return hstore_of(_Reader(text).pairs())


def _quoted(text: str | None) -> str:
    return "NULL" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _write(value: str, context: Context) -> str:
    return ", ".join([f"{_quoted(name)}=>{_quoted(text)}" for name, text in members(value).items()])


def json_text(value: str) -> str:
    """Format an hstore value as JSON, as hstore_to_json does."""
    return json.dumps(members(value), ensure_ascii=False)


# ── binary ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _receive(data: bytes, typmod: int, context: Context) -> str:
    reader = BinaryReader(data)
    pairs: list[tuple[str, str | None]] = []
    for _ in range(reader.integer(4, signed=True)):
        length = reader.integer(4, signed=True)
        if length < 0:
            raise SqlError("22004", "null value not allowed for hstore key")
        name = decode_utf8(reader.take(length))
        length = reader.integer(4, signed=True)
        pairs.append((name, None if length < 0 else decode_utf8(reader.take(length))))
    reader.finish()
    return hstore_of(pairs)


def _send(value: str, context: Context) -> bytes:
    pairs = members(value)
    parts = [struct.pack("!i", len(pairs))]
    for name, text in pairs.items():
        encoded = name.encode()
        parts += [struct.pack("!i", len(encoded)), encoded]
        parts += [struct.pack("!i", -1)] if text is None else [struct.pack("!i", len(body := text.encode())), body]
    return b"".join(parts)


BEHAVIOR = TypeBehavior(_read, _write, _receive, _send, sort_key=order_key)
