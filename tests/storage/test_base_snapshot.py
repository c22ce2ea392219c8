"""Tests of the base snapshot, which holds the effects of events that were removed from the log.

Goal: a storage view can be rebuilt from the base snapshot and the later events.

Method: a history has updates, deletes, dropped and truncated tables, and a large event. The base snapshot absorbs a
prefix of it, in one run or with interruptions. The storage view built from the base snapshot and the remaining events
is compared with a full replay.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from journal.event import Event, WriteKind
from storage.base_snapshot import advance, copy_durably, open_base, rebuild
from storage.comparison import apply_all, compare, contents
from storage.encoding import keys
from storage.encoding.versions import DamagedView
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import KEYS, catalog_event, event, table_record

LARGE = 6
TRUNCATED = 20
NEW_KEYS = [keys.prefix(1001, 0) + bytes([number]) for number in range(len(KEYS))]


def history() -> list[Event]:
    """Return the test's events. Each commit timestamp is ten times the position."""
    events = [catalog_event(1, table_record()), event(2, [(key, b"row", WriteKind.INSERT) for key in KEYS])]
    present = set(KEYS)
    for position in range(3, 60):
        if position == LARGE:
            events += [_part(position, part, more=part < 3) for part in range(4)]
        elif position == TRUNCATED:
            events.append(catalog_event(position, table_record(storage=1001)))
        else:
            key = (KEYS if position < TRUNCATED else NEW_KEYS)[position % len(KEYS)]
            if key not in present:
                present.add(key)
                events.append(event(position, [(key, b"v%d" % position, WriteKind.INSERT)]))
            elif position % 7 == 0:
                present.remove(key)
                events.append(event(position, [(key, b"", WriteKind.DELETE)]))
            else:
                events.append(event(position, [(key, b"v%d" % position, WriteKind.UPDATE)]))
    return events


def _part(position: int, part: int, *, more: bool) -> Event:
    writes = [(KEYS[0][:6] + b"large%d-%d" % (part, number), b"x" * 50, int(WriteKind.INSERT)) for number in range(300)]
    return Event(position, position * 10, position, (1, "", ""), [], [], part, more, [], False, writes)


def behind(events: list[Event], position: int) -> list[Event]:
    return [each for each in events if each.position > position]


def test_base_snapshot_plus_later_events_equals_full_replay(tmp_path: Path) -> None:
    events = history()
    whole = replay(events, tmp_path / "whole")
    for position in (2, LARGE, 19, TRUNCATED, 21, 45, 59):
        base = open_base(tmp_path / "base")
        horizon = position * 10
        for _ in advance(base, behind(events, base.frontier.position - 1), position, horizon):
            pass
        assert base.frontier.position == position
        base.close()
        shutil.rmtree(tmp_path / "view", ignore_errors=True)
        copy_durably(tmp_path / "base", tmp_path / "view")
        view = StorageView(tmp_path / "view")
        assert view.frontier.position == position
        assert view.horizon <= horizon
        apply_all(view, behind(events, position))
        assert compare(view, whole) == []
        assert compare(whole, view) == []
        for snapshot in range(horizon, 600, 10):
            for key in KEYS if snapshot < 10 * TRUNCATED else NEW_KEYS:
                assert view.store.get(key, snapshot) == whole.store.get(key, snapshot)
            assert view.history.catalogs_at(snapshot).first.objects == whole.history.catalogs_at(snapshot).first.objects
        view.close()
    whole.close()


def test_advancing_the_base_resumes_after_interruptions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.base_snapshot.STEP_SECONDS", 0)
    events = history()
    for _ in range(30):
        base = open_base(tmp_path / "base")
        work = advance(base, behind(events, base.frontier.position), 50, 500)
        for _ in range(9):
            next(work, None)
        base.close()
    base = open_base(tmp_path / "base")
    assert base.frontier.position == 50
    apply_all(base, behind(events, 50))
    whole = replay(events, tmp_path / "whole")
    assert compare(base, whole) == []
    base.close()
    whole.close()


def damage(directory: Path) -> None:
    largest = max(directory.glob("*.sst"), key=lambda path: path.stat().st_size)
    data = bytearray(largest.read_bytes())
    data[len(data) // 3] ^= 0x10
    largest.write_bytes(data)


def test_base_is_rebuilt_from_the_view(tmp_path: Path) -> None:
    view = replay(history(), tmp_path / "view")
    (tmp_path / "base").mkdir()
    (tmp_path / "base" / "CURRENT").write_text("nonsense")
    asyncio.run(rebuild(tmp_path / "base", view))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["base", "view"]
    base = open_base(tmp_path / "base")
    assert base.frontier == view.frontier
    assert list(contents(base)) == list(contents(view))
    base.close()
    view.close()
    # The two share no files, so corrupting the storage view leaves the base snapshot intact.
    damage(tmp_path / "view")
    base = open_base(tmp_path / "base")
    assert len(list(contents(base))) > 1200
    base.close()


def test_corrupt_view_does_not_replace_the_base(tmp_path: Path) -> None:
    replay(history(), tmp_path / "view").close()
    damage(tmp_path / "view")
    view = StorageView(tmp_path / "view")
    replay(history()[:1], tmp_path / "base").close()
    with pytest.raises(DamagedView):
        asyncio.run(rebuild(tmp_path / "base", view))
    view.close()
    base = open_base(tmp_path / "base")
    assert base.frontier.position == 1
    base.close()
