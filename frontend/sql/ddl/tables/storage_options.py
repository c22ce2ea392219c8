"""ALTER TABLE options that describe PostgreSQL's physical row layout.

Column STORAGE, COMPRESSION and n_distinct, and the CLUSTER ON index, are stored and shown in the catalog like storage
parameters, but have no effect. REPLICA IDENTITY does have an effect: it selects the columns of the old row that are
sent to the subscribers of a publication (an event always has all columns).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.ddl_report import CHANGED_PERSISTENCE
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import COLUMN_OPTIONS, checked_options
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.ddl.table_parts.columns import stored_as
from storage.catalog.objects import Index, Sequence, Table, is_temporary

if TYPE_CHECKING:
    from collections.abc import Callable

    from frontend.sql.ddl.environment import DdlEnvironment, Work
    from frontend.sql.parser import ast

    Action = ast.AlterTableAction


@as_generator
def _set_storage(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    value = str(action.value)
    changed = (
        stored_as(environment, column, value, None)
        if action.kind == "set storage"
        else stored_as(environment, column, None, value)
    )
    environment.draft.put(with_column(table, changed))


@as_generator
def _column_options(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    options = dict(column.options)
    if action.kind == "set column options":
        # PostgreSQL 15.20 keeps pg_attver for itself and ignores attempts to set it, which an older pg_dump writes.
        given = [option for option in action.options if option.name != "pg_attver"]
        options.update(checked_options(given, COLUMN_OPTIONS))
    else:
        for option in action.options:
            options.pop(option.name, None)
    environment.draft.put(with_column(table, msgspec.structs.replace(column, options=options)))


def own_index(environment: DdlEnvironment, table: Table, name: str) -> Index:
    """Return the index with this name. Raise 42704 if it is missing, 42809 if not an index of the table."""
    found = environment.draft.catalog.relation(table.schema, name)
    if found is not None and not isinstance(found, Index):
        raise SqlError("42809", f'"{name}" is not an index')
    if found is None:
        raise SqlError("42704", f'index "{name}" for table "{table.name}" does not exist')
    if found.table != table.oid:
        raise SqlError("42809", f'"{name}" is not an index for table "{table.name}"')
    return found


def require_valid(index: Index) -> None:
    """Raise 0A000 for CLUSTER on an invalid index, which lacks entries for some rows."""
    if not index.valid:
        raise SqlError("0A000", f'cannot cluster on invalid index "{index.name}"')


@as_generator
def _cluster(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    index = 0
    if action.kind != "set without cluster":
        found = own_index(environment, table, action.name or "")
        require_valid(found)
        index = found.oid
    environment.draft.put(msgspec.structs.replace(table, clustered_on=index))


@as_generator
def _replica_identity(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    index = 0
    if action.value == "index":
        found = own_index(environment, table, action.name or "")
        _check_identifies(table, found)
        index = found.oid
    letter = str(action.value)[0]
    environment.draft.put(msgspec.structs.replace(table, replica_identity=letter, replica_index=index))


@as_generator
def _set_logged(environment: DdlEnvironment, oid: int, action: Action) -> None:
    """Execute SET LOGGED or SET UNLOGGED. The table's rows are written to the journal in both cases."""
    catalog = environment.draft.catalog
    unlogged = action.kind == "set unlogged"
    sequence = catalog.objects[oid]
    if isinstance(sequence, Sequence):
        environment.draft.put(msgspec.structs.replace(sequence, unlogged=unlogged))
        return

    table = catalog.table(oid)
    if is_temporary(oid):
        message = f'cannot change logged status of table "{table.name}" because it is temporary'
        raise names.table_error(environment, table, "42P16", message)
    if table.unlogged == unlogged:
        return

    # A logged table may not reference an unlogged one. So SET UNLOGGED examines the tables that reference this one, and
    # SET LOGGED those that it references.
    for owner in [catalog.table(one) for one in table.referenced_by] if unlogged else [table]:
        for constraint in owner.constraints:
            if unlogged and constraint.foreign_table != oid:
                continue
            other = owner if unlogged else catalog.objects.get(constraint.foreign_table)
            if constraint.kind == "f" and isinstance(other, Table) and other.oid != oid and other.unlogged != unlogged:
                kinds = ("unlogged", "logged") if unlogged else ("logged", "unlogged")
                reason = f'it references {kinds[1]} table "{other.name}"'
                message = f'could not change table "{table.name}" to {kinds[0]} because {reason}'
                raise names.table_error(environment, table, "42P16", message, constraint=constraint.name)
    if unlogged and any(entry.table == oid for publication in catalog.publications for entry in publication.tables):
        raise SqlError(
            "55000",
            f'cannot change table "{table.name}" to unlogged because it is part of a publication',
            detail="Unlogged relations cannot be replicated.",
        )

    # The sequences of serial and identity columns follow their table.
    owned = catalog.owned_sequences(oid)
    sequences = [msgspec.structs.replace(item, unlogged=unlogged) for item in owned]
    environment.draft.put(msgspec.structs.replace(table, unlogged=unlogged), *sequences)
    table_rewrite.announce(environment, table, CHANGED_PERSISTENCE)


def _check_identifies(table: Table, index: Index) -> None:
    """Raise 42809 or 0A000 unless the index identifies every row, as a replica identity must."""
    for wrong, word, code in (
        (not (index.unique or index.temporal_key), "non-unique", "42809"),
        (index.valid and not index.immediate, "non-immediate", "0A000"),
        (any(not part.number for part in index.key), "expression", "0A000"),
        (index.predicate is not None, "partial", "0A000"),
    ):
        if wrong:
            raise SqlError(code, f'cannot use {word} index "{index.name}" as replica identity')
    for part in index.key:
        column = table.columns[part.number - 1]
        if not column.not_null and column.number not in table.row_key:
            raise SqlError(
                "42809",
                f'index "{index.name}" cannot be used as replica identity because column "{column.name}" is nullable',
            )


HANDLERS: dict[str, Callable[[DdlEnvironment, int, Action], Work]] = {
    "set storage": _set_storage,
    "set compression": _set_storage,
    "set column options": _column_options,
    "reset column options": _column_options,
    "cluster on": _cluster,
    "set without cluster": _cluster,
    "replica identity": _replica_identity,
    "set logged": _set_logged,
    "set unlogged": _set_logged,
}
