"""What a trigger function is told about the event that fires it, and the trigger functions that are built in."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

if TYPE_CHECKING:
    from storage.catalog.objects import Table, View

Row = list[Any]
"""The values of a row by attribute number - 1, with None for dropped columns."""

Operation = Literal["INSERT", "UPDATE", "DELETE", "TRUNCATE"]


class TriggerData(NamedTuple):
    """The TG_ variables of one trigger and operation.

    Attributes:
        schema: The name of the relation's schema.
        updated: The attribute numbers of the columns that an UPDATE sets.
        transition_tables: (name, rows) for each table of the REFERENCING clause.
    """

    name: str
    when: Literal["BEFORE", "AFTER", "INSTEAD OF"]
    level: Literal["ROW", "STATEMENT"]
    operation: Operation
    relation: Table | View
    schema: str
    arguments: tuple[str, ...]
    updated: frozenset[int] = frozenset()
    transition_tables: tuple[tuple[str, Sequence[Row]], ...] = ()


BuiltinTrigger = Callable[[Any, TriggerData, Row | None, Row | None], Row | None]
"""A function from (context, data, OLD, NEW) to the row to write, or None to skip it. It must not modify either row."""

BUILTIN_TRIGGERS: dict[str, BuiltinTrigger] = {}
"""The trigger functions of pg_catalog, by name. The modules of `frontend.sql.functions` add them."""
