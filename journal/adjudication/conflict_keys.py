"""The keys that transactions write or lock ("touch"), and the strengths that decide whether two accesses conflict."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import compress

import msgspec

from journal.event import LockStrength, Write, WriteKind

NONE, KEY_SHARE, SHARE, UPDATE, EXCLUSIVE = range(5)
"""No check, followed by PostgreSQL's four row lock modes. UPDATE is FOR NO KEY UPDATE."""

_STRENGTHS: dict[int, int] = {
    WriteKind.INSERT: EXCLUSIVE,
    WriteKind.UPDATE: UPDATE,
    WriteKind.DELETE: EXCLUSIVE,
    WriteKind.KEY_UPDATE: EXCLUSIVE,
    WriteKind.ENTRY_PUT: NONE,
    WriteKind.ENTRY_DELETE: NONE,
    WriteKind.UNIQUE_PUT: EXCLUSIVE,
    WriteKind.UNIQUE_DELETE: EXCLUSIVE,
    WriteKind.UNCHECKED: NONE,
    LockStrength.KEY_SHARE: KEY_SHARE,
    LockStrength.SHARE: SHARE,
    LockStrength.EXCLUSIVE: EXCLUSIVE,
    LockStrength.NO_KEY_UPDATE: UPDATE,
    WriteKind.MOVED: NONE,
    WriteKind.PIECE: NONE,
    WriteKind.DERIVE: NONE,
}

STRENGTH = tuple(_STRENGTHS[kind] for kind in range(len(_STRENGTHS)))
"""Strength, indexed by WriteKind or LockStrength value. Together, the two enums use 0 … 15 without gaps."""

CONFLICT_SUM = 5
"""Two accesses to a key conflict if their strengths add up to at least this value."""

CONFLICTING = tuple(range(CONFLICT_SUM - strength, CONFLICT_SUM) for strength in range(CONFLICT_SUM))
"""By strength: the strengths that conflict with it."""

_IS_OF_STRENGTH = tuple([strength == each for each in STRENGTH] for strength in range(CONFLICT_SUM))
"""By strength and then by kind: whether the kind has that strength."""


class KeyAccesses(msgspec.Struct, gc=False, frozen=True):
    """Keys, each with a WriteKind or LockStrength.

    There can be millions of keys, so instances are not tracked by the garbage collector.
    """

    keys: tuple[bytes, ...]
    kinds: tuple[int, ...]

    @classmethod
    def of(cls, writes: Sequence[Write]) -> KeyAccesses:
        """Extract the keys and kinds from `writes`."""
        return cls(tuple([key for key, _, _ in writes]), tuple([kind for _, _, kind in writes]))


def strengths_of(kinds: Collection[int]) -> set[int]:
    """Return the distinct conflict strengths of these WriteKind or LockStrength values.

    Raises:
        IndexError: A kind is unknown.
    """
    # The bounds are checked here, because a negative index would not raise an error.
    different = set(kinds)
    if different and not 0 <= min(different) <= max(different) < len(STRENGTH):
        raise IndexError(f"unknown kind of write or lock: {min(different)} … {max(different)}")
    return {STRENGTH[kind] for kind in different}


def by_strength(keys: Sequence[bytes], kinds: Sequence[int]) -> Iterable[tuple[int, Iterable[bytes]]]:
    """Yield (strength, keys) groups of the keys that can conflict, without a Python-level loop over keys.

    Raises:
        IndexError: A kind is unknown.
    """
    strengths = strengths_of(kinds)
    for strength in strengths - {NONE}:
        if len(strengths) == 1:
            yield strength, keys
        else:
            is_chosen = map(_IS_OF_STRENGTH[strength].__getitem__, kinds)
            yield strength, compress(keys, is_chosen)


class TouchedKeys:
    """The keys that a large transaction writes or locks, stored as sets for fast lookup.

    Attributes:
        by_strength: The keys accessed with each strength, strongest first.
    """

    __slots__ = ("by_strength",)

    def __init__(self) -> None:
        self.by_strength: dict[int, set[bytes]] = {strength: set() for strength in range(EXCLUSIVE, NONE, -1)}

    def add(self, keys: Sequence[bytes], kinds: Sequence[int]) -> None:
        """Add keys with their kinds. Raises IndexError for an unknown kind, in which case nothing is added."""
        for strength, chosen in by_strength(keys, kinds):
            self.by_strength[strength].update(chosen)

    def strength(self, key: bytes) -> int:
        """Return the strength of the strongest access to `key`, or NONE if it is not accessed."""
        for strength, keys in self.by_strength.items():
            if key in keys:
                return strength
        return NONE

    def excludes(self, other: TouchedKeys) -> bool:
        """Check whether the two sets have a common key with conflicting strengths."""
        return not all(
            keys.isdisjoint(other.by_strength[theirs])
            for strength, keys in self.by_strength.items()
            for theirs in CONFLICTING[strength]
        )
