"""The row locks of a large transaction: the newest in memory, and the exclusive ones before those on disk.

    position   0 ............................... recent_start ............ len
               on disk: key ──▶ position         recent: as in an ordinary list
               kept in memory: relation locks and shared locks

`SpilledLocks` replaces the transaction's list of locked keys, and `HeldLocks` the lock table's dict of holders, for as
long as there are such locks. Other code therefore finds a spilled lock like any other, and pays nothing while there is
none. Every lock keeps its position, so savepoints work as before. Locks are released without touching the disk: a key
counts only while its position is below the limit of its *generation*, and a rollback lowers the limits.

The spilled writes cannot stand for the locks, because a statement is undone while it waits, and keeps its locks.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterator, KeysView
from itertools import chain, compress, repeat
from operator import not_
from typing import Any

from storage.local.key_spill import SpilledKeys

type _Key = bytes | int

_PLACE = struct.Struct(">IQ")
"""The generation and the position of a spilled lock."""


class SpilledLocks:
    """One transaction's locked keys. `len` counts all of them, but iteration and slices leave out those on disk.

    Attributes:
        recent: The keys from the position `recent_start` on.
        append, extend: Add keys at the end.
    """

    __slots__ = ("_disk", "_kept", "_kept_positions", "_limits", "append", "extend", "recent", "recent_start")

    def __init__(self, keys: list[_Key], disk: SpilledKeys) -> None:
        self.recent, self.recent_start = keys, 0
        self.append, self.extend = keys.append, keys.extend
        self._disk = disk
        self._kept: list[_Key] = []
        self._kept_positions = array("Q")
        self._limits: list[int] = []  # by generation, except for the current one, all of whose keys count

    def __len__(self) -> int:
        return self.recent_start + len(self.recent)

    def __iter__(self) -> Iterator[_Key]:
        return chain(self._kept, self.recent)

    def __getitem__(self, positions: slice) -> list[_Key]:
        start, stop, step = positions.indices(len(self))
        assert step == 1
        kept = self._kept[bisect_left(self._kept_positions, start) : bisect_left(self._kept_positions, stop)]
        return kept + self.recent[max(start - self.recent_start, 0) : max(stop - self.recent_start, 0)]

    @property
    def in_memory_count(self) -> int:
        """Return the number of keys that are not on disk."""
        return len(self._kept) + len(self.recent)

    @property
    def prefixes(self) -> KeysView[bytes]:
        """Return the key prefixes of the tables and indexes that may have locks on disk."""
        return self._disk.bounds.keys()

    def is_on_disk(self, key: _Key) -> bool:
        """Check whether the transaction has a spilled lock on `key`."""
        found = self._disk.get(key) if isinstance(key, bytes) else None
        if found is None:
            return False
        generation, position = _PLACE.unpack(found)
        return generation == len(self._limits) or bool(position < self._limits[generation])

    def spill(self, is_spilled: list[bool]) -> list[bytes]:
        """Move the first keys out of `recent`, one for each flag, and return those that have gone to disk.

        Raises:
            OSError: The disk has failed or is too full. Nothing has changed.
        """
        count = len(is_spilled)
        keys: list[Any] = self.recent[:count]
        positions = range(self.recent_start, self.recent_start + count)
        places = map(_PLACE.pack, repeat(len(self._limits)), compress(positions, is_spilled), strict=False)
        spilled = dict(zip(compress(keys, is_spilled), places, strict=True))
        self._disk.update(spilled)

        self._kept += compress(keys, map(not_, is_spilled))
        self._kept_positions.extend(compress(positions, map(not_, is_spilled)))
        del self.recent[:count]
        self.recent_start += count
        return [*spilled]

    def drop(self, key: bytes) -> None:
        """Release one spilled lock. Raises OSError."""
        self._disk.remove(key)

    def truncate(self, start: int) -> None:
        """Remove all keys except the first `start`, which releases the spilled locks among them."""
        del self.recent[max(start - self.recent_start, 0) :]
        if start >= self.recent_start:
            return
        kept_count = bisect_left(self._kept_positions, start)
        del self._kept[kept_count:], self._kept_positions[kept_count:]

        # The positions will be used again, so later keys need a generation of their own.
        if self._has_spilled_since_truncation():
            self._limits.append(start)
        self._limits = [min(limit, start) for limit in self._limits]
        self.recent_start = start

    def _has_spilled_since_truncation(self) -> bool:
        return not self._limits or self.recent_start > self._limits[-1]

    def close(self) -> None:
        """Delete the files."""
        self._disk.close()


class HeldLocks[Owner](dict[_Key, Owner]):
    """The exclusive holder of each key. Lookups find spilled locks too, but `len` and iteration do not."""

    __slots__ = ("_spilled",)

    def __init__(self, held: dict[_Key, Owner], spilled: dict[Owner, SpilledLocks]) -> None:
        super().__init__(held)
        self._spilled = spilled

    def get(self, key: _Key, default: Any = None) -> Any:
        """Return the holder of `key`, or `default` if it has none."""
        if (holder := dict.get(self, key)) is not None:
            return holder
        for owner, locks in self._spilled.items():
            if locks.is_on_disk(key):
                return owner
        return default

    def __contains__(self, key: Any) -> bool:
        return self.get(key) is not None

    def __missing__(self, key: _Key) -> Owner:
        holder: Owner | None = self.get(key)
        if holder is None:
            raise KeyError(key)
        return holder

    def __delitem__(self, key: _Key) -> None:
        if self.pop(key, None) is None:
            assert isinstance(key, bytes)
            self._spilled[self[key]].drop(key)
