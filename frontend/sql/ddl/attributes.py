"""Catalog updates for added and dropped table columns and composite type attributes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.sql.binder.types import Types
from storage.catalog.objects import Column, CompositeType, Table

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment


def dropped_column(column: Column) -> Column:
    """Return the placeholder for a dropped column. It keeps number and type so stored rows stay readable."""
    return Column(
        number=column.number,
        name=f"........pg.dropped.{column.number}........",
        type=column.type,
        typmod=column.typmod,
        dropped=True,
        fields=column.fields,
    )


def refresh_column_fields(environment: DdlEnvironment) -> None:
    """Recompute `Column.fields` in all composite types (innermost first) and then in all tables."""
    draft = environment.draft
    changed = True
    while changed:
        changed = False
        types = Types(draft.catalog)
        for item in list(draft.catalog.types):
            if isinstance(item, CompositeType):
                attributes = _with_fields(types, item.attributes)
                if attributes != item.attributes:
                    draft.put(msgspec.structs.replace(item, attributes=attributes))
                    changed = True
    types = Types(draft.catalog)
    for table in list(draft.catalog.objects.values()):
        if isinstance(table, Table) and any(column.fields for column in table.columns):
            draft.put(msgspec.structs.replace(table, columns=_with_fields(types, table.columns)))


def _with_fields(types: Types, columns: tuple[Column, ...]) -> tuple[Column, ...]:
    return tuple(
        [
            column if column.dropped else msgspec.structs.replace(column, fields=types.stored_fields(column.type))
            for column in columns
        ]
    )
