"""pg_event_trigger, and the functions with which an event trigger asks what its statement has done."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.ddl_report import DdlEvent, DdlReport
from frontend.sql.system_catalog.identities import identify
from frontend.sql.system_catalog.registry import Row, rows_of


@rows_of("pg_catalog", "pg_event_trigger")
def _pg_event_trigger(context: Context) -> Iterator[Row]:
    for item in context.catalog.event_triggers.values():
        yield (item.oid, item.name, item.event, item.owner, item.function, item.enabled, [*item.tags] or None)


def _running(context: Context, function: str, name: str = "") -> tuple[DdlEvent, DdlReport]:
    """Return the event of the running trigger. Raise 39P03 if there is none, or if it must have another `name`."""
    event = context.routines.ddl_event
    if event is None or event.report is None or name not in ("", event.name):
        kind = f"a {name}" if name else "an"
        raise SqlError("39P03", f"pg_event_trigger_{function}() can only be called in {kind} event trigger function")
    return event, event.report


@set_returning("pg_event_trigger_ddl_commands()", context=True)
def pg_event_trigger_ddl_commands(context: Context) -> Iterator[Row]:
    report, catalog = _running(context, "ddl_commands")[1], context.catalog
    for tag, target in report.commands:  # The tag stands in for the last column, which SQL cannot inspect.
        if isinstance(target, str):
            yield (None, None, None, tag, target, None, None, report.in_extension, tag)
        elif found := identify(catalog, target):  # An earlier trigger may have dropped the object.
            yield (*target, tag, found.kind, found.schema, found.text, report.in_extension, tag)


@set_returning("pg_event_trigger_dropped_objects()", context=True)
def pg_event_trigger_dropped_objects(context: Context) -> Iterator[Row]:
    report = _running(context, "dropped_objects", "sql_drop")[1]
    assert report.dropped is not None
    yield from report.dropped()


@scalar("pg_event_trigger_table_rewrite_oid()", context=True)
def pg_event_trigger_table_rewrite_oid(context: Context) -> int:
    return _running(context, "table_rewrite_oid", "table_rewrite")[0].table


@scalar("pg_event_trigger_table_rewrite_reason()", context=True)
def pg_event_trigger_table_rewrite_reason(context: Context) -> int:
    return _running(context, "table_rewrite_reason", "table_rewrite")[0].reason
