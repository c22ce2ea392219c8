"""The keys of a bulk transaction in 8 bytes each, which is little enough to keep for the conflict window.

    sender: add ──▶ sorted blocks ──▶ last fragments ──▶ members ──▶ parts of the event ──▶ gateways, restarted members

An entry is a 62-bit hash of a key, followed by two bits of strength, in little-endian order. Only the sender works on
each entry; the other nodes copy the blocks and search them. Two keys with the same hash cause a false conflict, but no
conflict is ever missed.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from journal.adjudication.conflict_keys import CONFLICT_SUM, NONE, STRENGTH, TouchedKeys
from journal.event import FIRST_TABLE, Write

KEY_HASHES = 255
"""Takes the place of a LockStrength in `Fragment.relations` and `Event.relations`, next to a block of entries."""

HASHES_MAX = 4_000_000
"""A transaction with more keys sends no hashes. They must fit into one message to a gateway."""

_ENTRY_BYTES = 8
_STRENGTH_MASK = 0b11
"""The bits of an entry that hold its strength, less 1."""
_BUCKETS = 251  # Each is sorted in one step.
_PRIME = 3_141_592_653_589_793_239
"""The hash of a key is its remainder. That is cheap, and the entries of consecutive keys compress well."""


class KeyHashes:
    """The keys that a transaction writes or locks in tables, with their strengths. Hot path: `add`."""

    def __init__(self, blocks: Iterable[bytes] = ()) -> None:
        self._added: defaultdict[int, array[int]] = defaultdict(partial(array, "Q"))  # by `add`, in no order
        self._buckets: defaultdict[int, Sequence[int]] = defaultdict(tuple)  # by `add_block`, sorted
        for block in blocks:
            self.add_block(block)

    def __len__(self) -> int:
        return sum(map(len, self._added.values())) + sum(map(len, self._buckets.values()))

    def add(self, writes: Iterable[Write]) -> None:
        """Add the checked keys among these writes. They can be searched only in a copy that is made from `blocks`."""
        buckets, number_of = self._added, int.from_bytes

        # Keys of system relations are listed in full instead (`Fragment.relations`). The strength takes the low bits,
        # so the entries of one key sort by strength.
        for key, _, kind in writes:
            strength = STRENGTH[kind]
            if strength and key >= FIRST_TABLE:
                hashed = number_of(key) % _PRIME
                buckets[hashed % _BUCKETS].append(hashed << 2 | strength - 1)

    def blocks(self, bytes_max: int) -> Iterator[bytes]:
        """Remove the entries that `add` has made, and yield them in blocks for `add_block`."""
        count = bytes_max // _ENTRY_BYTES
        while self._added:
            entries = array("Q", sorted(self._added.popitem()[1]))  # a block has entries of one bucket only
            for start in range(0, len(entries), count):
                yield entries[start : start + count].tobytes()

    def add_block(self, block: bytes) -> None:
        """Add the next block. No content raises an exception, because a block comes from the log."""
        # The first entry names the bucket. A bucket's blocks arrive in order, so appending keeps it sorted.
        bucket = (int.from_bytes(block[:_ENTRY_BYTES], "little") >> 2) % _BUCKETS
        whole = block[: len(block) - len(block) % _ENTRY_BYTES]
        if earlier := self._buckets[bucket]:
            assert isinstance(earlier, memoryview)
            whole = earlier.tobytes() + whole

        # Most buckets have one block, which the caller keeps too, so a view of it takes no further memory.
        if whole:
            self._buckets[bucket] = memoryview(whole).cast("Q")

    def strength(self, key: bytes) -> int:
        """Return the strength of the strongest access to `key`, or NONE if it is not accessed."""
        hashed = int.from_bytes(key) % _PRIME
        entries = self._buckets[hashed % _BUCKETS]

        # The key's strongest entry is the last one with its hash.
        end = bisect_right(entries, hashed << 2 | _STRENGTH_MASK)
        if end and entries[end - 1] >> 2 == hashed:
            return (entries[end - 1] & _STRENGTH_MASK) + 1
        return NONE

    def excludes(self, other: KeyHashes | TouchedKeys) -> bool:
        """Check whether the two sets have a common key with conflicting strengths."""
        if isinstance(other, TouchedKeys):
            groups = other.by_strength.items()
            return any(self.strength(key) + strength >= CONFLICT_SUM for strength, keys in groups for key in keys)

        for bucket, entries in self._buckets.items():
            # Consecutive keys have consecutive hashes, so the buckets of two bulk loads often do not overlap at all.
            theirs = other._buckets[bucket]
            if not entries or not theirs:
                continue
            if entries[0] > theirs[-1] | _STRENGTH_MASK or theirs[0] > entries[-1] | _STRENGTH_MASK:
                continue

            # The entries are sorted, so the strongest of each hash is the one that stays.
            strongest = {entry >> 2: (entry & _STRENGTH_MASK) + 1 for entry in entries}
            common = [entry for entry in theirs if entry >> 2 in strongest]
            if any(strongest[entry >> 2] + (entry & _STRENGTH_MASK) + 1 >= CONFLICT_SUM for entry in common):
                return True
        return False
