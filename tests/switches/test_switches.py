"""Goal: `python -m tests.switches` measures every optimization switch.

Method: compare its tables with the list of switches. No workload is run.
"""

from __future__ import annotations

from storage.optimizations import NAMES
from tests.switches.__main__ import groups
from tests.switches.workloads import SHARED_NODES, WORKLOADS


def test_every_switch_has_a_workload() -> None:
    assert tuple(WORKLOADS) == NAMES


def test_every_switch_is_off_on_one_node() -> None:
    assert set(" ".join(SHARED_NODES).split()) <= set(NAMES)
    assert sorted(name for group in groups(NAMES) for name in group) == sorted(NAMES)
