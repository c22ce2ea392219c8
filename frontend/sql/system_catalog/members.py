"""The names of routines and other `SchemaMember`s as PostgreSQL prints them."""

from __future__ import annotations

from collections.abc import Sequence

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.procs import procs_by_name
from frontend.sql.binder.types import Types
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Routine, SchemaMember, is_temporary


def is_visible(catalog: Catalog, item: SchemaMember, search_path: Sequence[str]) -> bool:
    """Check whether the unqualified name finds the object. The temporary schema is searched only by name."""
    for name in search_path:
        if name == "pg_catalog" and isinstance(item, Routine):
            if any(proc.argument_types == item.signature for proc in procs_by_name(item.name)):
                return False
        elif (schema := catalog.schema(name)) is not None and not is_temporary(schema.oid):
            signatures = [other.signature for other in catalog.members(type(item), schema.oid, item.name)]
            if item.signature in signatures:
                return schema.oid == item.schema
    return False


def member_name(catalog: Catalog, item: SchemaMember, search_path: Sequence[str]) -> str:
    """Return the object's name, with its schema unless it is visible, and with its argument types if it has any."""
    name = quote_identifier(item.name)
    if not is_visible(catalog, item, search_path):
        name = f"{quote_identifier(catalog.objects[item.schema].name)}.{name}"
    if item.signature is None:
        return name
    return f"{name}({','.join([Types(catalog).written(oid, search_path) for oid in item.signature])})"
