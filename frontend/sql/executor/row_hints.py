"""A cache of probable row ids, for tables whose integer primary key is a separate index.

    key ──hint──▶ row id ──one seek──▶ a row with that key: done
                     └─ no hint, or another row ──▶ the index ──▶ row id ──▶ the row; the hint is corrected

A primary key that was added after the rows were loaded is a separate index. This applies to every table of a restored
database. A lookup then takes two seeks, which lowers point read throughput by a quarter. A hint saves the first seek.
Hints are always verified, so writes need not invalidate them: a snapshot has at most one row with a given key, so a row
that has the key is the right one, however it was found.

Hints are learned for a block of adjacent keys at a time, and take 8 bytes per key. Sparse keys get no hints. Rows that
were loaded in key order have evenly spaced ids, so about a dozen index entries determine a whole block. Any other block
has to be read in full, which costs as much as forty hints save. After such a read, the next `PAUSE_READS` reads learn
nothing, which limits the overhead for workloads that read little.

Hot path: 0.4 µs in addition to reading the row. Benchmarked by `python -m loadtest.compare`, since pgbench adds its
primary keys after loading.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from frontend.sql.executor import key_ranges
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from storage.catalog.objects import Index, Table
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.transaction.visibility import Reader

BLOCKS_MAX = 16_384
"""Maximum number of blocks for all tables together: 32 MiB, enough for four million keys."""

KEYS_PER_BLOCK_MIN = 16
"""Minimum average number of keys per block. A sparser index gets only about `FIRST_BLOCKS` blocks."""

FIRST_BLOCKS = 16

PAUSE_READS = 30

MISSES_MAX = 1_000_000
"""After this many reads have found the cache full, all hints are discarded, because the workload may have moved to
other tables.
"""

_BLOCK_KEYS = 256
"""Keys per block. The keys of a block differ only in their last byte."""

_RUNS_MAX = 4

_TELLING = (b"\x00", b"\x01", b"\xff")
"""The last bytes of the keys that `_guess` reads first."""

_row_key = Struct(">IHQ").pack

Row = list[Any]
Finder = Callable[["Reader", int], tuple[bytes, Row] | None]
"""A function from (transaction, key value) to (the row's storage view key, its values), or None if there is no such
row.
"""


class _Hints:
    """The hints of one index. They live as long as a plan that uses them.

    Attributes:
        blocks: Maps key // 256 to the row id of each key in that block; 0 means unknown.
        keys_count: Number of keys that the blocks contained when they were learned.
        pause_reads: Number of block misses to skip before another block is learned.
    """

    __slots__ = ("__weakref__", "blocks", "keys_count", "pause_reads")

    def __init__(self) -> None:
        self.blocks: dict[int, array[int]] = {}
        self.keys_count = 0
        self.pause_reads = 0

    @property
    def is_sparse(self) -> bool:
        """Check whether the blocks have had so few keys that no more are learned."""
        return len(self.blocks) >= FIRST_BLOCKS + self.keys_count // KEYS_PER_BLOCK_MIN


class _HintCache:
    """All hints of the process, with the limit on their total size."""

    def __init__(self) -> None:
        self.hints: WeakValueDictionary[bytes, _Hints] = WeakValueDictionary()
        self._blocks_count = 0  # An upper bound: blocks are freed with their plans.
        self._misses = 0

    def take(self, hints: _Hints) -> bool:
        """Decide whether a read that missed a block should learn it, and if so reserve space for the block."""
        if hints.pause_reads:
            hints.pause_reads -= 1
            return False
        if hints.is_sparse:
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


_hint_cache = _HintCache()


def row_finder(
    table: Table, index: Index, column: keys.KeyColumn, decode: Callable[[bytes], Row], *, is_joined: bool
) -> Finder:
    """Return a lookup function for a table whose single-integer primary key is a separate index.

    The function takes (transaction, key value) and returns (row key, row), or None if there is no such row. It tries a
    cached row id first, which saves the index read if the row has the key value.

    Args:
        column: Encoding of the integer in the index.
        decode: Decodes a stored row to a list.
        is_joined: Whether the key values come from other rows, as in a join, so that the rows found are worth caching.
    """
    storage, place = table.storage, index.key[0].number - 1
    entries_at, rows_at = keys.prefix(storage, index.index_id), keys.prefix(storage, 0)
    make_key = key_ranges.key_maker(entries_at, [column])
    hints = _hint_cache.hints.setdefault(entries_at, _Hints())
    block_of = hints.blocks.get

    def find(transaction: Reader, number: int) -> tuple[bytes, Row] | None:
        block = block_of(number >> 8)
        # A wrong hint would enter the read set, and could cause a needless serialization failure.
        if block is not None and (row_id := block[number & 255]) and not transaction.serializable:
            key, meter = _row_key(storage, 0, row_id), transaction.meter
            read_before = meter.read
            value = transaction.get_joined(key) if is_joined else transaction.get(key)
            if value is not None:
                row = decode(value)
                if len(row) > place and row[place] == number:
                    meter.read += ACCESS_BYTES_MIN  # The index entry counts although the hint replaced it.
                    return key, row
            meter.read = read_before
        entry = make_key(number)
        if block is None and transaction.store.is_remote and not (hints.pause_reads or hints.is_sparse):
            # The entries that determine an evenly spaced block come with the same round trip.
            transaction.store.prefetch([entry, *[entry[:-1] + last for last in _TELLING]], transaction.snapshot)
        suffix = transaction.get(entry)
        if block is not None:
            block[number & 255] = int.from_bytes(suffix or b"")
        if suffix is None:
            return None
        if block is None and _hint_cache.take(hints):
            _learn(hints, transaction, number >> 8, entry[:-1])
        value = transaction.get(rows_at + suffix)
        return None if value is None else (rows_at + suffix, decode(value))

    return find


def _learn(hints: _Hints, transaction: Reader, number: int, low: bytes) -> None:
    """Learn a block from its committed index entries.

    The entries' keys start with `low`, and their last byte is their index in the block.
    """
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
    """Infer a block's row ids if they appear to form a few evenly spaced runs; otherwise return None.

    Each batch of a bulk load produces one such run.

    Args:
        row_id_at: Returns the row id at an index of the block, or 0 if there is no row.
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
    """Return how many row ids from index `start` on match `run`: at least one, and fewer than all."""
    return bisect_left(range(len(run) - 1), True, 1, key=lambda at: row_id_at(start + at) != run[at])
