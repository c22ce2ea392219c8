"""The delay that multi-region tests have by default. It is small, but lets messages overtake each other."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

from deploy.server.sandbox.faults import Delay, Wan
from tests.local_cluster import LocalCluster

SMALL_WAN: Wan = dict.fromkeys(itertools.combinations(range(9), 2), Delay(out_us=1000, back_us=2000, jitter_us=1000))
DISTANT_WAN: Wan = dict.fromkeys(SMALL_WAN, Delay(out_us=30_000, back_us=50_000, jitter_us=2000))
"""A round trip of 80 ms, as between the coasts of a continent."""


def make_regions(directory: Path, wan: Wan = SMALL_WAN, **options: Any) -> LocalCluster:
    """Return `LocalCluster.make` with these delays between its regions."""
    cluster = LocalCluster.make(directory, **options)
    cluster.set_wan(wan)
    return cluster
