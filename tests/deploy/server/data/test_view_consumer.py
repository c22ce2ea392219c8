"""A storage view that is ahead of the event log applies no event twice, too early, or from another history.

Nothing that was read from a storage view outlives it.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from deploy.server.data.view_consumer import COLUMNS_NAME, VIEW_NAME, ViewAheadOfLog, ViewConsumer, mark_damaged
from journal.errors import HistoryDiffers
from journal.event import Event
from storage.view import StorageView


def event(position: int, commit_ts: int, part: int = 0, more: bool = False) -> Event:
    return Event(position, commit_ts, position, (1, "", ""), [], [], part, more, [], False, [])


def view_ahead_at(position: int) -> tuple[ViewAheadOfLog, list[Event]]:
    taken: list[Event] = []
    view = SimpleNamespace(
        path=Path("view"),
        frontier=(position, position * 10, "f"),
        apply=taken.extend,
        stage=None,
        unstage=None,
        move=None,
    )
    return ViewAheadOfLog(view), taken  # type: ignore[arg-type]


def test_events_are_skipped_until_the_log_catches_up() -> None:
    subject, taken = view_ahead_at(5)
    subject.apply([event(3, 30)])
    subject.apply([event(4, 40, 0, True)])
    subject.apply([event(4, 40, 1), event(5, 50)])
    assert taken == []
    subject.apply([event(6, 60)])
    subject.apply([event(7, 70)])
    assert [each.position for each in taken] == [6, 7]


def test_log_catches_up_and_continues_in_one_batch() -> None:
    subject, taken = view_ahead_at(5)
    subject.apply([event(5, 50), event(6, 60)])
    # The storage view itself skips the events that it has already applied.
    assert taken[-1].position == 6


def test_diverging_history_is_detected() -> None:
    subject, taken = view_ahead_at(5)
    subject.apply([event(4, 44)])
    with pytest.raises(HistoryDiffers, match="position 5 at 50, but the journal has position 5 at 55"):
        subject.apply([event(5, 55), event(6, 60)])
    assert taken == []


def test_a_newer_commit_at_an_earlier_position_is_not_skipped() -> None:
    subject, _ = view_ahead_at(5)
    with pytest.raises(HistoryDiffers):
        subject.apply([event(3, 51)])


@pytest.mark.parametrize(
    "lose",
    [
        mark_damaged,
        lambda directory: shutil.rmtree(directory / VIEW_NAME),
        lambda directory: (directory / VIEW_NAME / "CURRENT").write_text("damaged"),
    ],
    ids=["marked", "deleted", "unreadable"],
)
def test_saved_columns_are_deleted_with_the_storage_view(tmp_path: Path, lose: Callable[[Path], object]) -> None:
    async def start() -> None:
        ViewConsumer(tmp_path, 1 << 20).close()

    StorageView(tmp_path / VIEW_NAME).close()
    (columns := tmp_path / COLUMNS_NAME).mkdir()
    asyncio.run(start())
    assert columns.exists()
    lose(tmp_path)
    asyncio.run(start())
    assert not columns.exists()
