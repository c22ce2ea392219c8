"""Every read through a gateway's view must agree with the journal, whatever happens between request and reply.

Method: a seed generates events, large events in parts, splits and moves, while nodes lag, freeze and lose their
connections, and replies are delayed. Readers run all the time. The model is a dict of all versions.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from journal.event import Write, WriteKind
from storage import waiting
from storage.cache import column_pages, index_pages, recent_writes
from storage.encoding import keys
from storage.encoding.rows import decode_stored, encode_row
from storage.mvcc import scans
from storage.optimizations import ENABLED
from storage.pushdown import Condition, Cut, Pushdown
from storage.ranges import key_filters, read_server, remote_scans, remote_store, router
from storage.store import NEWEST
from tests.storage.cache.test_read_cache import Versions, seen
from tests.storage.ranges.reading import Cluster, with_cluster
from tests.tiers import seeds

STORAGES = [1000, 1001]
TABLES = [keys.prefix(storage, 0) for storage in STORAGES]
PLACES = [*TABLES, keys.prefix(1001, 1)]
KEYS = [place + bytes([1, number]) for place in PLACES for number in range(14)]

TINY = (
    (recent_writes, "KEYS_MAX", 12), (column_pages, "PAGE_ROWS", 2), (index_pages, "PAGE_ROWS", 2),
    (scans, "SKIP_LIMIT", 2), (scans, "TOMBSTONE_LIMIT", 1), (read_server, "PAGE_ROWS", 2),
    (read_server, "SHORT_ROWS", 2), (read_server, "REPLY_BYTES", 60), (read_server, "PIECE_BYTES", 70),
    (read_server, "WAIT_SECONDS", 0.01), (remote_scans, "PAGE_ROWS", 1), (remote_scans, "SEGMENTS_MAX", 3),
    (remote_store, "KEYS_PER_REQUEST", 4), (remote_store, "REQUESTS_MAX", 2), (remote_store, "CACHE_BYTES_MIN", 6000),
    (router, "TICK_SECONDS", 0.001), (router, "PATIENCE_SECONDS", 0.002), (router, "SLOW_SECONDS", 0.02),
    (router, "LONG_PATIENCE_SECONDS", 0.002), (remote_store, "ASCENDING_KEYS", 1), (remote_store, "PREFIXES_MAX", 2),
    (read_server, "REDUCED_ROWS_MAX", 6), (key_filters, "MISSES_PER_PAGE", 1), (key_filters, "PAGE_KEYS", 4),
    (key_filters, "PAUSE_MISSES_MAX", 1), (key_filters, "BYTES_MAX", 1500), (key_filters, "FILTERS_MAX", 2),
)  # fmt: skip


class History:
    """The writer, the readers and the faults of one seed."""

    def __init__(self, seed: int, cluster: Cluster) -> None:
        self.random = random.Random(seed)
        self.cluster = cluster
        self.versions: Versions = {}
        self.cuts: list[bytes] = []
        self.met: Counter[str] = Counter()
        cluster.deliver = lambda send: asyncio.get_running_loop().call_later(self.random.choice([0, 0, 0.002]), send)

    def missing_kinds(self) -> list[str]:
        """Return the kinds of read that have not occurred yet."""
        return [kind for kind in ("counted", "recounted", "cached", "rejected", "merged") if not self.met[kind]]

    async def write(self) -> None:
        cluster, chance = self.cluster, self.random
        rows = seen(self.versions, cluster.model.snapshot)
        writes: list[Write] = []
        for key in chance.sample(KEYS, chance.choice([1, 1, 2, 8])):
            is_row = key[: keys.PREFIX_LENGTH] in TABLES
            if chance.random() < 0.6:
                if key in rows:
                    kind = WriteKind.UPDATE
                else:
                    kind = WriteKind.INSERT if is_row else WriteKind.ENTRY_PUT
                if is_row or key not in rows:
                    writes.append((key, encode_row([key, len(cluster.events)]), int(kind)))
            elif key in rows:
                writes.append((key, b"", int(WriteKind.DELETE if is_row else WriteKind.ENTRY_DELETE)))
        if len(writes) > 1 and chance.random() < 0.15:
            cluster.commit(writes[:1], more=True)
            await asyncio.sleep(0.003)
            cluster.commit(writes[1:], part=1)
        else:
            cluster.commit(writes)
        for key, value, _ in writes:
            self.versions.setdefault(key, []).append((cluster.model.snapshot, value))

    def rearrange(self) -> None:
        """Split a range and move all ranges. One node keeps its old views, and one gets new ones before the map."""
        cluster, chance = self.cluster, self.random
        self.cuts = sorted({*self.cuts, chance.choice([*KEYS, *PLACES[1:]])})
        stale, fresh, gone = chance.sample(cluster.nodes, 3)
        cluster.place(self.cuts, [fresh])
        wanted = {(each.low, each.high) for each in cluster.view.store.router.range_map.ranges}
        for view in [view for view in fresh.views if view.bounds not in wanted]:
            fresh.drop(view)
        for view in gone.views[::2]:
            gone.drop(view)
        cluster.place(self.cuts, [stale, fresh, gone], builds=False)

    def disturb(self) -> None:
        chance = self.random
        ENABLED.storage_pushdown = chance.random() < 0.8  # Otherwise the nodes answer as an earlier release does.
        for node in self.cluster.nodes:
            node.is_following, node.is_frozen = chance.random() < 0.7, chance.random() < 0.1
            if not node.is_frozen:
                node.thaw()
            if node.is_following:
                node.catch_up()
            for view in node.views:
                view.move_to_history(view.snapshot - chance.choice([0, 50]))
            if chance.random() < 0.1:
                for channel in [*node.endpoint.channels]:
                    channel.close()

    async def read(self) -> None:
        view, chance = self.cluster.view, self.random
        snapshot = view.snapshot if chance.random() < 0.7 else max(view.snapshot - 10 * chance.randrange(20), 0)
        scans = [self._columns, self._scan, self._scan, self._matching, self._reduced]
        what = chance.choice([self._inline, self._keys, self._keys, self._versions, self._totals, *scans])
        self.met[what.__name__] += 1
        if what == self._inline:
            await self._inline(snapshot)
        else:
            await waiting.call(what, snapshot)

    async def _inline(self, snapshot: int) -> None:
        """Read like a statement that cannot wait, and so starts again at the newest snapshot."""
        key = self.random.choice(KEYS)
        for _ in range(5):
            try:
                assert self.cluster.store.get(key, NEWEST) == seen(self.versions, self.cluster.view.snapshot).get(key)
            except waiting.WouldBlock as blocked:
                if blocked.pending is not None:
                    await waiting.call(waiting.wait, blocked.pending)
            else:
                return

    def _keys(self, snapshot: int) -> None:
        store, chance, rows = self.cluster.store, self.random, seen(self.versions, snapshot)
        place = chance.choice(PLACES)
        wanted = chance.choices([key for key in KEYS if key.startswith(place)], k=9)
        expected = [rows.get(key) for key in wanted]
        known = store.get_known(wanted, snapshot)
        assert known == expected[: len(known)]
        self.met["cached"] += len(known)
        if chance.random() < 0.3:
            store.prefetch(chance.sample(KEYS, 12), snapshot)
        if chance.random() < 0.5:
            assert store.get_each(wanted, snapshot) == expected
        assert [store.get(key, snapshot) for key in wanted[:3]] == expected[:3]

    def _versions(self, snapshot: int) -> None:
        store, chance, newest = self.cluster.store, self.random, self.cluster.view.snapshot
        wanted = chance.sample(KEYS, 3)
        written = [version for key in wanted for version in self.versions.get(key, [])]
        assert store.changed(wanted, snapshot, NEWEST) == any(snapshot < each <= newest for each, _ in written)
        assert store.get_version(wanted[0], snapshot) == self.cluster.model.store.get_version(wanted[0], snapshot)
        images = [(chance.choice(KEYS), chance.randint(0, snapshot)) for _ in range(6)]
        found = store.get_at(images)
        assert images[0] in found
        assert found == {(key, at): seen(self.versions, at).get(key) for key, at in found}

    def _totals(self, snapshot: int) -> None:
        view, storage = self.cluster.view, self.random.choice(STORAGES)
        is_newest = snapshot == view.snapshot
        count = view.store.count_rows(storage, snapshot)
        if count is not None:
            self.met["counted"] += 1
            assert count == sum(key.startswith(keys.prefix(storage, 0)) for key in seen(self.versions, snapshot))
            self.met[f"recounted {storage}"] += is_newest
            self.met["recounted"] += is_newest
        if self.met[f"recounted {storage}"]:  # Until then, the planner's estimate can come from an inexact count.
            assert view.sizes.row_count(storage).rows == self.cluster.model.sizes.row_count(storage).rows
        assert view.sizes.row_writes(storage) == self.cluster.model.sizes.row_writes(storage)

    def _columns(self, snapshot: int) -> None:
        low, places = self.random.choice(TABLES), self.random.choice([(0,), (1,), (0, 1), (2, 0)])
        scan = self.cluster.store.scan_columns(low, keys.successor(low), snapshot, places, [None, None, "added"])
        found: list[Any] = []
        size = 0
        while not scan.done:
            found += scan.fetch()
            size += scan.fetched_bytes
        pairs = sorted(pair for pair in seen(self.versions, snapshot).items() if pair[0].startswith(low))
        assert found == [tuple([*decode_stored(value), "added"][place] for place in places) for _, value in pairs]
        assert size == column_pages.size_of(pairs)

    def _choose_range(self, snapshot: int) -> tuple[bytes, bytes, list[tuple[bytes, bytes]], int]:
        """Return the bounds of a table or of its end, their pairs, and a number with which to compare the rows."""
        table = self.random.choice(TABLES)
        low, high = self.random.choice([table, table + bytes([1, 3])]), keys.successor(table)
        pairs = sorted(pair for pair in seen(self.versions, snapshot).items() if low <= pair[0] < high)
        return low, high, pairs, len(self.cluster.events) - self.random.randrange(40)

    def _matching(self, snapshot: int) -> None:
        (low, high, pairs, least), reverse = self._choose_range(snapshot), self.random.random() < 0.4
        pushdown = Pushdown((1,), [None, None], condition=Condition(">=", 1), operands=[[least]])
        scan = self.cluster.store.scan_matching(low, high, snapshot, pushdown, reverse=reverse)
        assert scan is not None
        rest, limit = pairs[::-1] if reverse else pairs, self.random.choice([1, 2, 40])
        while not scan.done:
            for pair, rejected in scan.fetch(limit):
                count, size = rejected or (0, 0)
                assert size == column_pages.size_of(rest[:count])
                assert all(decode_stored(value)[1] < least for _, value in rest[:count])
                assert pair is None or pair == rest[count]
                rest = rest[count + (pair is not None) :]
                self.met["rejected"] += count
        assert not rest

    def _reduced(self, snapshot: int) -> None:
        (low, high, pairs, least), is_cut = self._choose_range(snapshot), self.random.random() < 0.3
        pushdown = Pushdown(
            places=(1, 2, 1),
            added=[None, None, "added"],
            is_range=low not in TABLES,
            condition=Condition(">=", 1),
            roles=() if is_cut else (("any", "plain"), ("key", "plain"), ("sum", "plain")),
            cut=Cut(1, "plain", is_descending=False, has_nulls_first=False, operand=1) if is_cut else None,
            operands=[[least], [2]],
        )
        rejected: list[int] = []
        scan = self.cluster.store.scan_reduced(low, high, snapshot, pushdown, rejected.append)
        assert scan is not None
        rows: list[Any] = []
        size = 0
        while not scan.done:
            rows += [(*row, 1)[:4] for row in scan.fetch()]
            size += scan.fetched_bytes
        assert size == column_pages.size_of(pairs)
        assert sum(rejected) + sum(row[3] for row in rows) == len(pairs)
        rows = [row for row in rows if row[0] >= least]
        expected = [number for _, value in pairs if (number := decode_stored(value)[1]) >= least]
        assert sum(row[3] for row in rows) == len(expected)
        self.met["merged"] += len(expected) - len(rows)
        if is_cut:
            assert sorted(row[0] for row in rows)[:2] == sorted(expected)[:2]
        else:
            assert sum(row[2] for row in rows) == sum(expected)

    def _scan(self, snapshot: int) -> None:
        chance = self.random
        low = chance.choice([*PLACES, *chance.sample(KEYS, 3)])
        ends = [key for key in KEYS if key >= low and key.startswith(low[: keys.PREFIX_LENGTH])]
        high = chance.choice(ends) if chance.random() < 0.3 else keys.successor(low[: keys.PREFIX_LENGTH])
        reverse, limit = chance.random() < 0.4, chance.choice([1, 2, 40])
        if chance.random() < 0.2:
            self.cluster.store.prefetch_scans([(low, high)], snapshot, reverse=reverse)
        scan = self.cluster.store.scan(low, high, snapshot, reverse=reverse)
        found: list[tuple[bytes, bytes]] = []
        while not scan.done:
            batch = scan.fetch(limit)
            assert len(batch) <= limit
            found += batch
        rows = seen(self.versions, snapshot)
        assert found == sorted([pair for pair in rows.items() if low <= pair[0] < high], reverse=reverse)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(3)))
def test_every_read_agrees_with_the_journal(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in TINY:
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(ENABLED, "row_cache", seed % 6 != 2)
    monkeypatch.setattr(ENABLED, "storage_pushdown", True)
    if seed % 2:  # a scan's reply ends after one batch, even an empty one
        monkeypatch.setattr(read_server, "SLICE_SECONDS", -1)

    async def test(cluster: Cluster) -> None:
        history = History(seed, cluster)
        cluster.place([])

        written = asyncio.Event()

        async def read() -> None:
            while not written.is_set():
                await history.read()
                await asyncio.sleep(0)

        readers = asyncio.gather(*[read() for _ in range(6)])
        # The number of reads per step depends on the machine, so the history continues until it has every kind of read.
        for step in range(1, 5000):
            if readers.done() or (step >= 200 and not history.missing_kinds()):
                break
            await history.write()
            if step % 8 == 0:
                history.disturb()
            if step % 35 == 0:
                history.rearrange()
            for _ in range(3):
                await asyncio.sleep(0.001)
        written.set()
        for node in cluster.nodes:
            node.is_frozen = False
            node.thaw()
            node.catch_up()
        await readers
        assert not history.missing_kinds()

    with_cluster(tmp_path, test, ["north", "north", "south"], cache_bytes=0)
