"""Goal: `python -m loadtest.switches` measures every optimization switch.

Method: compare its tables with the list of switches. No workload is run.
"""

from __future__ import annotations

from loadtest.switches.__main__ import groups
from loadtest.switches.workloads import SHARED_NODES, WORKLOADS
from storage.optimizations import NAMES


def test_every_switch_has_a_workload() -> None:
    assert tuple(WORKLOADS) == NAMES


def test_every_switch_is_off_on_one_node() -> None:
    assert set(" ".join(SHARED_NODES).split()) <= set(NAMES)
    assert sorted(name for group in groups(NAMES) for name in group) == sorted(NAMES)
