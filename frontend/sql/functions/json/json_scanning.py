"""Lookup of values in JSON text without building the document, and helpers shared by the JSON functions.

`->` on a stored document needs a single member, as written. Python's C scanner can skip a value and report where it
ends, so the members of an object or array are scanned at C speed and returned as slices of the text. This preserves the
original text of json, and a slice of canonical jsonb text is itself canonical. Nothing is serialized again.

Hot path: `member_start`. Guarded by `python -m loadtest.operators`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal
from json import JSONDecoder, decoder
from json.encoder import encode_basestring
from typing import Any

import msgspec

from frontend.types.arrays import flatten
from frontend.types.integers import saturating_int
from frontend.types.json_types import parse_json
from storage.optimizations import ENABLED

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


def member(text: str, key: str) -> str | None:
    """Return the JSON text of the value for `key`, or None if it is missing or `text` is not an object.

    If the key is duplicated, the last member wins.
    """
    if kind_of(text) != "object":
        return None
    found: str | None = None
    for name, (start, end) in members(text):
        if name == key:
            found = text[start:end]
    return found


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
    if len(step) < 10 and step.isdigit() and step.isascii():
        return int(step)
    if not _INTEGER.match(step):
        return None
    index = saturating_int(step)
    return index if -(2**31) <= index < 2**31 else None


def descend(text: str, path: list[str | None]) -> str | None:
    """Return the value at a path of keys and indexes, or None if it is missing or a path element is NULL."""
    current: str | None = text
    for step in flatten(path) if path and isinstance(path[0], list) else path:
        if step is None or current is None:
            return None
        kind = kind_of(current)
        if kind == "object":
            current = member(current, step)
        elif kind == "array":
            index = path_index(step)
            current = None if index is None else element(current, index)
        else:
            return None
    return current


# ── offsets in canonical jsonb text ─────────────────────────────────────────────────────────────────────────────────

MISSING = -1
"""The offset of a value that does not exist."""

_OCCURRENCES_MAX = 3  # Each check reads the object from its start, so checking all would take quadratic time.
_validate = msgspec.json.Decoder(msgspec.Raw).decode


def member_start(text: str, start: int, key: str) -> int:
    """Return the offset of the value for `key` in the object at offset `start` of jsonb `text`, or `MISSING`.

    Canonical text has one spelling for each key, so a substring search finds every candidate. A candidate may be in a
    nested object, in a string, or beyond the object's end. It is a member exactly if the text before it is a valid
    object once a brace is appended. msgspec checks that without building values, at about 1 ns per byte.
    """
    if text[start] != "{":
        return MISSING
    if ENABLED.jsonb_text_search:
        label = f"{encode_basestring(key)}: "
        place = text.find(label, start)
        checked = 0
        while place > start + 1 and checked < _OCCURRENCES_MAX:
            if text[place - 2 : place] == ", ":
                try:
                    _validate(text[start : place - 2] + "}")
                    return place + len(label)
                except msgspec.DecodeError:
                    pass  # The candidate is not a member of this object.
            checked += 1
            place = text.find(label, place + 1)
        if place <= start + 1:
            return MISSING if place < 0 else place + len(label)
    place = start + 1
    while text[place] != "}":
        name, place = _string(text, place + 1)
        place += 2  # ": "
        if name == key:
            return place
        _, place = _skip(text, place)
        if text[place] == ",":
            place += 2
    return MISSING


def element_start(text: str, start: int, index: int) -> int:
    """Return the offset of an element of the array at offset `start` of jsonb `text`, or `MISSING`.

    `index` is 0-based, and a negative index counts from the end.
    """
    starts: list[int] = []
    place = start + 1
    while text[place] != "]":
        if len(starts) == index:
            return place
        starts.append(place)
        _, place = _skip(text, place)
        if text[place] == ",":
            place += 2
    return starts[index] if -len(starts) <= index < 0 else MISSING


def path_start(text: str, path: list[str | None]) -> int:
    """Return the offset of the value at a path of keys and indexes in jsonb `text`, or `MISSING`."""
    start = 0
    for step in flatten(path) if path and isinstance(path[0], list) else path:
        if step is None or start < 0:
            return MISSING
        if text[start] == "[":
            index = path_index(step)
            start = MISSING if index is None else element_start(text, start, index)
        else:
            start = member_start(text, start, step)
    return start


def value_at(text: str, start: int) -> str | None:
    """Return the text of the value at offset `start` of jsonb `text`, or None for `MISSING`."""
    return None if start < 0 else text[start : _skip(text, start)[1]]


def text_at(text: str, start: int) -> str | None:
    """Return `as_text` of the value at offset `start` of jsonb `text`, or None for `MISSING`."""
    if start < 0:
        return None
    value, end = _skip(text, start)
    return value if value is None or type(value) is str else text[start:end]


# ── values for comparison ───────────────────────────────────────────────────────────────────────────────────────────

_VALUES = JSONDecoder(parse_int=Decimal, parse_float=Decimal).scan_once  # type: ignore[attr-defined]


def values_of(text: str, start: int = 0) -> Any:
    """Parse the value at offset `start` into dict, list, str, bool, None and Decimal, for comparison, not output."""
    return _VALUES(text, start)[0]
