"""Checks that indexes match their tables, entry by entry.

Method: the expected entries are computed from every row at the storage view's newest snapshot, and compared with the
stored entries. An invalid index may lack entries but must have no extra ones. An index that is no longer maintained is
skipped.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from frontend.evaluation.context import plain_context
from frontend.sql import functions
from frontend.sql.ddl.table_parts.table_rewrite import writes_maker
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, Table
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.view import StorageView


def _all(view: StorageView, storage: int, index: int) -> list[tuple[bytes, bytes]]:
    low = keys.prefix(storage, index)
    scan = view.store.scan(low, keys.successor(low), view.snapshot)
    found: list[tuple[bytes, bytes]] = []
    while not scan.done:
        found += scan.fetch(1000)
    return found


def index_differences(view: StorageView) -> list[str]:
    """Return a description of each inconsistent index in any database; the list is empty if all match."""
    functions.load()
    return [
        f"{index.name}{'' if index.valid else ' (not valid)'}: {problem}"
        for catalog in view.catalogs.by_database.values()
        for table in catalog.objects.values()
        if isinstance(table, Table)
        for index in catalog.indexes_of(table)
        if not index.holds_rows and index.is_maintained and (problem := _difference(view, catalog, table, index))
    ]


def _difference(view: StorageView, catalog: Catalog, table: Table, index: Index) -> str:
    environment: Any = SimpleNamespace(draft=SimpleNamespace(catalog=catalog), context=plain_context(catalog))
    entries_of = writes_maker(environment, table, index)
    decode = table_decoder(table.columns)
    wanted = {
        entry: suffix
        for key, value in _all(view, table.storage, 0)
        for entry, suffix, _ in entries_of(decode(value), key)
    }
    there = dict([pair for index_id in index.index_ids for pair in _all(view, table.storage, index_id)])
    missing = wanted.keys() - there.keys() if index.valid else set()
    stale = {entry for entry, suffix in there.items() if wanted.get(entry) != suffix}
    return f"{len(missing)} entries are missing, {len(stale)} belong to no row" if missing or stale else ""
