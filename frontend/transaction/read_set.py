"""What a SERIALIZABLE transaction has read, within bounds.

COMMIT has the journal compare it with what others have written meanwhile, and the leader does that between two proposals. So a
transaction that reads much is remembered by the stretch of each index that it has seen, as PostgreSQL remembers a table in place of many
rows. It may then lose to a write beside what it has read (40001), and never misses one.
"""

from __future__ import annotations

from collections.abc import Iterable

from storage.encoding.keys import PREFIX_LENGTH, successor

KEYS_MAX = 8192
RANGES_MAX = 64
BYTES_MAX = 256 << 10
"""An entry of the Raft log takes four times as much, and a proposal must fit into one."""

BOUND_BYTES_MAX = 64


def stretches(reads: Iterable[bytes], ranges: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """For each index one half-open range that covers all these keys and ranges of it."""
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
    """Whether they are too many bytes to be proposed as they are."""
    return sum(map(len, reads)) + sum([len(low) + len(high) for low, high in ranges]) > BYTES_MAX
