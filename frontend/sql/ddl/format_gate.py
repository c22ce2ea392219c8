"""Refuses DDL during a rolling upgrade if a node of an earlier release could not read its catalog records.

Such a node would stop at a record of an unknown kind. An unknown field is worse, because the node ignores it: it would
write rows without firing a table's triggers, or encode keys without their collation.

The formats are those of `journal.raft.transport.RECORD_FORMAT`. Format 3 added no catalog records, format 4
added the references of stored definitions and the entry lists of indexes, and format 6 table inheritance, geometric
types and more extensions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from frontend.builtin.extensions import EXTENSION_CLASSES, FORMAT_6_FUNCTIONS
from frontend.errors import SqlError
from frontend.types import oids
from frontend.types.collations import C_COLLATIONS
from frontend.types.registry import element_type, is_known_type, type_by_oid
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    C_LOCALE,
    TRAITS,
    CatalogObject,
    Column,
    CompositeType,
    Database,
    Domain,
    Extension,
    Index,
    KeyPart,
    Table,
    View,
)
from storage.catalog.references import SEPARATOR, definitions_of, references_of, used_oids

_NEW_TYPES = {oids.TSVECTOR, oids.TSQUERY, oids.JSONPATH, oids.REGCONFIG, oids.REGDICTIONARY}
_NEW_TYPES |= {type_oids.VECTOR, type_oids.HALFVEC, type_oids.LTREE}
_FORMAT_6_EXTENSIONS = {
    "bloom",
    "cube",
    "earthdistance",
    "fuzzystrmatch",
    "intarray",
    "moddatetime",
    "tablefunc",
    "tsm_system_rows",
}
_FORMAT_6_CLASSES = {each.name for each in EXTENSION_CLASSES if each.extension not in ("pg_trgm", "vector")}


def required_format(item: CatalogObject) -> int:
    """Return the oldest record format that has everything in a record."""
    oldest = TRAITS[type(item)].record_format
    if _needs_format_6(item):
        return max(oldest, 6)
    has_references = any(SEPARATOR in each.stored for each in definitions_of(item))
    if has_references or (isinstance(item, Index) and item.has_entry_lists):
        return max(oldest, 4)
    return max(oldest, 2 if _needs_format_2(item) else 1)


def uses_format(catalog: Catalog, record_format: int) -> bool:
    """Check whether a catalog has a record that requires this format or a later one."""
    return any(required_format(item) >= record_format for item in catalog.objects.values())


def _needs_format_6(item: CatalogObject) -> bool:
    used = {oid for each in definitions_of(item) for oid in used_oids(references_of(each.stored))}
    if any(oid in FORMAT_6_FUNCTIONS for oid in used):  # Until then, the definition is stored without its references.
        return True
    parts = [part for name in ("columns", "attributes", "key") for part in getattr(item, name, ())]
    types = [part.type for part in parts] + ([item.type] if isinstance(item, Domain) else [])
    if not oids.GEOMETRIC_TYPES.isdisjoint([element_type(oid) or oid for oid in types]):
        return True
    if isinstance(item, Table):
        return bool(item.inherits or item.children)
    if isinstance(item, Index):
        return any(part.operator_class in _FORMAT_6_CLASSES or part.class_options for part in item.key)
    if isinstance(item, Extension):
        return item.name in _FORMAT_6_EXTENSIONS or any(each.oid == type_oids.LTXTQUERY_OID for each in item.types)
    return False


def _needs_format_2(item: CatalogObject) -> bool:
    columns = item.attributes if isinstance(item, CompositeType) else getattr(item, "columns", ())
    if any(map(_is_new_column, columns)):
        return True
    match item:
        case Table():
            is_partitioned = item.partition_key is not None or bool(item.parent)
            has_exclusion = any(constraint.kind == "x" for constraint in item.constraints)
            return is_partitioned or has_exclusion or bool(item.triggers or item.disabled_constraints)
        case View():
            return bool(item.triggers or item.check_option)
        case Index():
            is_new_kind = item.method not in ("btree", "hash", "gin") or bool(item.structure or item.operators)
            return is_new_kind or any(map(_is_new_column, item.key))
        case Database():
            return item.locale != C_LOCALE
        case Domain():
            return _is_new_type(item.oid) or item.collation not in (0, *C_COLLATIONS)
        case Extension():
            return any(_is_new_type(each.oid) for each in item.types)
    return False


def _is_new_column(column: Column | KeyPart) -> bool:
    # C.UTF-8 needs no `locale` for its order, but an earlier release would map the case of its values as in C.
    return column.locale is not None or column.collation not in (0, *C_COLLATIONS) or _is_new_type(column.type)


def _is_new_type(oid: int) -> bool:
    form = type_oids.form_of(oid)
    return form in _NEW_TYPES or (is_known_type(form) and type_by_oid(form).element in _NEW_TYPES)


def require_readable(item: CatalogObject, committed: Catalog, node_formats: Callable[[], Mapping[str, int]]) -> None:
    """Raise 55000 unless all nodes can read the record.

    Args:
        committed: The catalog without the transaction's own changes.
        node_formats: Returns the format that each node reads, or 0 if it has not said so.
    """
    required = required_format(item)
    older = {name: known for name, known in node_formats().items() if known < required} if required > 1 else {}
    # A node that is down must not block DDL for good. It is current if an earlier statement has passed this check. A
    # provisional locale (`storage.catalog.databases.first_catalogs`) counts too, so that a new cluster can begin.
    if older and uses_format(committed, required):
        older = {name: known for name, known in older.items() if known}
    if older:
        raise SqlError(
            "55000",
            f'cannot store "{item.name}" until all nodes of the cluster are upgraded',
            detail=" ".join(
                f"{name} runs an earlier release{'' if known else ', or has not connected since this node started'}."
                for name, known in sorted(older.items())
            ),
            hint="Finish the upgrade, and start or remove the nodes that are down.",
        )
