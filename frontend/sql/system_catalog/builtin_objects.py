"""System relations that list mostly or only PostgreSQL's built-in objects: functions, operators, casts and so on."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import astuple

from frontend.builtin import catalog_rows
from frontend.builtin.extensions import EXTENSION_METHODS
from frontend.builtin.installed_extensions import installed_casts, installed_functions, installed_operators
from frontend.builtin.procs import QUALIFIED_PROCS, newer_procs
from frontend.evaluation.context import Context
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS, Row, rows_of
from frontend.sql.system_catalog.relations import with_changed_acls
from frontend.sql.system_catalog.routines import aggregate_rows, proc_rows


def _builtin(name: str) -> Callable[[Context], Iterable[Row]]:
    return lambda context: catalog_rows.builtin_rows(name)


for _name in ("pg_amop", "pg_amproc", "pg_language", "pg_tablespace"):
    rows_of("pg_catalog", _name)(_builtin(_name))


@rows_of("pg_catalog", "pg_cast")
def _pg_cast(context: Context) -> Iterable[Row]:
    yield from catalog_rows.builtin_rows("pg_cast")
    yield from [astuple(cast) for _, cast in installed_casts(context.catalog)]
    for each in context.catalog.casts.values():
        yield (each.oid, each.source_type, each.target_type, each.function, each.context, each.method)


@rows_of("pg_catalog", "pg_operator")
def _pg_operator(context: Context) -> Iterable[Row]:
    yield from catalog_rows.builtin_rows("pg_operator")
    for extension, operator in installed_operators(context.catalog):
        yield (operator.oid, operator.symbol, extension.schema, extension.owner, *astuple(operator)[2:], 0, 0)


@rows_of("pg_catalog", "pg_am")
def _pg_am(context: Context) -> Iterable[Row]:
    added = {name: oid for name, (owner, oid) in EXTENSION_METHODS.items() if owner in context.catalog.extensions}
    return [*catalog_rows.builtin_rows("pg_am"), *[(oid, name, 0, "i") for name, oid in added.items()]]


@rows_of("pg_catalog", "pg_aggregate")
def _pg_aggregate(context: Context) -> Iterable[Row]:
    return [*catalog_rows.builtin_rows("pg_aggregate"), *aggregate_rows(context.catalog)]


@rows_of("pg_catalog", "pg_proc")
def _pg_proc(context: Context) -> Iterable[Row]:
    rows = list(catalog_rows.builtin_rows("pg_proc"))
    columns = [column.name for column in catalog_rows.catalog_relations()["pg_proc"].columns]
    pattern = dict(zip(columns, next(row for row in rows if row[1] == "txid_status"), strict=True))
    own_procs = [
        (proc, SYSTEM_SCHEMAS[proc.name.rpartition(".")[0] or "pg_catalog"])
        for proc in (*newer_procs(), *QUALIFIED_PROCS)
    ]
    own_procs += [(proc, extension.schema) for extension, proc in installed_functions(context.catalog)]
    for proc, schema in own_procs:
        name = proc.name.rpartition(".")[2]
        own = {
            "oid": proc.oid,
            "proname": name,
            "pronamespace": schema,
            "pronargs": proc.argument_count,
            "proretset": proc.returns_set,
            "proisstrict": proc.is_strict,
            "provolatile": proc.volatility,
            "prorettype": proc.result_type,
            "proargtypes": list(proc.argument_types),
            "proallargtypes": list(proc.all_argument_types) if proc.all_argument_types else None,
            "proargmodes": list(proc.argument_modes) if proc.argument_modes else None,
            "proargnames": list(proc.argument_names) if proc.argument_names else None,
            "prosrc": name,
        }
        rows.append(tuple((pattern | own).values()))
    rows += proc_rows(context.catalog)
    return with_changed_acls(context.catalog, "function", rows, columns.index("proacl"))
