"""Arrays of any element type: the text format and its quoting rules, the binary format, and ordering.

A value is a list, with None for NULL elements. Additional dimensions are nested lists of equal length. An array with a
lower bound other than 1 is a `ShiftedArray`. A function that builds a new list resets the bounds to 1, unless it calls
`with_bounds` or `with_bounds_of`.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.integers import atoi
from frontend.types.interface import TypeBehavior, malformed_binary
from frontend.types.output_budget import member_output
from storage.catalog.objects import FIRST_USER_OID
from storage.encoding.arrays import ShiftedArray

DIMENSIONS_MAX = 6
ELEMENTS_MAX = 134_217_727
"""Maximum number of elements in an array (PostgreSQL's MaxArraySize). Exceeding it raises 54000."""
SUBSCRIPTS_END = 2**31 - 1
"""All subscripts of an array are less than this."""
_NUMBERS = re.compile(r"\{[-+.,0-9eE]{1,500000}\}")
_BOUNDS = re.compile(r"[ \t\n\v\f\r]*\[([+-]?[0-9]+)(?::([+-]?[0-9]+))?\]")


def _malformed(text: str, detail: str) -> SqlError:
    return SqlError("22P02", f'malformed array literal: "{text}"', detail=detail)


def parse_array(
    text: str, delimiter: str, element: Callable[[str], Any], null: Callable[[], Any] = lambda: None
) -> list[Any]:
    """Parse an array literal. `element` parses one element's text, and `null` is called for each NULL.

    Raises 22P02 for a malformed literal.
    """
    if delimiter == "," and _NUMBERS.fullmatch(text) and all(texts := text[1:-1].split(",")):
        return [*map(element, texts)]  # Drivers send embeddings in this form.
    position = 0
    bounds: list[tuple[int, int]] = []
    while (match := _BOUNDS.match(text, position)) is not None:
        first, last = (atoi(match[1]), atoi(match[2])) if match[2] is not None else (1, atoi(match[1]))
        if last < first:
            raise SqlError("2202E", "upper bound cannot be less than lower bound")
        check_dimension_count(len(bounds) + 1)
        bounds.append((first, last))
        position = match.end()
    rest = text[position:].lstrip(" \t\n\v\f\r")
    if bounds:
        if not rest.startswith("="):
            raise _malformed(text, 'Missing "=" after array dimensions.')
        rest = rest[1:].lstrip(" \t\n\v\f\r")
        if not rest.startswith("{"):
            raise _malformed(text, 'Array contents must start with "{".')
    elif rest.startswith("["):
        raise _malformed(text, '"[" must introduce explicitly-specified array dimensions.')
    if not rest.startswith("{"):
        raise _malformed(text, 'Array value must start with "{" or dimension information.')
    value = _Parser(rest, delimiter).parse()  # Validate the whole structure before parsing any element.
    if bounds:
        shape = dimensions(value)
        if shape != [last - first + 1 for first, last in bounds]:
            raise _malformed(text, "Specified array dimensions do not match array contents.")
    items = [null() if item is None else element(item) for item in flatten(value)]
    value = shape_items(items, dimensions(value))
    return with_bounds(value, [first for first, _ in bounds]) if bounds else value


class _Parser:
    def __init__(self, text: str, delimiter: str) -> None:
        self.text = text
        self.position = 0
        self.delimiter = delimiter
        self.special = frozenset('\\"{}' + delimiter)
        self.depth_of_elements: int | None = None
        self.lengths: dict[int, int] = {}

    def parse(self) -> list[Any]:
        value = self.parse_list(0)
        if self.text[self.position :].strip(" \t\n\v\f\r"):
            raise _malformed(self.text, "Junk after closing right brace.")
        return value

    def skip_space(self) -> str:
        text = self.text
        while self.position < len(text) and text[self.position] in " \t\n\v\f\r":
            self.position += 1
        if self.position >= len(text):
            raise _malformed(text, "Unexpected end of input.")
        return text[self.position]

    def parse_list(self, depth: int) -> list[Any]:
        """Parse the list whose opening brace is at the current position. `depth` is 0 for the outermost list."""
        if depth >= DIMENSIONS_MAX:
            check_dimension_count(depth + 1)
        self.position += 1

        # Only the outermost list may be empty: an array without elements has no dimensions.
        items: list[Any] = []
        if self.skip_space() == "}":
            if depth:
                raise _malformed(self.text, 'Unexpected "}" character.')
            self.position += 1
            return items

        # Each item is a sublist or an element. The first element fixes the number of dimensions, so no later sublist
        # may open at its depth.
        while True:
            character = self.skip_space()
            if character == "{":
                if self.depth_of_elements is not None and depth + 1 >= self.depth_of_elements:
                    raise _malformed(self.text, 'Unexpected "{" character.')
                items.append(self.parse_list(depth + 1))
            elif character in ("}", self.delimiter):
                raise _malformed(self.text, f'Unexpected "{character}" character.')
            else:
                items.append(self.parse_element(depth))

            character = self.skip_space()
            self.position += 1
            if character == "}":
                break
            if character != self.delimiter:
                raise _malformed(self.text, "Unexpected array element.")

        # An array is rectangular: the first list at each depth sets the length of all the others.
        if self.lengths.setdefault(depth, len(items)) != len(items):
            raise _malformed(self.text, "Multidimensional arrays must have sub-arrays with matching dimensions.")
        return items

    def parse_element(self, depth: int) -> Any:
        if self.depth_of_elements is None:
            self.depth_of_elements = depth + 1
        elif self.depth_of_elements != depth + 1:
            raise _malformed(self.text, "Unexpected array element.")
        text, special = self.text, self.special
        start = self.position
        position = start
        length = len(text)
        parts: list[str] = []
        quoted = False
        kept = 0  # Length of the prefix that is exempt from trailing-whitespace trimming.
        while position < length:
            character = text[position]
            if character == '"':
                if parts and (quoted or "".join(parts).strip(" \t\n\v\f\r")):
                    raise _malformed(text, "Unexpected array element.")
                quoted = True
                position += 1
                while True:
                    if position >= length:
                        raise _malformed(text, "Unexpected end of input.")
                    character = text[position]
                    if character == '"':
                        position += 1
                        break
                    if character == "\\":
                        position += 1
                        if position >= length:
                            raise _malformed(text, "Unexpected end of input.")
                    parts.append(text[position])
                    position += 1
                break
            if character == "\\":
                position += 1
                if position >= length:
                    raise _malformed(text, "Unexpected end of input.")
                parts.append(text[position])
                position += 1
                kept = sum(map(len, parts))
                continue
            if character in special:
                break
            run_start = position
            while position < length and text[position] not in special:
                position += 1
            parts.append(text[run_start:position])
        self.position = position
        body = "".join(parts)
        if quoted:
            return body
        body = body[:kept] + body[kept:].rstrip(" \t\n\v\f\r")
        if position < length and text[position] == "{":
            raise _malformed(text, 'Unexpected "{" character.')
        return None if body.upper() == "NULL" and not kept else body


def flatten(value: list[Any]) -> Iterator[Any]:
    """Yield the elements in row-major order."""
    for item in value:
        if isinstance(item, list):
            yield from flatten(item)
        else:
            yield item


def dimensions(value: list[Any]) -> list[int]:
    """Return the length of each dimension, or an empty list for an empty array."""
    shape: list[int] = []
    level: Any = value
    while isinstance(level, list) and level:
        shape.append(len(level))
        level = level[0]
    return shape


def check_dimension_count(count: int) -> None:
    """Raise 54000 if no array can have as many dimensions."""
    if count > DIMENSIONS_MAX:
        raise SqlError("54000", f"number of array dimensions ({count}) exceeds the maximum allowed ({DIMENSIONS_MAX})")


def element_count(shape: Sequence[int]) -> int:
    """Return the number of elements in an array with these dimensions. Raise 54000 if there can be no such array."""
    count = 1
    for length in shape or [0]:
        count *= length
        if length < 0 or count > ELEMENTS_MAX:
            raise SqlError("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")
    return count


def lower_bounds(value: list[Any]) -> tuple[int, ...]:
    """Return the first subscript of each dimension."""
    if type(value) is ShiftedArray:
        return value.lower_bounds
    return (1,) if value and type(value[0]) is not list else (1,) * len(dimensions(value))


def with_bounds(items: list[Any], bounds: Sequence[int]) -> list[Any]:
    """Return the array of a plain list with these lower bounds. Raise 54000 if a subscript would be too large."""
    if not items or bounds.count(1) == len(bounds):
        return items
    for low, length in zip(bounds, dimensions(items), strict=True):
        if low + length > SUBSCRIPTS_END:
            raise SqlError("54000", f"array lower bound is too large: {low}")
    return ShiftedArray(items, bounds)


def with_bounds_of(array: list[Any], items: list[Any]) -> list[Any]:
    """Return the array of a plain list with the lower bounds of `array`, which has as many dimensions."""
    return with_bounds(items, array.lower_bounds) if type(array) is ShiftedArray else items


def stacked(arrays: list[list[Any]]) -> list[Any]:
    """Join arrays that have the same bounds along a new first dimension."""
    if not arrays:
        return []
    bounds = (1, *lower_bounds(arrays[0]))
    check_dimension_count(len(bounds))
    return ShiftedArray(map(list, arrays), bounds) if type(arrays[0]) is ShiftedArray else list(arrays)


def format_bounds(bounds: Sequence[int], shape: Sequence[int]) -> str:
    """Return text such as `[0:1][1:3]` for these lower bounds and lengths."""
    return "".join([f"[{low}:{low + length - 1}]" for low, length in zip(bounds, shape, strict=True)])


def map_elements(function: Callable[[Any], Any], value: list[Any]) -> list[Any]:
    """Return an array with the same bounds, with `function` applied to every element that is not NULL."""
    items: list[Any] = []
    for item in value:
        if isinstance(item, list):
            items.append(map_elements(function, item))
        else:
            items.append(None if item is None else function(item))
    return ShiftedArray(items, value.lower_bounds) if type(value) is ShiftedArray else items


_NEEDS_QUOTES = re.compile(r'["\\{} \t\n\v\f\r]')


def quote_element(text: str, delimiter: str = ",") -> str:
    """Quote and escape an element's text for an array literal, if necessary."""
    if not text or _NEEDS_QUOTES.search(text) or text.upper() == "NULL" or delimiter in text:
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
    return text


def format_array(value: list[Any], delimiter: str, element: Callable[[Any], str]) -> str:
    """Format an array literal. `element` converts one element to unquoted text."""
    bounds = format_bounds(value.lower_bounds, dimensions(value)) + "=" if type(value) is ShiftedArray else ""
    texts = []
    for item in value:
        if item is None:
            texts.append("NULL")
        elif isinstance(item, list):
            texts.append(format_array(item, delimiter, element))
        else:
            texts.append(quote_element(element(item), delimiter))
    return f"{bounds}{{{delimiter.join(texts)}}}"


def array_behavior(element_oid: int, delimiter: str, element: TypeBehavior) -> TypeBehavior:
    """Build the `TypeBehavior` of the array type whose elements have the behavior `element`."""

    def input_array(text: str, typmod: int, context: Context) -> list[Any]:
        return parse_array(
            text, delimiter, lambda item: element.input(item, typmod, context), partial(element.check_null, context)
        )

    def output_array(value: list[Any], context: Context) -> str:
        return format_array(value, delimiter, member_output(element.output, context))

    def receive(data: bytes, typmod: int, context: Context) -> list[Any]:
        null = partial(element.check_null, context)
        return receive_array(data, element_oid, lambda item: element.receive(item, typmod, context), null=null)

    def send(value: list[Any], context: Context) -> bytes:
        return send_array(value, element_oid, lambda item: element.send(item, context))

    def apply_typmod(value: list[Any], typmod: int, explicit: bool) -> list[Any]:
        return map_elements(lambda item: element.apply_typmod(item, typmod, explicit), value)

    return TypeBehavior(
        input_array,
        output_array,
        receive,
        send,
        apply_typmod=apply_typmod,
        typmod_in=element.typmod_in,
        typmod_out=element.typmod_out,
        sort_key=array_key(element.sort_key),
        hash_key=array_key(element.hash_key),
    )


class AnyArray(list[Any]):
    """An array that carries its own element type OID, for columns of type anyarray such as those of pg_stats."""

    __slots__ = ("element",)

    def __init__(self, items: Iterable[Any], element: int) -> None:
        super().__init__(items)
        self.element = element


def any_array_behavior(behavior_of: Callable[[int], TypeBehavior]) -> TypeBehavior:
    """Build the `TypeBehavior` of anyarray, which supports output but raises 0A000 on input."""

    def refuse(*_: Any) -> Any:
        raise SqlError("0A000", "cannot accept a value of type anyarray")

    # The elements are converted first, because those that are arrays must not be taken for a second dimension.
    def output(value: AnyArray, context: Context) -> str:
        return format_array([*map(member_output(behavior_of(value.element).output, context), value)], ",", str)

    def send(value: AnyArray, context: Context) -> bytes:
        return send_array([behavior_of(value.element).send(item, context) for item in value], value.element, bytes)

    return TypeBehavior(refuse, output, refuse, send)


def array_key(element_key: Callable[[Any], Any] | None) -> Callable[[list[Any]], Any]:
    """Return the sort or hash key function of arrays, given that of their elements."""

    def key(value: list[Any]) -> Any:
        shape = dimensions(value)
        elements = flatten(value) if len(shape) > 1 else value
        # The flag sorts NULL after every value, and keeps None from being compared with one.
        if element_key is None:
            items = [(item is None, item) for item in elements]
        else:
            items = [(True, None) if item is None else (False, element_key(item)) for item in elements]
        return tuple(items), len(shape), *shape, *lower_bounds(value)

    return key


def send_array(value: list[Any], element_oid: int, send: Callable[[Any], bytes]) -> bytes:
    """Encode an array in PostgreSQL's binary format. `send` encodes one element."""
    shape = dimensions(value)
    items = list(flatten(value))
    parts = [struct.pack(">iiI", len(shape), int(any(item is None for item in items)), element_oid)]
    parts += [struct.pack(">ii", *pair) for pair in zip(shape, lower_bounds(value), strict=True)]
    for item in items:
        if item is None:
            parts.append(b"\xff\xff\xff\xff")
        else:
            data = send(item)
            parts.append(struct.pack(">i", len(data)) + data)
    return b"".join(parts)


def receive_array(
    data: bytes,
    element_oid: int,
    receive: Callable[[bytes], Any],
    null: Callable[[], Any] = lambda: None,
) -> list[Any]:
    """Decode an array from PostgreSQL's binary format, the inverse of `send_array`.

    Raises 22P03 for malformed data, 08P01 for truncated data, and 42804 for the wrong element type.
    """
    if len(data) < 12:
        raise malformed_binary("insufficient data left in message")
    count, flags, sent_oid = struct.unpack_from(">iiI", data)
    if count < 0:
        raise malformed_binary(f"invalid number of dimensions: {count}")
    check_dimension_count(count)
    if flags not in (0, 1):
        raise malformed_binary("invalid array flags")
    if are_distinct_built_ins(sent_oid, element_oid):
        raise SqlError("42804", f"binary data has array element type {sent_oid} instead of expected {element_oid}")
    position = 12
    shape: list[int] = []
    bounds: list[int] = []
    for _ in range(count):
        if len(data) < position + 8:
            raise malformed_binary("insufficient data left in message")
        length, lower = struct.unpack_from(">ii", data, position)
        position += 8
        shape.append(length)
        bounds.append(lower)
    if not (total := element_count(shape)):
        return []
    items: list[Any] = []
    for _ in range(total):
        if len(data) < position + 4:
            raise malformed_binary("insufficient data left in message")
        size = struct.unpack_from(">i", data, position)[0]
        position += 4
        if size == -1:
            items.append(null())
            continue
        if size < 0 or len(data) < position + size:
            raise malformed_binary("insufficient data left in message")
        items.append(receive(data[position : position + size]))
        position += size
    if position != len(data):
        raise malformed_binary()
    return with_bounds(shape_items(items, shape), bounds)


def shape_items(items: list[Any], shape: list[int]) -> list[Any]:
    """Arrange elements given in row-major order into nested lists of the given shape."""
    for length in reversed(shape[1:]):
        items = [items[start : start + length] for start in range(0, len(items), length)]
    return items


def from_zero(items: list[Any]) -> list[Any]:
    """Return an array that starts at 0. An int2vector or oidvector is a plain list, whose type implies that bound."""
    return items and ShiftedArray(items, (0,))


def vector_behavior(element_oid: int, element: TypeBehavior) -> TypeBehavior:
    """Build the `TypeBehavior` of int2vector or oidvector: space-separated numbers with a lower bound of 0."""

    def input_vector(text: str, typmod: int, context: Context) -> list[Any]:
        return [element.input(item, -1, context) for item in text.split()]

    def output_vector(value: list[Any], context: Context) -> str:
        return " ".join(element.output(item, context) for item in value)

    def receive(data: bytes, typmod: int, context: Context) -> list[Any]:
        value = receive_array(data, element_oid, lambda item: element.receive(item, -1, context))
        if value and (lower_bounds(value) != (0,) or None in value):
            raise malformed_binary(f"invalid {'oid' if element_oid == oids.OID else 'int2'}vector data")
        return list(value)

    def send(value: list[Any], context: Context) -> bytes:
        data = send_array(from_zero(value), element_oid, lambda item: element.send(item, context))
        return data if value else struct.pack(">iiIii", 1, 0, element_oid, 0, 0)

    order = vector_key if element_oid == oids.OID else array_key(None)
    return TypeBehavior(input_vector, output_vector, receive, send, sort_key=order, hash_key=array_key(None))


def vector_key(value: list[Any]) -> tuple[int, tuple[Any, ...]]:
    """Return the sort key of an oidvector, which orders by length first."""
    return len(value), tuple(value)


VECTOR_ELEMENTS = {oids.INT2VECTOR: oids.INT2, oids.OIDVECTOR: oids.OID}


def are_distinct_built_ins(sent_oid: int, expected_oid: int) -> bool:
    """Check for a wrong type OID in binary input. As in PostgreSQL, OIDs that vary between servers are not compared."""
    return sent_oid != expected_oid and max(sent_oid, expected_oid) < FIRST_USER_OID
