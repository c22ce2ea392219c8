"""Prefetching for a remote store, so that the lookups of many rows share one round trip.

    rows ──batch──▶ their keys or key ranges ──one round trip──▶ the store's cache ◀── the usual code, row by row

Prefetching changes no result. It is not metered and adds nothing to a read set, because the lookups that follow do
both. Plans for a local store contain no calls of these functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

from frontend.errors import ROW_ERRORS, SqlError
from storage.encoding.keys import PREFIX_LENGTH, prefix

if TYPE_CHECKING:
    from frontend.transaction.visibility import Reader

Range = tuple[bytes, bytes]

BATCH_ITEMS = 256
"""The number of rows or list values whose lookups are fetched together."""

GATHERED_BATCHES_MAX = 64
"""After this many short batches, their rows are passed on even if they are few, because a client may be waiting."""

_ROWS = prefix(0, 0)[-2:]
_TABLE_END = PREFIX_LENGTH - len(_ROWS)


def prefetching[Item](items: Iterable[Item], prefetch: Callable[[list[Item]], Any]) -> Iterator[Item]:
    """Yield the items, and call `prefetch` with each batch before its first item."""
    waiting = iter(items)
    while batch := list(islice(waiting, BATCH_ITEMS)):
        prefetch(batch)
        yield from batch


def full_batches(batches: Iterable[Any]) -> Iterator[Any]:
    """Yield a generated function's rows in multiples of `BATCH_ITEMS`, and empty batches while it holds rows back.

    A filter or an index scan returns short batches, each of which would cost its own round trips.
    """
    rows: list[Any] = []
    try:
        for number, batch in enumerate(batches, 1):
            if type(batch) is not list:
                yield batch
                continue
            rows += batch
            count = len(rows) - len(rows) % BATCH_ITEMS if number % GATHERED_BATCHES_MAX else len(rows)
            ready, rows = rows[:count], rows[count:]
            yield ready
    except SqlError as error:
        if error.sqlstate.startswith(ROW_ERRORS):  # as in `Function.defer_errors`
            yield rows
        raise
    yield rows


def prefetch_keys(reader: Reader, keys: Iterable[bytes | None], *, with_rows: bool = False) -> None:
    """Fetch rows or unique index entries by key, ignoring None.

    Args:
        with_rows: The keys belong to one table, and the rows of the index entries among them are fetched too.
    """
    wanted = [key for key in keys if key is not None]
    if reader.has_writes:
        wanted = [key for key in wanted if reader.written(key) is None]
    if len(wanted) < 2:
        return
    reader.store.prefetch(wanted, reader.snapshot)
    if with_rows and (entries := [key for key in wanted if not key.startswith(_ROWS, _TABLE_END)]):
        _prefetch_rows(reader, zip(entries, reader.store.get_each(entries, reader.snapshot), strict=True))


def prefetch_ranges(
    reader: Reader,
    ranges: Iterable[Range | None],
    *,
    with_rows: bool = False,
    reverse: bool = False,
    takes_all: bool = False,
) -> None:
    """Fetch the first few pairs of each (low, high) range for the scans that follow, ignoring None.

    Args:
        with_rows: Also fetch the rows of the index entries among them.
        takes_all: The scans will read their ranges to the end, so that more pairs are worth fetching.
    """
    wanted = [each for each in ranges if each is not None]
    if len(wanted) < 2:
        return
    pairs = reader.store.prefetch_scans([*dict.fromkeys(wanted)], reader.snapshot, reverse=reverse, takes_all=takes_all)
    if with_rows:
        _prefetch_rows(reader, pairs)


def _prefetch_rows(reader: Reader, entries: Iterable[tuple[bytes, bytes | None]]) -> None:
    prefetch_keys(
        reader,
        [
            key[:_TABLE_END] + _ROWS + suffix
            for key, suffix in entries
            if suffix and not key.startswith(_ROWS, _TABLE_END)
        ],
    )
