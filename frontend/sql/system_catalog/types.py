"""pg_type, pg_range and pg_enum: built-in types, user-defined types, row types of tables and views, and their
arrays.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from frontend.builtin import catalog_rows
from frontend.builtin.procs import procs_by_name
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.sql.deparse.stored_text import shown
from frontend.sql.system_catalog.object_ddl import acl_texts
from frontend.sql.system_catalog.registry import Objects, Row, rows_by_object, rows_of
from frontend.types.registry import like_built_in
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    CompositeType,
    Domain,
    EnumType,
    ExtensionType,
    Table,
    UserMultirange,
    UserRange,
    UserType,
    View,
)
from storage.catalog.type_oids import array_of


@cache
def _function(name: str) -> int:
    return procs_by_name(name)[0].oid


@rows_by_object("pg_catalog", "pg_type", keys=("oid",))
def _pg_type(context: Context, objects: Objects) -> Iterator[Row]:
    yield from catalog_rows.builtin_rows("pg_type")
    for item in objects:
        if isinstance(item, Table | View) and item.type:
            yield _composite_row(item, item.type, item.oid, item.array_type, None)
            yield _array_row(context.catalog, item, item.array_type, item.type, "d")
        elif isinstance(item, UserType):
            row = _user_row(context.catalog, item)
            yield row
            if array_of(item.oid):
                alignment = "d" if row[_ALIGNMENT] == "d" else "i"
                yield _array_row(context.catalog, item, array_of(item.oid), item.oid, alignment, row[_DELIMITER])


_DELIMITER, _OUTPUT, _SEND, _ALIGNMENT = 10, 16, 18, 22


@cache
def _builtin_types() -> dict[int, Row]:
    return {row[0]: row for row in catalog_rows.builtin_rows("pg_type")}


def _conversions(name: str) -> list[int]:
    return [_function(f"{name}_{suffix}") for suffix in ("in", "out", "recv", "send")]


def _composite_row(item: Table | View | UserType, oid: int, relation: int, array: int, acl: list[str] | None) -> Row:
    return (
        oid, item.name, item.schema, item.owner, -1, False, "c", "C", False, True, ",", relation, 0, 0, array,
        *_conversions("record"), 0, 0, 0, "d", "x", False, 0, -1, 0, 0, None, None, acl,
    )  # fmt: skip


def _user_row(catalog: Catalog, item: UserType) -> Row:
    acl, array = acl_texts(catalog, item.acl), array_of(item.oid)
    head = item.oid, item.name, item.schema, item.owner
    tail = False, 0, -1, 0, 0, None, None, acl  # from typnotnull on, for a type that is not a domain
    if isinstance(item, EnumType):
        functions = *_conversions("enum"), 0, 0, 0
        return (*head, 4, True, "e", "E", False, True, ",", 0, 0, 0, array, *functions, "i", "p", *tail)
    if isinstance(item, CompositeType):
        return _composite_row(item, item.oid, item.relation, array, acl)
    if isinstance(item, UserRange | UserMultirange):
        kind, name = ("r", "range") if isinstance(item, UserRange) else ("m", "multirange")
        functions = *_conversions(name), 0, 0, _function(f"{name}_typanalyze")
        return (*head, -1, False, kind, "R", False, True, ",", 0, 0, 0, array, *functions, "d", "x", *tail)
    if isinstance(item, ExtensionType):
        like = _builtin_types()[like_built_in(item.oid)]
        return (*head, *like[4:8], False, *like[9:14], array, *like[15:-1], acl)
    base = catalog.user_type(item.type)
    if base is None:
        source = _builtin_types()[item.type]
    else:
        source = (
            _user_row(catalog, base) if base.oid == item.type else _array_row(catalog, base, item.type, base.oid, "i")
        )
    return (
        item.oid, item.name, item.schema, item.owner, *source[4:6], "d", source[7], False, True, source[_DELIMITER],
        0, 0, 0, array_of(item.oid), _function("domain_in"), source[_OUTPUT], _function("domain_recv"), source[_SEND],
        0, 0, 0, *source[_ALIGNMENT:24], item.not_null, item.type, item.typmod, 0, item.collation,
        *[shown(catalog, item.default)] * 2, acl,
    )  # fmt: skip


def _array_row(
    catalog: Catalog, item: Table | View | UserType, oid: int, element: int, alignment: str, delimiter: str = ","
) -> Row:
    name = Types(catalog).array_name(item.schema, item.name)
    collation = item.collation if isinstance(item, Domain) else 0
    return (
        oid, name, item.schema, item.owner, -1, False, "b", "A", False, True, delimiter, 0,
        _function("array_subscript_handler"), element, 0, *_conversions("array"), 0, 0, _function("array_typanalyze"),
        alignment, "x", False, 0, -1, 0, collation, None, None, None,
    )  # fmt: skip


@rows_of("pg_catalog", "pg_range")
def _pg_range(context: Context) -> Iterator[Row]:
    yield from catalog_rows.builtin_rows("pg_range")
    for item in context.catalog.types:
        if isinstance(item, UserRange):
            yield (item.oid, item.subtype, item.multirange, item.collation, item.operator_class, 0, item.difference)


@rows_of("pg_catalog", "pg_enum")
def _pg_enum(context: Context) -> Iterator[Row]:
    for item in context.catalog.types:
        if isinstance(item, EnumType):
            for label in item.labels:
                yield (label.oid, item.oid, label.order, label.name)
