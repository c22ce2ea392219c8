"""Visibility and comment functions for catalog objects (PostgreSQL manual, tables 9.74 and 9.78).

Comments are read from pg_description and pg_shdescription, so the functions always agree with those relations. An
object is visible if its unqualified name resolves to that object on the search path.
"""

from __future__ import annotations

from collections.abc import Callable

from frontend.builtin.installed_extensions import installed_functions, schema_of
from frontend.builtin.procs import QUALIFIED_PROCS, operator_by_oid
from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.sql.system_catalog import members
from frontend.sql.system_catalog.object_names import composite_of, find_relation_oid
from frontend.sql.system_catalog.registry import VirtualRelation, find, find_by_oid
from frontend.types.registry import is_known_type
from storage.catalog.objects import CompositeType, Relation, Routine

# ── visibility ──────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_table_is_visible(oid)", context=True)
def pg_table_is_visible(context: Context, oid: int) -> bool | None:
    item = find_by_oid(oid) or context.catalog.objects.get(oid) or composite_of(oid, context)
    if not isinstance(item, Relation | VirtualRelation | CompositeType):
        return None
    return find_relation_oid([item.name], context) == oid


@scalar("pg_type_is_visible(oid)", context=True)
def pg_type_is_visible(context: Context, oid: int) -> bool | None:
    if is_known_type(oid):
        return _is_searched(context)
    item = context.catalog.user_type(oid) or context.catalog.relation_of_type(oid)
    if item is None:
        return None
    types = Types(context.catalog)
    return types.lookup([types.fact(oid).name], context.search_path) == oid


def _lookup(relation: str, oid: int, context: Context) -> object | None:
    found = find("pg_catalog", relation)
    return None if found is None else next(iter(found.lookup(0, oid, context)), None)


def _is_searched(context: Context) -> bool:
    return "pg_catalog" in context.search_path


_QUALIFIED_PROC_OIDS = frozenset(proc.oid for proc in QUALIFIED_PROCS)
"""Functions that can only be called by their schema-qualified names."""


def _built_in(relation: str) -> Callable[[Context, int], bool | None]:
    """Build the pg_*_is_visible function for a catalog `relation` of built-in objects and routines."""

    def is_visible(context: Context, oid: int) -> bool | None:
        if relation == "pg_proc" and isinstance(routine := context.catalog.objects.get(oid), Routine):
            return members.is_visible(context.catalog, routine, context.search_path)
        if _lookup(relation, oid, context) is None:
            return None
        if relation == "pg_operator" and "." in (name := operator_by_oid(oid).name):
            return schema_of(context.catalog, name) in context.search_path
        for extension, proc in installed_functions(context.catalog) if relation == "pg_proc" else ():
            if proc.oid == oid:
                return schema_of(context.catalog, extension.name) in context.search_path
        return oid not in _QUALIFIED_PROC_OIDS and _is_searched(context)

    return is_visible


for _function, _relation in {
    "pg_function_is_visible": "pg_proc",
    "pg_operator_is_visible": "pg_operator",
    "pg_opclass_is_visible": "pg_opclass",
    "pg_opfamily_is_visible": "pg_opfamily",
    "pg_conversion_is_visible": "pg_conversion",
    "pg_ts_parser_is_visible": "pg_ts_parser",
    "pg_ts_template_is_visible": "pg_ts_template",
}.items():
    scalar(f"{_function}(oid)", context=True)(_built_in(_relation))


# ── comments ────────────────────────────────────────────────────────────────────────────────────────────────────────

_OBJECT, _CLASS, _SUB_OBJECT = range(3)  # columns of pg_description; the text is the last one


def _system(name: str) -> VirtualRelation:
    found = find("pg_catalog", name)
    assert found is not None
    return found


def _comment(context: Context, oid: int, class_name: str | None, sub_object: int) -> str | None:
    owner = None if class_name is None else find("pg_catalog", class_name)
    if class_name is not None and owner is None:
        return None
    for row in _system("pg_description").lookup(_OBJECT, oid, context):
        if row[_SUB_OBJECT] == sub_object and (owner is None or row[_CLASS] == owner.oid):
            return str(row[-1])
    return None


@scalar("obj_description(oid)", "obj_description(oid,name)", context=True)
def obj_description(context: Context, oid: int, class_name: str | None = None) -> str | None:
    return _comment(context, oid, class_name, 0)


@scalar("col_description(oid,int4)", context=True)
def col_description(context: Context, oid: int, number: int) -> str | None:
    return _comment(context, oid, "pg_class", number)


@scalar("shobj_description(oid,name)", context=True)
def shobj_description(context: Context, oid: int, class_name: str) -> str | None:
    owner = find("pg_catalog", class_name)
    for row in _system("pg_shdescription").lookup(_OBJECT, oid, context):
        if owner is not None and row[_CLASS] == owner.oid:
            return str(row[-1])
    return None
