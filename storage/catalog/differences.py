"""What a transaction's DDL did, as derived from the catalogs before and after it. The journal has no statement text."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from storage.catalog.catalog import Catalog
from storage.catalog.objects import REWRITE_STEP, CatalogObject, Index, MaterializedView, Sequence, Table

_INTERNAL_FIELDS = {
    "version", "storage", "generation", "row_key", "indexes", "next_index_id", "referenced_by", "index_id",
    "holds_rows", "primary_added_later", "reserved_storage",
}  # fmt: skip
"""The fields that say how an object is stored, or that repeat what another record says."""


def differences(before: Catalog, after: Catalog) -> Iterator[tuple[str, CatalogObject]]:
    """Yield "drop", "create" or "alter" with the last record of each object whose definition has changed."""
    for oid in sorted([oid for oid in before.objects if oid not in after.objects]):
        yield "drop", before.objects[oid]
    for oid in sorted([oid for oid, item in after.objects.items() if before.objects.get(oid) != item]):
        old, new = before.objects.get(oid), after.objects[oid]
        if old is None:
            yield "create", new
        elif _changed_fields(old, new):
            yield "alter", new


def emptied_tables(before: Catalog, after: Catalog) -> dict[int, Table]:
    """Return the earlier records of the tables that were dropped or truncated, by OID."""
    return {
        table.oid: table
        for table in before.all_of(Table)
        if not isinstance(table, MaterializedView)
        and (table.oid not in after.objects or (after.table(table.oid).generation - table.generation) % REWRITE_STEP)
    }


def other_changes(before: Catalog, after: Catalog, tables: Collection[int]) -> list[str]:
    """Describe the differences that dropping or truncating only the tables with these OIDs does not explain."""

    def is_explained(item: CatalogObject) -> bool:
        table = item.table if isinstance(item, Index) else getattr(item, "owned_by_table", item.oid)
        old, new = before.objects.get(item.oid), after.objects.get(item.oid)
        if isinstance(old, Sequence) and isinstance(new, Sequence):  # RESTART IDENTITY
            return table in tables and _changed_fields(old, new) <= {"first", "first_is_called"}
        return table in tables and table not in after.objects

    return [
        f'{operation} {item.kind_name} "{item.name}"'
        for operation, item in differences(before, after)
        if not is_explained(item)
    ]


def _changed_fields(old: CatalogObject, new: CatalogObject) -> set[str]:
    return {name for name in new.__struct_fields__ if getattr(old, name) != getattr(new, name)} - _INTERNAL_FIELDS
