"""The logical sizes that a role is shown.

Any role may ask for the size of any table, as in PostgreSQL. An exact size would tell it the length of each row that is
written there. Unless the role may read the whole table, each size is therefore rounded up to PostgreSQL's page size.
"""

from __future__ import annotations

from frontend.access.privileges import Principal, is_secured
from frontend.evaluation.context import Context
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID, Table
from storage.encoding import keys
from storage.mvcc import logical_sizes

PAGE_BYTES = 8192


def whole_pages(size: int) -> int:
    """Round a number of bytes up to a multiple of `PAGE_BYTES`."""
    return size + -size % PAGE_BYTES


def table_sizes(context: Context, table: Table) -> dict[bytes, int]:
    """Return the sizes of a table's rows and then of each index that has entries of its own, by key prefix."""
    sizes = logical_sizes.finish(context.system.measure_sizes(table))
    shown = int if sees_all_rows(context.principal, table) else whole_pages
    return {prefix: shown(sizes.get(prefix, 0)) for prefix in logical_sizes.prefixes_of(context.catalog, table)}


def database_size(context: Context, oid: int) -> int:
    """Return the total size of a database's tables, indexes and large objects, or 0 if it has been dropped.

    Rounding only the total would not do: a role could grow a table of its own until the total reaches the next page.
    """
    catalog = context.system.database_catalog(oid)
    if catalog is None:
        return 0
    sizes = logical_sizes.finish(context.system.measure_sizes())
    principal, total = Principal(catalog, context.principal.role), 0  # pg_database_owner differs by database
    for table in catalog.all_of(Table):
        shown = int if sees_all_rows(principal, table) else whole_pages
        total += sum([shown(sizes.get(prefix, 0)) for prefix in logical_sizes.prefixes_of(catalog, table)])
    return total + whole_pages(sizes.get(keys.large_objects_prefix(oid), 0))


def sees_all_rows(principal: Principal, table: Table) -> bool:
    """Check whether a role may see figures that reveal single writes to a table."""
    return principal.has_privileges_of(READ_ALL_STATS_ROLE_OID) or (
        "r" in principal.relation_privileges(table) and not is_secured(table, principal)
    )
