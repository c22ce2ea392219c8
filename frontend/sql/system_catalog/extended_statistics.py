"""Statistics objects in the system catalog: pg_statistic_ext, and the functions that print their definitions."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.deparse.stored_text import shown
from frontend.sql.system_catalog import members, object_ddl
from frontend.sql.system_catalog.registry import Row, rows_of
from storage.catalog.objects import ExtendedStatistics, KeyPart

KINDS = {"d": "ndistinct", "f": "dependencies", "m": "mcv"}


@rows_of("pg_catalog", "pg_statistic_ext")
def _pg_statistic_ext(context: Context) -> Iterator[Row]:
    for item in context.catalog.all_members(ExtendedStatistics):
        kinds = [*item.kinds, *"e" * bool(item.expressions)]
        texts = shown(context.catalog, *item.expressions)
        yield (item.oid, item.table, item.name, item.schema, item.owner, item.target, [*item.numbers], kinds, texts)


def _find(context: Context, oid: int) -> ExtendedStatistics | None:
    item = context.catalog.objects.get(oid)
    return item if isinstance(item, ExtendedStatistics) else None


@scalar("pg_statistics_obj_is_visible(oid)", context=True)
def pg_statistics_obj_is_visible(context: Context, oid: int) -> bool | None:
    item = _find(context, oid)
    return None if item is None else members.is_visible(context.catalog, item, context.search_path)


@scalar("pg_get_statisticsobjdef_expressions(oid)", context=True)
def pg_get_statisticsobjdef_expressions(context: Context, oid: int) -> list[str] | None:
    item = _find(context, oid)
    return None if item is None else [object_ddl.expression_text(context, text) for text in item.expressions] or None


@scalar("pg_get_statisticsobjdef_columns(oid)", context=True)
def pg_get_statisticsobjdef_columns(context: Context, oid: int) -> str | None:
    item = _find(context, oid)
    if item is None:
        return None
    parts = [KeyPart(number=each) for each in item.numbers] + [
        KeyPart(number=0, expression=each) for each in item.expressions
    ]
    table = context.catalog.table(item.table)
    return ", ".join([object_ddl.key_definition(context, table, part, "btree", readable=True) for part in parts])


@scalar("pg_get_statisticsobjdef(oid)", context=True)
def pg_get_statisticsobjdef(context: Context, oid: int) -> str | None:
    item, catalog = _find(context, oid), context.catalog
    if item is None:
        return None
    name = f"{quote_identifier(catalog.objects[item.schema].name)}.{quote_identifier(item.name)}"
    kinds = f" ({', '.join([KINDS[letter] for letter in item.kinds])})" if 0 < len(item.kinds) < len(KINDS) else ""
    table = object_ddl.relation_text(context, catalog.table(item.table))
    return f"CREATE STATISTICS {name}{kinds} ON {pg_get_statisticsobjdef_columns(context, oid)} FROM {table}"
