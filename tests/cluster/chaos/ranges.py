"""The checks and counts of a chaos run that concern key ranges."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from journal.event import Event
from storage.ranges.range_map import RANGE_PREFIX, KeyRange
from tests.local_cluster import LocalCluster

SETTLE_SECONDS_MAX = 120.0


class Placement(NamedTuple):
    """How often a range was split, and how often a replica was built on a node that did not have the range."""

    splits_count: int
    moves_count: int

    def __str__(self) -> str:
        return f"{self.splits_count} splits, {self.moves_count} replicas moved or rebuilt"


def count_changes(events: Sequence[Event]) -> Placement:
    """Count the changes of the range map in the journal. The first replicas of the first range are not moves."""
    building: dict[bytes, set[str]] = {}
    moves_count, has_served = 0, False
    for key, value, _ in (write for event in events for write in event.writes if write[0].startswith(RANGE_PREFIX)):
        replicas = msgspec.msgpack.decode(value, type=KeyRange).replicas if value else ()  # or it has been merged
        serving = {each.node for each in replicas if each.state == "serving"}
        moves_count += len(serving & building.get(key, set())) if has_served else 0
        building[key] = {each.node for each in replicas} - serving
        has_served = has_served or not building[key]
    return Placement(max(len(building) - 1, 0), moves_count)


def verify(cluster: LocalCluster) -> list[str]:
    """Wait until every replica serves, run `boreal data verify --cluster --tables`, and return the problems found."""
    deadline, member = time.monotonic() + SETTLE_SECONDS_MAX, cluster.nodes[0].name
    while True:
        status = cluster.status(member, SETTLE_SECONDS_MAX)
        ranges = status.storage.ranges if status is not None and status.storage is not None else []
        unsettled = [each for each in ranges if {one.state for one in each.replicas} != {"serving"}]
        if ranges and not unsettled:
            break
        if time.monotonic() > deadline:
            return [f"{SETTLE_SECONDS_MAX:g} s after the faults, not all replicas serve: {unsettled}"]
        time.sleep(0.5)
    command = [sys.executable, "-m", "deploy.cli", "data", "verify", "--cluster", "--tables", "--data"]
    done = subprocess.run([*command, cluster.data(member)], capture_output=True, text=True, check=False)
    return [f"boreal data verify --cluster: {done.stdout}{done.stderr}"] if done.returncode else []
