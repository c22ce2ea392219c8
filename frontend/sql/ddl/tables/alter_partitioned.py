"""ALTER TABLE in a tree of partitions or inheritance children: which actions recurse, and which are refused.

Every action runs unchanged on each table that it concerns. Columns and constraints that it adds to a parent are then
copied to the partitions or children (`inherited.py`). A child that already has one of that name keeps its own.
"""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.routines import triggers
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.ddl.table_parts import constraints, inherited, partition_keys
from frontend.sql.ddl.table_parts.columns import COLUMNS_MAX
from frontend.sql.ddl.tables import alter_columns
from frontend.sql.parser import ast
from frontend.transaction.transaction import make_readable
from storage.catalog.objects import Column, Constraint, Table
from storage.catalog.partitions import (
    inheritable_check,
    inherited_from,
    partitions_of,
    references_to,
    subtree,
    with_descendants,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from frontend.sql.ddl.environment import DdlEnvironment, Work

    Action = ast.AlterTableAction

_ON_COLUMNS = frozenset(
    (
        "drop column", "alter column type", "set default", "drop default", "set not null", "drop not null",
        "drop expression", "set expression", "set statistics", "set storage",
    )
)  # fmt: skip
"""The actions on a column that also apply to the column of the same name in all partitions and children."""

_NOT_WITH_ONLY = {
    "add column": ("42P16", "column must be added to child tables too"),
    "alter column type": ("42P16", 'type of inherited column "{}" must be changed in child tables too'),
    "drop expression": ("0A000", "ALTER TABLE / DROP EXPRESSION must be applied to child tables too"),
}
_NOT_WITH_ONLY_PARTITIONED = {
    "drop column": ("42P16", "cannot drop column from only the partitioned table when partitions exist"),
}
_NOT_ON_PARTITIONS = {"add column": ("42809", "cannot add column to a partition")}
_NOT_ON_INHERITED = {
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
    """Run one action on a table of a tree, and on its partitions or children unless the statement says ONLY.

    Args:
        apply: Runs an action on the one table with the given OID.
    """
    draft = environment.draft
    before = draft.catalog.table(oid)
    _check(environment, before, action, only)
    below = with_descendants(draft.catalog, before)[1:]
    if not only and _recurses(before, action):
        for table in below:  # These actions can run functions as the partition's owner.
            names.require_owner(environment, table)
            if before.children:  # Concurrent DDL must conflict even with a child that needs no change.
                names.require_no_pending(environment, table, "ALTER TABLE")
                draft.hold(table)
    elif action.kind in ("drop column", "drop constraint") and _recurses(before, action):
        _keep_in_children(environment, before, action)
    if below:
        for _ in make_readable(environment.transaction):  # the statement reads one partition after writing another
            yield []
    is_on_all = action.kind in _ON_COLUMNS and not (action.kind == "drop column" and before.children)  # `sole_copies`
    if is_on_all and not only and names.find_column(before, action.name or "") is not None:
        for table in reversed(below):  # Foreign keys that reference the table are validated with it, and so last.
            names.require_no_pending(environment, table, "ALTER TABLE")
            yield from apply(table.oid, action)
    yield from apply(oid, action)
    after = draft.catalog.table(oid)
    if action.kind == "add column" and len(after.columns) > len(before.columns):
        yield from _add_column(environment, after, after.columns[-1])
    if action.kind in ("enable trigger", "disable trigger") and not only:
        switched = [each.oid for each in after.triggers if action.name in (None, each.name)]
        if action.name is None and action.value == "all":
            switched += [each.oid for each in after.constraints if each.kind == "f"]
            switched += [each.oid for _, each in references_to(draft.catalog, after)]
        triggers.switch_copies(environment, after, switched)
    known = {constraint.oid: constraint for constraint in before.constraints}
    for constraint in sorted(after.constraints, key=lambda each: each.oid) if below else ():
        if before.children and constraint.kind != "c":
            if constraint.kind == "p" and constraint.oid not in known and action.constraint is not None and not only:
                for table, number in product(below, constraint.columns):
                    yield from apply(table.oid, ast.AlterTableAction("set not null", after.columns[number - 1].name))
        elif constraint.oid not in known and only:
            _add_only(environment, after, constraint)
        elif constraint.oid not in known:
            for table in below if constraint.kind in "pux" else ():
                environment.context.principal.require_schema(names.schema_of(environment, table), "C")
            yield from inherited.to_partitions(environment, oid, constraint)
        elif constraint != known[constraint.oid] and action.kind in ("validate constraint", "alter constraint"):
            for table, copy in copies_of(environment, after, constraint):
                named = action.constraint and replace(action.constraint, name=copy.name)
                yield from apply(table.oid, replace(action, name=copy.name, constraint=named))


def _recurses(table: Table, action: Action) -> bool:
    """Check whether an action without ONLY can change the table's partitions or children."""
    if not action.kind.endswith(" constraint"):
        return action.kind in _ON_COLUMNS or action.kind == "add column"
    if not table.children:
        return True
    if (added := action.constraint) is not None:
        return added.kind == "primary key" or (added.kind in ("check", "not null") and not added.no_inherit)
    return inheritable_check(table, action.name or "") is not None


def _keep_in_children(environment: DdlEnvironment, table: Table, action: Action) -> None:
    """Make the children's copies of a column or check their own, before ALTER TABLE ONLY drops the parent's."""
    draft, name = environment.draft, action.name or ""
    checks = {each.oid for each in table.constraints if each.kind == "c" and each.name == name}
    for child in partitions_of(draft.catalog, table) if action.kind == "drop constraint" else ():
        for copy in [each for each in child.constraints if each.parent in checks]:
            draft.put(constraints.with_replaced(child, replace(copy, parent=0)))
    for child in map(draft.catalog.table, table.children):
        if action.kind == "drop constraint":
            draft.put(constraints.with_replaced(child, replace(names.require_constraint(child, name), is_local=True)))
        elif names.find_column(table, name) is not None:
            draft.put(with_column(child, replace(names.require_column(child, name), is_local=True)))


def require_one_origin(environment: DdlEnvironment, table: Table, name: str, message: str, *, is_check: bool) -> None:
    """Raise 42P16 if the table or a descendant inherits a column or check from a table outside this tree.

    Args:
        message: A format for the name and that table's name.
    """
    catalog = environment.draft.catalog
    tables = with_descendants(catalog, table)
    inside = {each.oid for each in tables}
    for each in tables:
        part = names.require_constraint(each, name) if is_check else names.require_column(each, name)
        if any(parent.oid not in inside for parent in inherited_from(catalog, each, part)):
            raise SqlError("42P16", message.format(name, each.name))


def copies_of(environment: DdlEnvironment, table: Table, constraint: Constraint) -> list[tuple[Table, Constraint]]:
    """Return (partition or child, its copy) for a constraint of a parent, at all levels."""
    if table.children:
        below = [] if constraint.no_inherit else with_descendants(environment.draft.catalog, table)[1:]
        return [(child, names.require_constraint(child, constraint.name)) for child in below]
    found = []
    for child in partitions_of(environment.draft.catalog, table):
        for copy in child.constraints:
            if copy.parent == constraint.oid:
                found += [(child, copy), *copies_of(environment, child, copy)]
    return found


def _check(environment: DdlEnvironment, table: Table, action: Action, only: bool) -> None:
    """Raise PostgreSQL's error if the table's place in its tree rules out the action. `only` is ALTER TABLE ONLY."""
    catalog, kind = environment.draft.catalog, action.kind
    column = names.find_column(table, action.name or "") if kind in _ON_COLUMNS else None
    has_children = bool(table.partitions or table.children)

    # Most refusals depend only on the kind of action. If its column is missing, the action itself reports that.
    for applies, refusals in (
        (table.parent, _NOT_ON_PARTITIONS),
        (column is not None and inherited_from(catalog, table, column), _NOT_ON_INHERITED),
        (only and has_children, _NOT_WITH_ONLY),
        (only and table.partitions, _NOT_WITH_ONLY_PARTITIONED),
        (table.partition_key, _NOT_ON_PARTITIONED),
    ):
        if applies and kind in refusals and (column is not None or kind not in _ON_COLUMNS):
            raise SqlError(refusals[kind][0], refusals[kind][1].format(action.name))

    # The rest keep a column consistent across the tree: in partition keys, in its type, and in NOT NULL.
    if column is not None and kind in ("drop column", "alter column type"):
        for each in subtree(catalog, table):
            if names.require_column(each, column.name).number in partition_keys.key_columns(environment, each):
                what = f'cannot {kind.split()[0]} column "{column.name}"'
                raise SqlError("42P16", f'{what} because it is part of the partition key of relation "{each.name}"')
    if column is not None and kind == "alter column type" and table.children:
        message = 'cannot alter inherited column "{}" of relation "{}"'
        require_one_origin(environment, table, column.name, message, is_check=False)
    if column is not None and kind == "set not null" and only:
        _require_not_null(environment, table, column)
    above = names.find_column(catalog.table(table.parent), action.name or "") if table.parent else None
    if kind == "drop not null" and above is not None and above.not_null:
        raise SqlError("42P16", f'column "{above.name}" is marked NOT NULL in parent table')
    if (
        action.column is not None
        and has_children
        and any(each.kind == "identity" for each in action.column.constraints)
    ):
        raise SqlError("42P16", "cannot recursively add identity column to table that has child tables")
    _check_constraint(environment, table, action, only)


def _check_constraint(environment: DdlEnvironment, table: Table, action: Action, only: bool) -> None:
    """Refuse an action on an existing constraint that would make it differ between a parent and its children."""
    catalog, kind = environment.draft.catalog, action.kind
    has_children = bool(table.partitions or table.children)
    name = action.name if action.constraint is None else action.constraint.name
    constraint = next((each for each in table.constraints if each.name == name), None)
    if constraint is None:
        return
    if kind == "drop constraint" and inherited_from(catalog, table, constraint):
        raise SqlError("42P16", f'cannot drop inherited constraint "{name}" of relation "{table.name}"')
    if constraint.parent and kind == "alter constraint":
        raise SqlError("55000", f'cannot alter constraint "{name}" on relation "{table.name}"')
    if (
        only
        and has_children
        and not constraint.validated
        and kind == "validate constraint"
        and _recurses(table, action)
    ):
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
    if constraint.no_inherit:
        return
    if constraint.kind == "c":
        raise SqlError("42P16", "constraint must be added to child tables too")
    if constraint.kind == "f":
        what = f'partitioned table "{table.name}" referencing relation "{catalog.table(constraint.foreign_table).name}"'
        raise SqlError("42809", f"cannot use ONLY for foreign key on {what}")
    for number in constraint.columns if constraint.kind == "p" else ():
        _require_not_null(environment, table, table.columns[number - 1])
    environment.draft.put(replace(catalog.index(constraint.index), valid=False))


def _add_column(environment: DdlEnvironment, parent: Table, column: Column) -> Work:
    """Give a parent's new column to its descendants. A child that has one of that name has passed it on already."""
    for oid in (*[each.table for each in parent.partitions], *parent.children):
        table = environment.draft.catalog.table(oid)
        names.require_no_pending(environment, table, "ALTER TABLE")
        if (found := names.find_column(table, column.name)) is not None:
            inherited.require_same_type(column, table, found)
            environment.context.notice(
                "00000", f'merging definition of column "{column.name}" for child "{table.name}"'
            )
            continue
        if len(table.columns) >= COLUMNS_MAX:
            raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
        copy = replace(inherited.column_copy(column, len(table.columns) + 1), is_local=not table.inherits)
        whole = replace(table, columns=(*table.columns, copy))
        yield from alter_columns.fill_new_column(environment, table, whole, copy)
        yield from _add_column(environment, table, column)
