"""NOT NULL as a constraint with a name, as in PostgreSQL 18.

    NOT NULL a                           `Column.not_null`, with the name and comment next to it
    NOT NULL a NOT VALID, or NO INHERIT  a check with `Constraint.is_not_null`

`Column.not_null` promises that no row has a NULL, which the planner relies on, and children always inherit it. The
other two forms are validated and inherited exactly like checks. The system catalog shows them as
checks whose definition is NOT NULL, so that pg_dump writes them although it takes the server for PostgreSQL 16.
"""

from __future__ import annotations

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


def as_stored(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> ast.AlterTableAction:
    """Translate an action on a NOT NULL constraint into the one for the form in which it is stored.

    Return other actions as they are. SET NOT NULL gets the name of the constraint in `value`.
    """
    table, added = environment.draft.catalog.objects[oid], action.constraint
    if not isinstance(table, Table):
        return action
    make = ast.AlterTableAction
    match action.kind:
        case "add constraint" if added and added.kind == "not null" and not (added.not_valid or added.no_inherit):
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
    """Replace the table's NOT NULL checks that have become valid in all its descendants with `Column.not_null`."""
    draft = environment.draft
    table = draft.catalog.table(oid)
    for check in [each for each in table.constraints if each.is_not_null and not each.no_inherit]:
        name = table.columns[check.columns[0] - 1].name
        tree = with_descendants(draft.catalog, draft.catalog.table(oid))
        found = [(each, names.require_column(each, name), names.require_constraint(each, check.name)) for each in tree]

        # A copy must stay as long as a parent outside this tree has the check.
        inside = {each.oid for each in tree}
        parents = {parent.oid for each, _, copy in found for parent in inherited_from(draft.catalog, each, copy)}
        if parents <= inside and all(copy.validated or column.not_null for _, column, copy in found):
            for each, column, copy in found:
                marked = replace(with_flag(column, copy.name), not_null_comment=column.not_null_comment or copy.comment)
                others = tuple([other for other in each.constraints if other is not copy])
                draft.put(with_column(replace(each, constraints=others), marked))
