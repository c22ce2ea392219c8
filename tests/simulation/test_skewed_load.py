"""A skewed load in the simulation of a cluster with four storage nodes and two replicas of each range.

Goal: if 90 % of the reads go to 1 % of the keys, the busiest node's share of the requests falls within two minutes to
what allows 70 % of the rate of an even load. The ranges then hardly change, and are merged when the load has ended.

Method: the test counts the requests that arrive at each node. The placer's intervals are those of production. Its
threshold is lower, because the simulation sends about a hundred requests a second. The usual clients and checks run
too.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from storage.ranges import load, placer
from storage.ranges.range_map import RangeMap
from storage.ranges.storage_node import StorageNode
from tests.simulation import run, scale_out
from tests.simulation.scale_out import ScaleOut
from tests.simulation.sql import SqlClient

ROWS = 5000
PERIOD_SECONDS = 15
COOLDOWN_SECONDS = 20.0


async def _scenario(nodes: ScaleOut, client: SqlClient) -> None:
    cluster, chance, requests = nodes.cluster, Random(nodes.cluster.seed), Counter[str]()
    nodes.storage_nodes[-1].absent = False
    nodes.storage_nodes[-1].start_unless_up()
    connection = await client.connected()
    await connection.query("CREATE TABLE item (id int PRIMARY KEY, amount int)")
    for first in range(0, ROWS, 500):
        await connection.query(f"INSERT INTO item SELECT n, n FROM generate_series({first}, {first + 499}) n")
    note_read, shares, changes = StorageNode.note_read, [], []

    def counted(storage: StorageNode, *arguments: Any) -> None:
        requests[storage._record.name] += 1
        note_read(storage, *arguments)

    with patch.object(StorageNode, "note_read", counted):
        for seconds in (3, 12, *[PERIOD_SECONDS] * 9):
            requests.clear()
            end = cluster.loop.time() + seconds
            while cluster.loop.time() < end:
                key = (
                    chance.randrange(3500, 3500 + ROWS // 100) if chance.random() < 0.9 else chance.randrange(ROWS - 1)
                )
                rows = await connection.query(f"SELECT sum(amount) FROM item WHERE id BETWEEN {key} AND {key + 1}")
                assert rows == [[str(2 * key + 1)]]
                await asyncio.sleep(0.007)
            shares.append(max(requests.values()) / requests.total())
            changes.append([cluster.counts[what] for what in ("splits", "moves", "merges")])
            print(f"{requests.total() / seconds:.0f} requests/s, busiest {shares[-1]:.1%}, changes {changes[-1]}")
    assert shares[0] > 0.4
    assert max(shares[-3:]) < 1 / 4 / 0.7
    assert sum(changes[-1]) - sum(changes[-3]) <= 4  # rates of a few requests a second are noisy
    count = len(nodes.range_map.ranges)
    await asyncio.sleep(PERIOD_SECONDS)  # The measured load lags, and may still cause a split.
    assert cluster.counts["merges"] == changes[-1][2]
    on_map, merged, split_again = nodes.on_map, set[bytes](), set[bytes]()

    def watched(before: RangeMap, after: RangeMap) -> None:
        on_map(before, after)
        old, new = ({each.low for each in one.ranges} for one in (before, after))
        split_again.update(merged & {before.find(low).low for low in new - old})
        merged.update(after.find(low).low for low in old - new)

    nodes.on_map = watched
    for _ in range(9):  # The other clients keep a few ranges warm, which may be split.
        await asyncio.sleep(PERIOD_SECONDS)
        print(f"{len(nodes.range_map.ranges)} ranges, {cluster.counts['splits']} splits", flush=True)
        if len(nodes.range_map.ranges) <= count // 3:
            break
    assert len(nodes.range_map.ranges) <= count // 3
    assert merged
    assert not split_again


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", [1])
def test_a_skewed_load_is_spread_within_two_minutes(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    initialize = ScaleOut.__init__

    def with_settings(nodes: ScaleOut, *arguments: Any) -> None:
        initialize(nodes, *arguments)
        nodes._settings.update(
            range_bytes_max=1 << 30, range_replicas=2, range_load_max=10, range_cooldown_seconds=COOLDOWN_SECONDS
        )
        for node in nodes.cluster.clients:
            assert isinstance(node, scale_out.JournalClientNode)
            node.region = scale_out.REGION

    monkeypatch.setattr(ScaleOut, "__init__", with_settings)
    monkeypatch.setattr(run, "GEOGRAPHIES", run.GEOGRAPHIES[:1])  # type: ignore[attr-defined]
    monkeypatch.setitem(scale_out.LIMITS, "storage.ranges.storage_node.FLUSH_SECONDS", (30.0,))  # nothing is compacted
    for module, name in ((load, "WINDOW_SECONDS"), (load, "SAMPLES_MIN"), (placer, "POLL_SECONDS")):
        monkeypatch.setitem(scale_out.LIMITS, f"{module.__name__}.{name}", (getattr(module, name),))
    result = run.run_seed(seed, replace(run.SCALE_OUT, seconds=300, clients=1, pause_seconds=4, scenario=_scenario))
    assert not result.problems
