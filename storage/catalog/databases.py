"""The schemas of all databases at one moment.

    Catalogs ─┬─ postgres ──▶ Catalog: roles, databases │ schemas, relations, types, publications, extensions
              ├─ template1 ─▶ Catalog: the same objects │ its own ones
              └─ …

The journal knows no databases: all objects have OIDs of one series, and their records are rows of one relation. A record belongs to the database of its
schema, or names its database itself. So whatever is given a `Catalog` sees one database, without asking which, and a change of the schema in one leaves the
catalogs of the others, and with them all plans, as they are. Only roles and databases are everybody's.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from storage.catalog.bootstrap import bootstrap_catalogs
from storage.catalog.objects import (
    DATABASE_OID,
    Catalog,
    CatalogObject,
    Database,
    Extension,
    Publication,
    Role,
    Schema,
    Table,
)

_SHARED: Final = 0
"""In place of a database's OID: of what is in none."""

Changes = Mapping[int, CatalogObject | None]


class Catalogs:
    """See the module's text. Immutable.

    Attributes:
        by_database: by the databases' OIDs. That of `postgres` is always there.
        version: of the newest object of all, as `Catalog.version`.
    """

    __slots__ = ("by_database", "version")

    def __init__(self, by_database: dict[int, Catalog], version: int) -> None:
        self.by_database = by_database
        self.version = version

    def of(self, database: int) -> Catalog | None:
        """The catalog of a database; None where there is no such one."""
        return self.by_database.get(database)

    @property
    def first(self) -> Catalog:
        """That of `postgres`, for what all share."""
        return self.by_database[DATABASE_OID]

    def find(self, oid: int) -> CatalogObject | None:
        """The object of this OID, in whatever database."""
        for catalog in self.by_database.values():
            item = catalog.objects.get(oid)
            if item is not None:
                return item
        return None

    def tables(self) -> Iterator[Table]:
        """Those of all databases."""
        for catalog in self.by_database.values():
            for item in catalog.objects.values():
                if isinstance(item, Table):
                    yield item

    def replace(self, changed: Changes, version: int) -> Catalogs:
        """New ones with `changed` objects put in (None: removed). The catalogs of databases in which nothing has changed stay the same."""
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
        """The same ones with another version, each of them."""
        by_database = {database: catalog.replace({}, version) for database, catalog in self.by_database.items()}
        return Catalogs(by_database, version)

    def _shared_objects(self) -> dict[int, CatalogObject]:
        return {oid: item for oid, item in self.first.objects.items() if isinstance(item, Role | Database)}

    def database_of(self, oid: int) -> int | None:
        """The database that an object is in; None where it is in none, or there is none."""
        return self._home_before(oid) or None

    def _home_before(self, oid: int) -> int | None:
        """Where an object is: the database's OID, `_SHARED`, or None for one that there is not."""
        for database, catalog in self.by_database.items():
            item = catalog.objects.get(oid)
            if item is not None and catalog.holder_of(oid) is None:
                return _SHARED if isinstance(item, Role | Database) else database
        return None

    def _home(self, item: CatalogObject, changed: Changes) -> int | None:
        """The same for one that is new or has changed. None: its schema is gone."""
        if isinstance(item, Role | Database):
            return _SHARED
        if isinstance(item, Schema | Publication | Extension):
            return item.database
        schema = changed.get(item.schema)
        return schema.database if isinstance(schema, Schema) else self._home_before(item.schema)


def first_catalogs() -> Catalogs:
    """Those of a new cluster."""
    return Catalogs(bootstrap_catalogs(), 0)


class CurrentCatalog:
    """The newest catalog of one database, for who looks at it with each statement: the view keeps it up."""

    __slots__ = ("catalog",)

    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog

    @property
    def is_dropped(self) -> bool:
        """Whether the database is gone. Its catalog stays as it was then, but for the database itself."""
        return self.catalog.database_oid not in self.catalog.objects
