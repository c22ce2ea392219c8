"""Plane geometry on tuples of floats, with the tolerance and the range errors of PostgreSQL's geometric types.

    point (x, y)      segment (start, end)      box (upper right, lower left)      circle (center, radius)
    line (a, b, c) for ax + by + c = 0          polygon [point, …]                 path (is_closed, [point, …])

Most comparisons treat numbers within `EPSILON` as equal. Results agree with PostgreSQL's to the last bit, also for NaN
and infinite coordinates, so the order of the floating-point operations must not be changed. Any function that computes
can raise 22003 (overflow or underflow) or 22012.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from math import inf, isinf, nan, sqrt

from frontend.errors import SqlError
from frontend.types.floats import float_key

Point = tuple[float, float]
Segment = tuple[Point, Point]
Box = tuple[Point, Point]
Line = tuple[float, float, float]
Circle = tuple[Point, float]
Polygon = Sequence[Point]
Path = tuple[bool, Polygon]
Nearest = tuple[float, Point]
"""The distance between two objects, and the point of the first that is closest to the second."""

EPSILON = 1e-6


# ── numbers ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _out_of_range(direction: str) -> SqlError:
    return SqlError("22003", f"value out of range: {direction}")


def add(left: float, right: float) -> float:
    """Add two numbers."""
    if isinf(result := left + right) and not (isinf(left) or isinf(right)):
        raise _out_of_range("overflow")
    return result


def subtract(left: float, right: float) -> float:
    """Subtract the second number from the first."""
    if isinf(result := left - right) and not (isinf(left) or isinf(right)):
        raise _out_of_range("overflow")
    return result


def multiply(left: float, right: float) -> float:
    """Multiply two numbers."""
    if isinf(result := left * right) and not (isinf(left) or isinf(right)):
        raise _out_of_range("overflow")
    if not result and left and right:
        raise _out_of_range("underflow")
    return result


def divide(left: float, right: float) -> float:
    """Divide the first number by the second."""
    if not right:
        if left == left:
            raise SqlError("22012", "division by zero")
        return left
    if isinf(result := left / right) and not isinf(left):
        raise _out_of_range("overflow")
    if not result and left and not isinf(right):
        raise _out_of_range("underflow")
    return result


def hypotenuse(x: float, y: float) -> float:
    """Return the length of a vector. `math.hypot` rounds differently."""
    if isinf(x) or isinf(y):
        return inf
    if x != x or y != y:
        return nan
    x, y = abs(x), abs(y)
    if x < y:
        x, y = y, x
    if not y:
        return x
    ratio = y / x
    return multiply(x, sqrt(1.0 + ratio * ratio))


def is_zero(number: float) -> bool:
    """Check whether a number is zero within the tolerance."""
    return abs(number) <= EPSILON


def is_equal(left: float, right: float) -> bool:
    """Check whether two numbers are equal within the tolerance. NaN equals nothing."""
    return left == right or abs(left - right) <= EPSILON


def is_less(left: float, right: float) -> bool:
    """Check whether the first number is less than the second by more than the tolerance."""
    return left + EPSILON < right


def is_at_most(left: float, right: float) -> bool:
    """Check whether the first number exceeds the second by no more than the tolerance."""
    return left <= right + EPSILON


def are_identical(left: Iterable[float], right: Iterable[float]) -> bool:
    """Compare numbers without a tolerance, and with NaN equal to NaN."""
    return [*map(float_key, left)] == [*map(float_key, right)]


def least(*numbers: float) -> float:
    """Return the first of the smallest numbers. NaN is larger than all others."""
    return min(numbers, key=float_key)


def greatest(*numbers: float) -> float:
    """Return the first of the largest numbers. NaN is larger than all others."""
    return max(numbers, key=float_key)


# ── points ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def distance(one: Point, other: Point) -> float:
    """Return the distance between two points."""
    return hypotenuse(subtract(one[0], other[0]), subtract(one[1], other[1]))


def is_same_point(one: Point, other: Point) -> bool:
    """Check whether two points coincide. The tolerance does not apply if a coordinate is NaN."""
    return (is_equal(one[0], other[0]) and is_equal(one[1], other[1])) or are_identical(one, other)


def midpoint(ends: Segment) -> Point:
    """Return the center of a segment or box."""
    return divide(add(ends[0][0], ends[1][0]), 2.0), divide(add(ends[0][1], ends[1][1]), 2.0)


def slope(one: Point, other: Point) -> float:
    """Return the slope of the line through two points, which is infinite if the line is vertical."""
    if is_equal(one[0], other[0]):
        return inf
    return 0.0 if is_equal(one[1], other[1]) else divide(subtract(one[1], other[1]), subtract(one[0], other[0]))


def normal_slope(one: Point, other: Point) -> float:
    """Return the slope of a perpendicular to the line through two points."""
    if is_equal(one[0], other[0]):
        return 0.0
    return inf if is_equal(one[1], other[1]) else divide(subtract(one[0], other[0]), subtract(other[1], one[1]))


def _closest(candidates: Iterable[Nearest]) -> Nearest:
    return min(candidates, key=lambda candidate: float_key(candidate[0]))


# ── lines ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _sloped_line(point: Point, rise: float) -> Line:
    if isinf(rise):
        return -1.0, 0.0, point[0]
    return (rise, -1.0, subtract(point[1], multiply(rise, point[0])) + 0.0) if rise else (0.0, -1.0, point[1])


def line_through(one: Point, other: Point) -> Line:
    """Return the line through two points, or a vertical line if they coincide."""
    return _sloped_line(one, slope(one, other))


def line_crossing(one: Line, other: Line) -> Point | None:
    """Return the point where two lines cross, or None if they are parallel."""
    (a, b, c), (p, q, r) = (other, one) if is_zero(one[1]) else (one, other)
    if is_zero(b) or is_equal(p, multiply(a, divide(q, b))):
        return None
    x = divide(subtract(multiply(b, r), multiply(q, c)), subtract(multiply(a, q), multiply(p, b)))
    return x + 0.0, divide(-add(multiply(a, x), c), b) + 0.0  # Adding zero removes the sign of -0.


def line_contains(line: Line, point: Point) -> bool:
    """Check whether a point is on a line."""
    return is_zero(add(add(multiply(line[0], point[0]), multiply(line[1], point[1])), line[2]))


def line_to_point(line: Line, point: Point) -> Nearest:
    """Find the point of a line that is closest to a point."""
    a, b, _ = line
    if is_zero(a):  # The line is horizontal.
        perpendicular_slope = inf
    elif is_zero(b):
        perpendicular_slope = 0.0
    else:
        perpendicular_slope = divide(b, a)
    foot = line_crossing(_sloped_line(point, perpendicular_slope), line)
    return (nan, point) if foot is None else (distance(foot, point), foot)


# ── segments ────────────────────────────────────────────────────────────────────────────────────────────────────────


def segment_contains(segment: Segment, point: Point) -> bool:
    """Check whether a point is on a segment."""
    return is_equal(distance(point, segment[0]) + distance(point, segment[1]), distance(*segment))


def segment_line_crossing(segment: Segment, line: Line) -> Point | None:
    """Return the point where a segment crosses a line, or None. A point near an end is replaced by that end."""
    point = line_crossing(line_through(*segment), line)
    if point is None or not segment_contains(segment, point):
        return None
    return next((end for end in segment if is_same_point(end, point)), point)


def segment_crossing(one: Segment, other: Segment) -> Point | None:
    """Return the point where two segments cross, or None. Parallel segments do not cross."""
    point = segment_line_crossing(one, line_through(*other))
    return point if point is not None and segment_contains(other, point) else None


def segment_to_line(segment: Segment, line: Line) -> Nearest:
    """Find the point of a segment that is closest to a line."""
    if (point := segment_line_crossing(segment, line)) is not None:
        return 0.0, point
    first, second = [(line_to_point(line, end)[0], end) for end in segment]
    return first if first[0] < second[0] else second


def segment_to_point(segment: Segment, point: Point) -> Nearest:
    """Find the point of a segment that is closest to a point."""
    _, foot = segment_to_line(segment, _sloped_line(point, normal_slope(*segment)))
    return distance(foot, point), foot


def segment_to_segment(segment: Segment, other: Segment) -> Nearest:
    """Find the point of a segment that is closest to another segment."""
    if (point := segment_crossing(segment, other)) is not None:
        return 0.0, point
    feet = [segment_to_point(segment, end) for end in other]
    return _closest(feet + [(segment_to_point(other, end)[0], end) for end in segment])


# ── boxes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def bounding_box(points: Polygon) -> Box:
    """Return the smallest box that contains the points."""
    high = low = points[0]
    for x, y in points:
        high, low = (greatest(high[0], x), greatest(high[1], y)), (least(low[0], x), least(low[1], y))
    return high, low


def box_between(one: Point, other: Point) -> Box:
    """Return the box with two opposite corners. If coordinates are equal, `one` supplies the upper one."""
    return (
        (greatest(one[0], other[0]), greatest(one[1], other[1])),
        (least(other[0], one[0]), least(other[1], one[1])),
    )


def corners(box: Box) -> Polygon:
    """Return the corners of a box, clockwise from the lower left."""
    high, low = box
    return [low, (low[0], high[1]), high, (high[0], low[1])]


def boxes_overlap(one: Box, other: Box) -> bool:
    """Check whether two boxes have a point in common."""
    return all(map(is_at_most, one[1] + other[1], other[0] + one[0], strict=False))


def box_contains_box(outer: Box, inner: Box) -> bool:
    """Check whether the first box contains the second."""
    return all(map(is_at_most, inner[0] + outer[1], outer[0] + inner[1], strict=False))


def box_contains_point(box: Box, point: Point) -> bool:
    """Check whether a box contains a point. There is no tolerance."""
    high, low = box
    return low[0] <= point[0] <= high[0] and low[1] <= point[1] <= high[1]


def _sides(box: Box) -> list[Segment]:
    low, upper_left, high, lower_right = corners(box)
    return [(low, upper_left), (high, upper_left), (low, lower_right), (high, lower_right)]


def box_meets_segment(box: Box, segment: Segment) -> bool:
    """Check whether a part of a segment is in a box."""
    return boxes_overlap(box_between(*segment), box) and (
        any(box_contains_point(box, end) for end in segment)
        or any(segment_crossing(side, segment) for side in _sides(box))
    )


def box_to_point(box: Box, point: Point) -> Nearest:
    """Find the point of a box that is closest to a point."""
    if box_contains_point(box, point):
        return 0.0, point
    return _closest([segment_to_point(side, point) for side in _sides(box)])


def box_to_segment(box: Box, segment: Segment) -> Nearest:
    """Find the point on the sides of a box that is closest to a segment which does not meet the box."""
    return _closest([segment_to_segment(side, segment) for side in _sides(box)])


# ── paths and polygons ──────────────────────────────────────────────────────────────────────────────────────────────


def edges(is_closed: bool, points: Polygon) -> Iterator[Segment]:
    """Yield the segments of a path. The one that closes it comes first."""
    return pairwise(chain(points[-1:] if is_closed else (), points))


def paths_cross(one: Path, other: Path) -> bool:
    """Check whether any segments of two paths cross."""
    return any(segment_crossing(edge, theirs) for edge in edges(*one) for theirs in edges(*other))


def path_distance(one: Path, other: Path) -> float | None:
    """Return the distance between two paths, or None if one has no segments."""
    distances = (segment_to_segment(edge, theirs)[0] for edge in edges(*one) for theirs in edges(*other))
    return min(distances, key=float_key, default=None)


def _half_turns(start: Point, end: Point) -> int | None:
    """Count how an edge crosses the positive x axis: 2 upward, -2 downward, and half of that if it ends on the axis.

    Return None if the origin is on the edge.
    """
    (x0, y0), (x, y) = start, end

    # The edge ends on the x axis.
    if is_zero(y):
        if is_zero(x):
            return None
        is_right = is_less(0.0, x)
        if is_zero(y0):
            is_on_same_side = is_less(0.0, x0) if is_right else is_less(x0, 0.0)
            return 0 if is_on_same_side else None
        if not is_right:
            return 0
        return 1 if is_less(y0, 0.0) else -1

    # The edge starts on the axis, or stays on one side of it.
    direction = 1 if is_less(0.0, y) else -1
    if is_zero(y0):
        return 0 if is_less(x0, 0.0) else direction
    if is_less(0.0, direction * y0):
        return 0

    # The edge crosses the axis. If its ends are on both sides of the y axis too, the cross product tells on which side
    # of the origin it passes.
    if is_at_most(0.0, x) and is_less(0.0, x0):
        return 2 * direction
    if is_less(x, 0.0) and is_at_most(x0, 0.0):
        return 0
    turn = subtract(multiply(subtract(x, x0), y), multiply(subtract(y, y0), x))
    if is_zero(turn):
        return None
    return 0 if is_less(0.0, direction * turn) else 2 * direction


def polygon_contains_point(polygon: Polygon, point: Point) -> bool:
    """Check whether a point is on a polygon's boundary, or has a winding number other than zero."""
    winding = 0
    for start, end in pairwise((subtract(x, point[0]), subtract(y, point[1])) for x, y in chain(polygon, polygon[:1])):
        if (turns := _half_turns(start, end)) is None:
            return True
        winding += turns
    return winding != 0


def polygon_to_point(polygon: Polygon, point: Point) -> float:
    """Return the distance from a polygon to a point, which is zero inside the polygon."""
    if polygon_contains_point(polygon, point):
        return 0.0
    sides = chain([(polygon[0], polygon[-1])], pairwise(polygon))
    return min((segment_to_point(side, point)[0] for side in sides), key=float_key)


def polygons_overlap(one: Polygon, other: Polygon) -> bool:
    """Check whether two polygons have a point in common."""
    return boxes_overlap(bounding_box(one), bounding_box(other)) and (
        paths_cross((True, one), (True, other))
        or polygon_contains_point(other, one[0])
        or polygon_contains_point(one, other[0])
    )


def polygon_contains_polygon(outer: Polygon, inner: Polygon) -> bool:
    """Check whether the first polygon contains the second."""
    return box_contains_box(bounding_box(outer), bounding_box(inner)) and all(
        _contains_segment(outer, edge, 0) for edge in edges(True, inner)
    )


def _contains_segment(polygon: Polygon, segment: Segment, first: int) -> bool:
    """Check whether a polygon contains a segment, which is cut wherever it meets an edge from number `first` on."""
    is_cut = False
    for place in range(first, len(polygon)):
        edge = polygon[place - 1], polygon[place]
        touches = [segment_contains(edge, end) for end in segment]
        if all(touches):
            return True
        if any(touches):
            pieces = _beyond_edge(segment if touches[0] else (segment[1], segment[0]), edge)
        elif (crossing := segment_crossing(segment, edge)) is not None:
            is_cut, pieces = True, [(end, crossing) for end in segment]
        else:
            continue
        if not all(_contains_segment(polygon, piece, place + 1) for piece in pieces):
            return False
    return is_cut or polygon_contains_point(polygon, midpoint(segment))


def _beyond_edge(segment: Segment, edge: Segment) -> list[Segment]:
    """Return the rest of a segment that starts on an edge and runs along it to a vertex, or [] if it does not."""
    start, end = segment
    vertices: tuple[Point, ...] = edge
    if is_same_point(start, edge[0]):
        vertices = edge[1:]
    elif is_same_point(start, edge[1]):
        vertices = edge[:1]
    return [(end, vertex) for vertex in vertices if segment_contains(segment, vertex)][:1]
