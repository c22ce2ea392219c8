"""What transactions do to keys, as far as it decides who may commit."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import compress

import msgspec

from journal.event import LockStrength, Write, WriteKind

NONE, SHARE, UPDATE, EXCLUSIVE = 0, 1, 2, 3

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
    LockStrength.KEY_SHARE: SHARE,
    LockStrength.EXCLUSIVE: EXCLUSIVE,
    LockStrength.NO_KEY_UPDATE: UPDATE,
    WriteKind.MOVED: NONE,
    WriteKind.PIECE: NONE,
}

STRENGTH = tuple(_STRENGTHS[kind] for kind in range(len(_STRENGTHS)))
"""Strength by the number of a WriteKind or LockStrength, which share 0 … 13 without gaps."""

CONFLICT_SUM = 4
"""Two touches of a key exclude each other if their strengths add up to this."""

_IS_OF_STRENGTH = tuple([strength == each for each in STRENGTH] for strength in (NONE, SHARE, UPDATE, EXCLUSIVE))


class Touches(msgspec.Struct, gc=False, frozen=True):
    """Keys, with a WriteKind or LockStrength for each.

    There may be millions; the garbage collector does not look at them."""

    keys: tuple[bytes, ...]
    kinds: tuple[int, ...]

    @classmethod
    def of(cls, writes: Sequence[Write]) -> Touches:
        """What these writes touch."""
        return cls(tuple([key for key, _, _ in writes]), tuple([kind for _, _, kind in writes]))


def strengths_of(kinds: Collection[int]) -> set[int]:
    """The strengths among these kinds. Raises IndexError for an unknown kind."""
    different = set(kinds)
    if different and not 0 <= min(different) <= max(different) < len(STRENGTH):
        raise IndexError(f"unknown kind of write or lock: {min(different)} … {max(different)}")
    return {STRENGTH[kind] for kind in different}


def by_strength(keys: Sequence[bytes], kinds: Sequence[int]) -> Iterable[tuple[int, Iterable[bytes]]]:
    """The keys that can be in a conflict, by strength, without a look at each in Python. Raises IndexError for an unknown kind."""
    strengths = strengths_of(kinds)
    for strength in strengths - {NONE}:
        yield (
            strength,
            keys if len(strengths) == 1 else compress(keys, map(_IS_OF_STRENGTH[strength].__getitem__, kinds)),
        )


class TouchedKeys:
    """What a large transaction touches, ready to be asked for.

    Attributes:
        share, update, exclusive: the keys touched with this strength.
    """

    __slots__ = ("exclusive", "share", "update")

    def __init__(self) -> None:
        self.share: set[bytes] = set()
        self.update: set[bytes] = set()
        self.exclusive: set[bytes] = set()

    def add(self, keys: Sequence[bytes], kinds: Sequence[int]) -> None:
        """Add touches. Raises IndexError for an unknown kind, and has added nothing."""
        for strength, chosen in by_strength(keys, kinds):
            (self.share if strength == SHARE else self.update if strength == UPDATE else self.exclusive).update(chosen)

    def strength(self, key: bytes) -> int:
        """The strongest touch of the key."""
        if key in self.exclusive:
            return EXCLUSIVE
        return UPDATE if key in self.update else SHARE if key in self.share else NONE

    def excludes(self, other: TouchedKeys) -> bool:
        """Whether the two touch a key in ways that exclude each other."""
        mine, theirs = self, other
        return not (
            mine.exclusive.isdisjoint(theirs.exclusive)
            and mine.exclusive.isdisjoint(theirs.update)
            and mine.exclusive.isdisjoint(theirs.share)
            and mine.update.isdisjoint(theirs.exclusive)
            and mine.update.isdisjoint(theirs.update)
            and mine.share.isdisjoint(theirs.exclusive)
        )
