"""Erasure of one storage view: rows that no catalog names must go, unless they are later or may still commit."""

from __future__ import annotations

import asyncio
from pathlib import Path

from msgspec.structs import replace

from journal.event import Event
from storage.catalog.objects import DATABASE_OID, encode_object
from storage.comparison import contents
from storage.encoding import keys
from storage.erasure import drop_unowned, erase_view, erased_us
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.store import NEWEST
from storage.view import StorageView
from tests.storage.test_view import KEYS, PREFIX, catalog_event, event, table_record


def test_erasure_waits_for_the_rows_of_an_undecided_transaction(tmp_path: Path) -> None:
    view = StorageView(tmp_path)
    view.apply([catalog_event(1, table_record()), event(2, [])])
    view.stage(7, [(KEYS[0], b"a copy of a deleted row", 0)])

    async def erase() -> None:
        async for holder in erase_view(view, 15, lambda: NEWEST):
            if "large transaction" in holder:
                view.unstage(7)

    asyncio.run(erase())
    assert erased_us(view) == 15
    assert not any(b"a copy of a deleted row" in path.read_bytes() for path in tmp_path.iterdir())
    view.close()


def test_only_old_rows_without_a_table_are_dropped(tmp_path: Path) -> None:
    def row(storage: int, value: bytes) -> tuple[bytes, bytes, int]:
        return keys.prefix(storage, 0) + b"key", value, 0

    view = StorageView(tmp_path)
    view.apply([catalog_event(1, table_record()), event(2, [row(1000, b"dropped later"), row(1001, b"old")])])
    view.apply([catalog_event(3, table_record(storage=1002)), event(4, [row(1002, b"current"), row(1003, b"later")])])
    view.stage(7, [row(1004, b"uncommitted")])
    drop_unowned(view, 25)
    while view.collect(25):
        pass
    assert [value for stored, value in contents(view) if stored >= PREFIX] == [b"dropped later", b"current", b"later"]
    assert b"uncommitted" in list(view.written_database().values())
    view.close()


def test_the_rows_of_a_rewrite_job_stay_until_it_releases_them_unused(tmp_path: Path) -> None:
    def reserving(position: int, table_storage: int, *reserved: int) -> Event:
        made = catalog_event(position, table_record(storage=table_storage))
        record = encode_object(replace(view.catalogs.first.database, reserved_storage=reserved))
        made.writes.append((CATALOG_PREFIX + DATABASE_OID.to_bytes(4), record, 0))
        return made

    def remaining(horizon: int) -> list[bytes]:
        while view.collect(horizon):
            pass
        return [value for stored, value in contents(view) if stored >= PREFIX]

    view = StorageView(tmp_path)
    rows = [(keys.prefix(storage, 0) + b"key", b"%d" % storage, 0) for storage in (1001, 1002)]
    view.apply([reserving(1, 1000, 1001, 1002), event(2, rows), event(3, [])])
    drop_unowned(view, 25)
    assert remaining(25) == [b"1001", b"1002"]
    view.apply([reserving(4, 1002), event(5, [])])
    assert remaining(45) == [b"1002"]
    view.close()
