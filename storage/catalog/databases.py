"""The catalogs of all databases at one timestamp.

    Catalogs ─┬─ postgres ──▶ Catalog: roles, databases │ schemas, relations, types, publications, extensions
              ├─ template1 ─▶ Catalog: the same objects │ its own objects
              └─ …

The journal has no notion of databases: all objects draw OIDs from one sequence, and their records are rows of one
relation. A record belongs to the database of its schema, or names its database directly. Code that receives a `Catalog`
therefore sees exactly one database without having to filter, and DDL in one database leaves the catalogs and cached
plans of the others untouched. Only roles and databases are shared by all catalogs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from storage.catalog.bootstrap import bootstrap_catalogs
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    C_LOCALE,
    DATABASE_OID,
    CatalogObject,
    Database,
    DatabaseMember,
    Locale,
    Role,
    Schema,
    Table,
)

_SHARED: Final = 0
"""Stands in for the database OID of cluster-wide objects."""

Changes = Mapping[int, CatalogObject | None]


class Catalogs:
    """An immutable set of catalogs, one per database.

    Attributes:
        by_database: The catalogs by database OID. That of `postgres` is always present.
        version: Version of the newest object in any database, as in `Catalog.version`.
    """

    def __init__(self, by_database: dict[int, Catalog], version: int) -> None:
        self.by_database = by_database
        self.version = version

    def of(self, database: int) -> Catalog | None:
        """Return the catalog of a database, or None if the database does not exist."""
        return self.by_database.get(database)

    @property
    def first(self) -> Catalog:
        """Return the catalog of `postgres`, for looking up cluster-wide objects."""
        return self.by_database[DATABASE_OID]

    def find(self, oid: int) -> CatalogObject | None:
        """Return the object with this OID from any database, or None."""
        for catalog in self.by_database.values():
            item = catalog.objects.get(oid)
            if item is not None:
                return item
        return None

    def tables(self) -> Iterator[Table]:
        """Yield the tables of all databases."""
        for catalog in self.by_database.values():
            yield from catalog.all_of(Table)

    def table_stored_at(self, storage: int) -> Table | None:
        """Return the table of any database that has this storage id, or None."""
        return next(filter(None, [each.table_stored_at(storage) for each in self.by_database.values()]), None)

    def replace(self, changed: Changes, version: int) -> Catalogs:
        """Return new catalogs with the `changed` objects added, replaced or (if None) removed.

        Databases that are not affected keep the same `Catalog` object.
        """
        shared: dict[int, CatalogObject | None] = {}
        own: dict[int, dict[int, CatalogObject | None]] = {}
        for oid, item in changed.items():
            home = self._home_before(oid) if item is None else self._home(item, changed)
            if home == _SHARED:
                shared[oid] = item
            elif home is not None:
                own.setdefault(home, {})[oid] = item
        by_database = dict(self.by_database)
        for oid, item in shared.items():
            if isinstance(item, Database) and oid not in by_database:
                by_database[oid] = Catalog(self._shared_objects(), version, oid)
            elif item is None:
                by_database.pop(oid, None)
        for database, catalog in by_database.items():
            mine = {**shared, **own.get(database, {})}
            if mine:
                by_database[database] = catalog.replace(mine, version)
        return Catalogs(by_database, version)

    def at(self, version: int) -> Catalogs:
        """Return a copy in which every catalog has the given version."""
        by_database = {database: catalog.replace({}, version) for database, catalog in self.by_database.items()}
        return Catalogs(by_database, version)

    def _shared_objects(self) -> dict[int, CatalogObject]:
        return {oid: item for oid, item in self.first.objects.items() if isinstance(item, Role | Database)}

    def database_of(self, oid: int) -> int | None:
        """Return the OID of the database that contains an object; None if it is cluster-wide or unknown."""
        return self._home_before(oid) or None

    def _home_before(self, oid: int) -> int | None:
        """Return the database OID of an existing object, `_SHARED` if it is cluster-wide, or None if unknown."""
        for database, catalog in self.by_database.items():
            item = catalog.objects.get(oid)
            if item is not None and catalog.holder_of(oid) is None:
                return _SHARED if isinstance(item, Role | Database) else database
        return None

    def _home(self, item: CatalogObject, changed: Changes) -> int | None:
        """Return the database OID or `_SHARED` for a new or changed object; None if its schema is gone."""
        if isinstance(item, Role | Database):
            return _SHARED
        if isinstance(item, DatabaseMember):
            return item.database
        schema = changed.get(item.schema)
        return schema.database if isinstance(schema, Schema) else self._home_before(item.schema)


def first_catalogs(locale: Locale = C_LOCALE) -> Catalogs:
    """Build the catalogs of a new cluster.

    Stored records are always applied to the catalogs with the locale C, so that all nodes and all releases agree. Any
    other locale is provisional: the cluster's first DDL stores it by writing the records of the initial databases.
    """
    catalogs = Catalogs(bootstrap_catalogs(), 0)
    if locale == C_LOCALE:
        return catalogs
    return catalogs.replace({item.oid: replace(item, locale=locale) for item in catalogs.first.databases}, 0)


class CurrentCatalog:
    """A reference to the newest catalog of one database, for code that needs it for every statement.

    The storage view keeps it up to date.

    Attributes:
        has_published: The database has had a publication, perhaps uncommitted, since this object was created. It is
            never reset, because an open transaction must complete the change log that it has begun.
    """

    __slots__ = ("catalog", "has_published")

    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog
        self.has_published = any(catalog.publications)

    @property
    def is_dropped(self) -> bool:
        """Check whether the database has been dropped.

        If so, `catalog` keeps its last contents, minus the record of the database itself.
        """
        return self.catalog.database_oid not in self.catalog.objects


NO_DATABASE = CurrentCatalog(Catalog({}, 0))
"""The database of a transaction that belongs to no session."""
