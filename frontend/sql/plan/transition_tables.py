"""A trigger's transition table as a virtual relation, which reads the rows of the innermost running trigger."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import Table, View


class TransitionTable:
    """The `VirtualRelation` for a name in REFERENCING. It has no lookups, so only `rows` is called."""

    oid = 0
    schema = ""
    is_table = is_indexed = False
    lookup_keys = conditioned = frozenset[int]()
    process_key = -1
    order = -1

    def __init__(self, name: str, relation: Table | View) -> None:
        live = [column for column in relation.columns if not column.dropped]
        self.name = name
        self.columns = [(column.name, column.type, column.typmod) for column in live]
        self._places = [column.number - 1 for column in live]

    def rows(self, context: Context) -> Iterator[tuple[Any, ...]]:
        """Return the rows, without dropped columns."""
        data = context.firing[-1] if context.firing else None
        rows, places = dict(data.transition_tables if data else ()).get(self.name), self._places
        if rows is None:
            raise SqlError("55000", f'transition table "{self.name}" is no longer available')
        return (tuple([row[place] for place in places]) for row in rows)
