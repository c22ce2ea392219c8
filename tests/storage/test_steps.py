"""Background work must end its steps by bytes, and may stop after any of them.

Method: the limit is lowered to the size of one row, so that a step can handle only one. The storage view is compared
with a model after every step, and reopened between some of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from journal.event import WriteKind
from storage import base_snapshot, steps
from storage.comparison import batches, contents
from storage.local.write_spill import SpilledWrites
from storage.mvcc.logical_sizes import finish
from storage.ranges import range_sizes, replica_builder
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import END, KEYS, PREFIX, event, events_of, model, scanned

ROW_BYTES = 1000
HISTORY = [
    dict.fromkeys(range(6), b"a" * ROW_BYTES),
    dict.fromkeys([4, 1, 5, 0, 3, 2], b"b" * ROW_BYTES),
    {3: b""},
    {1: b""},
    {3: b"c" * ROW_BYTES, 2: b"", 0: b"c" * ROW_BYTES},
]
SUPERSEDED = 10


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "BYTES_MAX", ROW_BYTES)
    monkeypatch.setattr("storage.view._KEYS_PER_RECORD", 4)
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)


def check(view: StorageView) -> None:
    for snapshot in range(view.horizon, view.snapshot + 1, 10):
        expected = model(HISTORY, snapshot)
        assert scanned(view.store, snapshot) == expected
        assert [view.store.get(key, snapshot) for key in KEYS] == [dict(expected).get(key) for key in KEYS]
    assert finish(view.sizes.measure_sizes())[PREFIX] == sum(len(key + value) for key, value in expected)


@pytest.mark.parametrize("moved", [0, 2, SUPERSEDED])
def test_moving_to_history_and_collecting_resume_within_a_record(tmp_path: Path, moved: int) -> None:
    view = replay(events_of(HISTORY), tmp_path)
    for work, count in ((StorageView.move_to_history, moved), (StorageView.collect, SUPERSEDED)):
        for number in range(count):
            assert work(view, 100) == 1
            if number == 1:
                view.close()
                view = StorageView(tmp_path)
            check(view)
    assert not view.move_to_history(100)
    assert not view.collect(100)
    assert [(stored[:-8], value) for stored, value in contents(view)] == model(HISTORY, 100)
    view.close()


def test_a_move_may_start_over_with_other_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = events_of(HISTORY[:2])
    with closing(replay([first], tmp_path)) as view:
        view.stage(second.txid, second.writes)
        view.publish(event(2, [], part=1))
        for key in KEYS[:4]:
            assert view.move()
            assert view.store.layers[0].moved_to == key
            check(view)
    monkeypatch.setattr(steps, "BYTES_MAX", 100 * ROW_BYTES)
    with closing(StorageView(tmp_path)) as view:
        check(view)


def pauses_of_read_all(view: StorageView) -> Iterable[object]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "sleep", sleep := AsyncMock())
        asyncio.run(base_snapshot.read_all(view, 0))
    return sleep.await_args_list


WORK: dict[str, Callable[[StorageView], Iterable[object]]] = {
    "measure": lambda view: view.sizes.measure_sizes(),
    "trim": lambda view: view.trim(KEYS[1], END),
    "erase": lambda view: view.garbage.delete_older(PREFIX, 100, 1000),
    "split": range_sizes.middle_key,
    "verify replica": replica_builder._read_all,
    "verify base": pauses_of_read_all,
    "replay": lambda view: batches(events_of(HISTORY * 2)),
}


@pytest.mark.parametrize("name", WORK)
def test_work_yields_between_large_rows(tmp_path: Path, name: str) -> None:
    with closing(replay(events_of(HISTORY), tmp_path)) as view:
        view.written_database()
        assert len([*WORK[name](view)]) >= len(KEYS)


def test_spilled_rows_are_read_a_few_at_a_time(tmp_path: Path) -> None:
    writes = dict.fromkeys(KEYS, (bytes(ROW_BYTES + 1), int(WriteKind.INSERT)))
    spilled = SpilledWrites(tmp_path / "spill", {})
    numbers = spilled.add(writes)
    database = spilled._database = Mock(wraps=spilled._database)
    assert dict(spilled.items()) == writes
    spilled.roll_back(numbers, Mock())
    assert not spilled
    assert {len(call.args[0]) for call in database.get.call_args_list} == {1}
