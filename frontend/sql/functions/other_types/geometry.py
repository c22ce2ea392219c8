"""The functions and operators of the geometric types.

They are written for the tuples of `frontend.types.plane`. `_register` converts their arguments and results.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from functools import partial, reduce
from itertools import pairwise
from typing import Any

from frontend.builtin.registry import scalar, unchanged
from frontend.errors import SqlError
from frontend.evaluation.large_values import check_value_size
from frontend.types import plane
from frontend.types.floats import float_key
from frontend.types.geometry import POINT_BYTES, SHAPES, line_between
from frontend.types.plane import (
    Box,
    Circle,
    Line,
    Nearest,
    Path,
    Point,
    Polygon,
    Segment,
    add,
    distance,
    divide,
    is_at_most,
    is_equal,
    is_less,
    is_same_point,
    is_zero,
    multiply,
    subtract,
)

Function = Callable[..., Any]
_POINT_TUPLE_BYTES = 8 * POINT_BYTES  # as Python objects


def _register(arguments: str, result: str, functions: dict[str, Function]) -> None:
    """Register functions that have the same argument and result types.

    A key lists the names of one function. The names after a slash take the two arguments in the opposite order. A
    function that can return None must say so in its annotation.
    """
    types = arguments.split(",")
    for key, function in functions.items():
        names, _, commuted = key.partition("/")
        scalar(*[f"{name}({arguments})" for name in names.split()])(_on_values(function, types, result))
        if commuted:
            signatures = [f"{name}({types[1]},{types[0]})" for name in commuted.split()]
            scalar(*signatures)(_on_values(function, types, result, is_commuted=True))


def _on_values(function: Function, types: list[str], result: str, *, is_commuted: bool = False) -> Function:
    first, last = [SHAPES[name].unpack if name in SHAPES else unchanged for name in (types[0], types[-1])]
    pack = SHAPES[result].pack if result in SHAPES else unchanged

    def unary(value: Any) -> Any:
        return None if (found := function(first(value))) is None else pack(found)

    def binary(left: Any, right: Any) -> Any:
        if is_commuted:
            left, right = right, left
        return None if (found := function(first(left), last(right))) is None else pack(found)

    call: Function = unary if len(types) == 1 else binary
    call.__annotations__ = getattr(function, "__annotations__", {})
    return call


def _measured(compare: Function, left: Function, right: Function, one: Any, other: Any) -> Any:
    return compare(left(one), right(other))


def _reversed(test: Callable[[Any, Any], bool]) -> Callable[[Any, Any], bool]:
    return lambda left, right: test(right, left)


def _comparisons(prefix: str, names: str, measure: Function) -> dict[str, Function]:
    """Return the functions that compare two values by a length or an area."""
    tests: dict[str, Callable[[float, float], bool]] = {
        "eq": is_equal, "ne": lambda left, right: abs(left - right) > plane.EPSILON,
        "lt": is_less, "le": is_at_most, "gt": _reversed(is_less), "ge": _reversed(is_at_most),
    }  # fmt: skip
    return {f"{prefix}_{name}": partial(_measured, tests[name], measure, measure) for name in names.split()}


def _positions(prefix: str, upper: Function, lower: Function, *, is_exact: bool = False) -> dict[str, Function]:
    """Return the functions that compare positions, given those that take (axis, value) and return its limits."""
    less, at_most = (operator.lt, operator.le) if is_exact else (is_less, is_at_most)
    found: dict[str, Function] = {}
    for axis, (before, after) in enumerate((("left", "right"), ("below", "above"))):
        high, low = partial(upper, axis), partial(lower, axis)
        found[f"{prefix}_{before}"] = partial(_measured, less, high, low)
        found[f"{prefix}_{after}"] = partial(_measured, _reversed(less), low, high)
        found[f"{prefix}_over{before}"] = partial(_measured, at_most, high, high)
        found[f"{prefix}_over{after}"] = partial(_measured, _reversed(at_most), low, low)
    return found


def _point_of(nearest: Nearest) -> Point | None:
    return None if math.isnan(nearest[0]) else nearest[1]


def _gap(between_centers: float, radius: float) -> float:
    return max(subtract(between_centers, radius), 0.0)


# ── points ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _sum(one: Point, other: Point) -> Point:
    return add(one[0], other[0]), add(one[1], other[1])


def _difference(one: Point, other: Point) -> Point:
    return subtract(one[0], other[0]), subtract(one[1], other[1])


def _product(one: Point, other: Point) -> Point:
    """Multiply points as complex numbers."""
    (a, b), (c, d) = one, other
    return subtract(multiply(a, c), multiply(b, d)), add(multiply(a, d), multiply(b, c))


def _quotient(one: Point, other: Point) -> Point:
    (a, b), (c, d) = one, other
    norm = add(multiply(c, c), multiply(d, d))
    return divide(add(multiply(a, c), multiply(b, d)), norm), divide(subtract(multiply(b, c), multiply(a, d)), norm)


def _box_of(one: Point, other: Point) -> Box:
    return plane.box_between(other, one)


_register("float8,float8", "point", {"point": lambda x, y: (x, y)})
_register("point,point", "point", {"point_add": _sum, "point_sub": _difference, "point_mul": _product})
_register("point,point", "point", {"point_div": _quotient})
_register("point,point", "float8", {"point_distance": distance, "slope": plane.slope})
_register(
    "point,point",
    "bool",
    {
        "point_left / point_right": lambda one, other: is_less(one[0], other[0]),
        "point_below / point_above": lambda one, other: is_less(one[1], other[1]),
        "point_vert isvertical": lambda one, other: is_equal(one[0], other[0]),
        "point_horiz ishorizontal": lambda one, other: is_equal(one[1], other[1]),
        "point_eq": is_same_point,
        "point_ne": lambda one, other: not is_same_point(one, other),
    },
)
_register("point,point", "lseg", {"lseg": lambda one, other: (one, other)})
_register("point,point", "line", {"line": line_between})
_register("point,point", "box", {"box": _box_of})
_register("point", "box", {"box": lambda point: (point, point)})
_register("point,float8", "circle", {"circle": lambda center, radius: (center, radius)})


# ── lines ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _are_perpendicular(one: Line, other: Line) -> bool:
    for axis in (0, 1):
        for line, second in ((one, other), (other, one)):
            if is_zero(line[axis]):
                return is_zero(second[1 - axis])
    return is_equal(divide(multiply(one[0], other[0]), multiply(one[1], other[1])), -1.0)


def _is_same_line(one: Line, other: Line) -> bool:
    if any(map(math.isnan, one + other)):
        return plane.are_identical(one, other)
    pairs = [*zip(one, other, strict=True)]
    scale = next((divide(ours, theirs) for ours, theirs in pairs if not is_zero(theirs)), 1.0)
    return all(is_equal(ours, multiply(scale, theirs)) for ours, theirs in pairs)


def _line_distance(one: Line, other: Line) -> float:
    if plane.line_crossing(one, other):
        return 0.0
    pairs = (one[0], other[0]), (one[1], other[1])
    scale = next((divide(*pair) for pair in pairs if all(abs(each) > plane.EPSILON for each in pair)), 1.0)
    return divide(abs(subtract(one[2], multiply(scale, other[2]))), plane.hypotenuse(one[0], one[1]))


def _closest_on_line(line: Line, point: Point) -> Point | None:
    return _point_of(plane.line_to_point(line, point))


def _line_meets_box(line: Line, box: Box) -> bool:
    low, upper_left, high, lower_right = plane.corners(box)
    sides = (low, upper_left), (high, upper_left), (high, lower_right), (low, lower_right)
    return any(plane.segment_line_crossing(side, line) for side in sides)


_register("line", "bool", {"line_vertical isvertical": lambda line: is_zero(line[1])})
_register("line", "bool", {"line_horizontal ishorizontal": lambda line: is_zero(line[0])})
_register(
    "line,line",
    "bool",
    {
        "line_intersect": lambda one, other: plane.line_crossing(one, other) is not None,
        "line_parallel isparallel": lambda one, other: plane.line_crossing(one, other) is None,
        "line_perp isperp": _are_perpendicular,
        "line_eq": _is_same_line,
    },
)
_register("line,line", "float8", {"line_distance": _line_distance})
_register("line,line", "point", {"line_interpt": plane.line_crossing})
_register("line,point", "float8", {"dist_lp / dist_pl": lambda line, point: plane.line_to_point(line, point)[0]})
_register("line,point", "point", {"/ close_pl": _closest_on_line})
_register("line,point", "bool", {"/ on_pl": plane.line_contains})
_register("line,box", "bool", {"inter_lb": _line_meets_box})


# ── segments ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _length(segment: Segment) -> float:
    return distance(*segment)


def _have_same_ends(one: Segment, other: Segment) -> bool:
    return all(map(is_same_point, one, other, strict=False))


def _closest_to_point(segment: Segment, point: Point) -> Point | None:
    return _point_of(plane.segment_to_point(segment, point))


def _closest_to_line(line: Line, segment: Segment) -> Point | None:
    segment_slope = plane.slope(*segment)
    if is_zero(line[0]):
        line_slope = 0.0
    else:
        line_slope = math.inf if is_zero(line[1]) else divide(line[0], -line[1])
    is_parallel = segment_slope == line_slope
    return None if is_parallel else _point_of(plane.segment_to_line(segment, line))


def _closest_to_segment(other: Segment, segment: Segment) -> Point | None:
    is_parallel = plane.slope(*other) == plane.slope(*segment)
    return None if is_parallel else _point_of(plane.segment_to_segment(segment, other))


_register("lseg", "float8", {"lseg_length length": _length})
_register("lseg", "point", {"lseg_center point": plane.midpoint})
_register("lseg", "bool", {"lseg_vertical isvertical": lambda ends: is_equal(ends[0][0], ends[1][0])})
_register("lseg", "bool", {"lseg_horizontal ishorizontal": lambda ends: is_equal(ends[0][1], ends[1][1])})
_register(
    "lseg,lseg",
    "bool",
    {
        **_comparisons("lseg", "lt le gt ge", _length),
        "lseg_eq": _have_same_ends,
        "lseg_ne": lambda one, other: not _have_same_ends(one, other),
        "lseg_intersect": lambda one, other: plane.segment_crossing(one, other) is not None,
        "lseg_parallel isparallel": lambda one, other: is_equal(plane.slope(*one), plane.slope(*other)),
        "lseg_perp isperp": lambda one, other: is_equal(plane.slope(*one), plane.normal_slope(*other)),
    },
)
_register("lseg,lseg", "float8", {"lseg_distance": lambda one, other: plane.segment_to_segment(one, other)[0]})
_register("lseg,lseg", "point", {"lseg_interpt": plane.segment_crossing, "close_lseg": _closest_to_segment})
_register("lseg,point", "float8", {"dist_sp / dist_ps": lambda ends, point: plane.segment_to_point(ends, point)[0]})
_register("lseg,point", "point", {"/ close_ps": _closest_to_point})
_register("lseg,point", "bool", {"/ on_ps": plane.segment_contains})
_register("lseg,line", "float8", {"dist_sl / dist_ls": lambda ends, line: plane.segment_to_line(ends, line)[0]})
_register("line,lseg", "point", {"close_ls": _closest_to_line})
_register(
    "lseg,line",
    "bool",
    {
        "on_sl": lambda ends, line: all(plane.line_contains(line, end) for end in ends),
        "inter_sl": lambda ends, line: plane.segment_line_crossing(ends, line) is not None,
    },
)


# ── boxes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _extent(axis: int, box: Box) -> float:
    return subtract(box[0][axis], box[1][axis])


def _box_area(box: Box) -> float:
    return multiply(_extent(0, box), _extent(1, box))


def _combined(upper: Function, lower: Function, one: Box, other: Box) -> Box:
    return tuple(map(upper, other[0], one[0], strict=False)), tuple(map(lower, other[1], one[1], strict=False))


def _intersection(one: Box, other: Box) -> Box | None:
    return _combined(plane.least, plane.greatest, one, other) if plane.boxes_overlap(one, other) else None


def _closest_in_box(box: Box, point: Point) -> Point | None:
    return _point_of(plane.box_to_point(box, point))


def _box_segment_distance(box: Box, segment: Segment) -> float:
    return 0.0 if plane.box_meets_segment(box, segment) else plane.box_to_segment(box, segment)[0]


def _closest_to_box(segment: Segment, box: Box) -> Point | None:
    if plane.boxes_overlap(plane.box_between(*segment), box):
        _, central = plane.segment_to_point(segment, plane.midpoint(box))
        if plane.box_meets_segment(box, segment):
            return central
    return _point_of(plane.box_to_segment(box, segment))


def _circumscribed(box: Box) -> Circle:
    center = plane.midpoint(box)
    return center, distance(center, box[0])


_register("box", "float8", {"area": _box_area, "width": partial(_extent, 0), "height": partial(_extent, 1)})
_register("box", "point", {"box_center center point": plane.midpoint})
_register("box", "lseg", {"diagonal lseg": unchanged})
_register("box", "polygon", {"polygon": plane.corners})
_register("box", "circle", {"circle": _circumscribed})
_register(
    "box,box",
    "bool",
    {
        **_comparisons("box", "eq lt le gt ge", _box_area),
        **_positions("box", lambda axis, box: box[0][axis], lambda axis, box: box[1][axis]),
        "box_below_eq / box_above_eq": lambda one, other: is_at_most(one[0][1], other[1][1]),
        "box_same": _have_same_ends,
        "box_overlap": plane.boxes_overlap,
        "box_contain / box_contained": plane.box_contains_box,
    },
)
_register("box,box", "float8", {"box_distance": partial(_measured, distance, plane.midpoint, plane.midpoint)})
_register("box,box", "box", {"box_intersect": _intersection})
_register("box,box", "box", {"bound_box": partial(_combined, plane.greatest, plane.least)})
_register("box,point", "bool", {"box_contain_pt / on_pb": plane.box_contains_point})
_register("box,point", "float8", {"dist_bp / dist_pb": lambda box, point: plane.box_to_point(box, point)[0]})
_register("box,point", "point", {"/ close_pb": _closest_in_box})
_register(
    "box,point",
    "box",
    {
        "box_add": lambda box, point: [_sum(corner, point) for corner in box],
        "box_sub": lambda box, point: [_difference(corner, point) for corner in box],
        "box_mul": lambda box, point: _box_of(*[_product(corner, point) for corner in box]),
        "box_div": lambda box, point: _box_of(*[_quotient(corner, point) for corner in box]),
    },
)
_register("box,lseg", "float8", {"dist_bs / dist_sb": _box_segment_distance})
_register("box,lseg", "bool", {"/ inter_sb": plane.box_meets_segment})
_register("lseg,box", "bool", {"on_sb": lambda ends, box: all(plane.box_contains_point(box, end) for end in ends)})
_register("lseg,box", "point", {"close_sb": _closest_to_box})


# ── paths ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _path_area(path: Path) -> float | None:
    is_closed, points = path
    if not is_closed:
        return None
    twice = 0.0
    for (x0, y0), (x, y) in pairwise([*points, points[0]]):
        twice = subtract(add(twice, multiply(x0, y)), multiply(y0, x))
    return divide(abs(twice), 2.0)


def _concatenated(one: Path, other: Path) -> Path | None:
    return None if one[0] or other[0] else (False, [*one[1], *other[1]])


def _as_polygon(path: Path) -> Polygon:
    if not path[0]:
        raise SqlError("22023", "open path cannot be converted to polygon")
    return path[1]


def _path_contains(path: Path, point: Point) -> bool:
    if path[0]:
        return plane.polygon_contains_point(path[1], point)
    edges = plane.edges(*path)
    return any(
        is_equal(add(distance(point, start), distance(point, end)), distance(start, end)) for start, end in edges
    )


def _path_point_distance(path: Path, point: Point) -> float:
    return min((plane.segment_to_point(edge, point)[0] for edge in plane.edges(*path)), key=float_key, default=0.0)


def _paths_meet(one: Path, other: Path) -> bool:
    return plane.boxes_overlap(plane.bounding_box(one[1]), plane.bounding_box(other[1])) and plane.paths_cross(
        one, other
    )


def _moved_path(move: Function, path: Path, point: Point) -> Path:
    return path[0], [move(vertex, point) for vertex in path[1]]


def _point_count(path: Path) -> int:
    return len(path[1])


_register("path", "bool", {"isclosed": lambda path: path[0], "isopen": lambda path: not path[0]})
_register("path", "int4", {"path_npoints npoints": _point_count})
_register("path", "float8", {"area": _path_area})
_register("path", "float8", {"path_length length": lambda path: reduce(add, map(_length, plane.edges(*path)), 0.0)})
_register("path", "path", {"pclose": lambda path: (True, path[1]), "popen": lambda path: (False, path[1])})
_register("path", "polygon", {"polygon": _as_polygon})
_register("path,path", "bool", {**_comparisons("path_n", "eq lt le gt ge", _point_count), "path_inter": _paths_meet})
_register("path,path", "float8", {"path_distance": plane.path_distance})
_register("path,path", "path", {"path_add": _concatenated})
_register("path,point", "bool", {"path_contain_pt / on_ppath": _path_contains})
_register("path,point", "float8", {"dist_pathp / dist_ppath": _path_point_distance})
for _name, _move in (("add", _sum), ("sub", _difference), ("mul", _product), ("div", _quotient)):
    _register("path,point", "path", {f"path_{_name}_pt": partial(_moved_path, _move)})


# ── polygons ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _is_same_polygon(one: Polygon, other: Polygon) -> bool:
    """Check whether two polygons have the same vertices, from any start and in either direction."""
    count = len(one)
    return count == len(other) and any(
        all(is_same_point(other[(start + step * place) % count], vertex) for place, vertex in enumerate(one))
        for start in range(count)
        for step in (1, -1)
    )


def _mean_circle(polygon: Polygon) -> Circle:
    """Return the mean of the vertices, and their mean distance from it."""
    x, y = reduce(_sum, polygon, (0.0, 0.0))
    center = divide(x, len(polygon)), divide(y, len(polygon))
    return center, divide(reduce(add, [distance(vertex, center) for vertex in polygon], 0.0), len(polygon))


def _polygon_distance(one: Polygon, other: Polygon) -> float | None:
    return 0.0 if plane.polygons_overlap(one, other) else plane.path_distance((True, one), (True, other))


def _polygon_limit(corner: int, axis: int, polygon: Polygon) -> float:
    return plane.bounding_box(polygon)[corner][axis]


_register("polygon", "int4", {"poly_npoints npoints": len})
_register("polygon", "point", {"poly_center point": lambda polygon: _mean_circle(polygon)[0]})
_register("polygon", "circle", {"circle": _mean_circle})
_register("polygon", "box", {"box": plane.bounding_box})
_register("polygon", "path", {"path": lambda polygon: (True, polygon)})
_register(
    "polygon,polygon",
    "bool",
    {
        **_positions("poly", partial(_polygon_limit, 0), partial(_polygon_limit, 1), is_exact=True),
        "poly_same": _is_same_polygon,
        "poly_overlap": plane.polygons_overlap,
        "poly_contain / poly_contained": plane.polygon_contains_polygon,
    },
)
_register("polygon,polygon", "float8", {"poly_distance": _polygon_distance})
_register("polygon,point", "bool", {"poly_contain_pt / pt_contained_poly": plane.polygon_contains_point})
_register("polygon,point", "float8", {"dist_polyp / dist_ppoly": plane.polygon_to_point})
_register(
    "polygon,circle",
    "float8",
    {"dist_polyc / dist_cpoly": lambda polygon, circle: _gap(plane.polygon_to_point(polygon, circle[0]), circle[1])},
)


# ── circles ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _circle_area(circle: Circle) -> float:
    return multiply(multiply(circle[1], circle[1]), math.pi)


def _circle_limit(move: Function, axis: int, circle: Circle) -> Any:
    return move(circle[0][axis], circle[1])


def _is_same_circle(one: Circle, other: Circle) -> bool:
    return (is_equal(one[1], other[1]) or plane.are_identical(one[1:], other[1:])) and is_same_point(one[0], other[0])


def _inscribed_box(circle: Circle) -> Box:
    half = divide(circle[1], math.sqrt(2.0))
    return _sum(circle[0], (half, half)), _difference(circle[0], (half, half))


def _inscribed_polygon(count: int, circle: Circle) -> Polygon:
    (x, y), radius = circle
    if is_zero(radius):
        raise SqlError("0A000", "cannot convert circle with radius zero to polygon")
    if count < 2:
        raise SqlError("22023", "must request at least 2 points")
    if count * POINT_BYTES >= 2**31:
        raise SqlError("54000", "too many points requested")
    check_value_size(count * _POINT_TUPLE_BYTES)
    angles = (math.tau / count * place for place in range(count))
    return [(subtract(x, multiply(radius, math.cos(at))), add(y, multiply(radius, math.sin(at)))) for at in angles]


def _scaled_circle(move: Function, scale: Function, circle: Circle, point: Point) -> Circle:
    return move(circle[0], point), scale(circle[1], plane.hypotenuse(*point))


_register("circle", "float8", {"area": _circle_area, "radius": lambda circle: circle[1]})
_register("circle", "float8", {"diameter": lambda circle: multiply(circle[1], 2.0)})
_register("circle", "point", {"circle_center center point": lambda circle: circle[0]})
_register("circle", "box", {"box": _inscribed_box})
_register("circle", "polygon", {"polygon": partial(_inscribed_polygon, 12)})
_register("int4,circle", "polygon", {"polygon": _inscribed_polygon})
_register(
    "circle,circle",
    "bool",
    {
        **_comparisons("circle", "eq ne lt le gt ge", _circle_area),
        **_positions("circle", partial(_circle_limit, add), partial(_circle_limit, subtract)),
        "circle_same": _is_same_circle,
        "circle_overlap": lambda one, other: is_at_most(distance(one[0], other[0]), add(one[1], other[1])),
        "circle_contain / circle_contained": lambda outer, inner: is_at_most(
            distance(outer[0], inner[0]), subtract(outer[1], inner[1])
        ),
    },
)
_register(
    "circle,circle",
    "float8",
    {"circle_distance": lambda one, other: _gap(distance(one[0], other[0]), add(one[1], other[1]))},
)
_register(
    "circle,point",
    "bool",
    {"circle_contain_pt / pt_contained_circle": lambda circle, point: distance(circle[0], point) <= circle[1]},
)
_register(
    "circle,point",
    "float8",
    {"dist_cpoint / dist_pc": lambda circle, point: _gap(distance(point, circle[0]), circle[1])},
)
_register(
    "circle,point",
    "circle",
    {
        "circle_add_pt": lambda circle, point: (_sum(circle[0], point), circle[1]),
        "circle_sub_pt": lambda circle, point: (_difference(circle[0], point), circle[1]),
        "circle_mul_pt": partial(_scaled_circle, _product, multiply),
        "circle_div_pt": partial(_scaled_circle, _quotient, divide),
    },
)

scalar(*[f"{'poly' if name == 'polygon' else name}_send({name})" for name in SHAPES])(unchanged)
