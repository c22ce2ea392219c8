"""Tests of storage views with bounds: selection of writes, the dealer, trimming, joining, and sizes.

Method: a seed generates transactions with DDL, applied whole, in parts or staged, between which views are split,
joined, crashed, and their old versions moved and collected. Every view must then equal the model within its bounds at
every retained snapshot.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections import Counter
from pathlib import Path

import msgspec
import pytest
from rocksdict import Checkpoint

from journal.errors import CorruptData, NodeFatal
from journal.event import Event, Write, WriteKind
from storage import view as view_module
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, SYSTEM_KEYS, Bounds
from storage.encoding.versions import HISTORY_PREFIX
from storage.erasure import ERASED_KEY, erased_us
from storage.mvcc import staged_writes, trimming
from storage.mvcc.logical_sizes import finish
from storage.ranges import joining, range_sizes
from storage.ranges.dealer import Dealer
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.view import StorageView
from tests.journal.remote.test_client import until
from tests.storage.ranges.workload import (
    SEQUENCE,
    Workload,
    crash_image,
    fetch_all,
    indexed_table_writes,
    row_key,
    table_write,
)
from tests.storage.test_view import event
from tests.tiers import seeds

TABLES = Bounds(FIRST_KEY, END_KEY)
INSERT, UPDATE = int(WriteKind.INSERT), int(WriteKind.UPDATE)


def small_view(path: Path, bounds: Bounds, *, defers_moves: bool = False) -> StorageView:
    return StorageView(path, bounds=bounds, cache_bytes=1 << 20, write_buffer_bytes=1 << 20, defers_moves=defers_moves)


def ddl(position: int, writes: list[Write]) -> Event:
    return msgspec.structs.replace(event(position, writes), catalog_changes=[20000])


def raise_error(view: StorageView, error: NodeFatal) -> None:
    raise error


class Ranges:
    """The views of all ranges behind one dealer, a view that selects its writes by itself, and the events so far."""

    def __init__(self, seed: int, path: Path) -> None:
        self.workload, self.path = Workload(seed), path
        self.random = self.workload.random
        self.log: list[Event] = []
        self.position = self.made = 0
        self.met: Counter[str] = Counter()
        self.dealer = Dealer(raise_error)
        self.dealer.add(small_view(self.new_path(), TABLES))
        self.alone = small_view(self.new_path(), Bounds(row_key(1001, 9), row_key(1004, 9, 1)))

    def new_path(self) -> Path:
        self.made += 1
        return self.path / str(self.made)

    def commit(self) -> None:
        way = self.random.choice(["small"] * 4 + ["parts", "staged", "staged", "given up"])
        transaction = self.workload.transaction(is_large=way != "small")
        writes, position = transaction.writes, self.position + 1
        whole = msgspec.structs.replace(event(position, writes), catalog_changes=transaction.catalog_changes)
        first = msgspec.structs.replace(whole, writes=writes[:-1], more=True)
        last = event(position, writes[-1:], part=1)
        targets: tuple[Dealer | StorageView, ...] = (self.dealer, self.alone)
        if way == "small":
            for target in targets:
                target.apply([whole])
        elif way == "parts":
            for target in targets:
                target.apply([first])
            for view in self.disturb():
                view.apply([first])
            for target in targets:
                target.apply([last])
        else:
            for target in targets:
                target.stage(position, writes[:-1])
            for view in self.disturb():
                view.stage(position, writes[:-1])
            for target in targets:
                if way == "given up":
                    target.unstage(position)
                else:
                    target.publish(msgspec.structs.replace(last, catalog_changes=transaction.catalog_changes))
            if way == "given up":
                return
        self.position = position
        self.log += [whole] if way == "small" else [first, last]
        self.workload.committed(transaction, whole.commit_ts)

    def disturb(self) -> list[StorageView]:
        """Perhaps split, join or crash views, and return the views that replace them."""
        if self.random.random() > 0.25:
            return []
        view = self.random.choice(self.dealer.views)
        middle = self.workload.split_key(view.bounds) if self.random.random() < 0.6 else None
        self.met["with layers"] += bool(view.store.layers)
        self.met["with staged rows"] += view.layers.has_uncommitted
        other = next((each for each in self.dealer.views if each.bounds.low == view.bounds.high), None)
        if other is not None and self.random.random() < 0.35:
            made = [self.joined(*self.random.sample([view, other], 2))]
            self.dealer.remove(other)
            other.close()
        elif middle is None:
            crash_image(view.path, path := self.new_path())
            made = [small_view(path, NO_KEYS)]
            assert made[0].bounds == view.bounds or not made[0].frontier.position
            for _ in made[0].trim(*view.bounds):
                pass
        else:
            made = [self.half(view, Bounds(view.bounds.low, middle)), self.half(view, Bounds(middle, view.bounds.high))]
        self.dealer.remove(view)
        view.close()
        for each in made:
            for logged in self.log:
                each.apply([logged])
            self.dealer.add(each)
        return made

    def joined(self, view: StorageView, other: StorageView) -> StorageView:
        """Join checkpoints of two views, and check the result at every snapshot that both have."""
        copies = [self.half(each, each.bounds) for each in (view, other)]
        self.met["joined with other history stores"] += view.garbage.history_us != other.garbage.history_us
        self.met["joined with other horizons"] += view.horizon != other.horizon
        self.met["joined with direct loads"] += bool(other.store.direct_loads)
        self.met["joined with layers"] += bool(other.store.layers)
        for _ in joining.join_views(*copies):
            pass
        for each in copies:
            each.close()
        whole = StorageView(copies[0].path, bounds=NO_KEYS, cache_bytes=1 << 20, needs_sizes=False)
        assert whole.bounds == (min(view.bounds.low, other.bounds.low), max(view.bounds.high, other.bounds.high))
        assert whole.horizon == max(view.horizon, other.horizon)
        self.workload.check(whole)
        return whole

    def half(self, view: StorageView, bounds: Bounds) -> StorageView:
        """Trim a checkpoint of the view, which may crash and start again at any step."""
        view.flush()
        Checkpoint(view.written_database().raw).create_checkpoint(str(path := self.new_path()))
        half = small_view(path, bounds, defers_moves=True)
        crash_at = self.random.randrange(12)
        for step, _ in enumerate(half.trim(*bounds)):
            if step == crash_at:
                half.flush()
                crash_image(half.path, path := self.new_path())
                half.close()
                half = small_view(path, bounds)
                self.met["crash before" if half.bounds == view.bounds else "crash after"] += 1
                assert half.bounds in (view.bounds, bounds)
                self.workload.check(half, [half.snapshot])
                for _ in half.trim(*bounds):
                    pass
                break
        half.flush()
        return half

    def tidy(self) -> None:
        self.dealer.move()
        self.alone.move()
        for view in (self.random.choice(self.dealer.views), self.alone):
            view.move_to_history(view.snapshot + 1 - self.random.choice([0, 50]), keys_max=self.random.choice([1, 100]))
            view.collect(view.snapshot - self.random.choice([100, 300]))
            if self.random.random() < 0.1:
                view.store.drop_caches()
            if self.random.random() < 0.05:
                view.flush()


@pytest.mark.fuzz
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first_seed", seeds([0], 3))
def test_ranges_equal_the_model_through_splits_joins_and_crashes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_seed: int
) -> None:
    monkeypatch.setattr(trimming, "KEYS_PER_STEP", 12)
    monkeypatch.setattr(staged_writes, "ROWS_PER_STEP", 8)
    met: Counter[str] = Counter()
    for seed in range(first_seed, first_seed + 3):
        (tmp_path / str(seed)).mkdir()
        ranges = Ranges(seed, tmp_path / str(seed))
        for _ in range(70):
            ranges.commit()
            ranges.disturb()
            ranges.tidy()
            view = ranges.random.choice([*ranges.dealer.views, ranges.alone])
            ranges.workload.check(view, [view.snapshot, view.horizon])
        for view in (*ranges.dealer.views, ranges.alone):
            assert view.frontier.position == ranges.position
            ranges.workload.check(view)
            assert view.store.get(SEQUENCE, view.snapshot) is None
            view.close()
        met += ranges.met
        shutil.rmtree(ranges.path)
    joins = {f"joined with {what}" for what in ("other history stores", "other horizons", "direct loads", "layers")}
    assert first_seed or met.keys() == {"with layers", "with staged rows", "crash before", "crash after", *joins}


def test_a_joined_view_has_the_earlier_erasure_and_counts_an_incomplete_event_once(tmp_path: Path) -> None:
    middle = row_key(1000, 5)
    views = [
        small_view(tmp_path / "low", Bounds(FIRST_KEY, middle)),
        small_view(tmp_path / "up", Bounds(middle, END_KEY)),
    ]
    rows = [(row_key(1000, number), b"old", INSERT) for number in range(10)]
    first = event(2, [(key, b"newer", UPDATE) for key, _, _ in rows[2:8]], more=True)
    for view, erased in zip(views, (9, 4), strict=True):
        view.apply([ddl(1, [table_write(20000, 1000), *rows]), first])
        view.written_database().raw[ERASED_KEY] = erased.to_bytes(8)
    with pytest.raises(ValueError, match="cannot be joined"):
        next(joining.join_views(views[0], views[0]))
    for _ in joining.join_views(*views):
        pass
    for view in views:
        view.close()
    whole = small_view(tmp_path / "low", TABLES)
    assert erased_us(whole) == 4
    whole.apply([first, event(2, [], part=1)])
    assert whole.sizes.row_count(1000).rows == 10
    assert sum(finish(whole.sizes.measure_sizes()).values()) == 10 * len(middle) + 4 * len(b"old") + 6 * len(b"newer")
    whole.close()


def test_a_partial_view_is_never_taken_for_a_whole_one(tmp_path: Path) -> None:
    bounds = Bounds(row_key(1000, 5), END_KEY)
    small_view(tmp_path / "new", bounds).close()
    whole = small_view(tmp_path / "trimmed", ALL_KEYS)
    whole.apply([event(1, [(row_key(1000, 1), b"a", INSERT)])])
    assert [*whole.trim(*bounds)] == []
    with pytest.raises(ValueError, match="cannot be trimmed"):
        next(whole.trim(*TABLES))
    whole.close()
    for name in ("new", "trimmed"):
        for needed in (ALL_KEYS, TABLES, SYSTEM_KEYS):
            with pytest.raises(CorruptData, match="only the keys"):
                small_view(tmp_path / name, needed)
        view = small_view(tmp_path / name, Bounds(row_key(1000, 6), END_KEY))
        assert view.bounds == bounds
        stored = msgspec.msgpack.decode(view.written_database().get(view_module.META_KEY))
        assert stored[2] not in ("boreal view 1", "boreal view 2")  # all that earlier releases accept
        view.close()


def test_the_frontier_over_foreign_events_survives_a_crash(tmp_path: Path) -> None:
    dealer = Dealer(raise_error)
    dealer.add(view := small_view(tmp_path / "view", Bounds(row_key(1001, 0), END_KEY)))
    dealer.apply([event(position, [(row_key(1000, position), b"a", INSERT)]) for position in (1, 2, 3)])
    view.flush()
    crash_image(view.path, tmp_path / "image")
    view.close()
    view = small_view(tmp_path / "image", NO_KEYS)
    assert view.frontier[:2] == (3, 30)
    view.close()


def test_the_frontier_passes_a_foreign_event_before_the_first_part_of_another(tmp_path: Path) -> None:
    view, writes = small_view(tmp_path, SYSTEM_KEYS), [(row_key(1001, 1), b"row", INSERT)]
    view.apply([event(1, writes), event(2, writes, more=True)])
    assert view.frontier.position == 1
    view.apply([msgspec.structs.replace(event(2, []), part=1)])
    assert view.frontier.position == 2
    view.close()


def test_a_system_view_made_from_a_whole_view_keeps_its_system_keys(tmp_path: Path) -> None:
    view = small_view(tmp_path / "view", ALL_KEYS)
    view.apply([ddl(1, [table_write(20000, 1000), (SEQUENCE, b"1", INSERT), (row_key(1000, 1), b"a", INSERT)])])
    view.apply([event(2, [(SEQUENCE, b"2", UPDATE), (row_key(1000, 1), b"b", UPDATE)])])
    assert view.move_to_history(100)
    assert [*view.trim(*SYSTEM_KEYS)] == []
    view.apply([event(3, [(SEQUENCE, b"3", UPDATE), (row_key(1000, 2), b"c", INSERT)])])
    assert [view.store.get(SEQUENCE, snapshot) for snapshot in (10, 20, 30)] == [b"1", b"2", b"3"]
    assert view.catalogs.first.table(20000).storage == 1000
    assert (view.sizes.row_count(1000).rows, view.sizes.estimate_bytes(1000)) == (0, 0)
    stored = view.written_database().items()
    assert not any(row_key(1000, 1) in key + value or key.startswith(HISTORY_PREFIX) for key, value in stored)
    view.close()


def test_uncommitted_rows_are_invisible_in_a_range_where_their_table_or_index_is_empty(tmp_path: Path) -> None:
    """The transactions that wrote them will get a conflict, but the view cannot tell from its own keys."""
    view = small_view(tmp_path / "view", Bounds(row_key(1000, 5, 1), END_KEY))
    view.apply([ddl(1, [table_write(20000, 1000), table_write(20001, 1001)]), ddl(2, [table_write(20001, None)])])
    view.stage(77, [(row_key(1001, 1), b"in a dropped table", INSERT)])
    view.stage(78, [(row_key(1000, 9, 1), b"in an index that another transaction creates", int(WriteKind.ENTRY_PUT))])
    entry = row_key(1000, 1, 1), b"in another range", int(WriteKind.ENTRY_PUT)
    view.apply([ddl(3, [*indexed_table_writes(20000, 1000), entry])])
    for snapshot in (10, 30):
        assert fetch_all(view.store.dedicated_scan(FIRST_KEY, END_KEY, snapshot)) == []
    view.close()


def test_trimming_frees_the_space_without_further_writes(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    for position in range(1, 9):
        view.apply(
            [event(position, [(row_key(1000, position * 100 + n), os.urandom(2000), INSERT) for n in range(50)])]
        )
        view.flush()
    for _ in view.trim(row_key(1000, 700), END_KEY):
        pass
    view.flush()

    async def reclaim() -> None:
        reclaiming = asyncio.ensure_future(view.files.reclaim_space())
        await until(
            lambda: view.files.rocksdb_property("rocksdb.live-sst-files-size") < 300_000
        )  # 200 kB of 800 kB remain
        reclaiming.cancel()

    asyncio.run(reclaim())
    assert view.sizes.row_count(1000) == (100, 100)
    view.close()


def test_the_middle_key_halves_the_bytes_and_keeps_versions_together(tmp_path: Path) -> None:
    view = small_view(tmp_path / "view", TABLES)
    for position in range(1, 30):
        view.apply([event(position, [(row_key(1000, 0), bytes(92), UPDATE if position > 1 else INSERT)])])
    assert (range_sizes.size_bytes(view), finish(range_sizes.middle_key(view))) == (2900, b"")
    view.apply([event(30, [(row_key(1000, 1), b"a", INSERT)])])
    assert finish(range_sizes.middle_key(view)) == row_key(1000, 1)
    view.apply([event(31, [(row_key(1001, number, 1), bytes(92), INSERT) for number in range(100)])])
    assert range_sizes.size_bytes(view) == 12_909
    assert finish(range_sizes.middle_key(view)) == row_key(1001, 35, 1)  # 6,409 bytes are below it
    view.close()
