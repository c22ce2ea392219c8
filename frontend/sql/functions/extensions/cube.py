"""The extensions cube and earthdistance (PostgreSQL manual, F.11 and F.16).

A cube with fewer dimensions than another has the coordinate 0 in the others. No function checks for overflow.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Iterator
from functools import partial, reduce
from itertools import zip_longest
from typing import Any

from frontend.builtin.extensions import CUBE_COMPARISONS
from frontend.builtin.registry import scalar, unchanged
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.functions.comparison_operators import three_way
from frontend.types.arrays import flatten
from frontend.types.cube import DIMENSIONS_MAX, TOO_MANY
from frontend.types.geometry import SHAPES
from frontend.types.plane import divide
from frontend.types.user_types import checked_in_domain
from storage.catalog.type_oids import EARTH_OID
from storage.encoding.cubes import Corner, limits, pack_cube, unpack_cube
from storage.encoding.keys import encode_cube

Interval = tuple[float, float]

EARTH_RADIUS_METERS = 6378168.0
_EARTH_RADIUS_MILES = 3958.747716


def _intervals(value: bytes) -> list[Interval]:
    """Return the lower and upper limit in each dimension."""
    return [*zip(*limits(unpack_cube(value)), strict=True)]


def _paired(one: bytes, other: bytes) -> Iterator[tuple[Interval, Interval]]:
    """Yield the intervals of two cubes in each dimension. Their order decides which of them wins against a NaN."""
    longer, shorter = map(_intervals, (other, one) if dimensions(one) < dimensions(other) else (one, other))
    yield from zip(longer, shorter, strict=False)
    yield from [((0.0, 0.0), interval) for interval in longer[len(shorter) :]]


def _of_intervals(intervals: list[Interval]) -> bytes:
    return pack_cube(([low for low, _ in intervals], [high for _, high in intervals]))


def _elements(array: list[Any], problem: str = "array is too long") -> list[Any]:
    elements = [*flatten(array)]
    if None in elements:
        raise SqlError("2202E", "cannot work with arrays containing NULLs")
    if len(elements) > DIMENSIONS_MAX:
        raise SqlError("54000", problem, detail=TOO_MANY)
    return elements


def _point(corner: Corner) -> bytes:
    return pack_cube((corner, corner))


@scalar("cube.cube(_float8,_float8)")
def from_corners(first: list[Any], second: list[Any]) -> bytes:
    one, other = _elements(first, "can't extend cube"), [*flatten(second)]
    if len(one) != len(other) and None not in other:
        raise SqlError("2202E", "UR and LL arrays must be of same length")
    return pack_cube((one, _elements(other)))


@scalar("cube.cube(cube,float8)", "cube.cube(cube,float8,float8)")
def extended(value: bytes, *ends: float) -> bytes:
    """Add a dimension with one or two coordinates."""
    first, second = unpack_cube(value)
    if len(first) == DIMENSIONS_MAX:
        raise SqlError("54000", "can't extend cube", detail=TOO_MANY)
    if first is second and (len(ends) == 1 or ends[0] == ends[1]):
        return _point([*first, ends[0]])
    return pack_cube(([*first, ends[0]], [*second, ends[-1]]))


scalar("cube.cube(_float8)")(lambda array: _point(_elements(array)))
scalar("cube.cube(float8)", "cube.cube(float8,float8)")(partial(extended, _point([])))
scalar("cube.cube_send(cube)")(unchanged)


@scalar("cube.cube_dim(cube)")
def dimensions(value: bytes) -> int:
    return value[3]


@scalar("cube.cube_is_point(cube)")
def is_point(value: bytes) -> bool:
    first, second = unpack_cube(value)
    return first == second


def _limit(side: int, value: bytes, dimension: int) -> float:
    return limits(unpack_cube(value))[side][dimension - 1] if 0 < dimension <= dimensions(value) else 0.0


scalar("cube.cube_ll_coord(cube,int4)")(partial(_limit, 0))
scalar("cube.cube_ur_coord(cube,int4)")(partial(_limit, 1))


@scalar("cube.cube_coord(cube,int4)")
def coordinate(value: bytes, number: int) -> float:
    """Return a coordinate by its position in the two corners as they were written."""
    if not 0 < number <= 2 * dimensions(value):
        raise SqlError("2202E", f"cube index {number} is out of bounds")
    side, place = divmod(number - 1, dimensions(value))
    return unpack_cube(value)[side][place]


@scalar("cube.cube_coord_llur(cube,int4)")
def ordered_coordinate(value: bytes, number: int) -> float:
    """Return the lower (2k - 1) or upper (2k) limit of dimension k, negated if `number` is negative."""
    if not number:
        raise SqlError("2202E", "zero cube index is not defined")
    dimension, side = divmod(abs(number) + 1, 2)
    found = _limit(side, value, dimension)
    return found if number > 0 else -found


@scalar("cube.cube_subset(cube,_int4)")
def subset(value: bytes, array: list[Any]) -> bytes:
    numbers, (first, second) = _elements(array), unpack_cube(value)
    if not all(0 < number <= len(first) for number in numbers):
        raise SqlError("2202E", "Index out of bounds")
    corner = [first[number - 1] for number in numbers]
    return _point(corner) if first is second else pack_cube((corner, [second[number - 1] for number in numbers]))


@scalar("cube.cube_size(cube)")
def volume(value: bytes) -> float:
    first, second = unpack_cube(value)
    return 0.0 if first is second or not first else math.prod(map(abs, map(operator.sub, first, second, strict=False)))


@scalar("cube.cube_union(cube,cube)")
def union(one: bytes, other: bytes) -> bytes:
    return _of_intervals([(min(b[0], a[0]), max(b[1], a[1])) for a, b in _paired(one, other)])


@scalar("cube.cube_inter(cube,cube)")
def intersection(one: bytes, other: bytes) -> bytes:
    return _of_intervals([(max(b[0], a[0]), min(b[1], a[1])) for a, b in _paired(one, other)])


@scalar("cube.cube_enlarge(cube,float8,int4)")
def enlarged(value: bytes, radius: float, count: int) -> bytes:
    """Move each limit outward, and add dimensions up to `count`. Limits that would pass each other meet halfway."""
    ends = zip(*unpack_cube(value), strict=True)
    moved = [(b - radius, a + radius) if a >= b else (a - radius, b + radius) for a, b in ends]
    added = [(-radius, radius)] * (min(count, DIMENSIONS_MAX) - len(moved) if radius > 0 else 0)
    return _of_intervals([((low + high) / 2,) * 2 if low > high else (low, high) for low, high in moved] + added)


@scalar("cube.cube_contains(cube,cube)", commuted="cube.cube_contained(cube,cube)")
def contains(outer: bytes, inner: bytes) -> bool:
    """Check whether the first cube contains the second, in the dimensions that the second has."""
    (lows, highs), (first, second) = limits(unpack_cube(outer)), (corners := unpack_cube(inner))
    inner_lows, inner_highs = limits(corners)
    sticks_out = any(map(operator.gt, lows, inner_lows, strict=False)) or any(
        map(operator.lt, highs, inner_highs, strict=False)
    )
    return not (sticks_out or any(first[len(lows) :]) or any(second[len(lows) :]))


@scalar("cube.cube_overlap(cube,cube)")
def overlap(one: bytes, other: bytes) -> bool:
    return not any(a[0] > b[1] or a[1] < b[0] for a, b in _paired(one, other))


def _gaps(one: bytes, other: bytes) -> Iterator[float]:
    """Yield the distance in each dimension, which is 0 if a coordinate is NaN."""
    for a, b, c, d in zip_longest(*unpack_cube(one), *unpack_cube(other), fillvalue=0.0):
        if a <= c and a <= d and b <= c and b <= d:
            yield min(c, d) - max(a, b)
        elif a > c and a > d and b > c and b > d:
            yield min(a, b) - max(c, d)


@scalar("cube.cube_distance(cube,cube)")
def distance(one: bytes, other: bytes) -> float:
    return math.sqrt(reduce(operator.add, [gap * gap for gap in _gaps(one, other)], 0.0))


scalar("cube.distance_taxicab(cube,cube)")(lambda one, other: reduce(operator.add, _gaps(one, other), 0.0))
scalar("cube.distance_chebyshev(cube,cube)")(lambda one, other: max([0.0, *_gaps(one, other)]))


def _compared(compare: Callable[[Any, Any], Any], one: bytes, other: bytes) -> Any:
    """Compare in the order of keys. Raise 0A000 where PostgreSQL's order, which is not transitive, disagrees."""
    keys = encode_cube(one), encode_cube(other)
    result = compare(*keys)
    if result != compare(_postgresql_order(one, other), 0):
        raise unsupported("comparing cubes with NaN, or ordering those with different numbers of dimensions")
    return result


def _postgresql_order(one: bytes, other: bytes) -> int:
    """Compare both corners in the shared dimensions first, and then in the others. NaN equals every number."""
    first, second = limits(unpack_cube(one)), limits(unpack_cube(other))
    shared = min(len(first[0]), len(second[0]))
    for part in (slice(shared), slice(shared, None)):
        for ours, theirs in zip(first, second, strict=True):
            for a, b in zip_longest(ours[part], theirs[part], fillvalue=0.0):
                if a < b or a > b:
                    return three_way(a, b)
    return three_way(len(first[0]), len(second[0]))


scalar("cube.cube_cmp(cube,cube)")(partial(_compared, three_way))
for _, _name, _ in CUBE_COMPARISONS:
    scalar(f"cube.{_name}(cube,cube)")(partial(_compared, getattr(operator, _name.removeprefix("cube_"))))


# ── earthdistance ───────────────────────────────────────────────────────────────────────────────────────────────────

_DIAMETER = 2 * EARTH_RADIUS_METERS

scalar("earthdistance.earth()")(lambda: EARTH_RADIUS_METERS)


@scalar("earthdistance.sec_to_gc(float8)")
def secant_to_arc(meters: float) -> float:
    if meters < 0:
        return 0.0
    sine = divide(meters, _DIAMETER)
    return _DIAMETER * math.asin(sine) if sine <= 1 else math.pi * EARTH_RADIUS_METERS


@scalar("earthdistance.gc_to_sec(float8)")
def arc_to_secant(meters: float) -> float:
    if meters < 0:
        return 0.0
    return _DIAMETER * math.sin(divide(meters, _DIAMETER)) if meters / EARTH_RADIUS_METERS <= math.pi else _DIAMETER


@scalar("earthdistance.ll_to_earth(float8,float8)", context=True)
def location(context: Context, latitude: float, longitude: float) -> bytes:
    if math.isinf(latitude) or math.isinf(longitude):
        raise SqlError("22003", "input is out of range")
    north, east = math.radians(latitude), math.radians(longitude)
    from_axis = EARTH_RADIUS_METERS * math.cos(north)
    value = _point([from_axis * math.cos(east), from_axis * math.sin(east), EARTH_RADIUS_METERS * math.sin(north)])
    if math.isnan(east + north):  # All other results are on the surface.
        checked_in_domain(EARTH_OID, value, context)
    return value


@scalar("earthdistance.latitude(earth)")
def latitude_of(value: bytes) -> float:
    sine = divide(_limit(0, value, 3), EARTH_RADIUS_METERS)
    if sine < -1:
        return -90.0
    return _degrees(math.asin(sine)) if sine <= 1 else 90.0


@scalar("earthdistance.longitude(earth)")
def longitude_of(value: bytes) -> float:
    return _degrees(math.atan2(_limit(0, value, 2), _limit(0, value, 1)))


def _degrees(radians: float) -> float:
    return radians / (math.pi / 180)  # `math.degrees` rounds differently.


scalar("earthdistance.earth_distance(earth,earth)")(lambda one, other: secant_to_arc(distance(one, other)))
scalar("earthdistance.earth_box(earth,float8)")(lambda center, meters: enlarged(center, arc_to_secant(meters), 3))


@scalar("earthdistance.geo_distance(point,point)")
def miles_between(one: bytes, other: bytes) -> float:
    """Return the great-circle distance between two points (longitude, latitude), by the haversine formula."""
    angles = [degrees / 360.0 * math.tau for each in (one, other) for degrees in SHAPES["point"].unpack(each)]
    if not all(map(math.isfinite, angles)):
        return math.nan
    east, north, other_east, other_north = angles
    apart = abs(east - other_east)
    across, up = math.sin((math.tau - apart if apart > math.pi else apart) / 2), math.sin(abs(north - other_north) / 2)
    square = up * up + math.cos(north) * math.cos(other_north) * across * across
    return math.nan if square < 0 else 2 * _EARTH_RADIUS_MILES * math.asin(min(math.sqrt(square), 1.0))
