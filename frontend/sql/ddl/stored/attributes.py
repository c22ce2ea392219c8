"""Catalog updates for added and dropped table columns and composite type attributes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.sql.binder.types import Types
from storage.catalog.objects import Column, CompositeType, Field, Table, View
from storage.catalog.type_oids import is_user_type

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from storage.catalog.catalog import Catalog


def with_column[WithColumns: Table | View](relation: WithColumns, column: Column) -> WithColumns:
    """Return the relation with `column` in place of the column that has its number."""
    columns = list(relation.columns)
    columns[column.number - 1] = column
    return msgspec.structs.replace(relation, columns=tuple(columns))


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
    for table in draft.catalog.all_of(Table):
        if any(is_user_type(column.type) for column in table.columns):
            draft.put(with_current_fields(draft.catalog, table))


def with_current_fields(catalog: Catalog, table: Table) -> Table:
    """Return the table with the `Column.fields` of the catalog's composite types, where they can decode its rows."""
    pairs = zip(table.columns, _with_fields(Types(catalog), table.columns), strict=True)
    columns = tuple([new if _keeps_types(old.fields, new.fields) else old for old, new in pairs])
    return table if columns == table.columns else msgspec.structs.replace(table, columns=columns)


def _keeps_types(old: tuple[Field, ...], new: tuple[Field, ...]) -> bool:
    """Check whether values stored with the fields `old` can be decoded with `new`.

    They cannot after an ALTER ATTRIBUTE … TYPE that did not see the table, such as another session's temporary one.
    """
    return len(old) <= len(new) and all(
        other.dropped or (one.type == other.type and _keeps_types(one.fields, other.fields))
        for one, other in zip(old, new, strict=False)
    )


def _with_fields(types: Types, columns: tuple[Column, ...]) -> tuple[Column, ...]:
    return tuple(
        [
            column if column.dropped else msgspec.structs.replace(column, fields=types.stored_fields(column.type))
            for column in columns
        ]
    )
