"""Lookup of values in JSON text without building the document, and helpers shared by the JSON functions.

`->` on a stored document needs a single member, as written. Python's C scanner can skip a value and report where it
ends, so the members of an object or array are scanned at C speed and returned as slices of the text. This preserves the
original text of json, and a slice of canonical jsonb text is itself canonical. Nothing is serialized again.

Hot path: `member_start` and the readers of members. Guarded by `python -m loadtest.operators`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import lru_cache
from json import JSONDecoder, decoder
from json.encoder import encode_basestring
from types import GenericAlias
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
_SUFFIX_MAX = 1024  # A longer end of a document could be nested too deeply for the stack.
_AFTER_STRING = ":,]}"
"""The characters that can follow a closing quote. An unescaped quote before any other character opens a string."""
_validate = msgspec.json.Decoder(msgspec.Raw).decode


def label_of(key: str) -> str:
    """Return the text that precedes the value of the member `key`."""
    return f"{encode_basestring(key)}: "


def member_start(text: str, start: int, key: str, label: str = "") -> int:
    """Return the offset of the value for `key` in the object at offset `start` of jsonb `text`, or `MISSING`.

    Canonical text has one spelling for each key, so a substring search finds every candidate. A candidate may be in a
    nested object, in a string, or beyond the object's end, which `_is_member` rules out.

    Args:
        label: `label_of(key)`, if the caller has it.
    """
    if text[start] != "{":
        return MISSING
    if ENABLED.jsonb_text_search:
        label = label or label_of(key)
        place = text.find(label, start)
        checked = 0
        while place > start + 1 and checked < _OCCURRENCES_MAX:
            if text[place - 2 : place] == ", " and _is_member(text, start, place):
                return place + len(label)
            checked += 1
            place = text.find(label, place + 1)
        if place <= start + 1:
            return MISSING if place < 0 else place + len(label)

    # There are too many candidates, so the members are read one by one.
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


def _is_member(text: str, start: int, place: int) -> bool:
    """Check whether the label at `place`, which follows a comma, is that of a member of the object at `start`."""
    # If the quote opens a string, the label is a key. Without a brace before it, no other object can own that key.
    before = text[start + 1 : place - 2]
    if "{" not in before and "}" not in before and text[place + 1] not in _AFTER_STRING:
        return True

    # Otherwise the text on one side of the comma must be a whole number of members. msgspec checks that without
    # building values, at about 1 ns per byte. Only the outermost object has a known end.
    is_near_end = not start and len(text) - place < min(place, _SUFFIX_MAX)
    try:
        _validate("{" + text[place:] if is_near_end else f"{{{before}}}")
    except msgspec.DecodeError:
        return False
    return True


def member_reader(key: str) -> Callable[[str], str | None]:
    """Return a function that computes `document -> key`, for many documents."""
    label = label_of(key)
    size = len(label)
    if key[:1] in _AFTER_STRING or not ENABLED.jsonb_text_search:
        return lambda text: value_at(text, member_start(text, 0, key, label))

    def read(text: str) -> str | None:
        if (place := text.find(label)) < 0:
            return None
        # Hot path: the usual case of `member_start`, in which the only opening brace before the label is the first.
        if text.rfind("{", 0, place) == 0 and text[place - 1] != "\\":
            return value_at(text, place + size)
        return value_at(text, member_start(text, 0, key, label))

    return read


def member_text_reader(key: str) -> Callable[[str], str | None]:
    """Return a function that computes `document ->> key`, for many documents."""
    label = label_of(key)
    size = len(label)
    if key[:1] in _AFTER_STRING or not ENABLED.jsonb_text_search:
        return lambda text: text_at(text, member_start(text, 0, key, label))

    def read(text: str) -> str | None:
        if (place := text.find(label)) < 0:
            return None
        if text.rfind("{", 0, place) == 0 and text[place - 1] != "\\":  # as in `member_reader`
            value, end = _skip(text, place + size)  # Hot path: `text_at`, inlined
            return value if type(value) is str or value is None else text[place + size : end]
        return text_at(text, member_start(text, 0, key, label))

    return read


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


def path_reader(is_text: bool, path: list[str | None]) -> Callable[[str], str | None]:
    """Return a function that computes `document #> path`, or `#>>` if `is_text`, for many documents."""
    value_of = text_at if is_text else value_at

    def search(text: str) -> str | None:
        return value_of(text, path_start(text, path))

    keys = tuple([key for key in path[:_DECODED_STEPS_MAX] if isinstance(key, str) and _PLAIN_KEY.fullmatch(key)])
    if len(keys) != len(path) or len(keys) < 2 or not ENABLED.jsonb_text_search:
        return search
    decode, indexes = _path_decoder(keys), [path_index(key) for key in keys]

    # One pass of C code over a short document costs less than a search for each step.
    def read(text: str) -> str | None:
        if len(text) > _DECODED_LENGTH_MAX:
            return search(text)
        try:
            node = decode(text)
        except msgspec.ValidationError:  # A number that is out of range stands where the path needs a container.
            return search(text)
        for index in indexes:
            if type(node) is not list:
                node = getattr(node, "member", None)  # A scalar has no members.
            elif index is not None and -len(node) <= index < len(node):
                node = node[index]
            else:
                return None
        if node is None:
            return None
        value = bytes(node).decode()
        return as_text(value) if is_text else value

    return read


_DECODED_STEPS_MAX = 8
_DECODED_LENGTH_MAX = 1500
_PLAIN_KEY = re.compile(r'[^"\\\x00-\x1f]{1,100}')  # msgspec refuses field names that need escapes.


@lru_cache(maxsize=256)
def _path_decoder(keys: tuple[str, ...]) -> Callable[[str], Any]:
    """Return a decoder of a document that skips the members outside a path, and leaves the path's value as `Raw`.

    Each object on the path becomes a struct whose field `member` is the next step's value, or None if that is missing.
    """
    wanted: Any = msgspec.Raw
    for key in reversed(keys):
        one_member = msgspec.defstruct("Object", [("member", wanted, None)], rename={"member": key}, gc=False)
        array = GenericAlias(list, msgspec.Raw if path_index(key) is None else wanted)
        wanted = one_member | array | str | float | bool | None
    return msgspec.json.Decoder(wanted).decode


def value_at(text: str, start: int) -> str | None:
    """Return the text of the value at offset `start` of jsonb `text`, or None for `MISSING`."""
    if start < 0:
        return None

    # The scanner would build a dict. An object ends at the first closing brace, unless that belongs to a nested object
    # or is inside a string, which an odd number of quotes shows if nothing is escaped.
    if text[start] == "{" and ENABLED.jsonb_text_search:
        value = text[start : text.find("}", start) + 1]
        if value.rfind("{") == 0 and "\\" not in value and not value.count('"') % 2:
            return value
    return text[start : _skip(text, start)[1]]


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
