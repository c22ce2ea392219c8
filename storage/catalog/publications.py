"""Which tables a publication includes."""

from __future__ import annotations

from storage.catalog.catalog import Catalog
from storage.catalog.objects import MaterializedView, Publication, Table, is_temporary


def is_publishable(table: Table) -> bool:
    """Check whether a publication can include the table.

    PostgreSQL does not replicate unlogged tables, temporary tables or materialized views, so subscribers do not expect
    them.
    """
    return not (table.unlogged or is_temporary(table.oid) or isinstance(table, MaterializedView))


def publishes(publication: Publication, table: Table) -> bool:
    """Check whether the publication includes the table: by name, by its schema, or FOR ALL TABLES."""
    return is_publishable(table) and (
        publication.all_tables
        or any(entry.schema == table.schema for entry in publication.schemas)
        or any(entry.table == table.oid for entry in publication.tables)
    )


def published_as(catalog: Catalog, publication: Publication, table: Table) -> list[Table]:
    """Return the path from a table up to the one under whose name its changes are published, or [] if they are not.

    A publication that includes a partitioned table includes its partitions.
    """
    path = [table]
    while isinstance(parent := catalog.objects.get(path[-1].parent), Table):  # a stream also asks about dropped tables
        path.append(parent)
    while path and not publishes(publication, path[-1]):
        path.pop()
    if publication.via_root:
        return path
    return path[:1] if table.partition_key is None and is_publishable(table) else []


def is_published(catalog: Catalog, oid: int) -> bool:
    """Check whether any publication includes the changes of the table with this OID. The result is cached."""
    known = catalog.derived(_known_tables)
    if oid not in known:
        table = catalog.objects.get(oid)
        known[oid] = isinstance(table, Table) and any(
            published_as(catalog, each, table) for each in catalog.publications
        )
    return known[oid]


def _known_tables(_: Catalog) -> dict[int, bool]:
    return {}
