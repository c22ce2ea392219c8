"""The interface between the modules that implement data types and the type registry, as a set of plain functions.

Each family of types (numbers, characters, dates and times, …) has a module that builds one `TypeBehavior` per type.
`registry.py` combines it with the type's pg_type row into a `TypeEntry`. Only `input`, `output`, `receive` and `send`
are required. The optional factories (`text_encoder`, …) return functions specialized for a session's settings. They are
provided for types that are often transferred in bulk; all other types get a generic wrapper.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context

Input = Callable[[str, int, Context], Any]
Output = Callable[[Any, Context], str]
Receive = Callable[[bytes, int, Context], Any]
Send = Callable[[Any, Context], bytes]
Encoder = Callable[[Any], bytes]
Decoder = Callable[[bytes], Any]


def keep_value(value: Any, typmod: int, explicit: bool) -> Any:
    """Return `value` unchanged. This is the `apply_typmod` of types without modifiers."""
    return value


def accept_null(context: Context) -> None:
    """Do nothing. This is the `check_null` of all types except domains."""


def invalid_syntax(type_name: str, text: str, detail: str | None = None) -> SqlError:
    """Build PostgreSQL's "invalid input syntax" error (22P02)."""
    return SqlError("22P02", f'invalid input syntax for type {type_name}: "{text}"', detail=detail)


def out_of_range(type_name: str, text: str) -> SqlError:
    """Build the 22003 error for a literal that is out of range for its type."""
    return SqlError("22003", f'value "{text}" is out of range for type {type_name}')


def malformed_binary(what: str = "incorrect binary data format") -> SqlError:
    """Build the error for a malformed binary parameter or COPY field.

    The SQLSTATE is 08P01 if `what` starts with "insufficient" (truncated data), and otherwise 22P03.
    """
    return SqlError("08P01" if what.startswith("insufficient") else "22P03", what)


def check_length(data: bytes, size_bytes: int) -> bytes:
    """Return the binary form of a value, or raise PostgreSQL's error if it does not have this size."""
    if len(data) != size_bytes:
        raise malformed_binary("insufficient data left in message") if len(data) < size_bytes else malformed_binary()
    return data


def skip_space(text: str, place: int) -> int:
    """Return the offset of the first character at or after `place` that is not white space."""
    while place < len(text) and text[place] in " \t\n\v\f\r":
        place += 1
    return place


class BinaryReader:
    """Reads the fields of a value in binary format. Raises 08P01 if the data ends early."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._place = 0

    def take(self, count: int) -> bytes:
        """Read `count` bytes."""
        if self._place + count > len(self._data):
            raise malformed_binary("insufficient data left in message")
        self._place += count
        return self._data[self._place - count : self._place]

    def integer(self, size_bytes: int, *, signed: bool = False) -> int:
        """Read a big-endian integer."""
        return int.from_bytes(self.take(size_bytes), signed=signed)

    def string(self) -> bytes:
        """Read a string that ends with a zero byte, and return it without that byte."""
        end = self._data.find(0, self._place)
        if end < 0:
            raise SqlError("08P01", "invalid string in message")
        return self.take(end + 1 - self._place)[:-1]

    def finish(self) -> None:
        """Raise 22P03 if any data is left."""
        if self._place != len(self._data):
            raise malformed_binary()


@dataclass(frozen=True, slots=True)
class TypeBehavior:
    """The functions that implement one data type: text and binary I/O, type modifiers and comparison keys.

    `sort_key` and `hash_key` are None if Python's own comparison and hashing are correct for the type.

    `check_null` returns None, or raises if a domain forbids NULL. Containers call it for their NULL members, which
    never reach `input` or `receive`.
    """

    input: Input
    output: Output
    receive: Receive
    send: Send
    apply_typmod: Callable[[Any, int, bool], Any] = keep_value
    typmod_in: Callable[[Sequence[str]], int] | None = None
    typmod_out: Callable[[int], str] | None = None
    text_encoder: Callable[[Context], Encoder] | None = None
    binary_encoder: Callable[[Context], Encoder] | None = None
    text_decoder: Callable[[int, Context], Decoder] | None = None
    binary_decoder: Callable[[int, Context], Decoder] | None = None
    sort_key: Callable[[Any], Any] | None = None
    hash_key: Callable[[Any], Any] | None = None
    check_null: Callable[[Context], Any] = accept_null


def simple_behavior(
    parse: Callable[[str], Any], write: Callable[[Any], str], decode: Decoder, encode: Encoder
) -> TypeBehavior:
    """Return the behavior of a type whose text and binary forms depend on neither a modifier nor the session.

    Pass `str` as `write` only if the values are strings.
    """
    return TypeBehavior(
        lambda text, typmod, context: parse(text),
        lambda value, context: write(value),
        lambda data, typmod, context: decode(data),
        lambda value, context: encode(value),
        text_encoder=(lambda context: str.encode) if write is str else None,
        binary_encoder=lambda context: encode,
    )
