"""Tests of a storage view's history: the garbage collection horizon and earlier catalog versions.

Goal: a snapshot at or after the horizon finds all its data, before and after a crash. The catalog at any such snapshot
is the one that was current then, and no different catalog has the same version.

Method: short histories of creating, altering and dropping tables on real storage views; and a process that dies without
flushing. test_view.py checks that rows are correct at every snapshot from the horizon on.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from journal.event import Event, WriteKind
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.history import CATALOGS_MAX, CatalogCache
from storage.catalog.objects import PUBLIC_OID, Column, Table, encode_object
from storage.comparison import contents
from storage.encoding import keys
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.garbage import HORIZON_KEY
from storage.view import StorageView

OID = 20000


def catalog_event(position: int, oid: int, columns: int | None, kind: WriteKind) -> Event:
    """Return an event that defines a table with `columns` columns, or drops it if that is None.

    The commit timestamp is ten times the position.
    """
    value = b""
    if columns is not None:
        made = tuple(Column(number=number, name=f"c{number}", type=23) for number in range(1, columns + 1))
        value = encode_object(Table(oid=oid, name=f"t{oid}", schema=PUBLIC_OID, storage=oid, columns=made))
    write = (CATALOG_PREFIX + oid.to_bytes(4, "big"), value, int(kind))
    return Event(position, position * 10, position, (0, "", ""), [oid], [], 0, False, [], False, [write])


def shape(catalog: Catalog) -> dict[int, int]:
    """Return the number of columns of each user table, by OID."""
    return {oid: len(item.columns) for oid, item in catalog.objects.items() if isinstance(item, Table) and oid >= OID}


CHANGES = st.lists(st.tuples(st.integers(0, 2), st.none() | st.integers(1, 3)), min_size=1, max_size=25)


@pytest.mark.long
@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)
@given(changes=CHANGES, horizon=st.integers(0, 260), data=st.data())
def test_schema_at_every_snapshot(
    tmp_path_factory: pytest.TempPathFactory, changes: list[tuple[int, int | None]], horizon: int, data: st.DataObject
) -> None:
    view = StorageView(tmp_path_factory.mktemp("view") / "view")
    states: list[dict[int, int]] = [{}]
    for position, (number, columns) in enumerate(changes, 1):
        oid = OID + number
        state = dict(states[-1])
        if columns is None:
            kind = WriteKind.DELETE
            state.pop(oid, None)
        else:
            kind = WriteKind.KEY_UPDATE if oid in state else WriteKind.INSERT
            state[oid] = columns
        states.append(state)
        view.apply([catalog_event(position, oid, columns, kind)])
    snapshots = st.lists(st.integers(0, len(changes) * 10), max_size=40)
    versions: dict[int, dict[int, int]] = {}

    def check(asked: list[int]) -> None:
        for snapshot in asked:
            if snapshot < view.horizon:
                continue
            catalog = view.history.catalogs_at(snapshot).first
            expected = states[snapshot // 10]
            assert shape(catalog) == expected
            assert versions.setdefault(catalog.version, expected) == expected
        assert view.history.catalogs_at(view.snapshot).first is view.catalogs.first

    check(data.draw(snapshots))
    while view.collect(horizon):
        pass
    check(data.draw(snapshots))
    view.close()


def test_each_catalog_version_is_loaded_once(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    for position, columns in enumerate((1, 2, 3), 1):
        view.apply([catalog_event(position, OID, columns, WriteKind.INSERT if position == 1 else WriteKind.UPDATE)])
    first = view.history.catalogs_at(19).first
    assert [view.history.catalogs_at(snapshot).first is first for snapshot in (10, 15, 19)] == [True] * 3
    assert view.history.catalogs_at(20).first is view.history.catalogs_at(29).first
    assert view.history.catalogs_at(20).first is not first
    assert view.history.catalogs_at(9).first is view.history.catalogs_at(0).first
    view.close()


def test_catalog_cache_is_bounded() -> None:
    kept = CatalogCache()
    catalogs = [Catalogs({}, number * 10) for number in range(CATALOGS_MAX + 1)]
    for number, catalog in enumerate(catalogs[:-1]):
        kept.put(catalog, number * 10 + 5, number * 10 + 10)
    assert kept.find(3) is catalogs[0]  # makes the second the least recently used
    kept.put(catalogs[-1], CATALOGS_MAX * 10, CATALOGS_MAX * 10 + 10)
    assert kept.find(12) is None
    assert kept.find(0) is catalogs[0]
    assert kept.find(CATALOGS_MAX * 10 + 9) is catalogs[-1]
    assert kept.find(CATALOGS_MAX * 10 + 10) is None


def test_dropped_storage_moves_the_horizon(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    row = (keys.prefix(OID, 0) + b"k", b"value", int(WriteKind.INSERT))
    view.apply([catalog_event(1, OID, 1, WriteKind.INSERT)])
    view.apply([Event(2, 20, 2, (0, "", ""), [], [], 0, False, [], False, [row])])
    view.apply([catalog_event(3, OID, None, WriteKind.DELETE)])
    while view.collect(30):
        pass
    assert view.horizon == 0
    assert [value for stored, value in contents(view) if stored.startswith(row[0])] == [b"value"]
    while view.collect(31):
        pass
    assert view.horizon == 30
    assert not [stored for stored, _ in contents(view) if stored.startswith(row[0])]
    view.close()


def test_horizon_is_never_behind_what_a_crash_leaves(tmp_path: Path) -> None:
    """Kill the process in `collect`, after the removal of a dropped table's rows has been flushed."""
    script = (
        "import os, sys; from pathlib import Path; from tests.storage.catalog.test_history import *\n"
        "view = StorageView(Path(sys.argv[1])); row = (keys.prefix(OID, 0) + b'k', b'value', int(WriteKind.INSERT))\n"
        "view.apply([catalog_event(1, OID, 1, WriteKind.INSERT)])\n"
        "view.apply([Event(2, 20, 2, (0, '', ''), [], [], 0, False, [], False, [row])])\n"
        "view.apply([catalog_event(3, OID, None, WriteKind.DELETE)])\n"
        "class Dying:\n"
        "    def __getattr__(self, name): return getattr(database, name)\n"
        "    def write(self, batch): database.write(batch); database.flush(wait=True); os._exit(9)\n"
        "database, view.garbage._database = view.written_database(), Dying()\n"
        "view.collect(1000)"
    )
    done = subprocess.run(
        [sys.executable, "-c", script, str(tmp_path / "view")], check=False, cwd=Path(__file__).parents[3]
    )
    assert done.returncode == 9
    view = StorageView(tmp_path / "view")
    assert view.store.get(keys.prefix(OID, 0) + b"k", 29) is None
    assert view.horizon == 30
    view.close()


def test_view_without_a_stored_horizon_has_no_history(tmp_path: Path) -> None:
    """Check a storage view in the older format, which has no horizon record."""
    view = StorageView(tmp_path / "view")
    view.apply([catalog_event(1, OID, 1, WriteKind.INSERT)])
    view.written_database().delete(HORIZON_KEY)
    view.close()
    view = StorageView(tmp_path / "view")
    assert view.horizon == 10
    view.close()
