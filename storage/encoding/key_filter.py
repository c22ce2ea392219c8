"""A Bloom filter in memory, which spares most lookups of absent keys a call of RocksDB.

Hot path, per key of a large transaction. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations

_PATTERNS = tuple([1 << first | 1 << second for first, second in combinations(range(8), 2)])
"""The bytes with two bits. A key sets both of its bits in one byte, which takes one hash and one access."""

_PATTERNS_COUNT = len(_PATTERNS)


class KeyFilter:
    """A set of keys that may also report others: 3 % of them at two bytes per key, and 18 % at two keys per byte.

    It uses Python's `hash`, so it is valid only in this process and its forked workers.
    """

    __slots__ = ("_size_bytes", "_slots")

    def __init__(self, size_bytes: int = 1 << 20) -> None:
        # With a common factor of the two divisors, each byte would get only some of the patterns.
        self._size_bytes = size_bytes // _PATTERNS_COUNT * _PATTERNS_COUNT + 1
        self._slots = bytearray(self._size_bytes)

    def add(self, keys: Iterable[bytes]) -> None:
        """Add keys."""
        slots, size_bytes = self._slots, self._size_bytes
        for hashed in map(hash, keys):
            slots[hashed % size_bytes] |= _PATTERNS[hashed % _PATTERNS_COUNT]

    def may_have(self, key: bytes) -> bool:
        """Return False if the key has certainly not been added."""
        hashed = hash(key)
        return not _PATTERNS[hashed % _PATTERNS_COUNT] & ~self._slots[hashed % self._size_bytes]
