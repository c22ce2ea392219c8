"""What reads through a gateway's view cost, whom they ask, and how they fail."""

from __future__ import annotations

import asyncio
import os
import pickle
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from journal.event import Write, WriteKind
from storage import waiting
from storage.encoding import keys
from storage.encoding.rows import encode_row
from storage.encoding.versions import DamagedView
from storage.mvcc.logical_sizes import finish
from storage.pushdown import Pushdown
from storage.ranges import gateway_view, key_filters, read_server, remote_scans, remote_store, router
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.ranges.read_requests import GET, SCAN, VERSIONS
from storage.store import NEWEST, Scan
from tests.storage.ranges.reading import Cluster, until, with_cluster

LOW = keys.prefix(1000, 0)
HIGH = keys.successor(LOW)


def key(number: int) -> bytes:
    return LOW + number.to_bytes(4)


def rows(count: int, kind: WriteKind = WriteKind.INSERT, text: str = "row") -> list[Write]:
    return [(key(number), encode_row([number, text]), int(kind)) for number in range(count)]


def load(cluster: Cluster, count: int) -> None:
    """Insert rows with a large event, of which the gateway sees no values."""
    cluster.commit(rows(count), more=True)
    cluster.commit([], part=1)


def drain(scan: Scan) -> list[tuple[bytes, bytes]]:
    found = []
    while not scan.done:
        found += scan.fetch(256)
    return found


async def get(cluster: Cluster, number: int, snapshot: int = NEWEST) -> bytes | None:
    return await waiting.call(cluster.store.get, key(number), snapshot)


async def connect_all(cluster: Cluster) -> None:
    links = cluster.store.router.links.values()
    for link in links:
        cluster.store.router.connect(link)
    await until(lambda: all(link.channel for link in links))


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a slow machine from causing second requests or shorter replies."""
    monkeypatch.setattr(router, "PATIENCE_SECONDS", 60)
    monkeypatch.setattr(router, "LONG_PATIENCE_SECONDS", 60)
    monkeypatch.setattr(read_server, "SLICE_SECONDS", 60)


@pytest.mark.usefixtures("patient")
def test_a_prefetch_leaves_out_long_rows(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        written = rows(40, text="x" * read_server.REPLY_BYTES)
        cluster.commit(written, more=True)
        cluster.commit([], part=1)
        store, pairs = cluster.store, [write[:2] for write in written]
        await waiting.call(store.prefetch, [key(number) for number in range(40)], NEWEST)
        assert cluster.asked(GET.name) == [1 + remote_store.PREFETCH_REPEATS_MAX]
        for reverse, expected in ((False, pairs[:2]), (True, pairs[1::-1])):
            ranges = [(key(0), key(2)), (key(2), key(3))]
            assert await waiting.call(partial(store.prefetch_scans, ranges, NEWEST, reverse=reverse)) == []
            assert await waiting.call(drain, store.scan(*ranges[0], NEWEST, reverse=reverse)) == expected

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_ascending_new_keys_are_checked_without_requests(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        early, insert = cluster.view.snapshot, int(WriteKind.INSERT)
        cluster.commit([(key(800), b"deleted", insert)])
        inserted = cluster.view.snapshot
        cluster.commit([(key(800), b"", int(WriteKind.DELETE)), (key(900), b"bound", insert)], more=True)
        cluster.commit([], part=1)
        for number in range(500):
            assert await get(cluster, number) is None
            await until(lambda: not cluster.store.router._open)
            cluster.commit([(key(number), b"new", insert)])
        assert cluster.asked(GET.name) + cluster.asked(SCAN.name) == [remote_store.ASCENDING_KEYS, 1]

        cluster.commit([(key(600), b"first", insert)])
        first = cluster.view.snapshot
        cluster.commit([(key(600), b"second", int(WriteKind.UPDATE))])
        assert [await get(cluster, 600, at) for at in (early, first, NEWEST)] == [None, b"first", b"second"]
        assert [await get(cluster, 800, inserted), await get(cluster, 900)] == [b"deleted", b"bound"]
        cluster.commit([(key(700), b"large", insert)], more=True)
        cluster.commit([], part=1)
        assert await get(cluster, 700) == b"large"

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_unordered_new_keys_are_checked_without_requests(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([key(3000)])
        insert = int(WriteKind.INSERT)
        cluster.commit([(key(6001), b"deleted", insert)])
        inserted = cluster.view.snapshot
        cluster.commit([*rows(5000)[::2], (key(6001), b"", int(WriteKind.DELETE))], more=True)
        cluster.commit([], part=1)
        for number in range(4999, 0, -10):
            assert await get(cluster, number) is None
            await until(lambda: not cluster.store.router._open)
        assert cluster.asked(GET.name)[0] <= 4 * key_filters.MISSES_PER_PAGE
        assert all(await waiting.call(cluster.store.get_each, [*map(key, range(0, 5000, 2))], NEWEST))
        assert await get(cluster, 6001, inserted) == b"deleted"
        cluster.commit([(key(1), b"small", insert)])
        assert await get(cluster, 1) == b"small"
        cluster.commit([(key(3), b"large", insert)], more=True)
        cluster.commit([], part=1)
        assert [await get(cluster, 1), await get(cluster, 3)] == [b"small", b"large"]

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_the_new_keys_of_a_row_are_prefetched_without_requests(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        load(cluster, 1)
        for number in range(1, 100):
            entry = keys.prefix(1000, 1) + bytes([number * 37 % 101])
            await waiting.call(cluster.store.prefetch, [key(number), entry], NEWEST)
            await until(lambda: not cluster.store.router._open)
        assert cluster.asked(GET.name)[0] <= key_filters.MISSES_PER_PAGE

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_a_key_filter_that_keeps_expiring_is_rarely_read(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        load(cluster, 3000)
        for number in range(9000, 8600, -1):
            assert await get(cluster, number) is None
            await until(lambda: not cluster.store.router._open)
            if number % 20 == 0:
                cluster.commit(rows(1, WriteKind.UPDATE), more=True)
                cluster.commit([], part=1)
        assert 0 < cluster.asked(SCAN.name)[0] <= 6

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_the_feed_keeps_the_cache_right_and_answers_changed(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        load(cluster, 3)
        store, loaded = cluster.store, cluster.view.snapshot
        old = await get(cluster, 0)
        assert await get(cluster, 7) is None
        cluster.commit([(key(1), b"new", int(WriteKind.UPDATE))])
        assert [store.get(key(number), NEWEST) for number in (0, 7, 1)] == [old, None, b"new"]
        assert store.changed([key(0), key(1)], loaded, NEWEST)
        assert not store.changed([key(0), key(2)], loaded, 2**63 - 1)
        assert cluster.asked(GET.name) + cluster.asked(VERSIONS.name) == [2, 0]

        held: list[Any] = []
        cluster.deliver = held.append
        late = asyncio.ensure_future(get(cluster, 2))
        await until(lambda: held)
        snapshot = cluster.view.snapshot
        cluster.commit([(key(2), b"", int(WriteKind.DELETE))])
        held.pop()()
        assert await late == store.get(key(2), snapshot) == encode_row([2, "row"])
        assert store.get(key(2), NEWEST) is None

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_reads_are_spread_over_the_own_region(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.place([])
        await connect_all(cluster)
        for number in reversed(range(10)):
            await get(cluster, number)
        assert cluster.asked(GET.name) == [5, 0, 5]

    with_cluster(tmp_path, test, ["north", "south", "north"])


def test_frozen_and_lagging_replicas_are_passed_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(router, "SLOW_SECONDS", 60)

    async def test(cluster: Cluster) -> None:
        frozen, lagging, far = cluster.nodes
        cluster.place([])
        await connect_all(cluster)
        frozen.is_frozen = True
        load(cluster, 20)
        for number in range(10):
            assert await get(cluster, number)
        assert cluster.asked(GET.name)[0] <= 1 or cluster.store.router.links["s2"].slow_until
        lagging.is_following = False
        cluster.commit([])
        assert await get(cluster, 10)
        assert cluster.asked(GET.name)[2] >= 1
        far.is_frozen = True
        waits = asyncio.ensure_future(get(cluster, 11))
        await until(lambda: lagging.asked[GET.name])
        lagging.catch_up()
        assert await waits

    with_cluster(tmp_path, test, ["north", "north", "south"])


def test_an_overloaded_range_does_not_get_each_request_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(router, "SLOW_SECONDS", 60)
    monkeypatch.setattr(router, "SLOW_PATIENCE_FACTOR", 1000)

    async def test(cluster: Cluster) -> None:
        cluster.place([])
        await connect_all(cluster)
        routing, held = cluster.store.router, list[Any]()
        cluster.deliver = held.append
        reads = [asyncio.ensure_future(get(cluster, number)) for number in range(2)]
        await until(lambda: all(link.slow_until for link in routing.links.values()))
        repeats = routing.repeats_count
        reads += [asyncio.ensure_future(get(cluster, number)) for number in range(2, 20)]
        await asyncio.sleep(4 * router.PATIENCE_SECONDS)
        assert routing.repeats_count == repeats
        cluster.deliver = lambda send: send()
        for send in held:
            send()
        await asyncio.gather(*reads)

    with_cluster(tmp_path, test, ["north", "north"])


def test_a_read_that_fails_says_what_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_server, "WAIT_SECONDS", 0.01)

    async def test(cluster: Cluster) -> None:
        with pytest.raises(waiting.ReadFailed, match="no storage node has joined"):
            await get(cluster, 0)
        early = asyncio.ensure_future(get(cluster, 0))
        await asyncio.sleep(0)
        cluster.place([])
        assert await early is None
        await connect_all(cluster)
        dead, lagging, damaged = cluster.nodes
        await dead.endpoint.close()
        lagging.is_following = False

        def fail(*_: object) -> None:
            raise DamagedView("Corruption")

        monkeypatch.setattr(
            damaged.views[0],
            "store",
            type(
                "Damaged", (), {"get": fail, "remote_horizon": 0, "release": lambda _: None, "applied": lambda *_: None}
            )(),
        )
        cluster.commit([])
        with pytest.raises(waiting.ReadFailed) as failure:
            await get(cluster, 1)
        assert failure.value.sqlstate == "57P03"
        for part in (
            cluster.view.store.router.range_map.ranges[0].name,
            "s1 is unreachable",
            "s2 has not received",
            "s3 does not have",
        ):
            assert part in str(failure.value)

    with_cluster(tmp_path, test, ["north"] * 3, timeout_seconds=1)


def test_a_snapshot_is_too_old_only_if_all_replicas_say_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_view, "POLL_SECONDS", 0.01)

    async def test(cluster: Cluster) -> None:
        cluster.place([])
        load(cluster, 3)
        old = cluster.view.snapshot
        cluster.commit(rows(3, WriteKind.UPDATE, "new"))
        cluster.nodes[0].views[0].collect(NEWEST)
        assert [await get(cluster, number, old) for number in (0, 1)] == [value for _, value, _ in rows(2)]
        cluster.nodes[1].views[0].collect(NEWEST)
        with pytest.raises(waiting.ReadFailed, match="snapshot too old") as failure:
            await get(cluster, 2, old)
        assert failure.value.sqlstate == "72000"

        await cluster.remote.start(lambda: old)
        await until(lambda: cluster.view.horizon == cluster.view.snapshot)
        holds = cluster.nodes[0].holds
        await until(lambda: [*holds.values()] == [old])
        cluster.store.router.close()
        await until(lambda: None in holds.values())

    with_cluster(tmp_path, test, ["north", "north"])


def test_writers_are_paced_by_the_fullest_disk_and_refused_by_the_emptiest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_view, "POLL_SECONDS", 0.01)

    async def test(cluster: Cluster) -> None:
        room, (first, second) = cluster.remote.disk_room, cluster.nodes
        cluster.place([])
        await cluster.remote.start(lambda: cluster.view.snapshot)
        assert room.delay_seconds(1 << 20) == 0
        first.room_bytes, second.room_bytes = 0, 1 << 39
        await until(lambda: room.transaction_bytes_max == 1 << 39)
        assert room.delay_seconds(1 << 20) == 0
        first.room_bytes, second.room_bytes = 20 << 20, 50 << 20
        await until(lambda: room.transaction_bytes_max == 50 << 20 and room.delay_seconds(1 << 20) >= 1)
        assert room.delay_seconds(1 << 20) > 1, "the delays of concurrent writers add up"

    with_cluster(tmp_path, test, ["north", "north"])


def test_a_new_gateway_paces_its_writers_before_its_next_poll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_view, "POLL_SECONDS", 3600)

    async def test(cluster: Cluster) -> None:
        room, (first, second) = cluster.remote.disk_room, cluster.nodes
        first.room_bytes, second.room_bytes = 20 << 20, 50 << 20
        cluster.place([])
        await cluster.remote.start(lambda: cluster.view.snapshot)
        await until(lambda: room.transaction_bytes_max == 50 << 20)
        assert room.delay_seconds(1 << 20) >= 1

    with_cluster(tmp_path, test, ["north", "north"])


def test_a_silent_node_does_not_keep_a_new_gateway_from_pacing(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        room, (first, second) = cluster.remote.disk_room, cluster.nodes
        first.room_bytes, second.is_frozen = 20 << 20, True
        cluster.place([])
        while room.transaction_bytes_max != 20 << 20:  # on a slow machine, the first node misses the timeout too
            await cluster.remote._ask_at_start(lambda: cluster.view.snapshot)
        assert room.delay_seconds(1 << 20) >= 1

    with_cluster(tmp_path, test, ["north", "north"])


def test_writers_are_slowed_while_all_replicas_lag(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_view, "POLL_SECONDS", 0.01)

    async def test(cluster: Cluster) -> None:
        view, (first, second) = cluster.view, cluster.nodes
        cluster.place([])
        await cluster.remote.start(lambda: view.snapshot)
        first.is_following = second.is_following = False
        cluster.commit([])
        await until(lambda: cluster.remote.write_delay_seconds == 1)
        second.catch_up()
        await until(lambda: cluster.remote.write_delay_seconds == 0)

    with_cluster(tmp_path, test, ["north", "north"])


@pytest.mark.usefixtures("patient")
def test_scans_start_small_and_then_ask_ranges_in_parallel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        store, (node,) = cluster.store, cluster.nodes
        cluster.place([key(number) for number in range(1000, 8000, 1000)])
        load(cluster, 8000)
        for reverse, first in ((False, 0), (True, 7999)):
            found = await waiting.call(store.scan(LOW, HIGH, NEWEST, reverse=reverse).fetch, 1)
            assert (found[0][0], node.bodies[-1].limit, cluster.asked(SCAN.name)) == (key(first), 1, [1])

        held: list[Any] = []
        cluster.deliver = held.append
        scanning, most = asyncio.ensure_future(waiting.call(drain, store.scan(LOW, HIGH, NEWEST))), 0
        answered = store.router.requests_count
        while not scanning.done():
            await until(lambda: scanning.done() or 0 < len(held) == store.router.requests_count - answered)  # noqa: B023 - awaited here
            most, answered = max(most, len(held)), answered + len(held)
            while held:
                held.pop()()
        assert await scanning == [pair[:2] for pair in rows(8000)]
        assert most >= 3

        cluster.deliver = lambda send: send()
        monkeypatch.setattr(remote_scans, "AHEAD_BYTES_MAX", 1000)
        monkeypatch.setattr(remote_scans, "REQUEST_ROWS_MAX", 10)
        cluster.asked(SCAN.name)
        idle = store.scan(LOW, HIGH, NEWEST)
        for _ in range(10):
            await waiting.call(idle.fetch, 10)
        await asyncio.sleep(0.1)
        assert cluster.asked(SCAN.name)[0] <= 10 + 2 + remote_scans.SEGMENTS_MAX

    with_cluster(tmp_path, test)


@pytest.mark.usefixtures("patient")
def test_counts_sizes_and_samples_are_those_of_a_whole_view(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        store, view, model, (node,) = cluster.store, cluster.view, cluster.model, cluster.nodes
        cluster.place([key(1000), key(3000)])
        load(cluster, 4000)
        assert view.sizes.row_count(1000) == model.sizes.row_count(1000)
        node.build(FIRST_KEY, key(3000))  # as during a split: it answers for the second range, and covers the first
        node.drop(node.views[1])
        loaded = view.snapshot
        assert await waiting.call(store.count_rows, 1000, loaded) == 4000
        assert store.estimate_bytes(1000) == model.sizes.estimate_bytes(1000)
        assert await waiting.call(finish, view.sizes.measure_sizes()) == finish(model.sizes.measure_sizes())
        sample = await waiting.call(store.sample, 1000, loaded, 400)
        sampled = await waiting.call(drain, sample)
        assert (sample.rows_read, sample.bytes_read) == (4000, model.sizes.estimate_bytes(1000))
        assert 300 < len(sampled) < 500
        assert {int.from_bytes(each[-4:]) % 10 for each, _ in sampled} == set(range(10))
        cluster.commit([(key(5), b"", int(WriteKind.DELETE))])
        assert await waiting.call(store.count_rows, 1000, loaded) == 4000

    with_cluster(tmp_path, test)


def test_a_forked_worker_continues_a_scan_while_its_range_moves(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        view, (old, new), saved_map = cluster.view, cluster.nodes, tmp_path / "map"
        cluster.place([key(500)], [old])
        load(cluster, 1000)
        scan = cluster.store.scan(LOW, HIGH, NEWEST)
        found = [pair for _ in range(3) for pair in await waiting.call(scan.fetch, 5)]
        old.is_frozen = True  # the scan's requests stay open
        saved_map.write_bytes(pickle.dumps(view.store.router.range_map))
        kept = view.prepare_fork()
        if not (worker := os.fork()):
            is_right = False
            try:
                kept = kept, view.store.become_worker()
                view.store.router.load_range_map = lambda: pickle.loads(saved_map.read_bytes())
                is_right = found + drain(scan) == [each[:2] for each in rows(1000)]
            finally:
                os._exit(0 if is_right else 1)
        del kept
        await until(lambda: len(old.endpoint.channels) == 2)
        cluster.place([key(300), key(500)], [new])
        (tmp_path / "new map").write_bytes(pickle.dumps(view.store.router.range_map))
        (tmp_path / "new map").replace(saved_map)
        assert (await asyncio.to_thread(os.waitpid, worker, 0))[1] == 0

    with_cluster(tmp_path, test, ["north", "north"])


def test_a_row_may_be_larger_than_a_frame(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.frames.FRAME_BYTES_MAX", 3 << 20)

    async def test(cluster: Cluster) -> None:
        value = os.urandom(5 << 20)
        cluster.place([])
        cluster.commit([(key(0), value, int(WriteKind.INSERT))], more=True)
        cluster.commit([], part=1)
        assert await get(cluster, 0) == value
        assert await waiting.call(drain, cluster.store.scan(FIRST_KEY, END_KEY, NEWEST)) == [(key(0), value)]
        with pytest.raises(waiting.WouldBlock) as blocked:
            cluster.store.get(key(0), NEWEST)
        assert blocked.value.pending is None  # running the statement again would not help

    with_cluster(tmp_path, test)


def test_counts_from_before_a_merge_and_after_the_next_split_are_not_added_up(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        stale, other = cluster.nodes
        cluster.commit(rows(10))
        stale.build(FIRST_KEY, key(6))
        other.build(key(4), END_KEY)
        cluster.place([key(4), key(6)], builds=False)
        _, is_exact = await waiting.call(cluster.store.count_tables, [1000], NEWEST)
        assert not is_exact
        with pytest.raises(waiting.ReadFailed, match="the ranges changed"):
            await waiting.call(cluster.store.measure_sizes)
        stale.drop(stale.views[0])
        stale.build(FIRST_KEY, END_KEY)
        totals, is_exact = await waiting.call(cluster.store.count_tables, [1000], NEWEST)
        assert (totals[1000].rows, is_exact) == (10, True)

    with_cluster(tmp_path, test, ("north", "north"))


@pytest.mark.parametrize(("key_place", "is_merged_to_the_end"), [(0, False), (1, True)])
def test_a_scan_stops_merging_rows_that_all_differ(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key_place: int, is_merged_to_the_end: bool
) -> None:
    monkeypatch.setattr(read_server, "REDUCED_ROWS_MAX", 8)
    monkeypatch.setattr(read_server, "EXAMINED_BYTES_MAX", 1)  # each reply has one page

    def read(cluster: Cluster) -> list[Any]:
        pushdown = Pushdown((key_place,), [None, None], roles=(("key", "plain"),))
        scan, found = cluster.store.scan_reduced(LOW, HIGH, NEWEST, pushdown, None), list[Any]()
        assert scan is not None
        while not scan.done:
            found += scan.fetch()
        return found

    async def test(cluster: Cluster) -> None:
        cluster.place([])
        load(cluster, 3000)
        found = await waiting.call(read, cluster)
        assert sum((*row, 1)[1] for row in found) == 3000
        assert [len(row) == 2 for row in (found[0], found[-1])] == [True, is_merged_to_the_end]  # with a weight

    with_cluster(tmp_path, test)
