"""ALTER TABLE on the tables of a partition tree: which actions recurse into partitions, and which are refused.

Every action runs unchanged on each table that it concerns. Columns and constraints that it adds to a partitioned table
are then copied to the partitions (`inherited.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.routines import triggers
from frontend.sql.ddl.table_parts import inherited, partition_keys
from frontend.sql.ddl.tables import alter_columns
from frontend.transaction.transaction import make_readable
from storage.catalog.objects import Column, Constraint, Table
from storage.catalog.partitions import partitions_of, references_to, subtree

if TYPE_CHECKING:
    from collections.abc import Callable

    from frontend.sql.ddl.environment import DdlEnvironment, Work
    from frontend.sql.parser import ast

    Action = ast.AlterTableAction

_ON_COLUMNS = frozenset(
    (
        "drop column", "alter column type", "set default", "drop default", "set not null", "drop not null",
        "drop expression", "set statistics", "set storage",
    )
)  # fmt: skip
"""The actions on a column that also apply to the column of the same name in all partitions."""

_NOT_WITH_ONLY = {
    "add column": ("42P16", "column must be added to child tables too"),
    "drop column": ("42P16", "cannot drop column from only the partitioned table when partitions exist"),
    "alter column type": ("42P16", 'type of inherited column "{}" must be changed in child tables too'),
    "drop not null": ("42P16", "cannot remove constraint from only the partitioned table when partitions exist"),
    "drop expression": ("0A000", "ALTER TABLE / DROP EXPRESSION must be applied to child tables too"),
}
_NOT_ON_PARTITIONS = {
    "add column": ("42809", "cannot add column to a partition"),
    "drop column": ("42P16", 'cannot drop inherited column "{}"'),
    "alter column type": ("42P16", 'cannot alter inherited column "{}"'),
    "drop expression": ("42P16", "cannot drop generation expression from inherited column"),
}
_NOT_ON_PARTITIONED = {
    "set options": ("42809", "cannot specify storage parameters for a partitioned table"),
    "cluster on": ("0A000", "cannot mark index clustered in partitioned table"),
    "set without cluster": ("0A000", "cannot mark index clustered in partitioned table"),
}


def run(
    environment: DdlEnvironment, oid: int, action: Action, apply: Callable[[int, Action], Work], *, only: bool
) -> Work:
    """Run one action on a partitioned table or partition, and on its partitions unless the statement says ONLY.

    Args:
        apply: Runs an action on the one table with the given OID.
    """
    draft = environment.draft
    before = draft.catalog.table(oid)
    _check(environment, before, action, only)
    below = subtree(draft.catalog, before)[1:]
    if not only and (action.kind in _ON_COLUMNS or action.kind == "add column" or action.kind.endswith(" constraint")):
        for table in below:  # These actions can run functions as the partition's owner.
            names.require_owner(environment, table)
    if below:
        for _ in make_readable(environment.transaction):  # the statement reads one partition after writing another
            yield []
    if action.kind in _ON_COLUMNS and not only and names.find_column(before, action.name or "") is not None:
        for table in reversed(below):  # Foreign keys that reference the table are validated with it, and so last.
            names.require_no_pending(environment, table, "ALTER TABLE")
            yield from apply(table.oid, action)
    yield from apply(oid, action)
    after = draft.catalog.table(oid)
    if action.kind == "add column" and len(after.columns) > len(before.columns):
        for table in below:
            yield from _add_column(environment, table.oid, after.columns[-1])
    if action.kind in ("enable trigger", "disable trigger") and not only:
        switched = [each.oid for each in after.triggers if action.name in (None, each.name)]
        if action.name is None and action.value == "all":
            switched += [each.oid for each in after.constraints if each.kind == "f"]
            switched += [each.oid for _, each in references_to(draft.catalog, after)]
        triggers.switch_copies(environment, after, switched)
    known = {constraint.oid: constraint for constraint in before.constraints}
    for constraint in sorted(after.constraints, key=lambda each: each.oid) if below else ():
        if constraint.oid not in known and only:
            _add_only(environment, after, constraint)
        elif constraint.oid not in known:
            for table in below if constraint.kind in "pu" else ():
                environment.context.principal.require_schema(names.schema_of(environment, table), "C")
            yield from inherited.to_partitions(environment, oid, constraint)
        elif constraint != known[constraint.oid] and action.kind in ("validate constraint", "alter constraint"):
            for table, copy in copies_of(environment, after, constraint):
                named = action.constraint and replace(action.constraint, name=copy.name)
                yield from apply(table.oid, replace(action, name=copy.name, constraint=named))


def copies_of(environment: DdlEnvironment, table: Table, constraint: Constraint) -> list[tuple[Table, Constraint]]:
    """Return (partition, its copy) for a constraint of a partitioned table, at all levels."""
    found = []
    for child in partitions_of(environment.draft.catalog, table):
        for copy in child.constraints:
            if copy.parent == constraint.oid:
                found += [(child, copy), *copies_of(environment, child, copy)]
    return found


def _check(environment: DdlEnvironment, table: Table, action: Action, only: bool) -> None:
    catalog, kind = environment.draft.catalog, action.kind
    column = names.find_column(table, action.name or "") if kind in _ON_COLUMNS else None
    for applies, refusals in (
        (table.parent, _NOT_ON_PARTITIONS),
        (only and table.partitions, _NOT_WITH_ONLY),
        (table.partition_key, _NOT_ON_PARTITIONED),
    ):
        if applies and kind in refusals and (column is not None or kind not in _ON_COLUMNS):
            raise SqlError(refusals[kind][0], refusals[kind][1].format(action.name))
    if column is not None and kind in ("drop column", "alter column type"):
        for each in subtree(catalog, table):
            if names.require_column(each, column.name).number in partition_keys.key_columns(environment, each):
                what = f'cannot {kind.split()[0]} column "{column.name}"'
                raise SqlError("42P16", f'{what} because it is part of the partition key of relation "{each.name}"')
    if column is not None and kind == "set not null" and only:
        _require_not_null(environment, table, column)
    above = names.find_column(catalog.table(table.parent), action.name or "") if table.parent else None
    if kind == "drop not null" and above is not None and above.not_null:
        raise SqlError("42P16", f'column "{above.name}" is marked NOT NULL in parent table')
    if (
        action.column is not None
        and table.partitions
        and any(each.kind == "identity" for each in action.column.constraints)
    ):
        raise SqlError("42P16", "cannot recursively add identity column to table that has child tables")
    name = action.name if action.constraint is None else action.constraint.name
    constraint = next((each for each in table.constraints if each.name == name), None)
    if constraint is None:
        return
    if constraint.parent and kind == "drop constraint":
        raise SqlError("42P16", f'cannot drop inherited constraint "{name}" of relation "{table.name}"')
    if constraint.parent and kind == "alter constraint":
        raise SqlError("55000", f'cannot alter constraint "{name}" on relation "{table.name}"')
    if only and table.partitions and constraint.kind == "c" and kind == "drop constraint":
        raise SqlError(*_NOT_WITH_ONLY["drop not null"])
    if only and table.partitions and not constraint.validated and kind == "validate constraint":
        raise SqlError("42P16", "constraint must be validated on child tables too")


def _require_not_null(environment: DdlEnvironment, table: Table, column: Column) -> None:
    for child in partitions_of(environment.draft.catalog, table):
        if not names.require_column(child, column.name).not_null:
            raise SqlError(
                "42P16",
                "constraint must be added to child tables too",
                detail=f'Column "{column.name}" of relation "{child.name}" is not already NOT NULL.',
                hint="Do not specify the ONLY keyword.",
            )


def _add_only(environment: DdlEnvironment, table: Table, constraint: Constraint) -> None:
    """Finish ALTER TABLE ONLY … ADD CONSTRAINT. A key is invalid until every partition's index is attached."""
    catalog = environment.draft.catalog
    if constraint.kind == "c":
        raise SqlError("42P16", "constraint must be added to child tables too")
    if constraint.kind == "f":
        what = f'partitioned table "{table.name}" referencing relation "{catalog.table(constraint.foreign_table).name}"'
        raise SqlError("42809", f"cannot use ONLY for foreign key on {what}")
    for number in constraint.columns if constraint.kind == "p" else ():
        _require_not_null(environment, table, table.columns[number - 1])
    environment.draft.put(replace(catalog.index(constraint.index), valid=False))


def _add_column(environment: DdlEnvironment, oid: int, column: Column) -> Work:
    table = environment.draft.catalog.table(oid)
    names.require_no_pending(environment, table, "ALTER TABLE")
    copy = inherited.column_copy(column, len(table.columns) + 1)
    whole = replace(table, columns=(*table.columns, copy))
    yield from alter_columns.fill_new_column(environment, table, whole, copy)
