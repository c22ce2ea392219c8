"""Tests of storage nodes against a real journal in the same process. The tests commit the range map themselves.

After each change, every replica must equal the model of `tests.storage.ranges.workload` within its bounds.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from journal.configuration import Peer
from journal.errors import CorruptData
from journal.event import Proposal, Write, WriteKind
from journal.feeds.base_transfer import BasePiece
from journal.raft.transport import RECORD_FORMAT
from journal.remote import client as client_module
from journal.remote import commits, links
from journal.remote.client import JournalClient
from journal.remote.sql_node_services import SqlNodeServices
from loadtest.target import free_port
from storage import maintenance
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS, Bounds
from storage.encoding.messages import DERIVED_KEY
from storage.encoding.versions import DamagedView
from storage.mvcc import staged_writes, trimming
from storage.ranges import storage_node, transfer
from storage.ranges.range_map import END_KEY, FIRST_KEY, RANGE_PREFIX, KeyRange, RangeReplica, StorageNodeRecord
from storage.ranges.read_requests import REPORT
from storage.ranges.storage_node import StorageLimits, StorageNode
from storage.ranges.system_view import fetch_system_keys, open_system_view, serve_system_keys
from storage.ranges.transfer import RangeLender, RangeUnavailable, fetch_range
from storage.view import StorageView
from tests.journal.remote.ports import PortCluster, with_ports
from tests.journal.remote.test_client import until
from tests.storage.mvcc import test_derived_indexes as derived
from tests.storage.ranges.workload import Transaction, Workload, crash_image, fetch_all, row_key
from tests.tiers import seeds

TABLES = Bounds(FIRST_KEY, END_KEY)
LOWER, UPPER = Bounds(FIRST_KEY, row_key(1001, 12)), Bounds(row_key(1001, 12), END_KEY)


@pytest.fixture(autouse=True)
def _timing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do everything sooner and in smaller steps, but never give up because the machine is slow."""
    for module, name, value in (
        (storage_node, "TICK_SECONDS", 0.02), (storage_node, "UNWANTED_SECONDS", 0.05),
        (storage_node, "RETRY_SECONDS", 0.01), (storage_node, "RETRY_SECONDS_MAX", 0.1),
        (storage_node, "FLUSH_SECONDS", 0.5), (storage_node, "COLLECT_SECONDS", 0.1),
        (maintenance, "COLLECT_SECONDS", 0.1), (maintenance, "HISTORY_INTERVAL_SECONDS", 0.1),
        (maintenance, "HISTORY_AFTER_US", 0), (trimming, "KEYS_PER_STEP", 20), (staged_writes, "ROWS_PER_STEP", 8),
        (links, "TICK_SECONDS", 0.05), (commits, "LEADER_SECONDS_MAX", 600), (client_module, "LEADER_SECONDS_MAX", 600),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, value)


class Storage:
    """One member, its storage nodes, the range map and a workload."""

    def __init__(self, cluster: PortCluster, path: Path, seed: int, member_keys: Bounds) -> None:
        self.cluster, self.path = cluster, path
        self.replica, endpoint = cluster.replicas[0], cluster.endpoints[0]
        self.workload = Workload(seed, value_bytes=400)
        self.limits = StorageLimits(cache_bytes=2 << 20)
        self.needed_us = 2**62
        self.view = view = StorageView(path / f"member-{seed}", bounds=member_keys, cache_bytes=1 << 20)
        self.replica.subscribe(view.apply, 0)
        serve_system_keys(endpoint, view)
        SqlNodeServices(self.replica, endpoint)
        self.lender = RangeLender(
            endpoint, self.replica.lifetime, path / "lent", lambda bounds: view if view.bounds.covers(bounds) else None
        )
        self.nodes: dict[str, StorageNode] = {}
        self._parts: dict[str, tuple[JournalClient, StorageView]] = {}
        self.map: dict[Bounds, dict[str, Any]] = {}

    async def start(self, name: str) -> StorageNode:
        client, port = await self.cluster.client(name), free_port()
        await client.endpoint.listen("127.0.0.1", port)
        view = open_system_view(self.path / f"{name}.system", await fetch_system_keys(client.call))
        record = StorageNodeRecord(name, "", "127.0.0.1", port, record_format=RECORD_FORMAT)

        async def needed_us() -> int:
            return self.needed_us

        node = StorageNode(client.endpoint, client, view, self.path / name, record, self.limits, needed_us)
        self.nodes[name], self._parts[name] = node, (client, view)
        await node.start()
        await self.until(lambda: node.range_map.nodes.get(name) == record)
        return node

    async def stop(self, name: str) -> None:
        client, view = self._parts.pop(name)
        await self.nodes.pop(name).stop()
        await client.stop()
        await client.endpoint.close()
        self.cluster.clients.remove(client)
        view.close()
        assert not client.lifetime.failed.done(), client.lifetime.failed.result()

    async def kill(self, name: str) -> None:
        crash_image(self.path / name, self.path / "image")
        await self.stop(name)
        shutil.rmtree(self.path / name)
        (self.path / "image").rename(self.path / name)

    async def until(self, condition: Callable[[], object]) -> None:
        def is_met() -> object:
            for client, _ in self._parts.values():
                if client.lifetime.failed.done():
                    raise client.lifetime.failed.result()
            return condition()

        await until(is_met)

    def _proposal(self, writes: list[Write], catalog_changes: list[int]) -> Proposal:
        txid, snapshot = self.replica.transaction_ids.next(), self.replica.frontier.commit_ts
        return Proposal(txid, snapshot, writes, catalog_changes=catalog_changes)

    async def commit(self, count: int = 1) -> None:
        for _ in range(count):
            await self._commit(self.workload.transaction(is_large=self.workload.random.random() < 0.2))

    async def _commit(self, transaction: Transaction) -> None:
        verdict = await self.replica.submit(self._proposal(*transaction))
        assert verdict.committed, verdict
        self.workload.committed(transaction, verdict.commit_ts)

    async def commit_large(self, meanwhile: Callable[[], Awaitable[object]], *, aborts: bool = False) -> None:
        """Send a large transaction, and run `meanwhile` between its fragments."""
        transaction = self.workload.transaction(is_large=True)
        writes, header = transaction.writes, self._proposal(transaction.writes[-1:], transaction.catalog_changes)
        large, half = self.replica.proposer.begin_large(header.txid, header.snapshot), len(writes) // 2
        assert await large.add(writes[:half])
        await meanwhile()
        assert await large.add(writes[half:-1])
        if aborts:
            large.abandon()
        else:
            verdict = await large.commit(header)
            assert verdict.committed, verdict
            self.workload.committed(transaction, verdict.commit_ts)

    async def place(self, changed: dict[Bounds, dict[str, Any]], joins_next: Bounds | None = None) -> None:
        """Commit ranges, each with the state of its replicas by node."""
        gone = {old.low for old in self.map if any(map(old.overlaps, changed))} - {new.low for new in changed}
        self.map = {old: nodes for old, nodes in self.map.items() if not any(map(old.overlaps, changed))} | changed
        ranges = [
            KeyRange(*bounds, tuple(map(RangeReplica, on, on.values(), strict=False)), (), bounds == joins_next)
            for bounds, on in changed.items()
        ]
        writes = [(RANGE_PREFIX + each.low, msgspec.msgpack.encode(each), int(WriteKind.UPDATE)) for each in ranges]
        writes += [(RANGE_PREFIX + low, b"", int(WriteKind.DELETE)) for low in sorted(gone)]
        assert (await self.replica.submit(self._proposal(writes, []))).committed

    async def merge(self, first: Bounds, second: Bounds, nodes: dict[str, Any], kills: Callable[[], bool]) -> None:
        """Merge two ranges on these nodes as the placer does, perhaps with kills in between."""
        whole = Bounds(first.low, second.high)
        await self.until(lambda: all(self.nodes[name]._covering(each) for name in nodes for each in (first, second)))
        await self.place({first: nodes, second: nodes}, joins_next=first)
        for name in nodes:
            await asyncio.sleep(self.workload.random.random() / 20)
            if kills():
                await self.kill(name)
                await self.start(name)
        await self.until(lambda: all(self.nodes[name]._covering(whole) for name in nodes))
        await self.place({whole: nodes})

    def has_exactly(self, name: str) -> bool:
        """Check whether a node has a current view for each of its ranges, and no other."""
        report, position = self.nodes[name].report(), self.replica.frontier.position
        found = sorted((Bounds(each.low, each.high), each.is_current, each.position) for each in report.replicas)
        wanted = sorted((bounds, True, position) for bounds, nodes in self.map.items() if name in nodes)
        return found == wanted and report.map_position == position

    async def settle(self, snapshots: int = 5) -> None:
        """Wait until the nodes match the map, and compare their views with the model at the last snapshots."""
        await self.until(lambda: all(map(self.has_exactly, self.nodes)))
        for node in self.nodes.values():
            for view in node.views:
                assert node.replica_for(view.bounds.low) is view
                self.workload.check(view, [*self.workload.states][-snapshots:])

    async def serve(self, name: str, *ranges: Bounds) -> None:
        """Start a node with these ranges, and load some rows."""
        await self.start(name)
        await self.place({bounds: {name: "serving"} for bounds in ranges})
        await self.commit(30)
        await self.settle()

    def folders(self, name: str) -> Counter[str]:
        found = Counter(path.suffix for path in (self.path / name / "ranges").iterdir())
        del found[".links"]
        return found

    def remove_events(self) -> None:
        events = self.replica.events
        events.write_behind()
        events.remove_before(events.beginnings()[-1])


def with_storage(
    path: Path, work: Callable[[Storage], Awaitable[None]], *, seed: int = 0, member_keys: Bounds = SYSTEM_KEYS
) -> None:
    async def main(cluster: PortCluster) -> None:
        await cluster.leader()
        storage = Storage(cluster, path, seed, member_keys)
        try:
            await work(storage)
        finally:
            for name in [*storage.nodes]:
                await storage.stop(name)
            await storage.lender.close()
            await cluster.stop()
            storage.view.close()

    with_ports(main, entry_bytes_max=2 << 10, event_segment_bytes=16 << 10)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(1)))
def test_replicas_equal_the_model_through_splits_merges_moves_and_kills(tmp_path: Path, seed: int) -> None:
    async def work(storage: Storage) -> None:
        chance, names = storage.workload.random, ["a", "b", "c"]
        storage.limits = storage.limits._replace(retention_us=300_000)
        for name in names:
            await storage.start(name)
        await storage.place({TABLES: {"a": "building"}})

        async def disturb() -> None:
            bounds = chance.choice(sorted(storage.map))
            nodes, name, way = storage.map[bounds], chance.choice(names), chance.random()
            following = next((each for each in storage.map if each.low == bounds.high), None)
            if (
                way < 0.2
                and following
                and (both := {each: "serving" for each in nodes if each in storage.map[following]})
            ):
                await storage.merge(bounds, following, both, lambda: chance.random() < 0.3)
            elif way < 0.35 and (middle := storage.workload.split_key(bounds)):
                await storage.place({Bounds(bounds.low, middle): nodes, Bounds(middle, bounds.high): nodes})
            elif way < 0.55:
                await storage.place({bounds: {name: "building"} | nodes})
            elif way < 0.8:
                reports = storage.nodes[name].report().replicas
                if name in nodes and any((each.low, each.high) == bounds and each.is_current for each in reports):
                    await storage.place({bounds: {name: "serving"}})
            else:
                await storage.kill(name)
                await storage.start(name)
            await asyncio.sleep(chance.choice([0, 0.01, 0.05]))

        for _ in range(20):
            await storage.commit(3)
            await storage.commit_large(disturb, aborts=chance.random() < 0.1)
            await disturb()
            for view in storage.nodes[chance.choice(names)].views:
                storage.workload.check(view, [view.snapshot, view.horizon])
        await storage.place({bounds: dict.fromkeys(nodes, "serving") for bounds, nodes in storage.map.items()})
        await storage.settle(snapshots=100)
        try:
            await storage.until(lambda: all(storage.folders(name).keys() <= {""} for name in names))
        except TimeoutError:
            pytest.fail(f"directories are left over: {[storage.folders(name) for name in names]}")

    with_storage(tmp_path, work, seed=seed)


def test_a_node_that_has_missed_a_merge_joins_its_copies_without_the_journal(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        middle = row_key(1001, 20)
        await storage.serve("a", LOWER, Bounds(UPPER.low, middle), Bounds(middle, UPPER.high))
        await storage.stop("a")
        storage.remove_events()
        assert storage.replica.events.first_position > 1
        await storage.place({TABLES: {"a": "building"}})
        await storage.commit(5)
        await storage.start("a")
        await storage.settle(snapshots=100)
        await storage.until(lambda: storage.folders("a") == {"": 1})

    with_storage(tmp_path, work)


def test_a_divided_view_is_deleted_although_its_last_range_keeps_splitting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """During a bulk load, the view would otherwise receive every new row until the disk is full."""
    monkeypatch.setattr(storage_node, "UNWANTED_SECONDS", 1e9)

    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.start("b")
        node, middle, build = storage.nodes["a"], row_key(1001, 20), StorageNode._build
        parts = Bounds(UPPER.low, middle), Bounds(middle, UPPER.high)

        async def build_only_upper(self: StorageNode, bounds: Bounds) -> None:
            await (build(self, bounds) if bounds == UPPER or self is not node else asyncio.Event().wait())

        monkeypatch.setattr(StorageNode, "_build", build_only_upper)
        await storage.place(dict.fromkeys((LOWER, UPPER), {"a": "serving"}))
        await storage.until(lambda: node._covering(UPPER) is not node._covering(LOWER))
        await storage.place(dict.fromkeys(parts, {"a": "serving"}))
        await storage.place({LOWER: {"b": "serving"}})
        await storage.until(lambda: [view.bounds for view in node.views] == [UPPER])

    with_storage(tmp_path, work)


def test_a_view_that_joins_during_a_large_transaction_gets_its_earlier_rows(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.start("b")
        node, closed = storage.nodes["a"], list[Bounds]()
        node.on_closing.append(lambda view: closed.append(view.bounds))

        async def split_and_copy() -> None:
            await storage.until(lambda: node.views[0].layers.has_uncommitted)
            await storage.place(dict.fromkeys((LOWER, UPPER), {"a": "serving", "b": "building"}))
            await storage.settle()
            await storage.until(lambda: any(view.layers.has_uncommitted for view in storage.nodes["b"].views))

        await storage.commit_large(split_and_copy)
        await storage.settle()
        assert closed == [TABLES]

    with_storage(tmp_path, work)


def test_a_range_comes_from_a_full_member_when_the_journal_no_longer_has_its_beginning(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.commit(60)
        storage.remove_events()
        await storage.serve("a", LOWER, UPPER)
        await storage.until(lambda: not [*(tmp_path / "lent").iterdir()])

    with_storage(tmp_path, work, member_keys=ALL_KEYS)


def test_a_full_member_sends_only_the_requested_keys(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.commit(60)
        await storage.start("a")
        channel, sizes = (await storage.cluster.client("b")).channel, []
        assert channel is not None
        for number, bounds in enumerate((Bounds(UPPER.low, row_key(1001, 14)), TABLES)):
            await fetch_range(channel, bounds, path := tmp_path / f"copy-{number}")
            sizes.append(sum(file.stat().st_size for file in path.glob("*.sst")))
            with closing(StorageView(path, bounds=bounds)) as view:
                assert view.bounds == (ALL_KEYS if number else bounds)
                storage.workload.check(view, [*storage.workload.states][-5:])
        assert sizes[0] < sizes[1] / 2

    with_storage(tmp_path, work, member_keys=ALL_KEYS)


def test_a_range_of_an_index_is_replayed_with_the_rows_that_it_was_derived_from(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        table, rows, *parts = derived.history(60)
        await storage.replica.submit(storage._proposal(table.writes, table.catalog_changes))
        await storage.replica.submit(storage._proposal(rows.writes, []))
        header = storage._proposal([(DERIVED_KEY, b"\1", int(WriteKind.UNCHECKED))], parts[0].catalog_changes)
        assert (await storage.replica.propose_large(header, [part.writes for part in parts])).committed
        node = await storage.start("a")
        middle = derived.EXPECTED[50][0]
        await storage.place({Bounds(middle, END_KEY): {"a": "serving"}})
        await storage.until(lambda: storage.has_exactly("a"))
        assert [derived.entries(view) for view in node.views] == [derived.EXPECTED[50:]]

    with_storage(tmp_path, work)


def test_a_view_whose_next_events_are_gone_is_kept_until_it_has_been_copied_again(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.start("b")
        await storage.place({TABLES: {"a": "serving", "b": "serving"}})
        await storage.settle()
        await storage.stop("b")
        await storage.commit(60)
        await storage.settle()
        await storage.stop("a")
        storage.remove_events()
        node = await storage.start("b")
        await storage.until(lambda: not node.report().replicas)
        await asyncio.sleep(0.2)
        assert (node.replica_for(FIRST_KEY), storage.folders("b")[""]) == (None, 1)
        await storage.start("a")
        await storage.settle()
        await storage.until(lambda: storage.folders("b") == {"": 1})

    with_storage(tmp_path, work)


@pytest.mark.parametrize("found_by", ["a read", "the next start"])
def test_a_damaged_view_is_replaced_while_the_other_ranges_go_on(tmp_path: Path, found_by: str) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", LOWER, UPPER)
        await storage.start("b")
        await storage.place({UPPER: {"a": "serving", "b": "serving"}})
        await storage.commit(40)
        await storage.settle()
        path = storage.nodes["a"].replica_for(UPPER.low).path  # type: ignore[union-attr]
        await storage.stop("a")
        await storage.stop("b")
        storage.remove_events()
        if found_by == "a read":
            _flip_bits(path)
            node = await storage.start("a")
            # The timing of flushes decides which block is damaged, so the start or background work may read it first.
            await storage.until(lambda: node.replica_for(UPPER.low) or node._damaged)
            if view := node.replica_for(UPPER.low):
                with pytest.raises(DamagedView) as damage:
                    fetch_all(view.store.dedicated_scan(*UPPER, view.horizon))
                node.report_damage(view, damage.value)
        else:
            (path / "CURRENT").unlink()
            node = await storage.start("a")
        await storage.commit(5)
        await storage.until(lambda: [view.snapshot for view in node.views] == [storage.replica.frontier.commit_ts])
        storage.workload.check(node.views[0])
        assert (node.replica_for(UPPER.low), storage.folders("a").total()) == (None, 2)  # it may be the only copy
        await storage.start("b")
        await storage.settle()
        await storage.until(lambda: storage.folders("a") == {"": 2})

    with_storage(tmp_path, work)


def _flip_bits(path: Path) -> None:
    """Damage a block of rows in the largest file of a view."""
    largest = max(path.glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(largest.read_bytes())
    data[len(data) * 3 // 4] ^= 0xFF
    largest.unlink()  # it may be a hard link
    largest.write_bytes(data)


@pytest.mark.parametrize("events_count", [5, 60])
def test_a_view_of_another_history_is_never_read_and_never_deleted(tmp_path: Path, events_count: int) -> None:
    async def before(storage: Storage) -> None:
        await storage.serve("a", TABLES)

    async def after(storage: Storage) -> None:
        await storage.commit(events_count)
        await storage.place({TABLES: {"a": "serving"}})
        node = await storage.start("a")
        readable: set[Path] = set()
        node.on_progress.append(lambda: readable.update(view.path for view in node.views))
        await storage.settle()
        assert readable == {node.views[0].path}
        assert storage.folders("a") == {"": 1, ".foreign": 1}

    with_storage(tmp_path, before, seed=1)
    with_storage(tmp_path, after, seed=2)


def test_a_view_is_deleted_only_when_another_node_serves_its_range(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", TABLES)
        await storage.place({TABLES: {"b": "building"}})
        await asyncio.sleep(0.3)
        assert len(storage.nodes["a"].views) == 1
        await storage.place({TABLES: {"b": "serving"}})
        await asyncio.sleep(0.3)
        assert len(storage.nodes["a"].views) == 1  # the map is wrong
        await storage.start("b")
        await storage.until(lambda: not storage.folders("a"))

    with_storage(tmp_path, work)


def test_a_full_disk_fails_only_the_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(storage: Storage) -> None:
        await storage.serve("a", LOWER)
        await storage.serve("b", UPPER)
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", partial(_fail_for_new_copies, os.pwrite))
            await storage.place({UPPER: {"a": "building", "b": "serving"}})
            await storage.until(lambda: "No space left" in caplog.text)
        with monkeypatch.context() as patch:
            patch.setattr(shutil, "disk_usage", lambda _: (1 << 30, 1 << 30, 0))
            await storage.until(lambda: "too little for a copy" in caplog.text)
            await storage.commit(5)
            node = storage.nodes["a"]
            await storage.until(lambda: [view.snapshot for view in node.views] == [storage.replica.frontier.commit_ts])
            assert storage.folders("a") == {"": 1}
        await storage.settle()

    with_storage(tmp_path, work)


def _fail_for_new_copies(write: Callable[..., int], descriptor: int, *arguments: Any) -> int:
    if ".new/" in os.readlink(f"/proc/self/fd/{descriptor}"):
        raise OSError(28, os.strerror(28))
    return write(descriptor, *arguments)


def test_reports_holds_and_many_ranges(tmp_path: Path) -> None:
    async def work(storage: Storage) -> None:
        storage.limits, storage.needed_us = storage.limits._replace(range_bytes_max=3000, retention_us=1), 0
        await storage.serve("a", TABLES)
        node = storage.nodes["a"]
        record, (view,) = node.range_map.nodes["a"], node.views
        channel = await storage.cluster.endpoints[0].connect(Peer("a", record.host, record.port))
        position = storage.replica.frontier.position
        await storage.until(
            lambda: (each := node.report().replicas[0]).middle_key and each.durable_position == position
        )
        (report,) = (await channel.call(REPORT, 0)).replicas
        assert FIRST_KEY < report.middle_key < END_KEY
        assert (report.size_bytes > 3000, view.horizon) == (True, 0)  # a replication slot keeps everything

        held = sorted(storage.workload.states)[15]
        node.hold_snapshot("gateway", held)
        storage.needed_us = 2**62
        await storage.until(lambda: view.horizon)
        assert view.horizon <= held
        storage.workload.check(view)
        node.hold_snapshot("gateway", None)
        await storage.until(lambda: view.horizon > held)

        edges = [FIRST_KEY, *(row_key(table, row) for table in range(1000, 1007) for row in range(1, 22, 3)), END_KEY]
        await storage.place({Bounds(*pair): {"a": "serving"} for pair in zip(edges, edges[1:], strict=False)})
        await storage.commit(20)
        await storage.settle(snapshots=1)
        assert len(node.views) == 50

    with_storage(tmp_path, work)


def test_a_fetch_rejects_bad_files_and_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(storage: Storage) -> None:
        channel = (await storage.cluster.client()).channel
        assert channel is not None
        with pytest.raises(RangeUnavailable, match="has no copy"):
            await fetch_range(channel, TABLES, tmp_path / "copy")
        for piece, message in (
            (BasePiece("../escaped", b"x", bytes(32)), "invalid file name"),
            (BasePiece("CURRENT", b"x", bytes(32)), "checksum mismatch"),
            (BasePiece("CURRENT", b"x"), "incomplete"),
        ):
            monkeypatch.setattr(transfer, "read_base", lambda *_, piece=piece: (each for each in [piece]))
            with pytest.raises(CorruptData, match=message):
                await fetch_range(channel, SYSTEM_KEYS, tmp_path / "copy")
        await until(lambda: not [*(tmp_path / "lent").iterdir()])
        assert sorted(path.name for path in tmp_path.iterdir()) == ["lent", "member-0"]

    with_storage(tmp_path, work)
