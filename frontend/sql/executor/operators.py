"""Runtime helpers for generated plans: subquery memoization, combining function results, and small checks.

A helper that can run for long is a generator that periodically yields an empty batch and finally returns its value.
Generated code calls it with `yield from`; inline plans use `run_to_end`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import zip_longest
from typing import Any
from zlib import crc32

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.transaction.visibility import Reader
from storage.encoding.keys import TEMPORARY_KEYS

MEMO_ENTRIES_MAX = 10_000

NULL_HIGH = (1,)
NULL_LOW = (-1,)


class Stop(Exception):
    """Raised by generated code to leave its loops when it has seen enough rows."""


class Descending:
    """A wrapper that reverses the order of a sort key that cannot be negated."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __lt__(self, other: Descending) -> bool:
        return bool(other.value < self.value)

    def __gt__(self, other: Descending) -> bool:
        return bool(self.value < other.value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Descending) and bool(self.value == other.value)

    def __hash__(self) -> int:
        return hash(self.value)

    def __reduce__(self) -> tuple[Any, ...]:
        return Descending, (self.value,)


def run_to_end(generator: Generator[Any, None, Any]) -> Any:
    """Run a generator to completion, discarding what it yields, and return its result."""
    try:
        while True:
            next(generator)
    except StopIteration as end:
        return end.value


def row_count(value: int | None, limit: bool) -> int | None:
    """Validate and return the argument of LIMIT (if `limit` is True) or OFFSET.

    Raises:
        SqlError: 2201W for a negative LIMIT, 2201X for a negative OFFSET, as in PostgreSQL.
    """
    if value is not None and value < 0:
        if limit:
            raise SqlError("2201W", "LIMIT must not be negative")
        raise SqlError("2201X", "OFFSET must not be negative")
    return value


def remember(frame: list[Any], slot: int, value: Any) -> tuple[Any]:
    """Cache an uncorrelated subquery's value for the rest of the execution, and return it as a 1-tuple."""
    frame[slot] = cell = (value,)
    return cell


def remember_keyed(memo: dict[Any, Any], key: Any, value: Any) -> tuple[Any]:
    """Cache a correlated subquery's value for the outer values `key`, and return it as a 1-tuple.

    The cache is cleared when it reaches `MEMO_ENTRIES_MAX` entries.
    """
    if len(memo) >= MEMO_ENTRIES_MAX:
        memo.clear()
    memo[key] = cell = (value,)
    return cell


def quantified_rows(
    operands: tuple[Any, ...], rows: Iterable[tuple[Any, ...]], compare: Callable[..., Any], every: bool
) -> bool | None:
    """Evaluate `operands OP ALL (rows)` if `every` is True, otherwise `operands OP ANY (rows)`."""
    unknown = False
    for row in rows:
        outcome = compare(*operands, *row)
        if outcome is None:
            unknown = True
        elif outcome is not every:
            return not every
    return None if unknown else every


def single(row: Any) -> Sequence[Any]:
    """Return a sequence that contains only `row`, or an empty one if `row` is None."""
    return () if row is None else (row,)


def spread_rows(rows: Iterable[Any], width: int) -> Iterator[Sequence[Any]]:
    """Yield the rows of a function that returns records, replacing a NULL record with a row of NULLs."""
    nulls = (None,) * width
    for row in rows:
        yield nulls if row is None else row


def zip_function_rows(
    sources: Sequence[Iterable[Any]], widths: Sequence[int], ordinality: bool
) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of ROWS FROM, combining one row from each function and padding with NULLs.

    Args:
        widths: Number of columns of each function; 0 for a function that returns scalars.
    """
    for number, parts in enumerate(zip_longest(*sources), 1):
        row: list[Any] = []
        for part, width in zip(parts, widths, strict=True):
            if width == 0:
                row.append(part)
            else:
                row.extend([None] * width if part is None else part)
        if ordinality:
            row.append(number)
        yield tuple(row)


def row_key_maker(keys: Sequence[Callable[[Any], Any] | None]) -> Callable[[tuple[Any, ...]], Any]:
    """Return a function from a row to a hash key that is equal for equal rows, with NULLs equal."""
    return lambda row: tuple(
        [value if key is None or value is None else key(value) for key, value in zip(keys, row, strict=True)]
    )


def row_version(context: Context, reader: Reader, key: bytes) -> int:
    """Return xmin: the low 32 bits of the row version's commit timestamp.

    For a row that the transaction itself wrote, return the low 32 bits of the transaction id.
    """
    if reader.written(key) is not None:
        return context.transaction_id & 0xFFFFFFFF
    context.system.note_id_source("xmin")
    if key >= TEMPORARY_KEYS:  # These rows have no versions, but optimistic locking must still notice a change.
        return crc32(reader.peek(key) or b"")
    found = reader.store.get_version(key, reader.snapshot)
    return found[0] & 0xFFFFFFFF if found is not None else 0
