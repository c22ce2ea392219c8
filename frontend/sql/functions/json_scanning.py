"""Lookup of values in JSON text without building the document, and helpers shared by the JSON functions.

`->` on a stored document needs a single member, as written. Python's C scanner can skip a value and report where it
ends, so the members of an object or array are scanned at C speed and returned as slices of the text. This preserves the
original text of json, and a slice of canonical jsonb text is itself canonical. Nothing is serialized again.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal
from json import JSONDecoder, decoder
from typing import Any

from frontend.sql.functions.numeric_division import EXACT
from frontend.types.arrays import flatten
from frontend.types.integers import saturating_int
from frontend.types.json_types import parse_json

Span = tuple[int, int]

_scanstring = decoder.scanstring  # type: ignore[attr-defined]  # (text, place after the quote, strict) → content, end

# Numbers are left as text, so that integers with many digits are cheap to skip.
_SKIPPER = JSONDecoder(parse_int=str, parse_float=str, strict=False)
_skip = _SKIPPER.scan_once  # type: ignore[attr-defined]
_WHOLE = re.compile("[^\\ud800-\\udfff]*")
_SPACE = re.compile(r"[ \t\n\r]*").match


def _string(text: str, place: int) -> tuple[str, int]:
    """Return (content, end offset) of the JSON string whose opening quote is just before `place`.

    Raises 22P02 for an unpaired surrogate and 22P05 for \\u0000. The json type stores both as written, but neither is
    valid text.
    """
    content: str
    content, end = _scanstring(text, place, False)
    if "\0" in content or not (content.isascii() or _WHOLE.fullmatch(content)):
        parse_json(text[place - 1 : end], binary=True)  # Raises the appropriate error.
    return content, end


_SUSPICIOUS = re.compile(r"\\u(?:0000|[dD][89a-fA-F])")


def readable(text: str) -> str:
    """Return json `text` after checking that all its strings can be converted to text.

    Raises 22P02 for an unpaired surrogate and 22P05 for an escaped NUL anywhere in the document.
    """
    if _SUSPICIOUS.search(text):
        place = text.find('"')
        while place >= 0:  # Outside a string, every quote starts a new string.
            _, end = _string(text, place + 1)
            place = text.find('"', end)
    return text


def _after_space(text: str, place: int) -> int:
    found = _SPACE(text, place)
    assert found is not None
    return found.end()


_KINDS = {"{": "object", "[": "array", '"': "string", "t": "boolean", "f": "boolean", "n": "null"}


def kind_of(text: str) -> str:
    """Return the result of json_typeof: object, array, string, number, boolean or null."""
    first = text[0]
    if first in " \t\n\r":
        first = text[_after_space(text, 0)]
    return _KINDS.get(first, "number")


def members(text: str) -> Iterator[tuple[str, Span]]:
    """Yield (key, (start, end) of the value) for each member of the JSON object `text`."""
    place = _after_space(text, _after_space(text, 0) + 1)
    while text[place] != "}":
        key, place = _string(text, place + 1)
        start = _after_space(text, _after_space(text, place) + 1)
        _, end = _skip(text, start)
        yield key, (start, end)
        place = _after_space(text, end)
        if text[place] == ",":
            place = _after_space(text, place + 1)


def elements(text: str) -> Iterator[Span]:
    """Yield the (start, end) offsets of each element of the JSON array `text`."""
    place = _after_space(text, _after_space(text, 0) + 1)
    while text[place] != "]":
        _, end = _skip(text, place)
        yield place, end
        place = _after_space(text, end)
        if text[place] == ",":
            place = _after_space(text, place + 1)


def member(text: str, key: str, *, unique: bool) -> str | None:
    """Return the JSON text of the value for `key`, or None if it is missing or `text` is not an object.

    If the key is duplicated, the last member wins. `unique` means that `text` is jsonb, whose keys are unique and whose
    separators are canonical, so only keys and values need to be scanned.
    """
    if unique:
        return _canonical_member(text, key)
    if kind_of(text) != "object":
        return None
    found: str | None = None
    for name, (start, end) in members(text):
        if name == key:
            found = text[start:end]
    return found


def _canonical_member(text: str, key: str) -> str | None:
    if text[0] != "{":
        return None
    place = 1
    while text[place] != "}":
        name, place = _string(text, place + 1)
        place += 2  # ": "
        _, end = _skip(text, place)
        if name == key:
            return text[place:end]
        if text[end] == "}":
            return None
        place = end + 2  # ", "
    return None


def element(text: str, index: int) -> str | None:
    """Return the JSON text of an array element, or None if it is missing or `text` is not an array.

    `index` is 0-based, and a negative index counts from the end.
    """
    if kind_of(text) != "array":
        return None
    if index < 0:
        places = list(elements(text))
        return text[slice(*places[index])] if -index <= len(places) else None
    for place, (start, end) in enumerate(elements(text)):
        if place == index:
            return text[start:end]
    return None


def as_text(text: str | None) -> str | None:
    """Convert a JSON value as `->>` does: a string to its content, null to None, anything else unchanged."""
    if text is None or text == "null":
        return None
    if text[0] != '"':
        return text
    return _string(text, 1)[0]


_INTEGER = re.compile(r"[ \t\n\v\f\r]*[+-]?[0-9]+\Z")


def path_index(step: str) -> int | None:
    """Parse a path element as an array index. Return None if it is not a valid int4."""
    if not _INTEGER.match(step):
        return None
    index = saturating_int(step)
    return index if -(2**31) <= index < 2**31 else None


def descend(text: str, path: list[str | None], *, unique: bool) -> str | None:
    """Return the value at a path of keys and indexes, or None if it is missing or a path element is NULL."""
    current: str | None = text
    for step in flatten(path) if path and isinstance(path[0], list) else path:
        if step is None or current is None:
            return None
        kind = kind_of(current)
        if kind == "object":
            current = member(current, step, unique=unique)
        elif kind == "array":
            index = path_index(step)
            current = None if index is None else element(current, index)
        else:
            return None
    return current


def _number(text: str) -> Decimal:
    return EXACT.create_decimal(text)


_VALUES = JSONDecoder(parse_int=_number, parse_float=_number)


def values_of(text: str) -> Any:
    """Parse a document into dict, list, str, bool, None and Decimal, for comparison only, not for output."""
    return _VALUES.decode(text)


def same_value(left: Any, right: Any) -> bool:
    """Check whether two results of `values_of` are equal. Unlike in Python, true does not equal 1."""
    if type(left) is not type(right):
        return False
    if isinstance(left, dict):
        return left.keys() == right.keys() and all(same_value(value, right[key]) for key, value in left.items())
    if isinstance(left, list):
        return len(left) == len(right) and all(map(same_value, left, right))
    return bool(left == right)
