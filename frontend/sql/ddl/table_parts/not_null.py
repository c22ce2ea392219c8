"""NOT NULL as a constraint with a name, as in PostgreSQL 18.

    NOT NULL a                           `Column.not_null`, with the name and comment next to it
    NOT NULL a NOT VALID, or NO INHERIT  a check with `Constraint.is_not_null`

`Column.not_null` promises that no row has a NULL, which the planner relies on, and children always inherit it. The
other two forms are validated and inherited exactly like checks. The system catalog shows them as
checks whose definition is NOT NULL, so that pg_dump writes them although it takes the server for PostgreSQL 16.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from storage.catalog.objects import Column, Constraint, Table
from storage.catalog.partitions import inherited_from, with_descendants

_VALIDATE_HINT = "You might need to validate it using ALTER TABLE ... VALIDATE CONSTRAINT."


def column_named(table: Table, name: str, *, is_generated_too: bool = True) -> Column | None:
    """Return the column whose NOT NULL constraint has this name, or None. The table's other constraints hide it.

    Args:
        is_generated_too: A constraint that was given no name has the one that PostgreSQL 18 would generate now.
    """
    if any(each.name == name for each in table.all_constraints):
        return None
    for column in [each for each in table.columns if each.not_null and not each.dropped]:
        generated = names.object_name(table.name, column.name, "not_null") if is_generated_too else None
        if name == (column.not_null_name or generated):
            return column
    return None


def name_of(table: Table, column: Column) -> str:
    """Return the given or generated name of the NOT NULL constraint that `Column.not_null` stands for."""
    return column.not_null_name or names.object_name(table.name, column.name, "not_null")


def check_of(table: Table, column: Column) -> Constraint | None:
    """Return the column's NOT NULL constraint that is stored as a check, or None."""
    return next((each for each in table.constraints if each.is_not_null and each.columns == (column.number,)), None)


def with_flag(column: Column, name: str | None) -> Column:
    """Return the column marked NOT NULL. It keeps the constraint's name if that has one already."""
    return replace(column, not_null=True, not_null_name=column.not_null_name or name)


def condition(column: Column) -> ast.Expression:
    """Build the condition of a check. Unlike IS NOT NULL, it accepts a row value whose fields are NULL."""
    return parse_expression(f"pg_catalog.num_nulls({quote_identifier(column.name)}) OPERATOR(pg_catalog.=) 0")


def require_inheritable(table: Table, column: Column) -> None:
    """Raise 55000 if the column's NOT NULL constraint is NO INHERIT, which an ordinary one must not replace."""
    if (check := check_of(table, column)) is not None and check.no_inherit:
        raise conflict(table, check.name)


def conflict(table: Table, name: str) -> SqlError:
    """Build the 55000 error for a second NOT NULL constraint of a column that differs in NO INHERIT."""
    message = f'cannot change NO INHERIT status of NOT NULL constraint "{name}" on relation "{table.name}"'
    return SqlError("55000", message, hint="Drop the constraint, and add it again.")


def require_compatible(table: Table, node: ast.Constraint) -> None:
    """Raise 55000 unless the NOT NULL constraint that a column may already have can serve as the one to be added."""
    column = names.require_column(table, node.columns[0])
    check = None if column.not_null else check_of(table, column)
    if check is None and not column.not_null:
        return
    name = name_of(table, column) if check is None else check.name
    if node.no_inherit != (check is not None and check.no_inherit):
        raise conflict(table, name)
    if check is not None and not check.validated and not node.not_valid:
        message = f'incompatible NOT VALID constraint "{name}" on relation "{table.name}"'
        raise SqlError("55000", message, hint=_VALIDATE_HINT)

    # An inherited constraint without a given name has the parent's generated one in PostgreSQL, and so in its dumps.
    if node.name not in (None, name) and not (table.parent or table.inherits):
        message = f'cannot create not-null constraint "{node.name}" on column "{column.name}" of table "{table.name}"'
        raise SqlError("55000", message, detail=f'A not-null constraint named "{name}" already exists for this column.')


def require_valid_for_key(table: Table, columns: Iterable[Column]) -> None:
    """Raise 55000 if a column of a new primary key has a NOT NULL constraint that is NOT VALID."""
    for column in columns:
        if not column.not_null and (check := check_of(table, column)) is not None and not check.validated:
            subject = f'The constraint "{check.name}" on column "{column.name}" of table "{table.name}"'
            detail = f"{subject}, marked NOT VALID, is incompatible with a primary key."
            message = f'cannot create primary key on column "{column.name}"'
            raise SqlError("55000", message, detail=detail, hint=_VALIDATE_HINT)


def require_one_name(first: str | None, second: str | None) -> None:
    """Raise 42601 if a statement gives two names to the NOT NULL constraint of one column."""
    if first and second and first != second:
        raise SqlError("42601", f'conflicting not-null constraint names "{first}" and "{second}"')


def require_distinct_names(table: Table, given: Iterable[str | None]) -> None:
    """Raise 42710 if one of the names that a statement has given belongs to a NOT NULL and to another constraint."""
    # A column can have both forms of NOT NULL under one name, which count once.
    of_columns = {(each.not_null_name, each.number) for each in table.columns if not each.dropped}
    of_columns |= {(each.name, each.columns[0]) for each in table.constraints if each.is_not_null}
    counts = Counter([name for name, _ in of_columns])
    counts.update({each.name for each in table.all_constraints if not each.is_not_null})
    for name in filter(None, given):
        if counts[name] > 1:
            raise SqlError("42710", f'constraint "{name}" for relation "{table.name}" already exists')


def given_names(elements: Iterable[ast.Node | None]) -> list[str | None]:
    """Return the names of the constraints among the elements of a statement, including those in column definitions."""
    parts = [
        part for each in elements for part in (each.constraints if isinstance(each, ast.ColumnDefinition) else [each])
    ]
    return [each.name for each in parts if isinstance(each, ast.Constraint)]


def as_stored(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> ast.AlterTableAction:
    """Translate an action on a NOT NULL constraint into the one for the form in which it is stored.

    Return other actions as they are. SET NOT NULL gets the name of the constraint in `value`. Raise 55000 for a new
    constraint that conflicts with the one that the column has.
    """
    table, added = environment.draft.catalog.objects[oid], action.constraint
    if not isinstance(table, Table):
        return action
    make = ast.AlterTableAction
    match action.kind:
        case "add constraint" if added and added.kind == "not null":
            require_compatible(table, added)
            if not (added.not_valid or added.no_inherit):
                return make("set not null", added.columns[0], value=added.name or "")
        case "drop not null":
            column = names.find_column(table, action.name or "")
            if column is not None and not column.not_null and (check := check_of(table, column)) is not None:
                return make("drop constraint", check.name)
        case "drop constraint" | "validate constraint":
            # Migrations for PostgreSQL 16 often give a helper check the generated name, and drop it with IF EXISTS.
            column = column_named(table, action.name or "", is_generated_too=not action.if_exists)
            if column is not None:
                return make("drop not null" if action.kind == "drop constraint" else "set not null", column.name)
    return action


def move_to_columns(environment: DdlEnvironment, oid: int) -> None:
    """Replace the NOT NULL checks of a table and its descendants with `Column.not_null`, where no row has a NULL."""
    catalog = environment.draft.catalog
    for table in with_descendants(catalog, catalog.table(oid)):
        _move_checks_of(environment, table.oid)


def _copy_in(table: Table, column: Column, check: Constraint) -> Constraint:
    """Return a descendant's copy of a NOT NULL check. Only that of a partition can have another name."""
    copy = check_of(table, column) if table.parent else None
    return copy or names.require_constraint(table, check.name)


def _move_checks_of(environment: DdlEnvironment, oid: int) -> None:
    """Move the table's NOT NULL checks that have become valid in all its descendants to the columns."""
    draft = environment.draft
    table = draft.catalog.table(oid)
    for check in [each for each in table.constraints if each.is_not_null and not each.no_inherit]:
        name = table.columns[check.columns[0] - 1].name
        tree = with_descendants(draft.catalog, draft.catalog.table(oid))
        columns = [(each, names.require_column(each, name)) for each in tree]
        found = [(each, column, _copy_in(each, column, check)) for each, column in columns]

        # A copy must stay as long as a parent outside this tree has the check.
        inside = {each.oid for each in tree}
        parents = {parent.oid for each, _, copy in found for parent in inherited_from(draft.catalog, each, copy)}
        if parents <= inside and all(copy.validated or column.not_null for _, column, copy in found):
            for each, column, copy in found:
                # An inheritance child can have a check of its own next to the copy, and keeps that name.
                own = [other for other in each.constraints if other.is_not_null and other.columns == copy.columns]
                named = next((other for other in own if other.is_local), copy)
                marked = with_flag(column, named.name)
                marked = replace(marked, not_null_comment=column.not_null_comment or named.comment)
                others = tuple([other for other in each.constraints if other is not copy])
                draft.put(with_column(replace(each, constraints=others), marked))
