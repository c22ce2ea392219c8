"""A transaction's read set, and its size limits.

At COMMIT the journal compares the read set with concurrent writes, and the leader processes no other proposal
meanwhile. A large read set is therefore coarsened to one key range per index, much as PostgreSQL promotes many
row-level predicate locks to one relation lock. This can cause a false conflict (40001) with a write to a key that was
not read, but never misses a real conflict.
"""

from __future__ import annotations

from collections.abc import Iterable

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding.keys import PREFIX_LENGTH, prefix, successor

KEYS_MAX = 8192
RANGES_MAX = 64
ALL_TABLES = prefix(FIRST_USER_STORAGE_ID, 0), b"\xff" * PREFIX_LENGTH
"""The key range of all user tables. Reading the journal counts as reading this range."""

BYTES_MAX = 256 << 10
"""The size above which a read set is coarsened. A proposal must fit in one Raft entry, which holds four times this."""

BOUND_BYTES_MAX = 64


class ReadSet:
    """The keys and half-open key ranges that must not have been written concurrently.

    A SERIALIZABLE transaction records all its reads. At other levels, DDL and LOCK TABLE add some.
    """

    __slots__ = ("keys", "ranges")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.ranges: list[tuple[bytes, bytes]] = []

    def add_key(self, key: bytes) -> None:
        """Add a key to the read set of a serializable transaction."""
        self.keys.append(key)
        if len(self.keys) > KEYS_MAX:
            self.coarsen()

    def add_range(self, low: bytes, high: bytes) -> None:
        """Add a key range to the read set of a serializable transaction."""
        self.ranges.append((low, high))
        if len(self.ranges) > RANGES_MAX:
            self.coarsen()

    def coarsen(self) -> None:
        """Replace the contents with one range per index."""
        self.ranges[:] = covering_ranges(self.keys, self.ranges)
        self.keys.clear()


def covering_ranges(reads: Iterable[bytes], ranges: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return one half-open key range per index that covers all of the given keys and ranges in that index."""
    found: dict[bytes, tuple[bytes, bytes]] = {}
    for low, high in ranges:
        index = low[:PREFIX_LENGTH]
        lowest, highest = found.get(index, (low, high))
        found[index] = min(low, lowest), max(high, highest)
    for key in reads:
        index = key[:PREFIX_LENGTH]
        lowest, highest = found.get(index, (key, b""))
        if key < lowest or key >= highest:
            found[index] = min(key, lowest), max(key + b"\0", highest)
    return [(low[:BOUND_BYTES_MAX], _shortened(high)) for low, high in found.values()]


def _shortened(high: bytes) -> bytes:
    return high if len(high) <= BOUND_BYTES_MAX else successor(high[:BOUND_BYTES_MAX])


def is_large(reads: Iterable[bytes], ranges: Iterable[tuple[bytes, bytes]]) -> bool:
    """Check whether the read set has too many bytes to be proposed without coarsening."""
    return sum(map(len, reads)) + sum([len(low) + len(high) for low, high in ranges]) > BYTES_MAX
