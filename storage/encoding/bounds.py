"""The bounds of a storage view: which keys it stores."""

from __future__ import annotations

import zlib
from typing import NamedTuple

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding.keys import successor
from storage.encoding.versions import SENTINEL


class Bounds(NamedTuple):
    """The keys with low <= key < high.

    A bound is a key or a prefix of keys. It must not be a key with further bytes appended, because that would lie
    between the key and its stored versions.
    """

    low: bytes
    high: bytes

    def covers(self, other: Bounds) -> bool:
        """Check whether every key of `other` is within these bounds."""
        return other.low >= other.high or (self.low <= other.low and other.high <= self.high)

    def overlaps(self, other: Bounds) -> bool:
        """Check whether some key is within both bounds."""
        return max(self.low, other.low) < min(self.high, other.high)

    def whole_tables(self) -> Bounds:
        """Return these bounds, widened so that neither lies within a table and its indexes."""
        return Bounds(self.low[:4], successor(self.high[:4]) if len(self.high) > 4 else self.high)

    def __str__(self) -> str:
        """Describe the bounds without showing the keys, which are users' data."""
        return f"{range_name(self.low)} to {range_name(self.high)}"


def range_name(low: bytes) -> str:
    """Return the name of the range that begins at `low`: the storage id of that key, and a checksum of the rest."""
    return f"{int.from_bytes(low[:4])}-{zlib.crc32(low[4:]):08x}"


ALL_KEYS = Bounds(b"", SENTINEL)
SYSTEM_KEYS = Bounds(b"", FIRST_USER_STORAGE_ID.to_bytes(4, "big"))
"""The keys of the reserved storage ids: the catalog, sequences, statistics, replication slots and so on."""
NO_KEYS = Bounds(b"", b"")
"""Every storage view covers these bounds, so they open one with whatever keys it has. A new one has all keys."""
