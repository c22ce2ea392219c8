"""Lock tokens: the right of a node to grant a lock without asking another node.

Two nodes share one token for each key and each pair of conflicting lock modes, such as "FOR SHARE at the first node,
and FOR UPDATE at the second". A token is at one of the two, or on its way. A node may grant a mode only while it has
every token that names this mode on its side, so two conflicting locks are never granted together. Tokens are neither
created nor dropped while the link lasts, which is why messages that cross need no special care.

A set of tokens is a bit mask, and `TokenMap` has one for each range of keys. Relations and advisory locks are integers
in the lock table, and get keys above all rows here (`token_key`).

Hot path in a cluster: `TokenMap.at` and `RecentKeys.note`, once for each lock.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Set

from sortedcontainers import SortedSet

from frontend.locks.modes import ACCESS_SHARE, CONFLICTS
from frontend.locks.table import (
    GUARDED,
    KEY_SHARE,
    LOOK,
    NEW,
    NO_KEY_UPDATE,
    SHARE,
    STRENGTH_MASK,
    UPDATE,
    LockKey,
)
from storage.encoding.keys import PREFIX_LENGTH, successor

INSERT, GUARDED_INSERT = 5, 6
"""The modes of a key that does not exist yet. All regions may INSERT together, because COMMIT finds a duplicate."""

INTEGER_KEYS = b"\xff" * (PREFIX_LENGTH - 1)
ADVISORY_KEYS = INTEGER_KEYS + b"\1"
END = INTEGER_KEYS + b"\2"
_INTEGER_BYTES = 14

RECENT_KEYS_MAX = 32_768
"""The size of each of the two generations of `RecentKeys`."""
_RECENT_KEY_BYTES_MAX = 128

_CROWDED_ONE_IN = 16

_UNUSED_MODE = -1
"""Counts as stronger than all modes, and shares a token with the strongest.

Each mode thus needs a token that begins at the other node, which keeps it if a lock is older than their link.
"""

Span = tuple[bytes, bytes]
"""A half-open range of token keys."""
TokenRange = tuple[bytes, bytes, int]
"""A span, and the tokens for each of its keys."""

_ROW_CONFLICTS = {
    INSERT: {GUARDED_INSERT},
    KEY_SHARE: {GUARDED_INSERT, UPDATE},
    SHARE: {GUARDED_INSERT, UPDATE, NO_KEY_UPDATE},
    NO_KEY_UPDATE: {GUARDED_INSERT, UPDATE, NO_KEY_UPDATE, SHARE},
    UPDATE: {GUARDED_INSERT, UPDATE, NO_KEY_UPDATE, SHARE, KEY_SHARE},
    GUARDED_INSERT: {GUARDED_INSERT, UPDATE, NO_KEY_UPDATE, SHARE, KEY_SHARE, INSERT},
}
_RELATION_CONFLICTS = {mode: others for mode, others in CONFLICTS.items() if mode != LOOK}


def _number_pairs(modes: list[int], conflicts: Mapping[int, Set[int]], *, is_first: bool) -> dict[tuple[int, ...], int]:
    """Return the bit of each pair of conflicting modes, by (this node's mode, the other node's mode)."""
    pairs = [(first, second) for first in modes for second in modes if second in conflicts[first]]
    pairs += [(modes[-1], _UNUSED_MODE), (_UNUSED_MODE, modes[-1])]
    return {pair if is_first else pair[::-1]: 1 << number for number, pair in enumerate(pairs)}


class TokenBits:
    """The tokens for one kind of key, as one of the two nodes sees them. Both number them alike.

    Args:
        conflicts: For each mode, the modes that it conflicts with.
        is_first: Whether this node's name sorts before the other's.

    Attributes:
        needed: For each mode, the tokens that this node needs to grant it.
        given: For each mode, those that the other node needs for it and for all weaker modes.
        minted: The tokens that begin here. They are meant for the other node, which has the weaker mode in each.
    """

    def __init__(self, conflicts: Mapping[int, Set[int]], *, is_first: bool) -> None:
        modes = sorted(conflicts, key=lambda mode: (len(conflicts[mode]), mode))
        bits = _number_pairs(modes, conflicts, is_first=is_first)

        self.needed = {mode: sum(bit for (own, _), bit in bits.items() if own == mode) for mode in modes}
        up_to = {mode: {each for each in modes if conflicts[each] <= conflicts[mode]} for mode in modes}
        self.given = {mode: sum(bit for (_, other), bit in bits.items() if other in up_to[mode]) for mode in modes}

        rank = [*modes, _UNUSED_MODE].index
        self.minted = sum(
            bit for (own, other), bit in bits.items() if (rank(other) < rank(own) if own != other else not is_first)
        )


ROW_BITS = {is_first: TokenBits(_ROW_CONFLICTS, is_first=is_first) for is_first in (False, True)}
RELATION_BITS = {is_first: TokenBits(_RELATION_CONFLICTS, is_first=is_first) for is_first in (False, True)}
ALL_TOKENS = (1 << 63) - 1


def token_key(key: LockKey) -> bytes:
    """Return the key under which the tokens of a lock are kept and sent."""
    return key if isinstance(key, bytes) else INTEGER_KEYS + key.to_bytes(_INTEGER_BYTES)


def lock_key(key: bytes) -> LockKey:
    """Reverse `token_key`."""
    return key if key < INTEGER_KEYS else int.from_bytes(key[len(INTEGER_KEYS) :])


def mode_of(key: bytes, request: int) -> int:
    """Return the mode whose tokens a request for this token key needs."""
    if request & (NEW | GUARDED):
        return GUARDED_INSERT if request & GUARDED else INSERT
    return request & STRENGTH_MASK or (SHARE if key < INTEGER_KEYS else ACCESS_SHARE)


def spans_between(low: bytes, high: bytes, keys: Iterable[bytes]) -> Iterator[Span]:
    """Yield the parts of a span that remain without `keys`, which are sorted and lie within it."""
    for key in keys:
        if low < key:
            yield low, key
        low = key + b"\0"
    if low < high:
        yield low, high


class TokenMap:
    """The tokens that this node has of those that it shares with one other node."""

    __slots__ = ("_masks", "_starts")

    def __init__(self) -> None:
        self._starts = [b""]  # Each range ends where the next begins, and neighbors have different masks.
        self._masks = [0]

    def __len__(self) -> int:
        return len(self._starts)

    def at(self, key: bytes) -> int:
        """Return the tokens for one key."""
        return self._masks[bisect_right(self._starts, key) - 1]

    def has_between(self, first: bytes, last: bytes, tokens: int) -> bool:
        """Check whether these tokens are here for all keys from `first` to `last`, inclusive."""
        masks = self._masks[bisect_right(self._starts, first) - 1 : bisect_right(self._starts, last)]
        return all(mask & tokens == tokens for mask in set(masks))

    def add(self, low: bytes, high: bytes, tokens: int) -> None:
        """Add tokens for each key of a span."""
        start, end = self._split(low), self._split(high)
        self._masks[start:end] = [mask | tokens for mask in self._masks[start:end]]
        self._merge(start, end)

    def remove(self, low: bytes, high: bytes, tokens: int) -> list[TokenRange]:
        """Remove tokens for each key of a span, and return those that were here."""
        start, end = self._split(low), self._split(high)
        removed: list[TokenRange] = []
        for place in range(start, end):
            if found := self._masks[place] & tokens:
                self._masks[place] ^= found
                first, following = self._starts[place : place + 2]
                if removed and removed[-1][1:] == (first, found):
                    first = removed.pop()[0]
                removed.append((first, following, found))
        self._merge(start, end)
        return removed

    def crowded_span(self) -> Span:
        """Return the lower half of the index that has the most ranges. With ascending keys, that is the older half.

        If no index stands out, as after many tables have been dropped, return the lower half of all ranges.
        """
        prefix = Counter([key[:PREFIX_LENGTH] for key in self._starts[1::16]]).most_common(1)[0][0]
        start, end = bisect_left(self._starts, prefix), bisect_left(self._starts, successor(prefix))
        if end - start <= len(self._starts) // _CROWDED_ONE_IN:
            return b"", self._starts[len(self._starts) // 2]
        return prefix, self._starts[(start + end) // 2]

    def _split(self, key: bytes) -> int:
        """Make a range begin at `key`, and return its index."""
        place = bisect_left(self._starts, key)
        if place == len(self._starts) or self._starts[place] != key:
            self._starts.insert(place, key)
            self._masks.insert(place, self._masks[place - 1])
        return place

    def _merge(self, start: int, end: int) -> None:
        """Join the ranges from index `start` to `end`, inclusive, with their predecessors if the masks are equal."""
        start, masks = max(start, 1), self._masks
        kept = [place for place in range(start, end + 1) if masks[place] != masks[place - 1]]
        self._starts[start : end + 1] = [self._starts[place] for place in kept]
        masks[start : end + 1] = [masks[place] for place in kept]


class RecentKeys:
    """The keys that have been locked here recently. They decide only how wide a range another node gets."""

    __slots__ = ("_count", "_old", "_young")

    def __init__(self) -> None:
        self._young: dict[int, SortedSet] = {}  # by mode
        self._old: dict[int, SortedSet] = {}
        self._count = 0

    def note(self, key: bytes, mode: int) -> None:
        """Record the use of a token key."""
        key = key[:_RECENT_KEY_BYTES_MAX]
        keys = self._young.get(mode)
        if keys is None:
            keys = self._young[mode] = SortedSet()
        if key not in keys:
            keys.add(key)
            self._count += 1
            if self._count >= RECENT_KEYS_MAX:
                self._old, self._young, self._count = self._young, {}, 0

    def unused_around(self, key: bytes, mode: int, low: bytes, high: bytes) -> Span:
        """Narrow a span around `key` until it has no other key that would lose tokens if `mode` were given away."""
        if key >= INTEGER_KEYS:
            losing: Set[int] = _RELATION_CONFLICTS[mode]
        else:
            # A row stays with the node that has inserted it, but foreign key checks elsewhere matter more.
            losing = _ROW_CONFLICTS[mode] | (set() if mode in (KEY_SHARE, INSERT) else {INSERT})

        for generation in (self._young, self._old):
            for keys in [generation[each] for each in losing if each in generation]:
                if (below := next(keys.irange(low, key, (True, False), reverse=True), None)) is not None:
                    low = below + b"\0"
                high = next(keys.irange(key, high, (False, False)), high)
        return low, high
