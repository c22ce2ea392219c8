"""Tests of `Catalogs`, the catalogs of all databases at one snapshot.

Goal: each object belongs to one database, except that roles and databases are visible in all. A change in one database
leaves the catalog objects of the other databases identical.

Method: random changes are applied one by one and in a single step. Records in the older format, which has no database
field, are also decoded.
"""

from __future__ import annotations

import random

import msgspec
import pytest

from storage.catalog.databases import Catalogs, CurrentCatalog, first_catalogs
from storage.catalog.objects import (
    DATABASE_OID,
    PUBLIC_OID,
    TEMPLATE1_OID,
    CatalogObject,
    Database,
    Publication,
    Role,
    Schema,
    View,
    decode_object,
    encode_object,
)

Changes = dict[int, CatalogObject | None]


def random_changes(chance: random.Random, count: int) -> list[Changes]:
    """Return the catalog changes of random transactions that create or drop objects.

    Dropping a database also drops its schemas and views.
    """
    databases = [DATABASE_OID, TEMPLATE1_OID]
    homes: dict[int, int] = {PUBLIC_OID: DATABASE_OID}  # the database of each schema
    inside: dict[int, int] = {}  # the schema of each view
    steps: list[Changes] = []
    for oid in range(20_000, 20_000 + count):
        database, schema = chance.choice(databases), chance.choice(list(homes))
        made: list[CatalogObject] = [
            Database(oid=oid, name=f"d{oid}"),
            Schema(oid=oid, name=chance.choice("ab") + str(oid), database=database),
            Publication(oid=oid, name="p", database=database),
            View(oid=oid, name=f"v{oid}", schema=schema, columns=(), query="SELECT"),
            Role(oid=oid, name=f"r{oid}"),
        ]
        item = chance.choices(made, (1, 4, 1, 10, 1))[0]
        if isinstance(item, Schema):
            homes[oid] = database
        elif isinstance(item, Database):
            databases.append(oid)
        elif isinstance(item, View):
            inside[oid] = schema
        steps.append({oid: item})
        if chance.random() < 0.2 and inside:
            view = chance.choice(list(inside))
            del inside[view]
            steps.append({view: None})
        if chance.random() < 0.05 and len(databases) > 2:
            gone = databases.pop()
            schemas = {schema for schema, home in homes.items() if home == gone}
            views = {view for view, schema in inside.items() if schema in schemas}
            steps.append(dict.fromkeys([gone, *schemas, *views]))
            homes = {schema: home for schema, home in homes.items() if home != gone}
            inside = {view: schema for view, schema in inside.items() if view not in views}
    return steps


@pytest.mark.parametrize("seed", range(20))
def test_incremental_changes_equal_one_combined_change(seed: int) -> None:
    catalogs = first_catalogs()
    everything: Changes = {}
    for version, changes in enumerate(random_changes(random.Random(seed), 80), 1):
        before, catalogs = catalogs, catalogs.replace(changes, version)
        everything.update(changes)
        kinds = {type(changes[oid] or before.find(oid)) for oid in changes}
        if not kinds & {Role, Database}:
            changed = [each for each in before.by_database if catalogs.of(each) is not before.of(each)]
            assert len(changed) == 1
    whole = first_catalogs().replace(everything, 1)
    assert {database: catalog.objects for database, catalog in catalogs.by_database.items()} == {
        database: catalog.objects for database, catalog in whole.by_database.items()
    }
    check(catalogs)


def check(catalogs: Catalogs) -> None:
    """Assert that each object is found in its own database and in no other."""
    shared = {oid for oid, item in catalogs.first.objects.items() if isinstance(item, Role | Database)}
    seen: set[int] = set()
    for database, catalog in catalogs.by_database.items():
        assert catalog.database.oid == database
        assert {oid for oid, item in catalog.objects.items() if isinstance(item, Role | Database)} == shared
        own = catalog.objects.keys() - shared
        assert not own & seen
        seen |= own
        for oid in own:
            item = catalog.objects[oid]
            if isinstance(item, View):
                found = catalog.relation(item.schema, item.name)
                assert found is not None
                assert found.name == item.name
            elif isinstance(item, Schema):
                assert catalog.schema(item.name) is item
                assert item.database == database


def test_record_without_a_database_field_is_decoded() -> None:
    """Check that a record in the older format is assigned to the default database."""
    schema = Schema(oid=20_000, name="s", database=7)
    fields = msgspec.msgpack.decode(encode_object(schema))
    del fields["database"], fields["is_initial"]
    old = decode_object(msgspec.msgpack.encode(fields))
    assert old == Schema(oid=20_000, name="s", database=DATABASE_OID)


def test_objects_of_a_missing_database_are_ignored() -> None:
    """Check a schema of a dropped database. No event should contain one, but it must not stop the node."""
    lost: Changes = {20_000: Schema(oid=20_000, name="s", database=7)}
    lost[20_001] = View(oid=20_001, name="v", schema=20_000, columns=(), query="SELECT")
    catalogs = first_catalogs().replace(lost, 1)
    assert catalogs.find(20_000) is catalogs.find(20_001) is None
    assert catalogs.replace({20_001: None}, 2).find(20_001) is None


def test_a_dropped_database_is_noticed() -> None:
    catalogs = first_catalogs().replace({20_000: Database(oid=20_000, name="d")}, 1)
    current = CurrentCatalog(catalogs.by_database[20_000])
    assert not current.is_dropped
    current.catalog = current.catalog.replace({20_000: None}, 2)
    assert current.is_dropped
