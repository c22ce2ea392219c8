"""The known version order of one key, shared by the list and register checks.

`KeyVersions` is the input of the recency checks: versions numbered 0 (no row), 1, 2, …, with their writers and readers.
`lost_updates` needs no order. It looks for two committed transactions that read the same version and both replaced it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable
from typing import NamedTuple

from tests.checker.history import Key
from tests.checker.report import AnomalyKind, Findings

_NAMES_SHOWN = 5


class KeyVersions(NamedTuple):
    """A key whose versions are totally ordered.

    Attributes:
        key: The key.
        reads: (transaction, number of the version it read), for transactions that count as committed.
        writes: (transaction, number of the version it wrote), for transactions that count as committed.
        unseen: The first version number used for committed writes that no transaction read.
    """

    key: Key
    reads: list[tuple[int, int]]
    writes: list[tuple[int, int]]
    unseen: int


def lost_updates(key: Key, saw: Iterable[tuple[int, Hashable]], wrote: Iterable[int], findings: Findings) -> None:
    """Report lost updates (P4): two transactions that read the same version and both replaced it.

    The second writer overwrote data that it had not seen. `saw` and `wrote` must contain only transactions that count
    as committed.

    Args:
        key: The key.
        saw: (transaction, the version that it read before writing) pairs.
        wrote: The transactions that wrote the key.
        findings: The collector that receives the anomalies.
    """
    writers = set(wrote)
    replaced: dict[Hashable, list[int]] = defaultdict(list)
    for index, version in saw:
        if index in writers:
            replaced[version].append(index)
    for version, indices in replaced.items():
        if len(indices) > 1:
            names = " and ".join(f"T{index}" for index in indices[:_NAMES_SHOWN])
            more = f" and {len(indices) - _NAMES_SHOWN} more" if len(indices) > _NAMES_SHOWN else ""
            shown = "nothing" if version is None else version
            what = f"{names}{more} read the same version of {key} ({shown}), changed it, and committed"
            findings.add(AnomalyKind.LOST_UPDATE, what, indices, [key])
