"""Compiles a routine of any language, and adapts trigger functions to the rows of the executor."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_value_size, value_bytes
from frontend.evaluation.routines import CallSite
from frontend.evaluation.trigger_data import Row
from frontend.sql.binder import plpgsql_bodies
from frontend.sql.binder.collations import field_collations
from frontend.sql.binder.definitions import value_column
from frontend.sql.binder.types import POLYMORPHIC, stored_fields
from frontend.sql.parser.nonstandard_strings import require_standard
from frontend.sql.routines import aggregates, plpgsql, sql_functions
from frontend.sql.routines.signatures import Body, call_types, direct_call
from frontend.sql.routines.sites import Validity
from frontend.types import oids
from frontend.types.arrays import from_zero
from frontend.types.representations import checked_encoder
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Routine, Table, View
from storage.encoding.records import Record, record_class_for


def validate(context: Context, routine: Routine) -> None:
    """Check the body of a new routine. If it is polymorphic, its types are unknown, and only its syntax is checked."""
    if not routine.is_standard_body:
        require_standard(context, routine.body)
    language = sql_functions if routine.language == "sql" else plpgsql
    if POLYMORPHIC.isdisjoint(routine.signature):
        language.validate(
            context, routine, call_types(context, routine, direct_call(context, routine, routine.signature))
        )
    elif routine.language == "sql":
        sql_functions.parsed_body(context.catalog, routine)
    else:
        plpgsql_bodies.parsed_body(routine)


def compile_routine(context: Context, routine: Routine, site: CallSite, validity: Validity) -> Body:
    """Compile a routine for a call. The arguments of a trigger function are (`TriggerData`, OLD, NEW)."""
    if (routine.type == oids.TRIGGER and not site.relation) or site.result_type == oids.EVENT_TRIGGER:
        where = f'compilation of PL/pgSQL function "{routine.name}" near line 1'
        raise SqlError("0A000", "trigger functions can only be called as triggers", context=where)
    types = call_types(context, routine, site)
    if routine.language == "plpgsql" and oids.ANYARRAY in site.argument_types:  # a column of pg_statistic
        where = f'compilation of PL/pgSQL function "{routine.name}" near line 1'
        raise SqlError("0A000", "PL/pgSQL functions cannot accept type anyarray", context=where)
    if routine.kind == "a":
        return aggregates.compile_body(context, routine, types, site.use)
    if not routine.is_standard_body:
        require_standard(context, routine.body)
    if routine.language == "sql":
        body = sql_functions.compile_body(context, routine, types, site.use)
    else:
        body = plpgsql.compile_body(context, routine, types, validity, site)
    records = {
        place: record_class_for(fields, field_collations(fields))
        for place, (wanted, given) in enumerate(zip(routine.signature, site.argument_types, strict=False))
        if wanted == oids.RECORD and (fields := types.binding.types.fields(given))
    }
    if records:
        body = _with_described_records(body, records)
    relation = context.catalog.objects.get(site.relation)
    if routine.is_security_definer:
        declared = (relation.type, relation.type) if isinstance(relation, Table | View) else routine.signature
        body = _with_checked_arguments(body, [_argument_column(context.catalog, oid) for oid in declared])
    return _as_trigger(body, relation) if isinstance(relation, Table | View) else body


def _with_described_records(body: Body, records: dict[int, type[Record]]) -> Body:
    """Give composite values that are passed as `record` the collations and modifiers of their types, by position."""

    def run(session: Any, context: Context, arguments: Sequence[Any]) -> Any:
        values = list(arguments)
        for place, record in records.items():
            if getattr(values[place], "types", None) == record.types:
                values[place] = record(values[place])
        return body(session, context, values)

    return run


def _argument_column(catalog: Catalog, oid: int) -> Column | None:
    """Return the column as which an argument is checked, or None if the caller may choose the argument's type."""
    if relation := catalog.relation_of_type(oid):
        fields = stored_fields([value_column(catalog, each.type) for each in relation.columns if not each.dropped])
        return Column(number=1, name="", type=oids.RECORD if oid == relation.type else oids.RECORDARRAY, fields=fields)
    return None if oid in POLYMORPHIC or oid in (oids.RECORD, oids.RECORDARRAY) else value_column(catalog, oid)


def _with_checked_arguments(body: Body, columns: Sequence[Column | None]) -> Body:
    check = checked_encoder([column for column in columns if column is not None])

    def run(session: Any, context: Context, arguments: Sequence[Any]) -> Any:
        values = tuple(compress(arguments, columns))
        check_value_size(value_bytes(values))
        check(values)
        return body(session, context, arguments)

    return run if any(columns) else body


def _shape(relation: Table | View) -> list[object]:
    return [(column.type, column.typmod, column.dropped, column.fields) for column in relation.columns]


def _as_trigger(body: Body, relation: Table | View) -> Body:
    """Convert between the executor's rows, which have a place for each dropped column, and values of the row type."""
    live = [column for column in relation.columns if not column.dropped]
    record = record_class_for(live)
    places, oid, name = [column.number - 1 for column in live], relation.oid, relation.name
    has_gaps = len(live) < len(relation.columns)

    def value_of(row: Row | None) -> Any:
        if row is None:
            return None
        return record([row[place] for place in places] if has_gaps else row)

    def fire(session: Any, context: Context, arguments: Sequence[Any]) -> Row | None:
        data, old, new = arguments
        if data.relation.columns is not relation.columns and _shape(data.relation) != _shape(relation):
            raise SqlError("55006", f'the columns of "{name}" have changed while it had pending trigger events')

        # The arguments are the variables NEW, OLD, TG_NAME and so on. TG_RELNAME and TG_TABLE_NAME are both the name.
        texts, new_value = data.arguments, value_of(new)
        event = data.name, data.when, data.level, data.operation, oid, name, name, data.schema
        argv = from_zero([*texts]) if texts else None
        result = body(session, context, (new_value, value_of(old), *event, len(texts), argv))

        # A function that returns NULL or an unchanged NEW needs no conversion back.
        if result is None or result is new_value:
            return None if result is None else new
        if not has_gaps:
            return list(result)
        row: Row = [None] * len(relation.columns)
        for place, value in zip(places, result, strict=True):
            row[place] = value
        return row

    return fire
