"""The moddatetime extension (PostgreSQL manual, F.41): a trigger that stores the time of an update in a column."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS, Row, TriggerData
from frontend.types import oids
from frontend.types.registry import type_by_oid


def moddatetime(context: Context, data: TriggerData, old: Row | None, new: Row | None) -> Row:
    """Set the column that the trigger's argument names to the start of the transaction."""
    if (data.when, data.operation, data.level, len(data.arguments)) != ("BEFORE", "UPDATE", "ROW", 1):
        raise SqlError("39P01", "moddatetime must be fired BEFORE UPDATE for each row, with a single argument")
    assert new is not None
    name, table = data.arguments[0], data.relation
    column = next((each for each in table.columns if each.name == name and not each.dropped), None)
    if column is None:
        raise SqlError("09000", f'"{table.name}" has no attribute "{name}"')
    if column.type not in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
        raise SqlError("09000", f'attribute "{name}" of "{table.name}" must be type TIMESTAMP or TIMESTAMPTZ')
    entry, result = type_by_oid(column.type), list(new)
    now = entry.input("now", -1, context)
    result[column.number - 1] = entry.apply_typmod(now, column.typmod, False) if column.typmod >= 0 else now
    return result


BUILTIN_TRIGGERS["moddatetime.moddatetime"] = moddatetime
