"""The rows that a system relation or transition table had when a cursor opened. No snapshot preserves them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from frontend.evaluation.context import Context
from frontend.types.arrays import flatten

Row = tuple[Any, ...]


class CapturedRows:
    """Replaces a `VirtualRelation` in one scan, whose lookups all use the same column."""

    def __init__(self, rows: Iterable[Row]) -> None:
        self._rows = list(rows)
        self._by_key: dict[Any, list[Row]] = {}

    def rows(self, context: Context) -> list[Row]:
        return self._rows

    def lookup(self, position: int, value: Any, context: Context) -> list[Row]:
        if isinstance(value, list):
            return [row for row in self._rows if row[position] == value]
        if value is not None and not self._by_key:
            for row in self._rows:
                self._by_key.setdefault(row[position], []).append(row)
        return [] if value is None else self._by_key.get(value, [])

    def lookup_any(self, position: int, values: list[Any] | None, context: Context) -> list[Row]:
        return [row for value in dict.fromkeys(flatten(values or [])) for row in self.lookup(position, value, context)]
