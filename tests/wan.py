"""The delay that multi-region tests have by default. It is small, but lets messages overtake each other."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

from deploy.server.sandbox.faults import Delay, Wan
from deploy.server.sandbox.local_cluster import LocalCluster

SMALL_WAN: Wan = dict.fromkeys(itertools.combinations(range(9), 2), Delay(out_us=1000, back_us=2000, jitter_us=1000))


def make_regions(directory: Path, **options: Any) -> LocalCluster:
    """Return `LocalCluster.make` with `SMALL_WAN` between its regions."""
    cluster = LocalCluster.make(directory, **options)
    cluster.set_wan(SMALL_WAN)
    return cluster
