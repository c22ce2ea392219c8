"""An external merge sort in small steps, for the entries of a new index.

    a few thousand ──sort──▶ run ┐                    ┌─▶ the caller
    a few thousand ──sort──▶ run ┼─▶ merge by blocks ─┤
    …                            ┘                    └─▶ one long run in a file, when memory is full

No step sorts more than a few thousand items, so that other work can run in between.

A run is a sequence of blocks, each a msgpack array. Python objects would take three times the memory, and after a merge
each pass over them would miss the CPU cache, which costs more than decoding them again.

Hot path, per row of an index build. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

import heapq
import os
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, chain
from operator import itemgetter, lt
from typing import IO, Any

import msgspec

RUN_LENGTH = 4096
RUN_BYTES = 512 << 10
"""A caller collects items until it has `RUN_LENGTH` of them or this many bytes."""

BLOCKS_PER_RUN = 64
RUNS_MAX = 256
"""Maximum number of runs in memory. A merge keeps about one decoded block of each."""

SORTED_BYTES_MAX = 64 << 20
"""Maximum size of the items in memory."""

Block = tuple[bytes, bytes | int]
"""(first key, encoded items in key order or their number in the file)"""

_encode = msgspec.msgpack.Encoder().encode


class SpillableList:
    """A list of byte strings that can move to a file. Methods raise OSError if access to the file fails."""

    __slots__ = ("_ends", "_file", "_items")

    def __init__(self) -> None:
        self._items: list[bytes] = []
        self._file: IO[bytes] | None = None
        self._ends = array("Q", [0])  # 0, then the end offset of each item in the file

    def __len__(self) -> int:
        return len(self._items) + len(self._ends) - 1

    def __getitem__(self, number: int) -> bytes:
        if self._file is None:
            return self._items[number]
        start, end = self._ends[number], self._ends[number + 1]
        item = os.pread(self._file.fileno(), end - start, start)
        if len(item) < end - start:
            raise OSError("unexpected end of a spill file")
        return item

    @property
    def is_in_file(self) -> bool:
        """Check whether the items are stored in a file."""
        return self._file is not None

    def move_to(self, file: IO[bytes]) -> None:
        """Store all existing and future items in `file`, which must be private."""
        moved = SpillableList()  # A failure must not lose items, because the statement may be rolled back.
        moved._file = file
        for item in self._items:
            moved.extend([item])
        self._items, self._file, self._ends = [], file, moved._ends

    def extend(self, items: list[bytes]) -> None:
        """Append items."""
        if self._file is None:
            self._items += items
            return
        start = end = self._ends[-1]
        data = memoryview(b"".join(items))
        while data:
            written = os.pwrite(self._file.fileno(), data, end)
            end += written
            data = data[written:]
        self._ends.extend([start + offset for offset in accumulate(map(len, items))])

    def truncate(self, count: int) -> None:
        """Discard all items but the first `count`."""
        del self._items[count:]
        del self._ends[count + 1 :]

    def close(self) -> None:
        """Close the file, if there is one."""
        if self._file is not None:
            self._file.close()


class ExternalSort[Item]:
    """Sorts items by keys that are bytes. Methods raise OSError if access to the file fails.

    Args:
        decode: Decodes a msgpack array of items.
        key: Returns an item's key. None means that the item is its own key.

    Attributes:
        is_ascending: Each key so far was greater than the one before it. Every call of `add` has then made one block.
        memory_bytes: The size of the items that are not in the file.
    """

    def __init__(self, decode: Callable[[bytes], list[Item]], key: Callable[[Item], bytes] | None = None) -> None:
        self._decode = decode
        self._key: Any = key
        self._runs: list[deque[Block]] = []
        self._spilled_runs: list[range] = []  # Numbers in `_file`, in which each block follows its first key.
        self._file = SpillableList()
        self._greatest = b""
        self.is_ascending = True
        self.memory_bytes = 0

    def add(self, items: list[Item], size_bytes: int) -> None:
        """Add the items of one run, of which there must be at least one. The list is sorted in place."""
        self.memory_bytes += size_bytes
        if self.is_ascending:
            keys: list[Any] = items if self._key is None else [*map(self._key, items)]
            if all(map(lt, [self._greatest, *keys], keys, strict=False)):
                self._greatest = keys[-1]
                self._runs = self._runs or [deque()]
                self._runs[0].append((keys[0], _encode(items)))
                return
        self.is_ascending = False
        items.sort(key=self._key)
        self._runs.append(deque(self._blocks_of(items)))

    @property
    def is_full(self) -> bool:
        """Check whether the caller should `spill`."""
        return len(self._runs) >= RUNS_MAX or self.memory_bytes >= SORTED_BYTES_MAX

    def spill(self, new_file: Callable[[], IO[bytes]]) -> Iterator[None]:
        """Replace the runs in memory with one run in the file, yielding periodically."""
        file, start = self._file, len(self._file)
        if not file.is_in_file:
            file.move_to(new_file())
        runs, self._runs, self.memory_bytes = [*map(_drain, self._runs)], [], 0
        for blocks in zip(runs[0]) if self.is_ascending else map(self._blocks_of, self._merge(runs)):
            file.extend([self._load(part) for block in blocks for part in block])
            yield
        self._spilled_runs.append(range(start, len(file), 2))

    def sorted(self) -> Iterator[list[Item]]:
        """Remove all items and yield them in key order, about `RUN_LENGTH` at a time and possibly none."""
        return map(self._decode, self.blocks()) if self.is_ascending else self._merge(self._all_runs())

    def blocks(self) -> Iterator[bytes]:
        """Remove all items and yield them still encoded. They are in key order only if `is_ascending`."""
        return (self._load(stored) for _, stored in chain(*self._all_runs()))

    def close(self) -> None:
        """Delete the file, if there is one."""
        self._file.close()

    def _all_runs(self) -> list[Iterator[Block]]:
        spilled = [((self._file[at], at + 1) for at in run) for run in self._spilled_runs]
        return [*spilled, *map(_drain, self._runs)]

    def _load(self, stored: bytes | int) -> bytes:
        return self._file[stored] if isinstance(stored, int) else stored

    def _blocks_of(self, items: list[Item]) -> list[Block]:
        key: Any = self._key or bytes
        return [(key(some[0]), _encode(some)) for some in slices(items, len(items) // BLOCKS_PER_RUN + 1)]

    def _merge(self, runs: Iterable[Iterable[Block]]) -> Iterator[list[Item]]:
        key = self._key
        pool: list[Item] = []
        count = size = 0  # Added to the pool since it was last sorted.
        for first, stored in heapq.merge(*runs, key=itemgetter(0)):
            if count >= RUN_LENGTH or size >= RUN_BYTES:
                pool.sort(key=key)  # The parts are already sorted, so this is a merge.
                end = bisect_right(pool, first, key=key)  # No remaining block has a smaller key.
                yield from slices(pool[:end], RUN_LENGTH * 3 // 2) or [[]]
                del pool[:end]
                count = size = 0
            packed = self._load(stored)
            items = self._decode(packed)
            pool += items
            count += len(items)
            size += len(packed)
        pool.sort(key=key)
        yield from slices(pool, RUN_LENGTH)


def slices[Item](items: list[Item], length: int) -> list[list[Item]]:
    """Divide a list into lists of `length` items, of which the last may be shorter."""
    return [items[start : start + length] for start in range(0, len(items), length)]


def _drain(run: deque[Block]) -> Iterator[Block]:
    """Yield the blocks of a run and remove them, so that a merge frees as much memory as its result takes."""
    while run:
        yield run.popleft()
