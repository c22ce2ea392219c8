"""The geometric types point, lseg, box, line, circle, path and polygon.

A value is a byte string in the type's binary format. `SHAPES` converts it to and from the tuples that
`frontend.types.plane` computes with.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from itertools import starmap
from struct import Struct
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.types import oids, plane
from frontend.types.floats import format_float8, parse_float8
from frontend.types.interface import BinaryReader, TypeBehavior, check_length, invalid_syntax, skip_space
from frontend.types.plane import Circle, Line, Path, Point, Polygon, Segment

_TWO, _THREE, _FOUR = Struct(">2d"), Struct(">3d"), Struct(">4d")
POINT_BYTES = _TWO.size
_POINTS_MAX = 2**27 - 3
_NUMBER = re.compile(
    r"[+-]?(?:0x(?:[0-9a-f]+(?:\.[0-9a-f]*)?|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?"
    r"|(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf(?:inity)?|nan)",
    re.IGNORECASE | re.ASCII,
)


class _Scanner:
    """Reads the text form of a value, and skips the white space after each token. Raises 22P02 or 22003."""

    def __init__(self, type_name: str, text: str) -> None:
        self._type_name, self._text = type_name, text
        self._place = skip_space(text, 0)

    def require(self, condition: bool) -> None:
        """Raise 22P02 unless the condition holds."""
        if not condition:
            raise invalid_syntax(self._type_name, self._text)

    def take(self, characters: str) -> bool:
        """Consume the next character if it is one of these."""
        if found := self._text.startswith(tuple(characters), self._place):
            self._place = skip_space(self._text, self._place + 1)
        return found

    def take_outer(self, *, if_last: bool = False, if_double: bool = False) -> bool:
        """Consume a parenthesis around the whole value, which is recognized by what follows it."""
        text, after = self._text, self._place + 1
        is_double = if_double and text.startswith("(", skip_space(text, after))
        return (is_double or (if_last and text.find("(", after) < 0)) and self.take("(")

    def number(self, then: str = "") -> float:
        """Read a number, and the character `then` if one is given."""
        match = _NUMBER.match(self._text, self._place)
        if match is None:
            raise invalid_syntax(self._type_name, self._text)
        number = parse_float8(match[0])
        self._place = skip_space(self._text, match.end())
        self.require(not then or self.take(then))
        return number

    def point(self) -> Point:
        """Read `x,y` or `(x,y)`."""
        is_enclosed = self.take("(")
        return self.number(","), self.number(")" if is_enclosed else "")

    def points(self, count: int, *, may_be_open: bool = False) -> Path:
        """Read a list of points in brackets, in parentheses or in neither."""
        is_open = may_be_open and self.take("[")
        is_enclosed = is_open or self.take_outer(if_last=True, if_double=True)
        points = []
        for _ in range(count):
            points.append(self.point())
            has_comma = self.take(",")
        self.require(not has_comma or self._text[self._place - 1] == ",")  # No space may follow a trailing comma.
        self.require(not is_enclosed or self.take("])" if is_open else ")"))
        return not is_open, points

    def point_count(self) -> int:
        """Return the number of points that the commas of the text imply."""
        commas = self._text.count(",")
        self.require(commas % 2 == 1)
        return (commas + 1) // 2

    def finish(self) -> None:
        """Raise 22P02 if any text is left."""
        self.require(self._place == len(self._text))


def _read_segment(scanner: _Scanner, *, may_be_open: bool = True) -> Segment:
    start, end = scanner.points(2, may_be_open=may_be_open)[1]
    return start, end


def _read_line(scanner: _Scanner) -> Line:
    if scanner.take("{"):
        line = scanner.number(","), scanner.number(","), scanner.number("}")
        scanner.finish()
        return _checked_line(line, "22P02")
    ends = _read_segment(scanner)
    scanner.finish()
    return line_between(*ends, "22P02")


def line_between(one: Point, other: Point, sqlstate: str = "22023") -> Line:
    """Return the line through two points, or raise `sqlstate` if they coincide."""
    if plane.is_same_point(one, other):
        raise SqlError(sqlstate, "invalid line specification: must be two distinct points")
    return plane.line_through(one, other)


def _checked_line(line: Line, sqlstate: str = "22P03") -> Line:
    if plane.is_zero(line[0]) and plane.is_zero(line[1]):
        raise SqlError(sqlstate, "invalid line specification: A and B cannot both be zero")
    return line


def _read_circle(scanner: _Scanner) -> Circle:
    is_enclosed = scanner.take("<") or scanner.take_outer(if_double=True)
    center = scanner.point()
    scanner.take(",")
    radius = scanner.number(")>" if is_enclosed else "")
    scanner.require(not radius < 0)
    return center, radius


def _checked_circle(circle: Circle) -> Circle:
    if circle[1] < 0:
        raise SqlError("22P03", 'invalid radius in external "circle" value')
    return circle


def _read_path(scanner: _Scanner) -> Path:
    count = scanner.point_count()
    is_enclosed = scanner.take_outer(if_last=True)
    path = scanner.points(count, may_be_open=True)
    scanner.require(not is_enclosed or scanner.take(")"))
    return path


def _receive_points(type_name: str, data: bytes) -> bytes:
    reader = BinaryReader(data)
    count = reader.integer(4)
    if not 0 < count <= _POINTS_MAX:
        raise SqlError("22P03", f'invalid number of points in external "{type_name}" value')
    return check_length(data, 4 + count * POINT_BYTES)


def _unpack_ends(value: bytes) -> Segment:
    numbers = _FOUR.unpack(value)
    return numbers[:2], numbers[2:]


def _pack_ends(ends: Segment) -> bytes:
    return _FOUR.pack(*ends[0], *ends[1])


def _unpack_circle(value: bytes) -> Circle:
    x, y, radius = _THREE.unpack(value)
    return (x, y), radius


def _unpack_polygon(value: bytes) -> Polygon:
    return [*_TWO.iter_unpack(value[4:])]


def _pack_polygon(points: Polygon) -> bytes:
    return len(points).to_bytes(4) + b"".join(starmap(_TWO.pack, points))


def _points_text(points: Sequence[Point], digits: int) -> str:
    return ",".join([f"({format_float8(x, digits)},{format_float8(y, digits)})" for x, y in points])


def _path_text(path: Path, digits: int) -> str:
    return ("({})" if path[0] else "[{}]").format(_points_text(path[1], digits))


class Shape(NamedTuple):
    """One geometric type.

    Attributes:
        unpack, pack: Convert between a value and its tuples.
        read, write: Convert between the tuples and text. `write` also takes extra_float_digits.
        receive: Checks a value in binary format from a client, and returns it normalized.
    """

    oid: int
    unpack: Callable[[bytes], Any]
    pack: Callable[[Any], bytes]
    read: Callable[[_Scanner], Any]
    write: Callable[[Any, int], str]
    receive: Callable[[bytes], bytes]


def _fixed(
    oid: int,
    size_bytes: int,
    codec: tuple[Callable[[bytes], Any], Callable[[Any], bytes]],
    text: tuple[Callable[[_Scanner], Any], Callable[[Any, int], str]],
    check: Callable[[Any], Any] = tuple,
) -> Shape:
    unpack, pack = codec
    return Shape(oid, *codec, *text, lambda data: pack(check(unpack(check_length(data, size_bytes)))))


SHAPES = {
    "point": _fixed(
        oids.POINT,
        _TWO.size,
        (_TWO.unpack, lambda point: _TWO.pack(*point)),
        (_Scanner.point, lambda point, digits: _points_text([point], digits)),
    ),
    "lseg": _fixed(
        oids.LSEG,
        _FOUR.size,
        (_unpack_ends, _pack_ends),
        (_read_segment, lambda ends, digits: _path_text((False, ends), digits)),
    ),
    "box": _fixed(
        oids.BOX,
        _FOUR.size,
        (_unpack_ends, _pack_ends),
        (lambda scanner: plane.box_between(*_read_segment(scanner, may_be_open=False)), _points_text),
        lambda box: plane.box_between(*box),
    ),
    "line": _fixed(
        oids.LINE,
        _THREE.size,
        (_THREE.unpack, lambda line: _THREE.pack(*line)),
        (_read_line, lambda line, digits: f"{{{','.join([format_float8(each, digits) for each in line])}}}"),
        _checked_line,
    ),
    "circle": _fixed(
        oids.CIRCLE,
        _THREE.size,
        (_unpack_circle, lambda circle: _THREE.pack(*circle[0], circle[1])),
        (
            _read_circle,
            lambda circle, digits: f"<{_points_text(circle[:1], digits)},{format_float8(circle[1], digits)}>",
        ),
        _checked_circle,
    ),
    "path": Shape(
        oids.PATH,
        lambda value: (bool(value[0]), _unpack_polygon(value[1:])),
        lambda path: bytes([path[0]]) + _pack_polygon(path[1]),
        _read_path,
        _path_text,
        lambda data: bytes([any(data[:1])]) + _receive_points("path", data[1:]),
    ),
    "polygon": Shape(
        oids.POLYGON,
        _unpack_polygon,
        _pack_polygon,
        lambda scanner: scanner.points(scanner.point_count())[1],
        lambda points, digits: _path_text((True, points), digits),
        partial(_receive_points, "polygon"),
    ),
}
"""The geometric types by name."""


def _behavior(name: str, shape: Shape) -> TypeBehavior:
    def parse(text: str) -> bytes:
        scanner = _Scanner(name, text)
        found = shape.read(scanner)
        scanner.finish()
        return shape.pack(found)

    return TypeBehavior(
        lambda text, typmod, context: parse(text),
        lambda value, context: shape.write(shape.unpack(value), context.extra_float_digits),
        lambda data, typmod, context: shape.receive(bytes(data)),
        lambda value, context: value,
    )


BEHAVIORS = {shape.oid: _behavior(name, shape) for name, shape in SHAPES.items()}

ELEMENTS = {oids.POINT: oids.FLOAT8, oids.LINE: oids.FLOAT8, oids.LSEG: oids.POINT, oids.BOX: oids.POINT}
"""The types that take a subscript, which starts at 0, and the type of their elements."""
_FLOAT = Struct(">d")


def element(type_oid: int, value: bytes | None, subscripts: tuple[int | None, ...]) -> float | bytes | None:
    """Return an element of a value of a type in `ELEMENTS`, or None if there is no such element."""
    place = subscripts[0]
    size = POINT_BYTES if ELEMENTS[type_oid] == oids.POINT else _FLOAT.size
    if value is None or place is None or len(subscripts) > 1 or not 0 <= place * size < len(value):
        return None
    found = value[place * size : (place + 1) * size]
    return found if size == POINT_BYTES else float(_FLOAT.unpack(found)[0])


def with_element(value: bytes | None, subscripts: tuple[int | None, ...], new: float | bytes | None) -> bytes | None:
    """Return the value with one element replaced, or unchanged if either is NULL. Raises 22004 or 2202E."""
    place = subscripts[0]
    if place is None or None in subscripts:
        raise SqlError("22004", "array subscript in assignment must not be null")
    if value is None or new is None:
        return value
    if len(subscripts) > 1:
        raise SqlError("2202E", "wrong number of array subscripts")
    data = new if isinstance(new, bytes) else _FLOAT.pack(new)
    if not 0 <= place * len(data) < len(value):
        raise SqlError("2202E", "array subscript out of range")
    return value[: place * len(data)] + data + value[(place + 1) * len(data) :]
