"""The rules that every changed object must meet at the end of a DDL statement, whichever statement that is.

The dump of a catalog that breaks one cannot be restored. An object that an earlier release has stored in such a state
can still be changed. A transaction cannot see concurrent DDL, so it also locks the names and types that the rules read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from frontend.builtin.installed_extensions import installed_functions
from frontend.builtin.lookup import functions_named, with_inner_types
from frontend.errors import SqlError
from frontend.sql.binder.range_constructors import constructors_of
from frontend.sql.ddl.draft import TYPE_NAMES, CatalogDraft, member_name_key, plain_name_key
from frontend.sql.ddl.stored.definitions import meaning_in
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES
from frontend.types.pg_type import pg_type_rows
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    FIRST_USER_OID,
    CatalogObject,
    CompositeType,
    Domain,
    Extension,
    Routine,
    Table,
    UserMultirange,
    UserRange,
    View,
    is_temporary,
)
from storage.catalog.partitions import parents_of


def check(draft: CatalogDraft, before: Catalog, oids: Iterable[int]) -> None:
    """Raise the error for the first rule that one of these objects breaks, and did not break in `before`."""
    catalog = draft.catalog
    for item in filter(None, map(catalog.objects.get, oids)):
        old = before.objects.get(item.oid)
        for violation in _violations(catalog, item):
            if old is None or violation not in _violations(before, old):
                raise SqlError(*violation)
        if not is_temporary(item.oid):
            draft.keep_free(_implied_names(catalog, item) - _implied_names(before, old))
            added = _parts(item) - _parts(old)
            draft.rely_on(*sorted(added.union([each.oid for each in with_inner_types(catalog, added)])))


def _implied_names(catalog: Catalog, item: CatalogObject | None) -> set[bytes]:
    """Return the name keys of the row type, relation or functions that come with an object and have no records."""
    if isinstance(item, Table | View):
        return {plain_name_key(TYPE_NAMES + item.schema, item.name)}
    if isinstance(item, CompositeType):
        return {plain_name_key(item.schema, item.name)}
    if isinstance(item, Extension):
        named = [(each.name.partition(".")[2], each) for owner, each in installed_functions(catalog) if owner is item]
    elif isinstance(item, UserRange | UserMultirange):
        named = [(item.name, each) for each in constructors_of(catalog, item.schema, item.name)]
    else:
        return set()
    return {member_name_key(Routine, item.schema, name, each.argument_types) for name, each in named}


def _parts(item: CatalogObject | None) -> set[int]:
    """Return the user-defined types and collations of an object and of its columns, parameters and keys."""
    lists = [getattr(item, name, ()) for name in ("columns", "attributes", "parameters", "key")]
    parts = [item, *[each for members in lists for each in members if not getattr(each, "dropped", False)]]
    found = {getattr(each, name, 0) for each in parts for name in ("type", "subtype", "collation")}
    return {oid for oid in found if oid >= FIRST_USER_OID}


def _virtual_column_violations(catalog: Catalog, table: Table) -> Iterator[tuple[str, str]]:
    """Yield the uses of virtual columns that PostgreSQL could not restore, or in which stored values would differ."""
    for column in [each for each in table.columns if each.is_virtual and not each.dropped]:
        if column.type not in pg_type_rows():
            kind = "domain" if isinstance(catalog.objects.get(column.type), Domain) else "user-defined"
            yield "0A000", f'virtual generated column "{column.name}" cannot have a {kind} type'
        if any(each.kind == "f" and column.number in each.columns for each in table.constraints):
            yield "0A000", "foreign key constraints on virtual generated columns are not supported"

        # A query of the parent would apply the parent's expression in PostgreSQL, but reads the stored values here.
        children = map(catalog.table, (*table.children, *[each.table for each in table.partitions]))
        for other in (*parents_of(catalog, table), *children):
            texts = [each.default for each in other.columns if each.name == column.name and not each.dropped]
            if texts and meaning_in(catalog, other, texts[0]) != meaning_in(catalog, table, column.default):
                subject = f'a virtual generated column "{column.name}" with different expressions in parent and child'
                yield "0A000", f"{subject} is not supported"


def _violations(catalog: Catalog, item: CatalogObject) -> Iterator[tuple[str, str]]:
    """Yield (SQLSTATE, message) for each rule that an object breaks."""
    if isinstance(item, Table):
        for column in item.columns:
            if column.name in SYSTEM_COLUMN_NAMES and not column.dropped:
                yield "42701", f'column name "{column.name}" conflicts with a system column name'
        for name, count in Counter([each.name for each in item.all_constraints]).items():
            if count > 1:
                yield "42710", f'constraint "{name}" for relation "{item.name}" already exists'
        if sum([each.is_declared_primary for each in catalog.indexes_of(item)]) > 1:
            yield "42P16", f'multiple primary keys for table "{item.name}" are not allowed'
        yield from _virtual_column_violations(catalog, item)
    elif isinstance(item, View):
        # OR REPLACE can add a column whose type contains the view's own row type.
        if any(each.oid == item.oid for each in with_inner_types(catalog, [each.type for each in item.columns])):
            yield "42P16", f"composite type {item.name} cannot be made a member of itself"
    elif isinstance(item, Extension):
        # An extension's functions have no records, so check the objects of its schema with which they could collide.
        own = {each.name.partition(".")[2] for owner, each in installed_functions(catalog) if owner.oid == item.oid}
        for other in (*[each for each in catalog.all_members(Routine) if each.name in own], *catalog.types):
            if other.schema == item.schema:
                yield from _violations(catalog, other)
    elif isinstance(item, Routine | UserRange | UserMultirange):
        # A range type has constructor functions of its own name, which must differ from the routines with that name.
        if not isinstance(item, Routine) and catalog.type(item.schema, item.name) is not item:
            yield "42710", f'type "{item.name}" already exists'
        procs = functions_named(catalog, (), (catalog.objects[item.schema].name, item.name), with_hidden=True)
        procs += constructors_of(catalog, item.schema, item.name)
        if len({each.argument_types for each in procs}) < len(procs):
            yield "42723", f'function "{item.name}" already exists with same argument types'
