"""Ranges and multiranges: text and binary formats, canonical form, ordering, and the arithmetic behind the operators.

A range is `Range(lower, upper, bounds)`. A multirange is a sorted tuple of ranges that neither overlap nor touch. Both
are always in canonical form, so equal values are equal tuples; integer and date ranges are normalized to [lower,upper).

All operations are defined in terms of *cuts*. A cut is a position between values: just before a value, just after a
value, or before or after all values. A range is everything between two cuts, and each operator is a comparison of cuts:

    [2,5)  from before 2 to before 5        (2,5]  from after 2 to after 5
    left << right                           upper_cut(left) <= lower_cut(right)
    left -|- right                          upper_cut(left) == lower_cut(right), or vice versa

`RangeType` holds the properties of a type that these operations need. PostgreSQL's rangetypes.c and multirangetypes.c
are the specification, including which of two equal bounds is kept (1.0 or 1.00).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, NoReturn

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.datetime import DATE_INFINITY, DATE_NEGATIVE_INFINITY, check_date
from frontend.types.floats import float_key
from frontend.types.interface import TypeBehavior, malformed_binary, skip_space
from frontend.types.numeric import numeric_key
from frontend.types.output_budget import member_output
from storage.catalog.type_oids import form_of
from storage.encoding.rows import MULTIRANGE_RANGES, RANGE_SUBTYPES, Range

Multirange = tuple[Range, ...]
Cut = tuple[Any, ...]

EMPTY = Range(None, None, "")
BRACKETS = frozenset({"[]", "[)", "(]", "()"})
_BEFORE_ALL: Cut = (-1,)
_AFTER_ALL: Cut = (1,)
_OPENING = {")": "[", "]": "("}
_CLOSING = {"[": ")", "(": "]"}
_WHITESPACE = " \t\n\v\f\r"
_EMPTY_WORD = "empty"


@dataclass(frozen=True, slots=True)
class RangeType:
    """A range type and the operations on its values.

    Attributes:
        oid, multirange: The OIDs of the range type and of its multirange type.
        subtype: The type OID of the bounds.
        key: The sort key of the subtype, or None if Python's order is correct.
        following: For a discrete subtype, returns the successor of a value, or None if it has none (infinity). Raises
            22003 or 22008 at the type's maximum.
    """

    oid: int
    multirange: int
    subtype: int
    key: Callable[[Any], Any] | None = None
    following: Callable[[Any], Any] | None = None

    def lower_cut(self, value: Range) -> Cut:
        """Return a comparable tuple for the point at which a non-empty range starts (a cut).

        The point is just before an inclusive bound, just after an exclusive one, or before all values if there is no
        bound. It can be compared with the start or end of any range of this type.
        """
        bound = value.lower
        if bound is None:
            return _BEFORE_ALL
        return 0, bound if self.key is None else self.key(bound), value.bounds[0] == "("

    def upper_cut(self, value: Range) -> Cut:
        """Return a comparable tuple for the point at which a non-empty range ends (a cut).

        The point is just after an inclusive bound, just before an exclusive one, or after all values if there is no
        bound. It can be compared with the start or end of any range of this type.
        """
        bound = value.upper
        if bound is None:
            return _AFTER_ALL
        return 0, bound if self.key is None else self.key(bound), value.bounds[1] == "]"

    def sort_key(self, value: Range) -> tuple[Cut, ...]:
        """Return a sort key that orders empty ranges first, and the others by lower and then upper bound."""
        return (self.lower_cut(value), self.upper_cut(value)) if value.bounds else ()

    def make(self, lower: Any, upper: Any, bounds: str) -> Range:
        """Build a range in canonical form. A bound of None is unbounded. Raises 22000 if `lower` exceeds `upper`."""
        if lower is not None and upper is not None and self._is_empty(lower, upper, bounds):
            return EMPTY
        opening = "(" if lower is None else bounds[0]
        closing = ")" if upper is None else bounds[1]
        if self.following is None:
            return Range(lower, upper, opening + closing)
        if lower is not None and opening == "(" and (following := self.following(lower)) is not None:
            lower, opening = following, "["
        if upper is not None and closing == "]" and (following := self.following(upper)) is not None:
            upper, closing = following, ")"
        if lower is not None and lower == upper and opening + closing != "[]":
            return EMPTY
        return Range(lower, upper, opening + closing)

    def _is_empty(self, lower: Any, upper: Any, bounds: str) -> bool:
        if self.key is not None:
            lower, upper = self.key(lower), self.key(upper)
        if lower > upper:
            raise SqlError("22000", "range lower bound must be less than or equal to range upper bound")
        return bounds != "[]" and bool(lower == upper)

    def hull(self, left: Range, right: Range) -> Range:
        """Return the smallest range that contains both ranges."""
        if not left.bounds or not right.bounds:
            return left if left.bounds else right
        first = left if self.lower_cut(left) < self.lower_cut(right) else right
        last = left if self.upper_cut(left) > self.upper_cut(right) else right
        return Range(first.lower, last.upper, first.bounds[0] + last.bounds[1])

    def intersection(self, left: Range, right: Range) -> Range:
        """Return the intersection of two ranges, which may be empty."""
        if not self.overlap(left, right):
            return EMPTY
        first = left if self.lower_cut(left) >= self.lower_cut(right) else right
        last = left if self.upper_cut(left) <= self.upper_cut(right) else right
        return Range(first.lower, last.upper, first.bounds[0] + last.bounds[1])

    def overlap(self, left: Range, right: Range) -> bool:
        """Check whether two ranges have a value in common."""
        return (
            bool(left.bounds and right.bounds)
            and self._begins_before_end(left, right)
            and self._begins_before_end(right, left)
        )

    def _begins_before_end(self, left: Range, right: Range) -> bool:
        """Check `lower_cut(left) < upper_cut(right)` without building the cuts, since filters call this per row."""
        lower, upper = left.lower, right.upper
        if lower is None or upper is None:
            return True
        if self.key is not None:
            lower, upper = self.key(lower), self.key(upper)
        return bool(lower < upper or (lower == upper and left.bounds[0] == "[" and right.bounds[1] == "]"))

    def has(self, whole: Range, value: Any) -> bool:
        """Check whether the range contains a value of the subtype."""
        lower, upper, bounds = whole
        if self.key is not None:
            value = self.key(value)
            lower = None if lower is None else self.key(lower)
            upper = None if upper is None else self.key(upper)
        return (
            bool(bounds)
            and (lower is None or lower < value or (lower == value and bounds[0] == "["))
            and (upper is None or value < upper or (upper == value and bounds[1] == "]"))
        )

    def before(self, value: Range, other: Range) -> Range:
        """Return the part of `value` before the start of `other`, which must start inside `value`."""
        return self.make(value.lower, other.lower, value.bounds[0] + _CLOSING[other.bounds[0]])

    def after(self, value: Range, other: Range) -> Range:
        """Return the part of `value` after the end of `other`, which must end inside `value`."""
        return self.make(other.upper, value.upper, _OPENING[other.bounds[1]] + value.bounds[1])

    def merge(self, ranges: Iterable[Range]) -> Multirange:
        """Build a multirange from arbitrary ranges by sorting them and merging those that overlap or touch."""
        merged: list[Range] = []
        end: Cut = ()
        for item in sorted([item for item in ranges if item.bounds], key=self.sort_key):
            if merged and self.lower_cut(item) <= end:
                merged[-1] = item = self.hull(merged[-1], item)
            else:
                merged.append(item)
            end = self.upper_cut(item)
        return tuple(merged)

    def intersect_all(self, left: Multirange, right: Multirange) -> Multirange:
        """Return the intersection of two multiranges."""
        found = []
        place = 0
        for item in left:
            while place < len(right) and self.upper_cut(right[place]) <= self.lower_cut(item):
                place += 1
            for at in range(place, len(right)):
                other = right[at]
                if not self.overlap(item, other):
                    break
                found.append(self.intersection(item, other))
        return tuple(found)

    def subtract_all(self, left: Multirange, right: Multirange) -> Multirange:
        """Return the parts of the multirange `left` that are not in `right`."""
        left_over = []
        place = 0
        for item in left:
            while place < len(right) and self.upper_cut(right[place]) <= self.lower_cut(item):
                place += 1
            rest = item
            for at in range(place, len(right)):
                other = right[at]
                if not self.overlap(rest, other):
                    break
                if self.lower_cut(rest) < self.lower_cut(other):
                    left_over.append(self.before(rest, other))
                if self.upper_cut(rest) <= self.upper_cut(other):
                    rest = EMPTY
                    break
                rest = self.after(rest, other)
            if rest.bounds:
                left_over.append(rest)
        return tuple(left_over)


def _following_int4(value: int) -> int:
    if value == 2**31 - 1:
        raise SqlError("22003", "integer out of range")
    return value + 1


def _following_int8(value: int) -> int:
    if value == 2**63 - 1:
        raise SqlError("22003", "bigint out of range")
    return value + 1


def _following_date(value: int) -> int | None:
    return None if value in (DATE_INFINITY, DATE_NEGATIVE_INFINITY) else check_date(value + 1)


_FOLLOWING: dict[int, Callable[[Any], Any]] = {
    oids.INT4: _following_int4,
    oids.INT8: _following_int8,
    oids.DATE: _following_date,
}
_MULTIRANGES = {member: oid for oid, member in MULTIRANGE_RANGES.items()}


def plain_key(value: Any) -> Any:
    """Return the comparison key for a bound that is a float, text, bytes or a `KeyedBound`."""
    if isinstance(value, float):
        return float_key(value)
    return value[0] if type(value) is tuple else value


_KEYS: dict[int, Callable[[Any], Any]] = {oids.NUMERIC: numeric_key, 0: plain_key}
RANGE_FORMS: dict[int, RangeType] = {
    oid: RangeType(oid, _MULTIRANGES[oid], subtype, _KEYS.get(subtype), _FOLLOWING.get(subtype))
    for oid, subtype in RANGE_SUBTYPES.items()
}
"""The storage forms of ranges by OID: the built-in types, plus one for user-defined types
(`storage/catalog/type_oids.py`).
"""
_MULTIRANGE_FORMS = {kind.multirange: kind for kind in RANGE_FORMS.values()}
RANGE_TYPES = {oid: kind for oid, kind in RANGE_FORMS.items() if kind.subtype}
"""Built-in range types by OID."""
MULTIRANGE_TYPES = {kind.multirange: kind for kind in RANGE_TYPES.values()}
"""Built-in range types by the OID of their multirange type."""


@cache
def comparison_range_type(oid: int) -> RangeType | None:
    """Return the `RangeType` that compares values of a range or multirange type, or None for other types.

    Only built-in types canonicalize discrete bounds.
    """
    form = form_of(oid)
    kind = RANGE_FORMS.get(form) or _MULTIRANGE_FORMS.get(form)
    return kind if kind is None or form == oid else replace(kind, following=None)


def is_range(oid: int) -> bool:
    """Check whether the values of a type are ranges."""
    return form_of(oid) in RANGE_FORMS


def is_multirange(oid: int) -> bool:
    """Check whether the values of a type are multiranges."""
    return form_of(oid) in _MULTIRANGE_FORMS


@cache
def range_type_among(types: tuple[int, ...]) -> RangeType:
    """Return the `RangeType` of a polymorphic call: that of the first range or multirange type in `types`."""
    return next(kind for oid in types if (kind := comparison_range_type(oid)) is not None)


# ── text ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _malformed(kind: str, text: str, detail: str) -> SqlError:
    return SqlError("22P02", f'malformed {kind} literal: "{text}"', detail=detail)


def parse_range(text: str) -> tuple[str | None, str | None, str]:
    """Parse a range literal into (lower text, upper text, brackets). Raises 22P02 if it is malformed."""
    body = text.strip(_WHITESPACE)
    if body[: len(_EMPTY_WORD)].lower() == _EMPTY_WORD:
        if len(body) > len(_EMPTY_WORD):
            raise _malformed("range", text, 'Junk after "empty" key word.')
        return EMPTY
    if body[:1] not in ("[", "("):
        raise _malformed("range", text, "Missing left parenthesis or bracket.")
    lower, place = read_field("range", text, body, 1, ",)]")
    if body[place] != ",":
        raise _malformed("range", text, "Missing comma after lower bound.")
    upper, place = read_field("range", text, body, place + 1, ",)]")
    if body[place] == ",":
        raise _malformed("range", text, "Too many commas.")
    if place + 1 < len(body):
        raise _malformed("range", text, "Junk after right parenthesis or bracket.")
    return lower, upper, body[0] + body[place]


def read_field(kind: str, text: str, body: str, start: int, delimiters: str) -> tuple[str | None, int]:
    """Return the range bound or record field at `body[start]` (None if it is absent), and its delimiter's offset.

    `kind` and `text` describe the literal in errors.
    """
    parts: list[str] = []
    place = start
    quoted = False
    while place < len(body):
        character = body[place]
        if character in delimiters and not quoted:
            return "".join(parts) if place > start else None, place
        place += 1
        if character == '"':
            if quoted and body[place : place + 1] == '"':
                parts.append('"')
                place += 1
            else:
                quoted = not quoted
        elif character == "\\":
            if place == len(body):
                break
            parts.append(body[place])
            place += 1
        else:
            parts.append(character)
    raise _malformed(kind, text, "Unexpected end of input.")


def format_range(value: Range, output: Callable[[Any], str]) -> str:
    """Format a range as text. `output` formats one bound."""
    lower, upper, bounds = value
    if not bounds:
        return _EMPTY_WORD
    low = "" if lower is None else _quoted(output(lower))
    high = "" if upper is None else _quoted(output(upper))
    return f"{bounds[0]}{low},{high}{bounds[1]}"


_SPECIAL = frozenset('"\\()[],' + _WHITESPACE)


def _quoted(text: str) -> str:
    if text and _SPECIAL.isdisjoint(text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '""') + '"'


def split_multirange(text: str) -> Iterator[str]:
    """Yield the non-empty range literals in a multirange literal. Raises 22P02 if it is malformed."""

    def refuse(detail: str) -> NoReturn:
        raise _malformed("multirange", text, detail)

    place = skip_space(text, 0)
    if text[place : place + 1] != "{":
        refuse("Missing left brace.")
    place = skip_space(text, place + 1)

    # Unless the list is empty, each item is a range in brackets, or the word "empty", which adds nothing.
    if text[place : place + 1] != "}":
        while True:
            if text[place : place + 1] in ("[", "("):
                end = _end_of_range(text, place)
                if not end:
                    refuse("Unexpected end of input.")
                yield text[place:end]
            elif text[place : place + len(_EMPTY_WORD)].lower() == _EMPTY_WORD:
                end = place + len(_EMPTY_WORD)
            else:
                refuse("Expected range start." if place < len(text) else "Unexpected end of input.")

            # A comma must be followed by another item, so the closing brace is accepted only here.
            place = skip_space(text, end)
            if text[place : place + 1] == "}":
                break
            if text[place : place + 1] != ",":
                refuse("Expected comma or end of multirange." if place < len(text) else "Unexpected end of input.")
            place = skip_space(text, place + 1)

    if skip_space(text, place + 1) < len(text):
        refuse("Junk after closing right brace.")


def _end_of_range(text: str, place: int) -> int:
    """Return the offset just after the range's closing bracket, or 0 if there is none."""
    quoted = False
    while place < len(text):
        character = text[place]
        place += 1
        if character == "\\":
            place += 1
        elif character == '"':
            quoted = not quoted
        elif character in ")]" and not quoted:
            return place
    return 0


# ── binary: flags, then each bound with its length ──────────────────────────────────────────────────────────────────

_FLAG_EMPTY, _FLAG_LOWER_INCLUSIVE, _FLAG_UPPER_INCLUSIVE, _FLAG_NO_LOWER, _FLAG_NO_UPPER = 1, 2, 4, 8, 16
_INT32 = struct.Struct(">i")


def _send_range(value: Range, send: Callable[[Any], bytes]) -> bytes:
    lower, upper, bounds = value
    if not bounds:
        return bytes((_FLAG_EMPTY,))

    flags = 0
    if lower is None:
        flags |= _FLAG_NO_LOWER
    elif bounds[0] == "[":
        flags |= _FLAG_LOWER_INCLUSIVE
    if upper is None:
        flags |= _FLAG_NO_UPPER
    elif bounds[1] == "]":
        flags |= _FLAG_UPPER_INCLUSIVE
    return bytes((flags,)) + b"".join([_with_length(send(bound)) for bound in (lower, upper) if bound is not None])


def _with_length(data: bytes) -> bytes:
    return _INT32.pack(len(data)) + data


def _receive_parts(data: bytes, place: int, count: int) -> list[bytes]:
    """Read `count` length-prefixed parts starting at `place`. They must fill the rest of `data` exactly."""
    parts = []
    for _ in range(count):
        start = place + 4
        size = _INT32.unpack_from(data, place)[0] if start <= len(data) else -1
        if size < 0 or start + size > len(data):
            raise malformed_binary("insufficient data left in message")
        place = start + size
        parts.append(data[start:place])
    if place < len(data):
        raise malformed_binary()
    return parts


def _receive_range(data: bytes, kind: RangeType, receive: Callable[[bytes], Any]) -> Range:
    if not data:
        raise malformed_binary("no data left in message")
    flags = data[0]
    has_lower, has_upper = not flags & (_FLAG_EMPTY | _FLAG_NO_LOWER), not flags & (_FLAG_EMPTY | _FLAG_NO_UPPER)
    parts = [receive(part) for part in _receive_parts(data, 1, has_lower + has_upper)]
    if flags & _FLAG_EMPTY:
        return EMPTY
    opening, closing = "[" if flags & _FLAG_LOWER_INCLUSIVE else "(", "]" if flags & _FLAG_UPPER_INCLUSIVE else ")"
    return kind.make(parts[0] if has_lower else None, parts[-1] if has_upper else None, opening + closing)


# ── types ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def range_behavior(kind: RangeType, bound: TypeBehavior) -> TypeBehavior:
    """Build the `TypeBehavior` of a range type from `bound`, the behavior of its subtype."""

    def read(text: str, typmod: int, context: Context) -> Range:
        lower, upper, bounds = parse_range(text)
        if not bounds:
            return EMPTY
        return kind.make(
            None if lower is None else bound.input(lower, typmod, context),
            None if upper is None else bound.input(upper, typmod, context),
            bounds,
        )

    def hash_key(value: Range) -> Any:
        assert bound.hash_key is not None
        lower, upper, bounds = value
        return (
            None if lower is None else bound.hash_key(lower),
            None if upper is None else bound.hash_key(upper),
            bounds,
        )

    return TypeBehavior(
        read,
        lambda value, context: format_range(value, member_output(bound.output, context)),
        lambda data, typmod, context: _receive_range(data, kind, lambda part: bound.receive(part, typmod, context)),
        lambda value, context: _send_range(value, lambda item: bound.send(item, context)),
        sort_key=kind.sort_key,
        hash_key=None if bound.hash_key is None else hash_key,
    )


def multirange_behavior(kind: RangeType, member: TypeBehavior) -> TypeBehavior:
    """Build the `TypeBehavior` of a multirange type from `member`, the behavior of its range type."""

    def receive(data: bytes, typmod: int, context: Context) -> Multirange:
        if len(data) < 4:
            raise malformed_binary("insufficient data left in message")
        parts = _receive_parts(data, 4, _INT32.unpack_from(data)[0])
        return kind.merge([member.receive(part, typmod, context) for part in parts])

    def output(value: Multirange, context: Context) -> str:
        return "{" + ",".join([*map(member_output(member.output, context, is_quoted=False), value)]) + "}"

    def send(value: Multirange, context: Context) -> bytes:
        return _INT32.pack(len(value)) + b"".join([_with_length(member.send(item, context)) for item in value])

    def hash_key(value: Multirange) -> Any:
        assert member.hash_key is not None
        return tuple(map(member.hash_key, value))

    return TypeBehavior(
        lambda text, typmod, context: kind.merge(
            [member.input(item, typmod, context) for item in split_multirange(text)]
        ),
        output,
        receive,
        send,
        sort_key=lambda value: tuple(map(kind.sort_key, value)),
        hash_key=None if member.hash_key is None else hash_key,
    )
