"""A secondary process reads from the files of a storage view, and from the feed, exactly what has been committed.

Method: a storage view takes random small and large transactions, and flushes, moves, fills its history store and
compacts at random. A `DirectStore` follows it, late and without any storage node to ask. Dictionaries give the expected
rows.
"""

from __future__ import annotations

import asyncio
import random
import shutil
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import cast

import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from journal.channel import Endpoint
from journal.event import Event, Write, WriteKind
from journal.remote.feed_server import summarize
from journal.runtime.host import real_environment
from storage.direct.refresh import FAILURES_MAX, OPEN_MAX, FileRefresher
from storage.direct.store import DirectStore
from storage.encoding import keys
from storage.encoding.large_values import make_patch
from storage.encoding.versions import stored_under
from storage.erasure import ERASED_KEY
from storage.ranges.gateway_view import GatewayView
from storage.store import NEWEST, Scan, all_pairs
from storage.view import Seed, StorageView
from tests.storage.mvcc.test_sorted_loads import crashed, wait_for_flush
from tests.tiers import FUZZ, seeds

TABLE, NEW_TABLE = keys.prefix(2000, 0), keys.prefix(2001, 0)
END = keys.successor(TABLE)
KEYS = [TABLE + number.to_bytes(8) for number in range(60)]


class Host:
    """A storage view, its reader, and the rows at every snapshot."""

    def __init__(self, path: Path) -> None:
        self.main = StorageView(path / "view")
        endpoint = Endpoint(real_environment(), "shop", "g1", "")
        self.gateway = GatewayView(path / "system", Seed(0, 0, 0, []), endpoint, new_store=DirectStore)
        self.store = cast(DirectStore, self.gateway.view.store)
        self.refresher = FileRefresher(self.store, self.main.path, 8 << 20)
        self.states: list[dict[bytes, bytes]] = [{}]
        self._unsent: list[Event] = []

    def commit(self, rows: dict[bytes, bytes], between: Callable[[], None] | None = None) -> None:
        """Commit rows, of which b"" deletes one. With `between`, stage them, and call that before the commit."""
        before, number = self.states[-1], len(self.states)
        writes: list[Write] = []
        for key, row in sorted(rows.items()):
            if key in before:
                writes.append((key, make_patch(row, before[key]), WriteKind.UPDATE if row else WriteKind.DELETE))
            elif row:
                writes.append((key, row, WriteKind.INSERT))
        event = Event(number, number, number, (0, "", ""), [], [], 0, False, [], False, writes)
        if between is None:
            self.main.apply([event])
        else:
            for start in range(0, len(writes), 5):
                self.main.stage(number, writes[start : start + 5])
            between()
            self._unsent.append(replace(event, more=True, writes=summarize(writes, is_bulk=True)))
            self.main.publish(event := replace(event, part=1, writes=[]))
        self._unsent.append(event)
        self.states.append({key: row for key, row in (before | rows).items() if row})

    def deliver(self) -> None:
        while self._unsent:
            self.gateway.apply([self._unsent.pop(0)])

    def flush(self) -> None:
        self.main.flush()
        self.refresher.poll()

    def settle(self) -> None:
        """Make the reader use the newest files, although a compaction may make it fail to open them."""
        self.deliver()
        while not self.store.tables or self.store.tables.files.commit_ts < self.main.snapshot:
            self.flush()


def with_host(path: Path, test: Callable[[Host], None]) -> None:
    async def run() -> None:
        host = Host(path)
        try:
            host.commit({KEYS[0]: encode([0, "", ""])})
            host.settle()
            test(host)
        finally:
            host.gateway.close()
            host.main.close()

    asyncio.run(run())


def random_rows(chance: random.Random, before: dict[bytes, bytes], count: int) -> dict[bytes, bytes]:
    rows = {}
    for key in chance.sample(KEYS[1 : chance.choice([count + 3, len(KEYS)])], count):
        row = decode(before[key]) if key in before else [0, "", ""]
        row[0] += 1
        if chance.random() < 0.4:
            row[chance.choice([1, 2])] = chance.choice("abcdefg") * chance.choice([1, 3000, 17_000])
        rows[key] = b"" if chance.random() < 0.2 else encode(row)
    return rows


def check_reads(store: DirectStore, snapshot: int, rows: dict[bytes, bytes]) -> None:
    values = [*map(rows.get, KEYS)]
    assert (known := store.get_known(KEYS, snapshot)) == values[: len(known)]
    assert [store.get(key, snapshot) for key in KEYS] == values == store.get_each(KEYS, snapshot)
    assert [store.get_joined(key, snapshot) for key in KEYS] == values
    assert [(store.get_version(key, snapshot) or (0, b""))[1] or None for key in KEYS] == values
    scan, size = store.scan_columns(TABLE, END, snapshot, [0], [None] * 3), 0
    found: list[tuple[int, ...]] = []
    while not scan.done:
        found += scan.fetch()
        size += scan.fetched_bytes
    assert found == [(decode(row)[0],) for row in values if row]
    assert size == sum(map(len, [*rows, *rows.values()]))


@pytest.mark.slow
@pytest.mark.fuzz
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", seeds([1]))
def test_random_histories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr("storage.mvcc.staged_writes.ROWS_PER_STEP", 7)
    monkeypatch.setattr("storage.mvcc.sorted_loads.LOAD_BYTES_MIN", 1)
    monkeypatch.setattr("storage.cache.tombstone_skip.DELETED_MIN", 1)
    chance, seen = random.Random(seed), Counter[str]()

    def test(host: Host) -> None:
        main, store = host.main, host.store
        scans: list[tuple[Scan, list[tuple[bytes, bytes]]]] = []
        actions: dict[Callable[[], object], int] = {
            lambda: host.commit(random_rows(chance, host.states[-1], 3)): 30,
            lambda: host.commit(random_rows(chance, host.states[-1], 30), host.flush): 2,
            lambda: main.move_to_history(chance.randint(0, main.snapshot)): 5,
            lambda: main.collect(main.snapshot - 40): 2,
            lambda: main.files.database.compact_range(None, None): 1,
            host.refresher.poll: 5,
            host.deliver: 20,
            host.flush: 3,
            host.settle: 2,
            main.move: 15,
        }
        for action in chance.choices([*actions], [*actions.values()], k=500):
            action()
            for scan, rest in scans:
                found = [*all_pairs(scan)] if len(store.open_files) > 2 else scan.fetch(chance.randint(1, 9))
                assert found == (rest if scan.done else rest[: len(found)])
                del rest[: len(found)]
            scans = [each for each in scans if not each[0].done]
            newest = host.gateway.view.snapshot
            if store.tables is None or newest < main.horizon:
                continue
            snapshot = chance.choice([NEWEST, chance.randint(max(main.horizon, 1), newest)])
            check_reads(store, snapshot, rows := host.states[min(snapshot, newest)])
            low, high, reverse = chance.choice(KEYS[:4]), chance.choice([*KEYS[4::9], END]), chance.random() < 0.4
            wanted = sorted([pair for pair in rows.items() if low <= pair[0] < high], reverse=reverse)
            scans.append((store.scan(low, high, snapshot, reverse=reverse), wanted))
            files = store.tables.files
            seen.update(layers=bool(files.layers), history=snapshot < files.history_us, ahead=files.commit_ts > newest)

    with_host(tmp_path, test)
    assert len(+seen) == 3 or FUZZ


def test_an_abandoned_load_is_not_part_of_a_later_table(tmp_path: Path) -> None:
    def test(host: Host) -> None:
        lost, kept, row = NEW_TABLE + b"a", NEW_TABLE + b"b", encode([1])
        host.main.stage(99, [(lost, row, WriteKind.INSERT)])
        host.commit({})
        host.settle()
        host.main.unstage(99)
        host.commit({kept: row})
        host.deliver()
        assert host.store.get_each([lost, kept], NEWEST) == [None, row]
        assert host.store.get_version(lost, NEWEST) is None
        assert [*all_pairs(host.store.scan(NEW_TABLE, keys.successor(NEW_TABLE), NEWEST))] == [(kept, row)]

    with_host(tmp_path, test)


def test_memory_and_open_files_are_bounded(tmp_path: Path) -> None:
    def test(host: Host) -> None:
        store, cursors = host.store, []
        store.unflushed_bytes_max = 10_000
        for key in KEYS:
            host.commit({key: encode([1, "", ""])})
            host.deliver()
            assert store.unflushed.size_bytes < 11_000
        assert not store.open_files
        for _ in range(OPEN_MAX):
            host.settle()
            cursors.append(store.scan(TABLE, END, NEWEST))
            host.commit({})
        host.flush()
        assert (store.tables, len(store.open_files)) == (None, OPEN_MAX)
        cursors.clear()
        host.settle()
        assert len(store.open_files) == 1
        check_reads(store, NEWEST, host.states[-1])
        broken = FileRefresher(store, tmp_path / "missing", 1 << 20)
        for _ in range(FAILURES_MAX):
            broken.poll()
        assert not store.open_files

    with_host(tmp_path, test)


def test_repeated_keys_get_the_same_version(tmp_path: Path) -> None:
    """Prefetching repeats keys. The keys here have every history of three events, and are read at every snapshot."""

    def test(host: Host) -> None:
        histories = dict(zip(KEYS[1:], product(["write", "delete", ""], repeat=3), strict=False))
        for step in range(3):
            rows = {"write": encode([step, "", ""]), "delete": b""}
            host.commit({key: rows[history[step]] for key, history in histories.items() if history[step]})
        host.settle()
        host.main.store.drop_caches()
        for store, snapshot, key in product([host.store, host.main.store], range(1, 5), histories):
            row = host.states[snapshot].get(key)
            assert (store.get_each([key] * 3, snapshot), store.get_joined(key, snapshot)) == ([row] * 3, row)

    with_host(tmp_path, test)


@pytest.mark.parametrize("state", ["no files", "files", "cursor"])
def test_erasure_waits_until_no_older_files_can_be_open(tmp_path: Path, state: str) -> None:
    def test(host: Host) -> None:
        store = host.store
        cursors = [store.scan(TABLE, END, NEWEST)] if state == "cursor" else []
        if state == "no files":
            host.commit({KEYS[0]: b""}, host.deliver)
            host.deliver()
            assert not store.open_files
        assert store.erased_us == 0
        host.main.written_database().put(ERASED_KEY, (1).to_bytes(8))
        host.commit({})
        host.settle()
        assert store.erased_us == (0 if cursors else 1)
        cursors.clear()
        store.use(None)
        assert store.erased_us == 1

    with_host(tmp_path, test)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_files_are_right_after_every_ingestion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two layers have every pair of changes to a row. Their stubs are ingested while large values are unflushed."""
    monkeypatch.setattr("storage.mvcc.staged_writes.ROWS_PER_STEP", 7)
    monkeypatch.setattr("storage.mvcc.sorted_loads.LOAD_BYTES_MIN", 1)
    monkeypatch.setattr("storage.mvcc.sorted_loads.FILE_BYTES_MAX", 1)
    histories = dict(zip(KEYS[1:], product(["", "a" * 3000, "b" * 17_000], repeat=3), strict=False))

    def test(host: Host) -> None:
        main, manifests = host.main, set()
        main.written_database().set_options({"disable_auto_compactions": "true"})  # so that its files can be copied

        def check() -> None:
            wait_for_flush(main)
            manifests.add((main.path / "CURRENT").read_bytes())
            host.deliver()
            host.refresher.poll()
            for snapshot, rows in enumerate(host.states if host.store.tables else ()):
                check_reads(host.store, snapshot, rows)
            with closing(StorageView(crashed(main, tmp_path / "crash"))) as after:
                while after.move_to_history(after.snapshot + 1):
                    pass
                for snapshot in range(after.snapshot + 1):
                    assert dict(all_pairs(after.store.scan(TABLE, END, snapshot))) == host.states[snapshot]
                assert len([*stored_under(after.written_database(), TABLE)]) == len(host.states[after.snapshot])
            shutil.rmtree(after.path)

        for step in range(3):
            rows = {key: encode([step, texts[step], ""]) if texts[step] else b"" for key, texts in histories.items()}
            host.commit(rows, check if step else None)
        while main.store.layers:
            main.move()
            check()
        assert host.store.tables
        assert len(manifests) > 6

    with_host(tmp_path, test)
