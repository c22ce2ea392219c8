"""The work on a scan's rows that a gateway hands to storage nodes: a filter, and then a merge or a cut.

    rows ──condition──▶ matches ─┬─▶ all of them
                                 ├─▶ merge: one row for each group, with partial aggregates and a weight
                                 └─▶ cut: the rows that can be among the first N in some order

A `Pushdown` is data, not code. It names columns by position, and orders their stored values in one of four ways. No
step can fail on a row, so no error can reveal a row that a policy hides.

Every step is optional. The gateway tests its whole filter again, aggregates and sorts, and gives a row without a weight
the weight 1. The rows of a node that ignores the pushdown therefore lead to the same result.

Hot path: the steps work on whole columns of a page. tests/cluster/test_pushdown.py counts the bytes that they save.
"""

from __future__ import annotations

import decimal
import operator
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import lru_cache, reduce
from itertools import compress, repeat
from typing import Any, Literal

import msgspec

Row = tuple[Any, ...]
Columns = Sequence[Sequence[Any]]

Order = Literal["plain", "float", "numeric", "padded"]
"""How values compare: as in Python, with NaN above all others, as decimal strings, or without trailing spaces."""

Operator = Literal["and", "or", "null", "not null", "in", "not in", "<", "<=", ">", ">=", "contains"]

Role = Literal["key", "any", "count", "sum", "min", "max"]
"""What a merged row has in a column.

Rows are merged only if they are identical in each "key" column. An "any" column has the value of the first row. The
other roles keep NULLs apart from values, so that the weight is also the number of values. "count" does only that.
"""

INTEGERS = range(-(1 << 63), 1 << 64)
"""The integers that msgpack can encode."""

ENCODED_BYTES_MAX = 64 << 10
"""A larger pushdown is not sent, because every request of the scan repeats it."""


class Condition(msgspec.Struct, array_like=True, frozen=True):
    """A test of the column at `place` (attribute number - 1), or the AND or OR of `parts`.

    Attributes:
        operand: The index in `Pushdown.operands` of the values to compare with. Only "in" and "not in" have other than
            exactly one. NULLs have their meaning in SQL.
    """

    operator: Operator
    place: int = 0
    order: Order = "plain"
    operand: int = 0
    parts: tuple[Condition, ...] = ()


class Cut(msgspec.Struct, array_like=True, frozen=True):
    """The first sort key of a query that needs only its first rows. `operand` is as in `Condition`, for their count."""

    place: int
    order: Order
    is_descending: bool
    has_nulls_first: bool
    operand: int


class Pushdown(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What a storage node does with the rows of a scan. A node that does not know a field or a name ignores all of it.

    Attributes:
        places, added: The columns to decode, as for `Store.scan_columns`. A place may be repeated.
        is_range: Whether the scan covers only a part of its table.
        roles: For a merge, the role and order of each of `places`.
    """

    places: tuple[int, ...]
    added: list[Any]
    is_range: bool = False
    condition: Condition | None = None
    roles: tuple[tuple[Role, Order], ...] = ()
    cut: Cut | None = None
    operands: Sequence[Sequence[Any]] = ()


_KEYS: dict[Order, Callable[[Any], Any] | None] = {
    "plain": None,
    "float": lambda value: (0, value) if value == value else (1, 0),
    "numeric": lambda value: (0, Decimal(value)) if value != "NaN" else (1, 0),
    "padded": lambda value: value.rstrip(" "),
}
_COMPARISONS: dict[Operator, Callable[[Any, Any], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "contains": operator.contains,
}
_EXACT = decimal.Context(prec=1000, traps=[decimal.Rounded, decimal.InvalidOperation])
_decode = msgspec.msgpack.Decoder(Pushdown).decode


def _keys(values: Sequence[Any], order: Order) -> Sequence[Any]:
    """Return values that Python compares in the given order. NULL stays None."""
    key = _KEYS[order]
    if key is None:
        return values
    return [None if value is None else key(value) for value in values]


# ── filters ───────────────────────────────────────────────────────────────────────────────────────────────────────────

Test = Callable[[Columns], Iterable[bool]]
"""Tells for each row of a page whether a condition is TRUE."""


@lru_cache(maxsize=32)
def prepared(encoded: bytes) -> tuple[Pushdown, Test] | None:
    """Decode a pushdown and prepare its condition. Return None if it needs a later release."""
    try:
        pushdown = _decode(encoded)
    except msgspec.ValidationError:
        return None
    if pushdown.condition is None:
        return pushdown, lambda columns: repeat(True, len(columns[0]))
    return pushdown, _test(pushdown, pushdown.condition)


def _test(pushdown: Pushdown, condition: Condition) -> Test:
    """Compile a condition to a function that returns, for each row of some columns, whether it is true.

    A condition that is NULL counts as false. That is safe in AND and OR, because there is no NOT.
    """
    if condition.parts:
        parts = [_test(pushdown, part) for part in condition.parts]
        combine = operator.and_ if condition.operator == "and" else operator.or_
        return lambda columns: reduce(
            lambda left, right: map(combine, left, right, strict=False), [part(columns) for part in parts]
        )

    at, name, order = pushdown.places.index(condition.place), condition.operator, condition.order
    if name in ("null", "not null"):
        return lambda columns: map(operator.is_ if name == "null" else operator.is_not, columns[at], repeat(None))

    # A NULL in the list of IN can never make it true.
    operands = _keys(pushdown.operands[condition.operand], order)
    if name == "in":
        members = {*operands} - {None}
        return lambda columns: map(members.__contains__, _keys(columns[at], order))

    # NOT IN is true of every row if its list is empty. Neither it nor a comparison is ever true with a NULL operand.
    if None in operands or not operands:
        return lambda columns: repeat(not operands, len(columns[at]))
    if name == "not in":
        members = {*operands, None}
        return lambda columns: [value not in members for value in _keys(columns[at], order)]
    compare, operand = _COMPARISONS[name], operands[0]
    return lambda columns: [value is not None and compare(value, operand) for value in _keys(columns[at], order)]


def matches(test: Test, columns: Columns) -> Columns:
    """Return the columns of those rows of a page that pass the test."""
    passed = [*test(columns)]
    return columns if all(passed) else [[*compress(column, passed)] for column in columns]


# ── merges and cuts ───────────────────────────────────────────────────────────────────────────────────────────────────


class Merge:
    """The groups of the rows of one reply, in the order of their first rows."""

    def __init__(self, roles: Sequence[tuple[Role, Order]]) -> None:
        self._keys = [at for at, (role, _) in enumerate(roles) if role == "key"]
        self._aggregated = [at for at, (role, _) in enumerate(roles) if role not in ("key", "any")]
        self._totals = [(at, role, order) for at, (role, order) in enumerate(roles) if role in ("sum", "min", "max")]
        self._groups: defaultdict[Row, list[Row]] = defaultdict(list)

    def __len__(self) -> int:
        """Count the groups."""
        return len(self._groups)

    def add(self, columns: Columns) -> None:
        """Add the rows of a page."""
        parts: list[Iterable[Any]] = [columns[at] for at in self._keys]
        if any(None in columns[at] for at in self._aggregated):  # Such pages have longer keys, and their own groups.
            parts += [map(operator.is_, columns[at], repeat(None)) for at in self._aggregated]
        rows, groups = zip(*columns, strict=True), self._groups
        if parts:
            for key, row in zip(zip(*parts, strict=True), rows, strict=True):
                groups[key].append(row)
        elif columns[0]:
            groups[()] += rows

    def rows(self) -> list[Row]:
        """Return a row for each group, followed by its weight: the number of rows that it stands for.

        The rows of a group whose sum cannot be sent exactly are returned singly.
        """
        merged: list[Row] = []
        for rows in self._groups.values():
            row = [*rows[0], len(rows)]
            try:
                for at, role, order in self._totals if len(rows) > 1 else ():
                    if row[at] is not None:
                        row[at] = _total([*map(operator.itemgetter(at), rows)], role, order)
            except ArithmeticError:
                merged += [(*each, 1) for each in rows]
            else:
                merged.append(tuple(row))
        return merged


def _total(values: list[Any], role: Role, order: Order) -> Any:
    """Return the sum, minimum or maximum of values that are not NULL. Raise ArithmeticError for an unusable sum."""
    if role != "sum":  # Of equal values, such as 1.0 and 1.00, the last one wins.
        return (min if role == "min" else max)(reversed(values), key=_KEYS[order])
    if order == "numeric":
        return reduce(_EXACT.add, map(Decimal, values))
    if (total := sum(values)) not in INTEGERS:
        raise OverflowError
    return total


class FirstRows:
    """The rows of one reply that can be among the first `count`. Ties are kept, because other keys may decide them."""

    def __init__(self, pushdown: Pushdown, cut: Cut) -> None:
        self._cut = cut
        self._at = pushdown.places.index(cut.place)
        self._count: int = pushdown.operands[cut.operand][0]
        self._rows: list[Row] = []
        self._keys: list[Any] = []

    def __len__(self) -> int:
        """Count the rows that `rows` returns at least."""
        return min(len(self._rows), self._count)

    def add(self, columns: Columns) -> None:
        """Add the rows of a page."""
        self._rows += zip(*columns, strict=True)
        self._keys += _keys(columns[self._at], self._cut.order)

    def rows(self) -> list[Row]:
        """Return the rows in their original order, each followed by a weight. The first also stands for the dropped."""
        cut, rows, keys = self._cut, self._rows, self._keys
        values = sorted([key for key in keys if key is not None], reverse=cut.is_descending)

        # NULLs that sort first use up a part of the count. If they fill it, only they remain. Otherwise the last wanted
        # value is the limit, and all rows stay if there are too few values to reach it.
        wanted = self._count - (len(keys) - len(values) if cut.has_nulls_first else 0)
        if wanted <= 0 < self._count:
            rows = [*compress(rows, [key is None for key in keys])]
        elif 0 < wanted <= len(values):
            last, is_within = values[wanted - 1], operator.ge if cut.is_descending else operator.le
            rows = [*compress(rows, [cut.has_nulls_first if key is None else is_within(key, last) for key in keys])]

        return [(*row, 1 if number else len(keys) - len(rows) + 1) for number, row in enumerate(rows)]
