"""Where rows probably are, by an integer primary key that is beside them.

    key ──hint──▶ row id ──one seek──▶ a row with that key: it is the one
                     └─ no hint, or another row ──▶ the index ──▶ row id ──▶ the row; the hint is put right

A primary key that came after the rows is an index, so a read by it takes two seeks: a quarter fewer point reads. That is every table of a restored database.
A hint saves the first seek. It is never trusted, and therefore no write has to forget it: a snapshot has one row with a key at most, so a row that has the
key is the right one, however it was found.

Hints are learned for a block of neighbouring keys at once, and take 8 bytes a key. Keys that are far apart get none. Rows that were loaded in the order of
their keys have ids at even steps, so a dozen entries of a block tell the rest. Any other block has to be read, which costs what forty hints save. The next
`PAUSE_READS` reads then learn nothing: who reads little never pays much.

HOT PATH: 0.4 µs beside reading the row. Guarded by `python -m loadtest.compare`, since pgbench adds its keys last.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from frontend.sql.executor import key_ranges
from storage.catalog.objects import Index, Table
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.transaction.visibility import Reader

BLOCKS_MAX = 16_384
"""Of all tables together: 32 MiB, for four million keys."""

KEYS_PER_BLOCK_MIN = 16
"""In the mean. An index that has fewer gets no more than `FIRST_BLOCKS`."""

FIRST_BLOCKS = 16

PAUSE_READS = 30

MISSES_MAX = 1_000_000
"""After so many reads for which there was no room all hints are forgotten: other tables may be read by now."""

_BLOCK_KEYS = 256
"""The keys of a block differ in their last byte only."""

_RUNS_MAX = 4

_row_key = Struct(">IHQ").pack

Row = list[Any]
Finder = Callable[["Reader", int], tuple[bytes, Row] | None]
"""(transaction, key) → the row's view key and its values; None where there is no such row."""


class _Hints:
    """Those of one index. The plans that use them keep them alive.

    Attributes:
        blocks: by key // 256, the row id for each key of the block; 0 where none is known.
        keys_count: how many keys the blocks had when they were learned.
        pause_reads: so many reads that find no block are yet to pass before one is learned.
    """

    __slots__ = ("__weakref__", "blocks", "keys_count", "pause_reads")

    def __init__(self) -> None:
        self.blocks: dict[int, array[int]] = {}
        self.keys_count = 0
        self.pause_reads = 0


class _Room:
    """The hints of a process, and their bound."""

    def __init__(self) -> None:
        self.hints: WeakValueDictionary[bytes, _Hints] = WeakValueDictionary()
        self._blocks_count = 0  # at most: some may have gone with their plans
        self._misses = 0

    def take(self, hints: _Hints) -> bool:
        """Whether a read that found no block is to learn it."""
        if hints.pause_reads:
            hints.pause_reads -= 1
            return False
        if len(hints.blocks) >= FIRST_BLOCKS + hints.keys_count // KEYS_PER_BLOCK_MIN:
            return False
        if self._blocks_count < BLOCKS_MAX:
            self._blocks_count += 1
            return True
        self._misses += 1
        if self._misses >= MISSES_MAX:
            for each in [*self.hints.values()]:
                each.blocks.clear()
                each.keys_count = 0
            self._blocks_count = self._misses = 0
        return False


_room = _Room()


def row_finder(
    table: Table, index: Index, column: keys.KeyColumn, decode: Callable[[bytes], Row], *, is_joined: bool
) -> Finder:
    """What finds rows by a primary key of one integer that is beside them.

    Args:
        column: how the index has that integer.
        decode: makes a list of a stored row.
        is_joined: other rows lead to them (`Reader.get_joined`).
    """
    storage, place = table.storage, index.key[0].number - 1
    entries_at, rows_at = keys.prefix(storage, index.index_id), keys.prefix(storage, 0)
    make_key = key_ranges.key_maker(entries_at, [column])
    hints = _room.hints.setdefault(entries_at, _Hints())
    block_of = hints.blocks.get

    def find(transaction: Reader, number: int) -> tuple[bytes, Row] | None:
        block = block_of(number >> 8)
        # A wrong hint would count as a read, and a serializable transaction could lose because of it.
        if block is not None and (row_id := block[number & 255]) and not transaction.serializable:
            key = _row_key(storage, 0, row_id)
            value = transaction.get_joined(key) if is_joined else transaction.get(key)
            if value is not None:
                row = decode(value)
                if len(row) > place and row[place] == number:
                    return key, row
        entry = make_key(number)
        suffix = transaction.get(entry)
        if block is not None:
            block[number & 255] = int.from_bytes(suffix or b"")
        if suffix is None:
            return None
        if block is None and _room.take(hints):
            _learn(hints, transaction, number >> 8, entry[:-1])
        value = transaction.get(rows_at + suffix)
        return None if value is None else (rows_at + suffix, decode(value))

    return find


def _learn(hints: _Hints, transaction: Reader, number: int, low: bytes) -> None:
    """Learn a block from its committed entries. They begin with `low`, and their last byte is their place in it."""
    store, snapshot = transaction.store, transaction.snapshot
    block = _guess(lambda place: int.from_bytes(store.get(low + place.to_bytes(), snapshot) or b""))
    if block is not None:
        hints.keys_count += _BLOCK_KEYS
    else:
        block = array("Q", bytes(8 * _BLOCK_KEYS))
        entries = store.scan(low, keys.successor(low), snapshot).fetch(_BLOCK_KEYS)
        for entry, suffix in entries:
            block[entry[-1]] = int.from_bytes(suffix)
        hints.keys_count += len(entries)
        hints.pause_reads = PAUSE_READS
    hints.blocks[number] = block


def _guess(row_id_at: Callable[[int], int]) -> array[int] | None:
    """A block's row ids, if they seem to be a few runs at even steps; each batch of a load is such a run.

    Args:
        row_id_at: of a place in the block; 0 where there is no row.
    """
    block = array("Q")
    step, last = row_id_at(1) - row_id_at(0), row_id_at(_BLOCK_KEYS - 1)
    for _ in range(_RUNS_MAX):
        start, first = len(block), row_id_at(len(block))
        if not (step and first and last):
            return None
        run = range(first, first + (_BLOCK_KEYS - start) * step, step)
        if run[-1] == last:
            block.extend(run)
            return block
        block.extend(run[: _agreeing(run, start, row_id_at)])
    return None


def _agreeing(run: range, start: int, row_id_at: Callable[[int], int]) -> int:
    """For how many places from `start` on the run holds: at least one, and not all."""
    return bisect_left(range(len(run) - 1), True, 1, key=lambda at: row_id_at(start + at) != run[at])
