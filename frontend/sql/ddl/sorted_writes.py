"""Writes new rows and index entries in key order, by an external merge sort.

    a few thousand ──sort──▶ run ┐                    ┌─▶ the transaction
    a few thousand ──sort──▶ run ┼─▶ merge by blocks ─┤
    …                            ┘                    └─▶ one long run in a file, when memory is full

A storage view stores sorted keys several times faster than others (`storage.mvcc.sorted_loads`), and in sorted keys
every duplicate is next to its twin. No step sorts more than a few thousand keys, so that other sessions can run in
between.

A run is a sequence of encoded blocks. Python objects would take three times the memory, and after a merge each pass
over them would miss the CPU cache, which costs more than decoding them again. If all writes arrive in key order, as
those of a serial column do, the blocks are the journal's chunks and are never decoded.

Hot path, per row of an index build. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, compress
from operator import eq, itemgetter
from typing import TYPE_CHECKING

from frontend.transaction.limits import disk_errors, transaction_too_large
from frontend.transaction.meter import metered_bytes
from frontend.transaction.write_only_buffer import CHUNK_BYTES, SpillableList, put_packed, put_write_only
from journal.adjudication.adjudicator import relations_of
from journal.event import Write, decode_writes, encode_writes
from journal.proposals.large_transaction import PackedWrites
from storage.encoding.keys import is_ascending

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from storage.local.write_spill import Overflow

RUN_LENGTH = 4096
BLOCKS_PER_RUN = 64
RUNS_MAX = 256
"""Maximum number of runs in memory. A merge keeps about one decoded block of each."""

SORTED_BYTES_MAX = 64 << 20
"""Maximum size of the keys and values of the runs in memory."""

Block = tuple[bytes, bytes | int]
"""(first key, encoded writes in key order or their number in the file)"""

_key, _kind = itemgetter(0), itemgetter(2)


class DuplicateKey(Exception):
    """Two writes have the same key. `others` maps key to value for the writes in the same chunk."""

    def __init__(self, write: Write, others: list[Write]) -> None:
        super().__init__()
        self.write = write
        self.others = {key: value for key, value, _ in others}


class SortedWrites:
    """Collects writes to keys that no other transaction can see, and adds them to a transaction in key order.

    All keys must have the same storage id.

    Args:
        is_unread: The statement does not read the writes again (`frontend.transaction.write_only_buffer`).
        may_collide: Two writes may have the same key, so duplicates must be detected.
    """

    def __init__(self, transaction: Transaction, *, is_unread: bool = False, may_collide: bool = True) -> None:
        self._transaction = transaction
        self._is_unread = is_unread
        self._may_collide = may_collide
        self._pending: list[Write] = []  # The writes of the next run.
        self._sizes: list[int] = []  # The size of each of them.
        self._runs: list[deque[Block]] = []
        self._spilled_runs: list[range] = []  # Numbers in `_file`, in which each block follows its first key.
        self._file = SpillableList()
        self._bytes = self._bytes_in_runs = self._bytes_spilled = 0
        self._greatest = b""
        # While the keys ascend, for each block: (its chunk without the payload, size, metered size).
        self._chunks: list[tuple[PackedWrites, int, int]] | None = []

    def add(self, writes: list[Write]) -> Iterator[None]:
        """Add a few hundred writes. Yield periodically so that other sessions can run.

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if writing to disk fails.
        """
        sizes = _sizes_of(writes)
        self._pending += writes
        self._sizes += sizes
        self._bytes += sum(sizes)
        if len(self._pending) < RUN_LENGTH and self._bytes - self._bytes_in_runs < CHUNK_BYTES:
            return
        transaction, overflow = self._transaction, self._transaction.overflow
        limit = transaction.bytes_max if overflow is None else overflow.bytes_max
        if transaction.bytes + self._bytes > limit:
            raise transaction_too_large(transaction.bytes + self._bytes, limit)
        self._end_run()
        is_full = len(self._runs) >= RUNS_MAX or self._bytes - self._bytes_spilled >= SORTED_BYTES_MAX
        if is_full and overflow is not None:
            with disk_errors():
                yield from self._spill(overflow)

    def _end_run(self) -> None:
        writes, sizes = self._pending, self._sizes
        self._pending, self._sizes, self._bytes_in_runs = [], [], self._bytes
        if not writes:
            return
        if self._chunks is None or not is_ascending([self._greatest, *map(_key, writes)]):
            self._chunks = None
            writes.sort(key=_key)
            self._runs.append(deque(_blocks_of(writes)))
            return
        chunk = _chunk_of(writes)
        self._chunks.append((chunk._replace(packed=b""), sum(sizes), metered_bytes(sizes)))
        self._greatest = writes[-1][0]
        self._runs = self._runs or [deque()]
        self._runs[0].append((writes[0][0], chunk.packed))

    def _spill(self, overflow: Overflow) -> Iterator[None]:
        """Replace the runs in memory with one run in the file."""
        file, start = self._file, len(self._file)
        overflow.require_room(self._bytes - self._bytes_spilled)
        if not file.is_in_file:
            file.move_to(overflow.new_file())
        runs, self._runs, self._bytes_spilled = self._runs, [], self._bytes
        steps = map(_blocks_of, self._merge(map(_drain, runs))) if self._chunks is None else zip(_drain(runs[0]))
        for blocks in steps:
            file.extend([self._load(part) for block in blocks for part in block])
            yield
        self._spilled_runs.append(range(start, len(file), 2))

    def _load(self, stored: bytes | int) -> bytes:
        return self._file[stored] if isinstance(stored, int) else stored

    def _merge(self, runs: Iterable[Iterable[Block]]) -> Iterator[list[Write]]:
        """Yield the writes of all runs in key order, about `RUN_LENGTH` at a time and possibly none."""
        pool: list[Write] = []
        count = size = 0  # Added to the pool since it was last sorted.
        for first, stored in heapq.merge(*runs, key=_key):
            if count >= RUN_LENGTH or size >= CHUNK_BYTES:
                pool.sort(key=_key)  # The parts are already sorted, so this is a merge.
                end = bisect_right(pool, first, key=_key)  # No remaining block has a smaller key.
                yield from _slices(pool[:end], RUN_LENGTH * 3 // 2) or [[]]
                del pool[:end]
                count = size = 0
            packed = self._load(stored)
            writes = decode_writes(packed)
            pool += writes
            count += len(writes)
            size += len(packed)
        pool.sort(key=_key)
        yield from _slices(pool, RUN_LENGTH)

    def write(self) -> Iterator[None]:
        """Add all writes to the transaction in key order. Yield periodically so that other sessions can run.

        Raises:
            DuplicateKey: Two writes have the same key.
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if disk access fails.
        """
        is_small = not self._bytes_in_runs  # The writes may then fit into the proposal itself.
        self._end_run()
        runs: list[Iterable[Block]] = [((self._file[at], at + 1) for at in run) for run in self._spilled_runs]
        runs += map(_drain, self._runs)
        transaction, last = self._transaction, b""
        may_pack = self._is_unread and not is_small and transaction.write_only is not None
        with disk_errors():
            if may_pack and self._chunks is not None:
                for (_, stored), (chunk, size, metered) in zip(chain(*runs), self._chunks, strict=True):
                    self._put_packed(chunk._replace(packed=self._load(stored)), size, metered)
                    yield
                return
            for writes in self._merge(runs):
                if self._may_collide:
                    keys = [last, *map(_key, writes)]
                    for again in compress(writes, map(eq, keys, keys[1:])):
                        raise DuplicateKey(again, writes)
                    last = keys[-1]
                if may_pack and writes:
                    sizes = _sizes_of(writes)
                    self._put_packed(_chunk_of(writes), sum(sizes), metered_bytes(sizes))
                elif not (self._is_unread and put_write_only(transaction, writes)):
                    self._put_readable(writes)
                yield

    def _put_packed(self, chunk: PackedWrites, size: int, metered: int) -> None:
        if not put_packed(self._transaction, chunk, size, metered):
            self._put_readable(decode_writes(chunk.packed))

    def _put_readable(self, writes: list[Write]) -> None:
        self._transaction.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    def close(self) -> None:
        """Delete the file, if there is one."""
        self._file.close()


def _sizes_of(writes: list[Write]) -> list[int]:
    return [len(key) + len(value) for key, value, _ in writes]


def _chunk_of(writes: list[Write]) -> PackedWrites:
    """Encode writes to one storage id for the journal, and count all their keys as checked for conflicts.

    Many keys then make a bulk transaction, whose keys no member decodes or keeps for the conflict window. They would
    only be compared with the ranges that SERIALIZABLE transactions have read, and no earlier snapshot can read them.
    """
    _, relations = relations_of([(writes[0][0], b"", kind) for kind in set(map(_kind, writes))], ())
    return PackedWrites(encode_writes(writes), len(writes), len(writes), relations)


def _slices(writes: list[Write], length: int) -> list[list[Write]]:
    return [writes[start : start + length] for start in range(0, len(writes), length)]


def _blocks_of(writes: list[Write]) -> list[Block]:
    return [(some[0][0], encode_writes(some)) for some in _slices(writes, len(writes) // BLOCKS_PER_RUN + 1)]


def _drain(run: deque[Block]) -> Iterator[Block]:
    """Yield the blocks of a run and remove them, so that a merge frees as much memory as its result takes."""
    while run:
        yield run.popleft()
