"""The representation of the type cube: its binary format, a header followed by one or two corners as float8."""

from __future__ import annotations

import struct
from collections.abc import Sequence

Corner = Sequence[float]
Cube = tuple[Corner, Corner]
"""Two opposite corners, in any order."""

POINT_FLAG = 1 << 31
"""Set in the header if only one corner is stored. The other bits are the number of dimensions."""


def unpack_cube(value: bytes) -> Cube:
    """Return the corners of a value. They are the same object if only one is stored."""
    numbers = struct.unpack_from(f">{len(value) >> 3}d", value, 4)
    return (numbers, numbers) if value[0] else (numbers[: value[3]], numbers[value[3] :])


def pack_cube(cube: Cube) -> bytes:
    """Return the value with these corners, of which it stores one if they are equal."""
    first, second = cube
    if first is second or all(map(float.__eq__, first, second, strict=False)):
        return struct.pack(f">I{len(first)}d", POINT_FLAG | len(first), *first)
    return struct.pack(f">I{2 * len(first)}d", len(first), *first, *second)


def limits(cube: Cube) -> Cube:
    """Return the lower and the upper corner. Where a coordinate is NaN, both come from the second corner."""
    first, second = cube
    return (
        cube
        if first is second
        else ([*map(min, second, first, strict=False)], [*map(max, second, first, strict=False)])
    )
