"""Spatial indexes: one entry per row, whose key is the position of the value's bounding box on a Z-order curve.

    key = grid (1 byte) | the bits of the coordinates, interleaved (8 bytes for each coordinate)

A point has one coordinate per dimension. A box has two, its lower and upper limits, so it is a point in twice as many
dimensions, and the boxes that overlap a given one fill a rectangular *window* there. The first byte names the `_Grid`
of all values with the same number of coordinates. Coordinates are in their sortable float8 encoding, so no bounds or
resolution need to be configured. Of a cube, only the first three dimensions count.

The keys that share a prefix form a rectangular *cell*, so the sorted entries are an implicit k-d tree:

- `Window` reads the entries in key order, and seeks past those outside the window.
- `NearestSearch` visits the cells in the order of their distance from the operand.

Both only find candidates. A value with a NaN, infinite or huge coordinate has no place on the curve. It is *irregular*,
and a candidate in every search.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterator, Sequence
from heapq import heappop, heappush
from struct import Struct
from typing import NamedTuple, Protocol

from frontend.errors import SqlError
from frontend.sql.executor.state import check_memory_limit
from frontend.types import oids
from frontend.types.floats import float_key
from frontend.types.geometry import SHAPES
from frontend.types.plane import EPSILON
from storage.catalog.type_oids import CUBE_OID
from storage.encoding.cubes import unpack_cube
from storage.encoding.keys import successor
from storage.store import Scan

Numbers = Sequence[float]

DIMENSIONS_MAX = 3
COORDINATE_MAX = 1e150
"""The limit of regular coordinates. Their products cannot overflow."""
FIRST_CHUNK_ENTRIES, CHUNK_ENTRIES = 32, 512
FIRST_MEASURED_ROWS, MEASURED_ROWS = 12, 192
QUEUED_BYTES = 250
"""The approximate memory of one item in the queues of a `NearestSearch`."""

IRREGULAR_KEY, NULL_KEY = b"\x00", b"\xff"
_POSITION_BITS = 64 * 2 * DIMENSIONS_MAX
_SIGN, _ALL = 1 << 63, (1 << 64) - 1
_FLOAT = Struct(">d")


class Reader(Protocol):
    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> Scan: ...


# ── bounding boxes ──────────────────────────────────────────────────────────────────────────────────────────────────


class Bounds(NamedTuple):
    """The lower and upper limits of a value in each dimension."""

    low: Numbers
    high: Numbers


def _by_dimension(points: Sequence[Numbers]) -> Sequence[Numbers]:
    return [*zip(*points, strict=True)]


def _of_circle(value: bytes) -> Sequence[Numbers]:
    center, radius = SHAPES["circle"].unpack(value)
    reaches = [abs(radius) + 1e-12 * (abs(radius) + abs(number)) for number in center]  # covers rounding errors
    return [(number - reach, number + reach) for number, reach in zip(center, reaches, strict=True)]


def _of_cube(value: bytes) -> Sequence[Numbers]:
    return _by_dimension([corner[:DIMENSIONS_MAX] for corner in unpack_cube(value)])


_COORDINATES: dict[int, Callable[[bytes], Sequence[Numbers]]] = {
    oids.POINT: lambda value: _by_dimension([SHAPES["point"].unpack(value)]),
    oids.BOX: lambda value: _by_dimension(SHAPES["box"].unpack(value)),
    oids.POLYGON: lambda value: _by_dimension(SHAPES["polygon"].unpack(value)),
    oids.CIRCLE: _of_circle,
    CUBE_OID: _of_cube,
}
"""For each type, a function that returns the coordinates that a value reaches in each dimension."""
TYPES = frozenset(_COORDINATES)


def bounds_of(type_oid: int, value: bytes) -> Bounds | None:
    """Return the bounding box of a value, or None if the value is irregular."""
    dimensions = _COORDINATES[type_oid](value)
    if dimensions and all(abs(number) < COORDINATE_MAX for numbers in dimensions for number in numbers):
        return Bounds([*map(min, dimensions)], [*map(max, dimensions)])
    return None


def _margin(type_oid: int, bounds: Bounds) -> float:
    """Return a distance that exceeds the tolerance and the rounding errors of operators with this operand."""
    tolerance = 1 / COORDINATE_MAX if type_oid == CUBE_OID else 4 * EPSILON
    return tolerance + 1e-12 * max(map(abs, [*bounds.low, *bounds.high]))


# ── the curve ───────────────────────────────────────────────────────────────────────────────────────────────────────


class _Grid:
    """The curve of the values with one number of dimensions that are all points, or all have an extent.

    A *code* is the integer with the interleaved bits of a value's coordinates. Under the mask of one coordinate, codes
    compare as that coordinate does. A *position* is a key as an integer, padded to the length of the longest keys.
    """

    def __init__(self, dimensions: int, *, has_extent: bool) -> None:
        self.dimensions, self.has_extent = dimensions, has_extent
        self.number = 2 * dimensions + has_extent
        self.count = count = dimensions * (1 + has_extent)
        self.masks = [int(("0" * place + "1").ljust(count, "0") * 64, 2) for place in range(count)]

    def code(self, numbers: Numbers) -> int:
        """Interleave `count` coordinates."""
        digits = bytearray(64 * self.count)
        for place, number in enumerate(numbers):
            bits = int.from_bytes(_FLOAT.pack(number + 0.0))
            digits[place :: self.count] = format(bits ^ (_ALL if bits & _SIGN else _SIGN), "064b").encode()
        return int(digits or "0", 2)

    def bounds(self, code: int) -> Bounds:
        """Return the limits that a code stands for."""
        digits = format(code, f"0{64 * self.count}b")
        fields = [int(digits[place :: self.count], 2) for place in range(self.count)]
        numbers = [_FLOAT.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL)).to_bytes(8))[0] for bits in fields]
        return Bounds(numbers[: self.dimensions], numbers[-self.dimensions :])

    def code_in(self, key: bytes) -> int:
        """Return the code of a key of this grid, which may be followed by other bytes."""
        return int.from_bytes(key[1 : 1 + 8 * self.count])

    def position(self, code: int) -> int:
        """Return the position of a code, or of the next grid for the number after the last code."""
        return (self.number << _POSITION_BITS) + (code << _POSITION_BITS - 64 * self.count)

    def padded(self, numbers: Numbers, filler: float) -> list[float]:
        """Return one number for each of the grid's dimensions."""
        return [*numbers, *[filler] * DIMENSIONS_MAX][: self.dimensions]

    def window(self, bounds: Bounds) -> tuple[int, int]:
        """Return the codes of the lower and upper corners of the window whose values overlap `bounds`."""
        low, high = self.padded(bounds.low, -math.inf), self.padded(bounds.high, math.inf)
        if self.has_extent:
            low, high = self.padded((), -math.inf) + low, high + self.padded((), math.inf)
        return self.code(low), self.code(high)


_GRIDS = {
    grid.number: grid
    for grid in (
        _Grid(0, has_extent=False),  # for irregular values
        *[_Grid(count, has_extent=extent) for count in range(1, DIMENSIONS_MAX + 1) for extent in (False, True)],
    )
}
_END = max(_GRIDS) + 1 << _POSITION_BITS


def _grids_of(type_oid: int) -> list[_Grid]:
    """Return the grids that can have values of a type, in key order."""
    if type_oid == CUBE_OID:
        return list(_GRIDS.values())
    # Other types have two dimensions: grid 4 has the values without extent, 5 the others, and 0 the irregular ones.
    numbers = (0, 4) if type_oid == oids.POINT else (0, 4, 5)
    return [_GRIDS[number] for number in numbers]


def _key_at(position: int) -> bytes:
    return position.to_bytes(1 + _POSITION_BITS // 8).rstrip(b"\0")


class Curve(NamedTuple):
    """The encoding of the index keys of one type. This is a `storage.encoding.keys.KeyOrder`."""

    type: int

    def key(self, value: bytes) -> bytes:
        """Return the key of a value. No key is a prefix of another."""
        bounds = bounds_of(self.type, value)
        if bounds is None:
            return IRREGULAR_KEY
        grid = _GRIDS[2 * len(bounds.low) + (bounds.low != bounds.high)]
        code = grid.code([*bounds.low, *bounds.high][: grid.count])
        return bytes([grid.number]) + code.to_bytes(8 * grid.count)

    def encoder(self, type_oid: int) -> Callable[[bytes], bytes]:
        """Return `key`, also for a domain over the type."""
        return self.key


# ── searching for overlaps ──────────────────────────────────────────────────────────────────────────────────────────


class Window(NamedTuple):
    """The search for the values of a type whose bounding boxes overlap `bounds`, in the dimensions that both have."""

    type: int
    bounds: Bounds

    def suffixes(self, reader: Reader, base: bytes) -> Iterator[list[bytes]]:
        """Yield the row key suffixes of the candidates in chunks, from the entries whose keys start with `base`."""
        corners = {grid.number: grid.window(self.bounds) for grid in _grids_of(self.type)}
        skip, position, size = len(base), 0, FIRST_CHUNK_ENTRIES
        scan = None
        while position < _END:
            scan = scan or reader.scan(base + _key_at(position), base + _key_at(_END))

            # Each mask selects the bits of one coordinate, so the coordinates are compared without decoding them.
            found, is_inside = [], True
            for key, suffix in scan.fetch(size):
                grid = _GRIDS[key[skip]]
                code, (low, high) = grid.code_in(key[skip:]), corners[grid.number]
                if is_inside := all(low & mask <= code & mask <= high & mask for mask in grid.masks):
                    found.append(suffix)
            yield found
            if scan.done:
                return

            # Read larger chunks while most entries are hits. If the chunk ended outside the window, seek to where the
            # curve enters it again, in this grid or else in the next.
            size = min(2 * size, CHUNK_ENTRIES) if 2 * len(found) > size else FIRST_CHUNK_ENTRIES
            if not is_inside:
                later = (
                    _GRIDS[number].position(first) for number, (first, _) in corners.items() if number > grid.number
                )
                following = _next_inside(code, low, high, grid.masks)
                scan, position = None, next(later, _END) if following is None else grid.position(following)


def window_for(type_oid: int, operand_type: int, operand: bytes) -> Window | None:
    """Return the search for values that may overlap, contain, equal or be in the operand. None means that all may."""
    bounds = bounds_of(operand_type, operand)
    if bounds is None:
        return None
    margin = _margin(operand_type, bounds)
    return Window(type_oid, Bounds([each - margin for each in bounds.low], [each + margin for each in bounds.high]))


def _next_inside(code: int, low: int, high: int, masks: Sequence[int]) -> int | None:
    """Return the smallest code in a window that is above a code outside of it, or None.

    This is BIGMIN (Tropf and Herzog, 1981). Each step halves the window at the first bit in which it or the code
    differ, and keeps the half on the side of the code.
    """
    above = None
    while True:
        place = ((code ^ low) | (code ^ high)).bit_length() - 1
        bit = 1 << place
        if not (low ^ high) & bit:
            return low if low & bit else above
        lower_bits = masks[-1 - place % len(masks)] & (bit - 1)
        upper_half = low & ~lower_bits | bit
        if code & bit:
            low = upper_half
        else:
            above, high = upper_half, high & ~bit | lower_bits


# ── searching by distance ───────────────────────────────────────────────────────────────────────────────────────────

METRICS: dict[str, Callable[[Numbers], float]] = {"<->": lambda gaps: math.hypot(*gaps), "<#>": sum, "<=>": max}
"""For each distance operator, the function that combines the distances in each dimension."""

_EVERYWHERE = Bounds((), ())


_Probe = list[tuple[int, int, int, int]]
"""For each coordinate of a grid: its mask and, under that mask, the codes of the operand and the window's corners."""


class NearestSearch:
    """One search that returns all rows of an index in the order of their distance from an operand, NULLs last.

    A cell or entry gives only a lower bound of the distance. The caller therefore reads some rows in each step and
    reports their values, and the search returns a row once no cell or entry can be closer:

        for candidates in search.steps():
            for key in candidates: search.measure(key, indexed value of the row)
            for key in search.ready(): emit the row

    The queues are small unless many rows have about the same lower bound. They raise 53200 at the memory limit.

    Args:
        base, rows_at: The prefixes of the keys of the entries and of the rows.
        types: The types of the indexed values and of the operand.
        distance: The operator as a function of (indexed value, operand), and its name.
        overlapped: (type, value) of operands. Rows that cannot overlap all of them may be left out.
    """

    def __init__(
        self,
        base: bytes,
        rows_at: bytes,
        types: tuple[int, int],
        distance: tuple[Callable[[bytes, bytes], float], str],
        reader: Reader,
        operand: bytes | None,
        overlapped: Sequence[tuple[int, bytes | None]],
    ) -> None:
        self._base, self._rows_at, self._reader, self._operand = base, rows_at, reader, operand
        self._type, operand_type = types
        self._distance, self._metric = distance[0], METRICS[distance[1]]
        self._bounds = None if operand is None else bounds_of(operand_type, operand)
        self._margin = 0.0 if self._bounds is None else _margin(operand_type, self._bounds)
        self._overlapped = overlapped
        self._probes: dict[int, _Probe] = {}
        self._cells: list[tuple[float, int, int, int, int]] = []  # (bound, free bits, grid, first code, closest code)
        self._entries: list[tuple[float, bytes]] = []  # (bound, row key)
        self._taken: list[tuple[float, bytes]] = []  # the entries of the next candidates
        self._measured: list[tuple[tuple[bool, float], bytes]] = []  # (sort key of the distance, row key)
        self._step_rows = FIRST_MEASURED_ROWS  # grows, because each read may be a round trip
        self._unordered: list[bytes] = []
        self._read: list[int] = []  # the starts and ends of the ranges of positions that have been read

    def steps(self) -> Iterator[list[bytes]]:
        """Yield the keys of the rows to measure. Each step does a bounded amount of work, so many are empty."""
        if any(value is None for _, value in self._overlapped):
            return
        if self._operand is not None:
            yield from self._by_distance()
        while self._measured:
            yield []
        if self._operand is None or not self._overlapped:
            start = b"" if self._operand is None else NULL_KEY
            scan = self._reader.scan(self._base + start, successor(self._base))
            while not scan.done:
                self._unordered = [self._rows_at + suffix for _, suffix in scan.fetch(MEASURED_ROWS)]
                yield []

    def measure(self, key: bytes, value: bytes) -> None:
        """Record the indexed value of a candidate.

        The statement may not be allowed to see the row, so this raises no error of the operator. The distance between
        the bounding boxes stands in for one that is out of range.
        """
        assert self._operand is not None
        try:
            distance = self._distance(value, self._operand)
        except SqlError:
            bounds = bounds_of(self._type, value)
            distance = math.inf if bounds is None or self._bounds is None else self._gap(bounds)
        heappush(self._measured, (float_key(distance), key))

    def ready(self) -> list[bytes]:
        """Return the keys of the next rows in order, as far as that is known."""
        found, self._unordered = self._unordered, []
        queues = self._cells, self._entries, self._taken
        bound = min([float_key(queue[0][0]) for queue in queues if queue], default=float_key(math.nan))
        while self._measured and self._measured[0][0] <= bound and len(found) < MEASURED_ROWS:
            found.append(heappop(self._measured)[1])
        return found

    def _by_distance(self) -> Iterator[list[bytes]]:
        windows = [window_for(self._type, kind, value) for kind, value in self._overlapped if value is not None]
        for grid in _grids_of(self._type):
            self._probes[grid.number] = self._probe(grid, [window.bounds for window in windows if window is not None])
            self._add_cell(grid.number, 0, 64 * grid.count)
        cells, entries = self._cells, self._entries
        while cells or entries:
            while len(self._taken) < self._step_rows and (cells or entries):
                if entries and (not cells or entries[0][0] <= cells[0][0]):
                    heappush(self._taken, heappop(entries))
                else:
                    yield from self._visit()
            taken, self._taken = self._taken, []
            yield [key for _, key in taken]
            self._step_rows = min(2 * self._step_rows, MEASURED_ROWS)

    def _probe(self, grid: _Grid, windows: Sequence[Bounds]) -> _Probe:
        low, high = [grid.padded(corner, 0.0) for corner in self._bounds or _EVERYWHERE]
        code = grid.code(high + low if grid.has_extent else low)  # A box is at distance 0 if it reaches these.
        lows, highs = zip(*map(grid.window, [_EVERYWHERE, *windows]), strict=True)
        return [
            (mask, code & mask, max([each & mask for each in lows]), min([each & mask for each in highs]))
            for mask in grid.masks
        ]

    def _closest(self, number: int, first: int, last: int) -> int | None:
        """Return the code in a cell that is closest to the operand, or None if the cell is outside the window."""
        code = 0
        for mask, operand, low, high in self._probes[number]:
            low, high = max(low, first & mask), min(high, last & mask)
            if low > high:
                return None
            if operand < low:
                code |= low
            else:
                code |= high if operand > high else operand
        return code

    def _gap(self, bounds: Bounds) -> float:
        assert self._bounds is not None
        limits = zip(*bounds, *self._bounds, strict=False)
        return self._metric([max(low - our_high, our_low - high, 0.0) for low, high, our_low, our_high in limits])

    def _bound(self, number: int, code: int) -> float:
        """Return a lower bound of the distance of the values with this code."""
        if not number or self._bounds is None:
            return -math.inf
        return self._gap(_GRIDS[number].bounds(code)) * (1 - 1e-12) - self._margin

    def _add_cell(self, number: int, first: int, free_bits: int, parent: tuple[int, float] = (-1, 0.0)) -> None:
        """Queue a cell unless it has been read. `parent` is the closest code and the bound of the enclosing cell."""
        grid, read, end = _GRIDS[number], self._read, first + (1 << free_bits)
        place = bisect_right(read, grid.position(first))
        if place % 2 and read[place] >= grid.position(end):
            return
        if (code := self._closest(number, first, end - 1)) is not None:
            bound = parent[1] if code == parent[0] else self._bound(number, code)
            heappush(self._cells, (bound, free_bits, number, first, code))

    def _visit(self) -> Iterator[list[bytes]]:
        """Read the entries around the closest point of the closest cell, or split the cell if they have been read."""
        bound, free_bits, number, first, code = self._cells[0]
        position, read = _GRIDS[number].position(code), self._read
        place = bisect_right(read, position)
        if place % 2:
            heappop(self._cells)
            for half in (first, first + (1 << free_bits - 1)) if free_bits else ():
                self._add_cell(number, half, free_bits - 1, (code, bound))
            return
        before, after = read[place - 1] if place else 0, read[place] if place < len(read) else _END
        start = yield from self._read_range(before, position, reverse=True)
        end = yield from self._read_range(position, after, reverse=False)
        left, right = bisect_left(read, start), bisect_right(read, end)
        read[left:right] = [start] * (1 - left % 2) + [end] * (1 - right % 2)

    def _read_range(self, low: int, high: int, *, reverse: bool) -> Generator[list[bytes], None, int]:
        """Queue some entries from one end of a range of positions, and return the position up to which all are queued.

        That position is the border of the largest possible cell, because smaller cells would take more splits.
        """
        border = low if reverse else high
        keys = self._base + _key_at(low), self._base + _key_at(high)
        scan = self._reader.scan(*keys, reverse=reverse) if low < high else None
        held: list[tuple[int, int, int, bytes]] = []
        while scan is not None:
            for key, suffix in scan.fetch(2 * self._step_rows):
                grid = _GRIDS[key[len(self._base)]]
                code = grid.code_in(key[len(self._base) :])
                held.append((grid.position(code), grid.number, code, suffix))
            if scan.done:
                break
            if held and (differing := held[len(held) // 2][0] ^ held[-1][0]):
                shift = differing.bit_length() - 1
                border = max(held[len(held) // 2][0], held[-1][0]) >> shift << shift
                held = [entry for entry in held if (entry[0] >= border) == reverse]
                break
            self._add_entries(held)
            held = []
            yield []
        self._add_entries(held)
        yield []
        return border

    def _add_entries(self, entries: Sequence[tuple[int, int, int, bytes]]) -> None:
        for _, number, code, suffix in entries:
            if not self._overlapped or self._closest(number, code, code) is not None:
                heappush(self._entries, (self._bound(number, code), self._rows_at + suffix))
        check_memory_limit(QUEUED_BYTES * (len(self._cells) + len(self._entries) + len(self._measured)))
