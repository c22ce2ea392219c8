"""The cluster configuration for a seed: the number and kinds of members, their settings and their clock quality.

These choices are made once and hold for the whole run. The nemesis and the clients decide what happens during the run.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random


@dataclass(frozen=True)
class Shape:
    """One cluster configuration.

    Attributes:
        voters: The number of founding members, all of which vote.
        spares: The number of nodes that are not yet members. The operator may add them.
        witness: The name of the founding member that has only the journal role, or "".
        preferred: The name of the preferred leader, or "".
        has_regions: Whether the members are in three regions, so that they hold read leases.
        good_clocks: If True, the hosts' clocks stay accurate to milliseconds and report an error bound. If False, they
            have skew, drift and jumps, and no known bound.
    """

    voters: int = 3
    spares: int = 0
    witness: str = ""
    preferred: str = ""
    has_regions: bool = False
    good_clocks: bool = False

    def __str__(self) -> str:
        parts = [f"{self.voters} voters", f"{'good' if self.good_clocks else 'wrong'} clocks"]
        parts += [f"witness {self.witness}"] if self.witness else []
        parts += ["a spare"] if self.spares else []
        parts += [f"{self.preferred} preferred"] if self.preferred else []
        parts += ["three regions"] if self.has_regions else []
        return ", ".join(parts)


def draw(seed: int, voters: int = 0) -> Shape:
    """Return the cluster configuration for `seed`. If `voters` is 0, the seed also picks the voter count."""
    chance = Random(f"{seed}/shape")
    voters = voters or (5 if chance.random() < 0.2 else 3)
    names = [f"n{number + 1}" for number in range(voters)]
    good_clocks = chance.random() < 0.4
    witness = names[-1] if chance.random() < 0.25 else ""
    has_regions = chance.random() < 0.4 if voters == 3 else seed % 2 == 0
    return Shape(
        voters=voters,
        spares=int(chance.random() < 0.2),
        witness=witness,
        preferred=chance.choice(names[:2]) if chance.random() < 0.25 else "",
        has_regions=has_regions,
        good_clocks=good_clocks,
    )
