"""Goal: a storage view has each large value once, keeps it while a version needs it, and removes it afterward.

Method: rows arrive and are patched in every way that an event can take. The stored values are then counted, and reads
are compared with the rows that were written. tests/storage/test_optimizations_combined.py has random histories.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path

import msgspec
import pytest

from journal.errors import CorruptData
from journal.event import Event, Write, WriteKind
from storage.comparison import contents, differing_versions
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.encoding.large_values import MARK, apply_patch, make_patch
from storage.encoding.rows import decode_stored, encode_row, other_encodings
from storage.encoding.versions import HISTORY_PREFIX, VALUES_PREFIX, DamagedView, stored_under
from storage.erasure import erase_view
from storage.mvcc import value_store
from storage.mvcc.garbage import dropped_record
from storage.mvcc.logical_sizes import finish
from storage.optimizations import ENABLED
from storage.ranges.joining import join_views
from storage.ranges.merging import Source, merge_ranges
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.store import all_pairs
from storage.view import META_KEY, StorageView
from storage.waiting import ReadFailed
from tests.storage.replaying import replay

LOW, HIGH = keys.prefix(1000, 0), keys.prefix(1000, 1)
BODIES = {LOW + bytes([number]): random.Random(number).randbytes(50_000) for number in range(4)}
KEYS = [*BODIES]


def rows(position: int) -> dict[bytes, bytes]:
    return {key: encode_row([position, body]) for key, body in BODIES.items()}


def event(position: int, writes: list[Write], part: int = 0, more: bool = False) -> Event:
    return Event(position, position * 10, position, (0, "", ""), [], [], part, more, [], False, writes)


def writes_at(position: int) -> list[Write]:
    if position == 1:
        return [(key, row, WriteKind.INSERT) for key, row in rows(1).items()]
    return [(key, make_patch(row, rows(position - 1)[key]), WriteKind.UPDATE) for key, row in rows(position).items()]


EVENTS = [event(position, writes_at(position)) for position in range(1, 6)]


def commit(view: StorageView, way: str) -> None:
    position = view.frontier.position + 1
    writes = writes_at(position)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(view.layers, "_is_known", lambda _: way != "direct")
        if way == "parts":
            view.apply([event(position, writes[:1], more=True), event(position, writes[1:], 1)])
        elif way in ("staged", "direct"):
            view.stage(position, writes)
            view.publish(event(position, [], 1))
        else:
            view.apply([event(position, writes)])
        if way == "inline":
            patch.setattr(value_store, "SEPARATE_BYTES_MIN", 1 << 30)  # as an earlier release stored it
            view.written_database()


def count(view: StorageView, prefix: bytes = VALUES_PREFIX) -> int:
    """Count the stored pairs with this prefix that are large enough to have a body."""
    return sum(len(value) >= 50_000 for _, value in stored_under(view.written_database(), prefix))


def read(view: StorageView, position: int) -> dict[bytes, bytes]:
    return dict(all_pairs(view.store.scan(LOW, HIGH, position * 10)))


@pytest.fixture
def view(tmp_path: Path) -> Iterator[StorageView]:
    with closing(StorageView(tmp_path / "view")) as opened:
        yield opened


@pytest.mark.parametrize(
    "ways",
    [*product(["small", "parts", "staged", "direct", "inline"], ["small", "staged"], ["parts", "staged"])],
    ids="-".join,
)
def test_a_value_is_stored_once_until_its_last_version_expires(view: StorageView, ways: tuple[str, ...]) -> None:
    for way in ways:
        commit(view, way)
    for step in (lambda: False, view.move, lambda: view.move_to_history(31)):
        while step():
            pass
        for position in (1, 2, 3):
            assert read(view, position) == rows(position) == {key: view.store.get(key, position * 10) for key in KEYS}
        assert finish(view.sizes.measure_sizes())[LOW] == sum(len(key + row) for key, row in rows(3).items())
    assert (count(view), count(view, LOW), count(view, HISTORY_PREFIX)) == (4, 0, 4 * (ways[0] == "inline"))
    view.apply([event(4, [(KEYS[0], b"", WriteKind.DELETE), (KEYS[1], encode_row([4, None]), WriteKind.UPDATE)])])
    view.collect(40)
    assert read(view, 3) == rows(3)
    view.collect(41)
    assert (count(view), count(view, HISTORY_PREFIX)) == (2, 0)
    view.written_database().put(*dropped_record(LOW[:4], 40))
    view.collect(41)
    assert count(view) == 0


def test_a_patch_restores_the_exact_bytes_and_is_no_row() -> None:
    before, after = rows(1)[KEYS[0]], rows(2)[KEYS[0]]
    for row in (after, *other_encodings(after)):
        assert apply_patch(patch := make_patch(row, before), before) == row
        with pytest.raises(msgspec.DecodeError):
            decode_stored(patch)
        with pytest.raises(CorruptData):
            apply_patch(patch, None)


def test_an_index_entry_may_look_like_a_stub(view: StorageView) -> None:
    view.apply([event(1, [(HIGH + b"k", MARK + b"x", WriteKind.ENTRY_PUT)])])
    assert view.store.get(HIGH + b"k", 10) == MARK + b"x"
    assert [*all_pairs(view.store.scan(HIGH, keys.successor(HIGH), 10))] == [(HIGH + b"k", MARK + b"x")]


def test_only_a_reader_of_a_missing_value_fails(view: StorageView) -> None:
    view.apply(EVENTS)
    view.written_database().delete_range(VALUES_PREFIX, keys.successor(VALUES_PREFIX))
    scan = view.store.scan_columns(LOW, HIGH, 50, [0], [None, None])
    assert [*scan.fetch()] == [(5,)] * 4
    assert scan.fetched_bytes == sum(len(key + row) for key, row in rows(5).items())
    for reader in (lambda: view.store.get(KEYS[0], 50), lambda: read(view, 5), lambda: [*contents(view)]):
        with pytest.raises(DamagedView, match="large value"):
            reader()


def test_a_scan_has_bounded_batches_and_notices_expired_values(view: StorageView) -> None:
    view.apply(EVENTS[:1])
    scan = view.store.dedicated_scan(LOW, HIGH, 10)
    assert len(scan.fetch(10)) == 1
    view.apply([event(2, [(KEYS[1], b"", WriteKind.DELETE)])])
    view.collect(21)
    with pytest.raises(ReadFailed, match="too old"):
        scan.fetch(10)


@pytest.mark.parametrize(("was_on", "is_on"), [*product([False, True], repeat=2)])
def test_a_replay_adopts_the_values_that_a_crash_has_left(
    view: StorageView, monkeypatch: pytest.MonkeyPatch, was_on: bool, is_on: bool
) -> None:
    monkeypatch.setattr(ENABLED, "large_values", was_on)
    interrupted = value_store.ValueWriter(view.written_database(), ())
    for each in EVENTS:
        interrupted.store_event(each)
    assert count(view) == 4
    monkeypatch.setattr(ENABLED, "large_values", is_on)
    view.apply([*EVENTS, event(6, [(key, b"", WriteKind.DELETE) for key in KEYS])])
    assert read(view, 5) == rows(5)
    view.collect(61)
    assert count(view) == 0


def test_an_aborted_load_leaves_no_values(view: StorageView) -> None:
    view.stage(1, writes_at(1))
    assert count(view) == 4
    view.unstage(1)
    assert count(view) == 0


def test_a_restart_moves_staged_patches_and_equals_a_replay(tmp_path: Path) -> None:
    with closing(StorageView(tmp_path / "view")) as view:
        for way in ("inline", "staged", "small", "staged", "staged"):
            commit(view, way)
    with closing(StorageView(tmp_path / "view")) as view, closing(replay(EVENTS, tmp_path / "replay")) as replayed:
        while view.move():
            pass
        assert (read(view, 5), count(view), differing_versions(view, replayed)) == (rows(5), 4, [])


@pytest.mark.parametrize("action", ["close", "flush", "move", "prepare_fork"])
def test_a_buffered_patch_finds_its_row_in_a_layer(tmp_path: Path, action: str) -> None:
    staged, patched = (encode_row([number, b"new" * 10_000]) for number in (2, 3))
    with closing(StorageView(tmp_path)) as view:
        commit(view, "small")
        view.stage(2, [(KEYS[0], staged, WriteKind.UPDATE)])
        view.publish(event(2, [], 1))
        view.apply([event(3, [(KEYS[0], make_patch(patched, staged), WriteKind.UPDATE)])])
        if action != "close":
            getattr(view, action)()
    with closing(StorageView(tmp_path, defers_moves=True)) as view:
        assert read(view, 3)[KEYS[0]] == patched


def test_erasure_removes_values_from_the_files(view: StorageView, monkeypatch: pytest.MonkeyPatch) -> None:
    async def erase() -> list[str]:
        return [reason async for reason in erase_view(view, 61, lambda: 60)]

    monkeypatch.setattr(view, "is_known", lambda _: True)
    view.apply([*EVENTS, event(6, [(KEYS[0], b"", WriteKind.DELETE)])])
    view.flush()
    asyncio.run(erase())
    files = b"".join([path.read_bytes() for path in view.path.iterdir()])
    assert [body[:100] in files for body in BODIES.values()] == [False, True, True, True]


def test_values_follow_their_rows_through_a_split_and_a_join(tmp_path: Path) -> None:
    with closing(StorageView(tmp_path / "left")) as left, closing(StorageView(tmp_path / "right")) as right:
        for view, bounds in (left, (FIRST_KEY, KEYS[1])), (right, (KEYS[1], END_KEY)):
            commit(view, "direct")
            [*view.trim(*bounds)]
            commit(view, "small")
        assert (count(left), count(right)) == (1, 3)
        [*join_views(left, right)]
        left.frontier = left.frontier._replace(format="boreal partial view 1")
    with closing(StorageView(tmp_path / "left", bounds=Bounds(FIRST_KEY, END_KEY))) as view:
        assert b"view 1" in view.written_database().raw[META_KEY]
        commit(view, "small")
        assert (read(view, 1), read(view, 3), count(view)) == (rows(1), rows(3), 4)
        assert finish(view.sizes.measure_sizes())[LOW] == sum(len(key + row) for key, row in rows(3).items())


@pytest.mark.parametrize(("oldest", "collected"), [(0, 4), (2, 0), (2, 2), (2, 3), (1, 4), (2, 5)])
def test_a_restore_merges_a_range_that_has_collected_patched_rows(tmp_path: Path, oldest: int, collected: int) -> None:
    with ExitStack() as stack:
        system = stack.enter_context(closing(replay(EVENTS[:oldest], tmp_path / "system")))
        ahead = stack.enter_context(closing(replay(EVENTS, tmp_path / "range")))
        ahead.collect(collected * 10 + 1)
        sources = Source(system, Bounds(b"", FIRST_KEY)), Source(ahead, Bounds(FIRST_KEY, ALL_KEYS.high))
        merge_ranges(tmp_path / "merged", sources, lambda after, last: EVENTS[after:last])
        view = stack.enter_context(closing(StorageView(tmp_path / "merged")))
        for position in range(collected or 1, 6):
            view.collect(position * 10 + 1)
            assert read(view, position) == rows(position)
        view.apply([event(6, [(key, b"", WriteKind.DELETE) for key in KEYS])])
        view.collect(61)
        assert count(view) == count(view, LOW) == 0
