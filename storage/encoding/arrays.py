"""Array values whose subscripts do not start at 1. All other arrays are plain lists."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any


class ShiftedArray(list[Any]):
    """An array that is not empty and has a lower bound other than 1. The lists of its inner dimensions are plain.

    Code that only reads elements can treat it as a list. Slicing, copying and msgpack drop the bounds; pickle does not.
    """

    __slots__ = ("lower_bounds",)

    def __init__(self, items: Iterable[Any], lower_bounds: Iterable[int]) -> None:
        super().__init__(items)
        self.lower_bounds = tuple(lower_bounds)

    def __eq__(self, other: object) -> bool:
        return type(other) is ShiftedArray and self.lower_bounds == other.lower_bounds and super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __repr__(self) -> str:
        return f"ShiftedArray({super().__repr__()}, {self.lower_bounds})"
