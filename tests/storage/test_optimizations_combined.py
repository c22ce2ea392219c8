"""Tests of all the storage view's optimizations in combination: every read must agree with the journal.

Each optimization has its own tests, but those cannot detect interactions. For example, a scan may start at the
remembered first live key of a queue table after that table's rows moved to the history store; it must not then fall
back to the first key of the storage view, which belongs to another table.

Method: a seed generates a history of small, partial and staged events in three adjacent key ranges, interleaved with
the storage view's background work and with reads that continue across writes. The model is a dict of all versions.
Every threshold is tiny, and the test fails if an optimization was never used.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from journal.event import Event, Write, WriteKind
from storage import view as view_module
from storage.cache import column_pages, index_pages, read_cache, recent_writes, row_pages, tombstone_skip
from storage.comparison import stored_contents
from storage.encoding import keys, large_values
from storage.encoding.rows import decode_stored, encode_row
from storage.encoding.versions import VALUES_PREFIX, read_options, stored_under
from storage.mvcc import history_store, logical_sizes, scans, sorted_loads, staged_writes, value_store
from storage.mvcc import store as mvcc
from storage.store import Scan
from storage.view import StorageView
from tests.storage.cache.test_read_cache import Versions, seen
from tests.tiers import FUZZ, seeds

TABLES = [keys.prefix(1000, 0), keys.prefix(1001, 0)]
PLACES = [*TABLES, keys.prefix(1001, 1)]
GROUPS = [place + group for place in PLACES for group in (b"\1", b"\2" * 15)]  # long keys use the Bloom filters
KEYS = [group + bytes([number]) for group in GROUPS for number in range(5)]

TINY = (
    (recent_writes, "KEYS_MAX", 4), (recent_writes, "EVENT_WRITES_MAX", 5), (read_cache, "EVENT_WRITES_MAX", 5),
    (tombstone_skip, "EVENT_WRITES_MAX", 12), (tombstone_skip, "DELETED_MIN", 1), (tombstone_skip, "STARTS_MAX", 3),
    (column_pages, "PAGE_ROWS", 2), (index_pages, "PAGE_ROWS", 2), (staged_writes, "ROWS_PER_STEP", 2),
    (row_pages, "ROWS_MIN", 0),
    (mvcc, "NEAR_ROWS", 3), (scans, "SKIP_LIMIT", 2), (scans, "TOMBSTONE_LIMIT", 2),
    (logical_sizes, "KEYS_PER_STEP", 1), (mvcc, "FILTERED", read_options(skipped_max=2, uses_filters=True)),
    *[(module, "LIMITED", read_options(skipped_max=2)) for module in (mvcc, scans, history_store)],
    (large_values, "UNCHANGED_BYTES_MIN", 12), (value_store, "SEPARATE_BYTES_MIN", 30),
    (view_module, "SEPARATE_BYTES_MIN", 30),
)  # fmt: skip


class History:
    """A storage view and the model of its expected contents."""

    def __init__(self, seed: int, path: Path) -> None:
        self.random = random.Random(seed)
        self.view = StorageView(path, cache_bytes=1 << 20, write_buffer_bytes=1 << 20)
        self.ahead = column_pages.ReadAhead(self.view.store)
        self.versions: Versions = {}
        self.reads: list[tuple[int, Iterator[None]]] = []
        self.met: Counter[str] = Counter()

    def _writes(self) -> list[Write]:
        """Return writes to a few random keys, or to a whole range, which is mostly deleted so that tables empty."""
        rows, chance = seen(self.versions, self.view.snapshot), self.random
        chosen, deleted = chance.sample(KEYS, chance.randint(1, 4)), 0.4
        if chance.random() < 0.3:
            low = chance.choice([*PLACES, *GROUPS])
            chosen, deleted = [key for key in KEYS if key.startswith(low)], chance.choice([0.0, 1.0, 1.0])
        writes: list[Write] = []
        for key in chosen:
            if chance.random() >= deleted:
                long = [chance.choice("aaab") * size for size in (15, 40)] if chance.random() < 0.6 else [None, None]
                value = encode_row([key, self.view.frontier.position, *long])
                writes.append((key, value, int(WriteKind.UPDATE if key in rows else WriteKind.INSERT)))
            elif key in rows:
                writes.append((key, b"", int(WriteKind.DELETE)))
        return writes

    def commit(self) -> None:
        view, whole, rows = self.view, self._writes(), seen(self.versions, self.view.snapshot)
        writes = [
            (key, large_values.make_patch(row, rows.get(key, b"")) if large_values.is_row_key(key) else row, kind)
            for key, row, kind in whole
        ]
        position = view.frontier.position + 1

        def part(number: int, more: bool, its_writes: list[Write]) -> Event:
            return Event(position, position * 10, position, (0, "", ""), [], [], number, more, [], False, its_writes)

        way = self.random.choice(["small"] * 8 + ["parts", "staged", "given up"]) if len(writes) > 1 else "small"
        if way == "small":
            view.apply([part(0, False, writes)])
        elif way == "parts":
            view.apply([part(0, True, writes[:-1])])
            self.read()
            view.apply([part(1, False, writes[-1:])])
        else:
            view.stage(position, writes[:-1])
            self.read()
            if way == "given up":
                view.unstage(position)
                return
            view.publish(part(1, False, writes[-1:]))
        for key, value, _ in whole:
            self.versions.setdefault(key, []).append((position * 10, value))

    def tidy(self) -> None:
        """Run a step of the background work that a node does when it is idle."""
        view, chance = self.view, self.random
        oldest = min([view.snapshot + 1, *[snapshot for snapshot, _ in self.reads]])
        view.move()
        view.move_to_history(min(oldest, view.snapshot) + 1, keys_max=chance.choice([1, 100]))
        if chance.random() < 0.2:
            view.collect(oldest - chance.choice([0, 50]), keys_max=chance.choice([1, 100]))
        if chance.random() < 0.2:
            view.prepare_fork()
        if chance.random() < 0.02:
            view.flush()
        self.ahead.step(view.snapshot)

    def read(self) -> None:
        """Start a read, and advance the reads that are in progress."""
        view, chance = self.view, self.random
        snapshot = view.snapshot
        if chance.random() < 0.3:
            snapshot = max(view.horizon, snapshot - 10 * chance.randrange(8))
        self.reads.append((snapshot, self._reading(snapshot)))
        if chance.random() < 0.3:
            self.reads.append((2**62, self._measuring()))  # a measurement does not hold back the history store
        for _ in range(chance.choice([1, 30, 30])):
            self.reads = [each for each in self.reads if next(each[1], each) is None]
        store = view.store
        self.met.update(
            fronts=len(store.first_live_keys.starts), layers=len(store.layers), pages=store.cache.column_bytes
        )
        self.met.update(past=snapshot < store.history_us, collected=view.horizon)

    def _measuring(self) -> Iterator[None]:
        rows = seen(self.versions, self.view.snapshot)
        sizes = yield from self.view.sizes.measure_sizes()
        for place in PLACES:
            assert sizes.get(place, 0) == sum([len(key + rows[key]) for key in rows if key.startswith(place)])

    def _reading(self, snapshot: int) -> Iterator[None]:
        store, chance, rows = self.view.store, self.random, seen(self.versions, snapshot)
        found: list[Any] = []
        what = chance.choice(["points", "columns", "range", "range", "range"])
        if what == "points":
            place = chance.choice(PLACES)
            wanted = chance.sample([key for key in KEYS if key.startswith(place)], 6)
            expected = [rows.get(key) for key in wanted]
            known = store.get_known(wanted, snapshot)
            assert known == expected[: len(known)]
            if chance.random() < 0.5:
                assert store.get_each(wanted, snapshot) == expected
            for get in (store.get, store.get_joined):
                assert [get(key, snapshot) for key in wanted] == expected
        elif what == "columns":
            low, places = chance.choice(TABLES), chance.choice([(0,), (1,), (0, 1), (2,), (1, 3)])
            table = store.scan_columns(low, keys.successor(low), snapshot, places, [None] * 4)
            while not table.done:
                found += table.fetch()
                yield
            values = [decode_stored(rows[key]) for key in sorted(rows) if key.startswith(low)]
            assert found == [tuple([row[place] for place in places]) for row in values]
        else:
            low = chance.choice([*PLACES, *PLACES, *GROUPS, *chance.sample(KEYS, 3)])
            ends = [key for key in KEYS if key > low and key.startswith(low[: keys.PREFIX_LENGTH])]
            high = chance.choice(ends) if ends and chance.random() < 0.3 else keys.successor(low)
            reverse, limit = chance.random() < 0.3, chance.choice([1, 2, 40])
            scan = chance.choice([store.scan, store.dedicated_scan])(low, high, snapshot, reverse=reverse)
            while not scan.done:
                found += scan.fetch(limit)
                yield
            assert found == sorted([pair for pair in rows.items() if low <= pair[0] < high], reverse=reverse)


@pytest.mark.fuzz(3)
@pytest.mark.parametrize("seed", seeds(range(4)))
def test_every_read_agrees_with_the_journal(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in TINY:
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)
    if seed % 4 == 3:  # an ingestion takes several fsyncs
        monkeypatch.setattr(sorted_loads.SortedLoader, "_may_use_files", lambda loader: True)
    history = History(seed, tmp_path / "view")
    try:
        for _ in range(2500):
            history.random.choice([history.commit, history.tidy, history.tidy, *[history.read] * 4])()
        view = history.view
        while view.move():
            pass
        versions = stored_contents(view, None, view.bounds)
        needed = {each for stored, value in versions for each in value_store.references(stored[:-8], value)}
        assert needed == dict(stored_under(view.written_database(), VALUES_PREFIX)).keys()
        assert needed or FUZZ  # A history may end without large values.
    finally:
        history.reads.clear()
        history.view.close()
    assert +history.met == history.met, "a shortcut was never taken"
    assert len(history.met) == 5


def _event(position: int, writes: list[Write], part: int = 0) -> Event:
    return Event(position, position * 10, position, (0, "", ""), [], [], part, False, [], False, writes)


def _rest(scan: Scan) -> list[bytes]:
    found = []
    while not scan.done:
        found += [key for key, _ in scan.fetch(100)]
    return found


def test_an_emptied_queue_has_no_rows_of_other_tables(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    jobs = [TABLES[1] + bytes([number]) for number in range(2 * tombstone_skip.DELETED_MIN)]
    view.apply([_event(1, [(key, b"row", int(WriteKind.INSERT)) for key in (KEYS[0], *jobs)])])
    view.apply([_event(2, [(key, b"", int(WriteKind.DELETE)) for key in jobs])])
    for _ in range(3):
        assert _rest(view.store.scan(TABLES[1], keys.successor(TABLES[1]), 20)) == []
        view.move_to_history(21)
    assert view.store.first_live_keys.starts
    view.close()


def test_a_long_scan_does_not_see_a_loaded_row_that_was_deleted_before_it_began(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)
    view = StorageView(tmp_path / "view")
    view.stage(1, [(key, b"row", int(WriteKind.INSERT)) for key in KEYS[:3]])
    view.publish(_event(1, [], part=1))
    view.apply([_event(2, [(KEYS[1], b"", int(WriteKind.DELETE))])])
    scan = view.store.scan(TABLES[0], keys.successor(TABLES[0]), 20)
    while view.move():
        pass
    assert view.move_to_history(21)
    assert _rest(scan) == [KEYS[0], KEYS[2]]
    del scan
    view.close()


def test_scan_of_only_staged_writes_hides_their_deleted_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)
    view = StorageView(tmp_path / "view")
    rows = [TABLES[0] + bytes([number]) for number in range(5)]
    view.stage(1, [(key, b"", WriteKind.DELETE) if key == rows[3] else (key, b"row", WriteKind.INSERT) for key in rows])
    view.publish(_event(1, [], part=1))
    scan = view.store.dedicated_scan(TABLES[0], keys.successor(TABLES[0]), 10)
    assert [key for key, _ in scan.fetch(1)] + _rest(scan) == [*rows[:3], rows[4]]
    del scan
    view.close()
