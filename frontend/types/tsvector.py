"""The tsvector type: a sorted set of lexemes, each with its positions in a document and their weights.

A value is a byte string with one entry per lexeme, in byte order:

    FE  lexeme in UTF-8  FF  occurrences

An *occurrence* is the number `position << 2 | weight`, with weights from 0 (D) to 3 (A). Each is stored like a code
point in UTF-8, which takes one to three bytes and never contains FE or FF. A search for a lexeme or a prefix is
therefore one call of `bytes.find`, and nothing else in the value is decoded. Equal values have equal bytes.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Mapping
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import decode_utf8
from frontend.types.interface import BinaryReader, TypeBehavior

START, END = b"\xfe", b"\xff"
POSITION_MAX = 16383
OCCURRENCES_MAX = 256
LEXEME_BYTES_MAX = 2046
VALUE_BYTES_MAX = (1 << 20) - 1
WEIGHT_LETTERS = "DCBA"
SPACE = " \t\n\r\f\v"

QUOTED = r"'((?>(?:[^'\\]|''|\\.)*))'"
"""The pattern of a quoted lexeme, in tsvector and tsquery."""

_ENTRY = rf"(?sa)\s*+(?:{QUOTED}|((?:[^\s'\\]|\\.)(?>(?:[^\s:\\]|\\.)*)))(?::(\S*+))?"
_OCCURRENCE = r"([0-9]++)(?:[dD0-9]*+([a-cA-C*])[0-9]*+|[dD0-9]*+)"


def entries(value: bytes) -> list[tuple[bytes, bytes]]:
    """Return the (lexeme, encoded occurrences) pairs of a value."""
    parts = value.replace(END, START).split(START)
    return list(zip(parts[1::2], parts[2::2], strict=True))


def lexemes(value: bytes) -> list[bytes]:
    """Return the lexemes of a value, in order."""
    return value.replace(END, START).split(START)[1::2]


def occurrences(encoded: bytes) -> list[int]:
    """Decode the occurrences of one lexeme, in order of position."""
    return list(map(ord, encoded.decode("utf-8", "surrogatepass")))


def encode_occurrences(found: Iterable[int]) -> bytes:
    """Encode occurrences that are in order of position."""
    return "".join(map(chr, found)).encode("utf-8", "surrogatepass")


def from_entries(pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Build a value from (lexeme, encoded occurrences) pairs that are sorted and distinct."""
    return b"".join([b"\xfe%b\xff%b" % pair for pair in pairs])


def from_occurrences(found: Mapping[bytes, list[int]]) -> bytes:
    """Build a value from each lexeme's occurrences in any order. Raises 54000 if it is too large."""
    return checked(from_entries([(lexeme, encode_occurrences(_distinct(found[lexeme]))) for lexeme in sorted(found)]))


def _distinct(found: list[int]) -> list[int]:
    """Sort occurrences, and keep the highest weight of each position."""
    if len(found) < 2:
        return found
    return list({each >> 2: each for each in sorted(found)}.values())[:OCCURRENCES_MAX]


def checked(value: bytes) -> bytes:
    """Return the value, or raise 54000 if it exceeds PostgreSQL's size limit."""
    if len(value) > VALUE_BYTES_MAX // 2 and (size := _size(entries(value))) > VALUE_BYTES_MAX:
        raise SqlError("54000", f"string is too long for tsvector ({size} bytes, max {VALUE_BYTES_MAX} bytes)")
    return value


def _size(pairs: list[tuple[bytes, bytes]]) -> int:
    """Return the bytes that PostgreSQL needs for the lexemes and occurrences, on which its limit and order depend."""
    size = 0
    for lexeme, encoded in pairs:
        size += len(lexeme)
        if encoded:
            size += size % 2 + 2 + 2 * len(occurrences(encoded))
    return size


def sort_key(value: bytes) -> tuple[Any, ...]:
    """Return a key in PostgreSQL's order: by size, then by entries, with later and heavier occurrences first."""
    pairs = entries(value)
    rest = [
        (not encoded, lexeme, -len(found := occurrences(encoded)), [-each for each in found])
        for lexeme, encoded in pairs
    ]
    return 4 * len(pairs) + _size(pairs), len(pairs), rest


def unescaped(quoted: str | None, bare: str | None) -> str:
    """Return the text of a lexeme that was written in quotes or without them."""
    if quoted is None:
        assert bare is not None
        return re.sub(r"(?s)\\(.)", r"\1", bare) if "\\" in bare else bare
    return re.sub(r"(?s)[\\'](.)", r"\1", quoted) if "\\" in quoted or "'" in quoted else quoted


def quoted(lexeme: bytes) -> str:
    """Return a lexeme as tsvector and tsquery print it."""
    return "'" + lexeme.decode().replace("\\", "\\\\").replace("'", "''") + "'"


def syntax_error(type_name: str, text: str) -> SqlError:
    """Build the 42601 error for malformed input of tsvector or tsquery."""
    if (len(text) - len(text.rstrip("\\"))) % 2:
        return SqlError("42601", f'there is no escaped character: "{text}"')
    return SqlError("42601", f'syntax error in {type_name}: "{text}"')


def _input(text: str, typmod: int, context: Context) -> bytes:
    found: dict[bytes, list[int]] = {}
    match_entry, match_occurrence = re.compile(_ENTRY).match, re.compile(_OCCURRENCE).fullmatch
    place = 0
    while entry := match_entry(text, place):
        place = entry.end()
        lexeme = unescaped(entry[1], entry[2]).encode()
        if not lexeme:
            raise syntax_error("tsvector", text)
        if len(lexeme) > LEXEME_BYTES_MAX:
            raise SqlError("54000", f"word is too long ({len(lexeme)} bytes, max {LEXEME_BYTES_MAX} bytes)")
        own = found.setdefault(lexeme, [])
        for written in () if entry[3] is None else entry[3].split(","):
            occurrence = match_occurrence(written)
            if occurrence is None:
                raise syntax_error("tsvector", text)
            position = min(int(occurrence[1].lstrip("0")[:6] or 0), POSITION_MAX)
            if not position:
                raise SqlError("42601", f'wrong position info in tsvector: "{text}"')
            own.append(position << 2 | WEIGHT_LETTERS.index((occurrence[2] or "D").upper().replace("*", "A")))
    if text[place:].strip(SPACE):
        raise syntax_error("tsvector", text)
    return from_occurrences(found)


def _output(value: bytes, context: Context) -> str:
    letters = ("", "C", "B", "A")
    return " ".join(
        [
            f"{quoted(lexeme)}:{','.join([f'{each >> 2}{letters[each & 3]}' for each in occurrences(encoded)])}"
            if encoded
            else quoted(lexeme)
            for lexeme, encoded in entries(value)
        ]
    )


def _receive(data: bytes, typmod: int, context: Context) -> bytes:
    reader = BinaryReader(data)
    found: dict[bytes, list[int]] = {}
    for _ in range(reader.integer(4)):
        lexeme = decode_utf8(reader.string()).encode()
        own = [
            (each & POSITION_MAX) << 2 | each >> 14 for each in [reader.integer(2) for _ in range(reader.integer(2))]
        ]
        if not 0 < len(lexeme) <= LEXEME_BYTES_MAX or own != _distinct(own):
            raise SqlError("22P03", "invalid tsvector: a lexeme has an invalid length or misordered positions")
        found.setdefault(lexeme, []).extend(own)
    reader.finish()
    return from_occurrences(found)


def _send(value: bytes, context: Context) -> bytes:
    pairs = entries(value)
    parts = [struct.pack(">I", len(pairs))]
    for lexeme, encoded in pairs:
        found = [each >> 2 | (each & 3) << 14 for each in occurrences(encoded)]
        parts += (lexeme, struct.pack(f">xH{len(found)}H", len(found), *found))
    return b"".join(parts)


BEHAVIOR = TypeBehavior(_input, _output, _receive, _send, sort_key=sort_key)
