"""Tests of row counts with multi-part events, interrupted events, and storage views that have no counts yet.

test_view.py and test_staged_writes.py check the counts after random histories, with staged writes, and after a restart.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from rocksdict import WriteBatch

from journal.event import WriteKind
from storage.catalog.objects import encode_object
from storage.comparison import Difference, compare
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.row_counts import COUNTS_PREFIX, RowCounts, record_key, tally_of
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import KEYS, event, table_record

INSERT, UPDATE, DELETE = int(WriteKind.INSERT), int(WriteKind.UPDATE), int(WriteKind.DELETE)
MOVED = int(WriteKind.MOVED)


def test_parts_are_counted_when_the_last_one_arrives(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [(KEYS[0], b"a", INSERT)])])
    first = event(2, [(KEYS[1], b"a", INSERT), (KEYS[2], b"a", INSERT)], more=True)
    view.apply([first])
    assert view.sizes.row_count(1000) == (1, 1)
    view.close()
    view = StorageView(tmp_path / "view")  # the event will be delivered again
    assert view.sizes.row_count(1000) == (1, 1)
    for _ in range(2):  # it restarts once more, as after a broken connection
        view.apply([first])
    view.apply([event(2, [(KEYS[0], b"", DELETE), (KEYS[3], b"a", INSERT)], part=1)])
    assert view.sizes.row_count(1000) == (3, 5)
    view.apply([event(3, [(KEYS[1], b"b", UPDATE)])])
    assert view.sizes.row_count(1000) == (3, 6)
    view.close()


def test_view_without_counts_is_counted_once(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    table = table_record()
    record = (CATALOG_PREFIX + table.oid.to_bytes(4, "big"), encode_object(table), INSERT)
    made = event(1, [record, *[(key, b"a", INSERT) for key in KEYS]])
    made.catalog_changes = [table.oid]
    view.apply([made])
    database = view.written_database()
    batch = WriteBatch(raw_mode=True)
    for key, _ in list(database.items(from_key=COUNTS_PREFIX)):
        if key.startswith(COUNTS_PREFIX):
            batch.delete(key)
    database.write(batch)
    view.close()
    for _ in range(2):
        view = StorageView(tmp_path / "view")
        assert view.sizes.row_count(table.storage).rows == len(KEYS)
        view.close()


def test_writes_to_a_dropped_table_count_for_its_database() -> None:
    counts = RowCounts()
    counts.add(tally_of([(KEYS[0], b"a", INSERT), (KEYS[1], b"a", INSERT), (KEYS[0], b"", DELETE)]))
    assert counts.writes_in(5, [1000]) == (2, 0, 1)
    counts.dropped(1000, 5)
    assert counts.writes_in(5, []) == (2, 0, 1)
    counts.forget(1000)
    assert counts.writes_in(5, []) == (2, 0, 1)
    assert counts.writes_in(6, []) == (0, 0, 0)


@pytest.mark.parametrize("is_large", [False, True])
def test_count_after_a_rewrite_and_changes_in_one_transaction(tmp_path: Path, is_large: bool) -> None:
    """Check updates and deletes of rows that the new storage never had, batched with a later event."""
    view = StorageView(tmp_path / "view")
    table = table_record()
    record = (CATALOG_PREFIX + table.oid.to_bytes(4, "big"), encode_object(table), INSERT)
    writes = [record, (KEYS[0], b"a", MOVED), (KEYS[1], b"b", UPDATE), (KEYS[2], b"", DELETE), (KEYS[3], b"", DELETE)]
    parts = [event(1, writes[:3], more=True), event(1, writes[3:], part=1)] if is_large else [event(1, writes)]
    parts[0].catalog_changes = [table.oid]
    view.apply([*parts, event(2, [(KEYS[0], b"c", UPDATE), (KEYS[2], b"c", INSERT)])])
    assert view.sizes.row_count(table.storage).rows == view.sizes.count_rows(table.storage) == 3
    view.close()


def test_compare_reports_a_wrong_count_that_both_views_share(tmp_path: Path) -> None:
    table = table_record()
    record = (CATALOG_PREFIX + table.oid.to_bytes(4, "big"), encode_object(table), INSERT)
    made = event(1, [record, (KEYS[0], b"a", INSERT)])
    made.catalog_changes = [table.oid]
    events = [made, event(2, [(KEYS[1], b"a", UPDATE)])]
    views = [replay(events, tmp_path / name) for name in ("view", "replayed")]
    assert compare(*views) == [Difference(record_key(table.storage), b"1", b"2")]
    for view in views:
        view.close()
