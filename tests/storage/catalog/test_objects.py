"""Tests that an incrementally updated catalog equals one built from scratch.

Method: each catalog is derived from the previous one by random changes. All its lookup tables are compared with those
of a new catalog of the same objects.
"""

from __future__ import annotations

import random

import pytest

from storage.catalog import maps
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    FIRST_TEMPORARY_OID,
    PUBLIC_OID,
    CatalogObject,
    EnumType,
    Publication,
    Schema,
    Sequence,
    Table,
    TextSearchConfiguration,
    View,
)


def _made(oid: int, name: str, choice: random.Random) -> CatalogObject:
    match choice.randrange(12):
        case 0:
            return Schema(oid=oid, name=name)
        case 1:
            return Publication(oid=oid, name=name)
        case 2:
            return Schema(oid=FIRST_TEMPORARY_OID, name="pg_temp_1")
        case 3 | 4:
            return View(oid=oid, name=name, schema=PUBLIC_OID, columns=(), query="", type=oid + 1)
        case 7:
            return EnumType(oid=oid, name=name, schema=PUBLIC_OID, labels=())
        case 8:
            return TextSearchConfiguration(oid=oid, name=f"c{oid % 30}", schema=PUBLIC_OID)
        case 5 | 6:
            return Sequence(oid=oid, name=name, schema=PUBLIC_OID, type=20)
    return Table(oid=oid, name=name, schema=PUBLIC_OID, storage=oid, columns=(), type=oid + 1)


@pytest.mark.parametrize("copied_max", [0, maps.COPIED_MAX])
def test_incremental_catalog_equals_one_built_from_scratch(copied_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maps, "COPIED_MAX", copied_max)
    monkeypatch.setattr(maps, "CHANGES_MAX", 20)
    choice = random.Random(1)
    catalog = bootstrap_catalog()
    earlier = [catalog]
    for version in range(1, 2000):
        if choice.random() < 0.1:  # All versions share their indexes, also those that a rollback abandons.
            catalog = choice.choice(earlier)
        earlier.append(catalog)
        changed: dict[int, CatalogObject | None] = {}
        for _ in range(choice.randint(1, 3)):
            oid = 20_000 + 10 * choice.randrange(30)
            before = catalog.objects.get(oid)
            if before is not None and choice.random() < 0.4:
                changed[oid] = None
            else:
                item = _made(oid, choice.choice("mn") + str(oid), choice)
                changed[item.oid] = item
        catalog = catalog.replace(changed, version)
        whole = Catalog(dict(catalog.objects), version)
        for name in Catalog.__slots__:
            if name != "_indexes":
                assert getattr(catalog, name) == getattr(whole, name), name
        for item in catalog.objects.values():
            if isinstance(item, Table | View):
                assert catalog.relation_of_type(item.type) is item
        probed = choice.choice(earlier)
        for item in probed.objects.values():
            if isinstance(item, Table):
                assert probed.table_stored_at(item.storage) is item
                assert item in probed.mentioning(item.schema)
