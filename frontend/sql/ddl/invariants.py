"""The rules that every changed object must meet at the end of a DDL statement, whichever statement that is.

The dump of a catalog that breaks one cannot be restored. An object that an earlier release has stored in such a state
can still be changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from frontend.builtin.lookup import functions_named, with_inner_types
from frontend.errors import SqlError
from frontend.sql.binder.range_constructors import constructors_of
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Extension, Routine, Table, UserMultirange, UserRange, View


def check(catalog: Catalog, before: Catalog, oids: Iterable[int]) -> None:
    """Raise the error for the first rule that one of these objects breaks, and did not break in `before`."""
    for item in filter(None, map(catalog.objects.get, oids)):
        old = before.objects.get(item.oid)
        for violation in _violations(catalog, item):
            if old is None or violation not in _violations(before, old):
                raise SqlError(*violation)


def _violations(catalog: Catalog, item: CatalogObject) -> Iterator[tuple[str, str]]:
    """Yield (SQLSTATE, message) for each rule that an object breaks."""
    if isinstance(item, Table):
        for column in item.columns:
            if column.name in SYSTEM_COLUMN_NAMES and not column.dropped:
                yield "42701", f'column name "{column.name}" conflicts with a system column name'
        for name, count in Counter([each.name for each in item.all_constraints]).items():
            if count > 1:
                yield "42710", f'constraint "{name}" for relation "{item.name}" already exists'
    elif isinstance(item, View):
        if any(each.oid == item.oid for each in with_inner_types(catalog, [each.type for each in item.columns])):
            yield "42P16", f"composite type {item.name} cannot be made a member of itself"
    elif isinstance(item, Extension):
        for other in (*catalog.all_members(Routine), *catalog.types):
            if other.schema == item.schema:
                yield from _violations(catalog, other)
    elif isinstance(item, Routine | UserRange | UserMultirange):
        if not isinstance(item, Routine) and catalog.type(item.schema, item.name) is not item:
            yield "42710", f'type "{item.name}" already exists'
        procs = functions_named(catalog, (), (catalog.objects[item.schema].name, item.name))
        procs += constructors_of(catalog, item.schema, item.name)
        if len({each.argument_types for each in procs}) < len(procs):
            yield "42723", f'function "{item.name}" already exists with same argument types'
