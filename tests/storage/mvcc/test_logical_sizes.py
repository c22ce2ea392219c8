"""Tests of logical sizes in storage views that a release without them has written, and of their verification.

test_optimizations_combined.py checks the sizes during random histories, and every test that calls `compare` checks them
at its end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from journal.event import WriteKind
from storage.base_snapshot import open_base
from storage.catalog.objects import DATABASE_OID, encode_object
from storage.comparison import Difference, compare
from storage.encoding import keys
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.logical_sizes import SIZES_PREFIX, VersionBytes, finish
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import KEYS, event, table_record

INSERT, UPDATE = int(WriteKind.INSERT), int(WriteKind.UPDATE)
ROWS = keys.prefix(1000, 0)
KEY_BYTES = len(KEYS[0])
HISTORY = [event(1, [(KEYS[0], b"a", INSERT), (KEYS[1], b"bb", INSERT)]), event(2, [(KEYS[0], b"ccc", UPDATE)])]


def size_in(path: Path) -> int:
    with closing(StorageView(path)) as view:
        return finish(view.sizes.measure_sizes()).get(ROWS, 0)


@contextmanager
def earlier_release(path: Path) -> Iterator[StorageView]:
    """Open a storage view that writes its bookkeeping records, but no sizes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(VersionBytes, "save", lambda _, batch, key, value: batch.put(key, value))
        with closing(StorageView(path, needs_sizes=False)) as view:
            yield view


def test_an_old_view_is_counted_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with earlier_release(tmp_path) as view:
        view.apply([*HISTORY, event(3, [(KEYS[2], b"unfinished", INSERT)], more=True)])
    assert size_in(tmp_path) == 2 * KEY_BYTES + 5
    monkeypatch.delattr(VersionBytes, "recount")
    assert size_in(tmp_path) == 2 * KEY_BYTES + 5


@pytest.mark.parametrize(
    ("change", "value_bytes"),
    [
        (lambda view: view.apply([event(3, [(KEYS[1], b"d", UPDATE)])]), 4),
        (lambda view: view.move_to_history(100), 5),
        (lambda view: view.collect(100), 5),
    ],
)
def test_sizes_survive_a_downgrade(tmp_path: Path, change: Callable[[StorageView], object], value_bytes: int) -> None:
    replay(HISTORY, tmp_path).close()
    with earlier_release(tmp_path) as view:
        change(view)
    assert size_in(tmp_path) == 2 * KEY_BYTES + value_bytes


def test_an_old_base_snapshot_is_counted_only_when_it_becomes_a_view(tmp_path: Path) -> None:
    with earlier_release(tmp_path) as view:
        view.apply(HISTORY[:1])
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(VersionBytes, "recount")
        with closing(open_base(tmp_path)) as base:
            base.apply(HISTORY[1:])
            base.collect(100)
    assert size_in(tmp_path) == 2 * KEY_BYTES + 5


def test_compare_reports_a_wrong_size_that_both_views_share(tmp_path: Path) -> None:
    table = table_record()
    record = (CATALOG_PREFIX + table.oid.to_bytes(4, "big"), encode_object(table), INSERT)
    made = event(1, [record, (KEYS[0], b"a", INSERT)])
    made.catalog_changes = [table.oid]
    events = [made, event(2, [(KEYS[0], b"a", int(WriteKind.ENTRY_PUT))])]  # does not say that it supersedes
    views = [replay(events, tmp_path / name) for name in ("view", "replayed")]
    size = KEY_BYTES + 1
    assert compare(*views) == [Difference(SIZES_PREFIX + ROWS, b"%d" % (2 * size), b"%d" % size)]
    for view in views:
        view.close()


def test_a_dropped_table_leaves_no_size(tmp_path: Path) -> None:
    table = table_record()
    key = CATALOG_PREFIX + table.oid.to_bytes(4, "big")
    made = event(1, [(key, encode_object(table), INSERT), *HISTORY[0].writes])
    dropped = event(3, [(key, b"", int(WriteKind.DELETE))])
    made.catalog_changes = dropped.catalog_changes = [table.oid]
    with closing(replay([made, HISTORY[1]], tmp_path)) as view:
        assert finish(view.sizes.measure_databases(view.catalogs))[DATABASE_OID] == 2 * KEY_BYTES + 5
        view.apply([dropped])
        assert finish(view.sizes.measure_databases(view.catalogs))[DATABASE_OID] == 0
        view.collect(100)
        assert not next(iter(view.written_database().keys(from_key=SIZES_PREFIX))).startswith(SIZES_PREFIX)
