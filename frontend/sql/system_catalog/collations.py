"""pg_collation, the collation columns of information_schema, and the functions that describe collations."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.types import oids
from frontend.types.collations import (
    DEFAULT_COLLATION,
    builtin_collations,
    collation_by_oid,
    collation_names,
    shown_locale,
    with_version,
)
from storage.catalog.catalog import Catalog
from storage.catalog.objects import PG_CATALOG_OID, Collation, Database

_UTF8, _ANY_ENCODING = 6, -1
PROVIDER_CODES = {"builtin": "b", "icu": "i", "libc": "c"}


def _row(item: Collation) -> Row:
    locale = item.locale
    shown = shown_locale(locale)
    provider = "d" if item.oid == DEFAULT_COLLATION else PROVIDER_CODES[shown.provider]
    names = (locale.collate, locale.ctype) if provider == "c" else (None, None)
    is_for_all = provider in "di" or (item.schema == PG_CATALOG_OID and item.name in ("C", "POSIX"))
    return (
        item.oid, item.name, item.schema, item.owner, provider, locale.is_deterministic,
        _ANY_ENCODING if is_for_all else _UTF8, *names, shown.name, locale.rules or None,
        locale.version or None,
    )  # fmt: skip


@cache
def _builtin_rows() -> list[Row]:
    return [_row(item) for item in builtin_collations().values()]


@rows_of("pg_catalog", "pg_collation")
def _pg_collation(context: Context) -> list[Row]:
    return [*_builtin_rows(), *map(_row, context.catalog.all_members(Collation))]


def _schema_name(catalog: Catalog, item: Collation) -> str:
    return "pg_catalog" if item.schema == PG_CATALOG_OID else catalog.objects[item.schema].name


@rows_of("information_schema", "collations", from_catalog=False)
def _collations(context: Context) -> Iterator[Row]:
    for item in (*builtin_collations().values(), *context.catalog.all_members(Collation)):
        yield (context.database_name, _schema_name(context.catalog, item), item.name, "NO PAD")


def collation_columns(context: Context, oid: int) -> dict[str, Any]:
    """Return, by column name, the values that describe a collation in information_schema views such as `columns`."""
    item = None if oid in (0, DEFAULT_COLLATION) else collation_by_oid(context.catalog, oid)
    if item is None:
        return {}
    schema = _schema_name(context.catalog, item)
    return {"collation_catalog": context.database_name, "collation_schema": schema, "collation_name": item.name}


@scalar("pg_collation_is_visible(oid)", context=True)
def pg_collation_is_visible(context: Context, oid: int) -> bool | None:
    if collation_by_oid(context.catalog, oid) is None:
        return None
    return len(collation_names(context.catalog, oid, context.search_path)) == 1


@scalar("pg_collation_actual_version(oid)", context=True)
def pg_collation_actual_version(context: Context, oid: int) -> str | None:
    item = context.catalog.database if oid == DEFAULT_COLLATION else collation_by_oid(context.catalog, oid)
    if item is None:
        raise SqlError("42704", f"collation with OID {oid} does not exist")
    return with_version(item.locale).version or None


@scalar("pg_database_collation_actual_version(oid)", context=True)
def pg_database_collation_actual_version(context: Context, oid: int) -> str | None:
    item = context.catalog.objects.get(oid)
    if not isinstance(item, Database):
        raise SqlError("42704", f"database with OID {oid} does not exist")
    return with_version(item.locale).version or None


@scalar("pg_collation_for(any)", context=True, typed=True)
def pg_collation_for(context: Context, name: str | None, *, argument_types: tuple[int, ...]) -> str | None:
    """Return the argument, which the binder has replaced by the name of its collation if its type has one."""
    if argument_types != (oids.TEXT,):
        raise SqlError(
            "42804", f"collations are not supported by type {Types(context.catalog).name(argument_types[0])}"
        )
    return name
