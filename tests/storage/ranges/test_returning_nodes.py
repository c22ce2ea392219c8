"""Storage nodes that come back with copies which the range map does not know of, or in the wrong place.

Method: real storage nodes and a real placer run in this process. The journal's first events are removed, so a range
whose last copy is deleted cannot be rebuilt.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from journal.errors import NodeFatal
from journal.event import Proposal, WriteKind
from journal.remote.client import JournalClient
from storage.encoding.bounds import ALL_KEYS
from storage.ranges import placer
from storage.ranges.placement import PlacementLimits
from storage.ranges.range_map import NODE_PREFIX, RangeMap, StorageNodeRecord
from storage.ranges.replica_builder import obtain_files
from storage.view import StorageView
from tests.journal.remote.ports import PortCluster, with_ports
from tests.journal.remote.test_client import until
from tests.storage.ranges.test_storage_node import (
    LOWER,
    TABLES,
    UPPER,
    Storage,
    _timing,  # noqa: F401 - a fixture
    with_storage,
)
from tests.storage.test_view import event


@pytest.fixture(autouse=True)
def _fast_placer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(placer, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(placer, "BUSY_POLL_SECONDS", 0.02)


@asynccontextmanager
async def placing(storage: Storage, replicas_count: int, range_bytes_max: int = 1 << 30) -> AsyncIterator[None]:
    replica, limits = storage.replica, PlacementLimits(range_bytes_max, replicas_count, replica_lost_seconds=0.5)
    endpoint, ids = storage.cluster.endpoints[0], replica.transaction_ids
    task = asyncio.ensure_future(
        placer.Placer(endpoint, storage.view, replica.propose, ids.next, lambda: True, limits).run()
    )
    try:
        yield
    finally:
        assert task.cancel(), task.result()


def holders(storage: Storage) -> set[tuple[str, str]]:
    ranges = RangeMap.read(storage.view.store, storage.view.snapshot).ranges
    return {(replica.node, replica.state) for each in ranges for replica in each.replicas}


async def check_served(storage: Storage, *names: str) -> None:
    """Wait until exactly these nodes serve the ranges, and compare their views with the model."""
    await storage.until(lambda: holders(storage) == {(name, "serving") for name in names})
    await storage.commit(1)
    newest = max(storage.workload.states)
    for view in [view for name in names for view in storage.nodes[name].views]:
        await storage.until(lambda view=view: view.is_closed or view.snapshot >= newest)  # type: ignore[misc]
        if not view.is_closed:
            storage.workload.check(view, [newest])


def test_the_first_map_divides_the_tables_of_a_large_member(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.commit(150)
        database = storage.view.written_database()
        database.set_options({"target_file_size_base": "1", "target_file_size_multiplier": "1"})
        storage.view.flush()
        await storage.view.files.compact()
        storage.remove_events()
        await storage.start("a")
        async with placing(storage, 1, range_bytes_max=8 << 10):  # the node's own limit is too high for any split
            await storage.until(
                lambda: (ranges := storage.nodes["a"].range_map.ranges) and all(it.is_served for it in ranges)
            )
            await check_served(storage, "a")
            assert len(storage.nodes["a"].range_map.ranges) > 1

    with_storage(tmp_path, work, member_keys=ALL_KEYS)


def test_a_node_that_was_given_up_keeps_the_last_copy_and_serves_it_again(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.start("b")
        await storage.place({TABLES: {"a": "serving", "b": "serving"}})
        await storage.commit(30)
        await storage.settle()
        storage.remove_events()
        await storage.stop("a")
        await storage.place({LOWER: {"b": "serving"}, UPPER: {"b": "serving"}})
        await storage.stop("b")  # forever, but the map does not know yet
        await storage.start("a")
        await asyncio.sleep(0.5)
        assert storage.folders("a") == {"": 1}
        await storage.start("c")  # it is emptier, but has nothing to copy from
        async with placing(storage, 2):
            await check_served(storage, "a", "c")

    with_storage(tmp_path, work)


def test_nodes_with_each_other_s_directories_recover(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", LOWER)
        await storage.serve("b", UPPER)
        storage.remove_events()
        for name in "ab":
            await storage.stop(name)
        for old, new in ("ax", "ba", "xb"):
            (tmp_path / old).rename(tmp_path / new)
        for name in "ab":
            await storage.start(name)
        await asyncio.sleep(0.5)
        assert storage.folders("a") == storage.folders("b") == {"": 1}
        async with placing(storage, 2):
            await storage.until(lambda: all(len(node.views) == 2 for node in storage.nodes.values()))
            await check_served(storage, "a", "b")

    with_storage(tmp_path, work)


def test_a_view_that_was_set_aside_by_the_wrong_cluster_returns_with_the_right_one(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.commit(30)
        await storage.settle()
        storage.remove_events()
        path = storage.nodes["a"].views[0].path
        await storage.stop("a")
        path.rename(path.with_suffix(".foreign"))
        node = await storage.start("a")
        assert node.report().replicas
        await storage.settle()

    with_storage(tmp_path, work)


def test_a_view_promises_nothing_before_its_history_is_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The map's durable position never decreases, so one from another history would stay."""

    async def never(client: JournalClient, position: int) -> None:
        await asyncio.Event().wait()

    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.stop("a")
        monkeypatch.setattr(JournalClient, "commit_ts", never)
        node = await storage.start("a")
        assert [each.durable_position for each in node.report().replicas] == [0]

    with_storage(tmp_path, work)


def test_a_second_node_of_the_same_name_stops(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        first, parts, position = storage.nodes["a"], storage._parts["a"], storage.replica.frontier.position
        storage.path = tmp_path / "elsewhere"
        with pytest.raises(NodeFatal, match="another storage node named a is running"):
            await storage.start("a")
        with pytest.raises(AssertionError):
            await storage.stop("a")
        storage.nodes["a"], storage._parts["a"] = first, parts
        assert storage.replica.frontier.position == position

    with_storage(tmp_path, work)


def test_a_node_that_answers_but_has_no_feed_is_replaced(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.start("b")
        await storage.place({TABLES: {"a": "serving", "b": "serving"}})
        await storage.settle()
        await storage.start("c")
        storage.cluster.cut(storage._parts["a"][0], 0)
        async with placing(storage, 2):
            await check_served(storage, "b", "c")

    with_storage(tmp_path, work)


def test_a_range_is_replayed_if_any_member_has_the_whole_journal(tmp_path: Path) -> None:
    async def work(cluster: PortCluster) -> None:
        await cluster.leader()
        client = await cluster.client()
        for txid in range(1, 40):
            writes = [(TABLES.low + bytes([0, 0, txid]), os.urandom(1000), int(WriteKind.INSERT))]
            assert (await client.submit(Proposal(txid, client.status.commit_ts, writes))).committed
        events = cluster.replicas[cluster.member_of(client)].events
        events.write_behind()
        events.remove_before(events.beginnings()[-1])
        await until(lambda: client.status.first_position > 1)
        assert await obtain_files(client, None, RangeMap(), TABLES, tmp_path / "copy", 0) == "the journal"

    with_ports(work, members=3, event_segment_bytes=16 << 10)


def test_the_map_has_every_node_when_names_are_prefixes_of_others(tmp_path: Path) -> None:
    view, records = StorageView(tmp_path / "view"), dict[str, StorageNodeRecord]()
    for position in range(1, 400):
        name = f"s{position * 7 % 190}"
        record = records[name] = StorageNodeRecord(name, "", "", position)
        write = NODE_PREFIX + name.encode(), msgspec.msgpack.encode(record), int(WriteKind.UPDATE)
        view.apply([event(position, [write])])
        assert RangeMap.read(view.store, view.snapshot).nodes == records
    view.close()
