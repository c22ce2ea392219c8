"""Detects when the field names of a row that was assigned to NEW or OLD would matter.

In PostgreSQL, these variables take on the names of the assigned row, such as f1 and f2. Here they keep those of the
table. That makes no difference to RETURN NEW, so only a statement that depends on a changed name is refused.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import fields

from frontend.errors import unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree

ALL_NAMES = ""


def names_used(node: tree.Statement, variable: tree.Variable) -> set[str]:
    """Return the field names of a row variable on which a statement depends, ignoring the statements inside it."""
    found: set[str] = set()
    for part in _parts([getattr(node, field.name) for field in fields(node)]):
        if isinstance(part, tree.Target):  # An assignment to `variable.field` depends on that one name.
            found.update([step for step in part.steps[:1] if part.variable is variable and isinstance(step, str)])
            continue

        # A whole row shows all its names to a function, a field selection or a select list. RETURN and RAISE use only
        # its values.
        passed_on: list[object] = []
        for item in (items := list(ast.nodes(part.statement))):
            if isinstance(item, ast.FunctionCall):
                passed_on += item.arguments
            elif isinstance(item, ast.FieldSelection):
                passed_on.append(item.operand)
            elif isinstance(item, ast.Target) and not isinstance(node, tree.Return | tree.Raise):
                passed_on.append(item.expression)

        # `use` is the variable that a name refers to, and the field names that follow it.
        for item in items:
            use = part.namespace.find(item.names) if isinstance(item, ast.ColumnReference) and item.names else None
            if use is not None and use[0] is variable and (use[1] or item in passed_on):
                found.add(use[1][0] if use[1] else ALL_NAMES)
    return found


def _parts(value: object) -> Iterator[tree.Sql | tree.Target]:
    if isinstance(value, tree.Sql | tree.Target):
        yield value
    elif isinstance(value, tree.Variable):
        yield from _parts(value.default)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _parts(item)


def require_names(assigned: object, columns: Sequence[str], used: set[str]) -> None:
    """Raise 0A000 unless the row that was last assigned, if any, has the names `used` where the table has them."""
    if assigned is None:
        return
    changed = set(enumerate(getattr(assigned, "names", ()))) ^ set(enumerate(columns))
    if any(ALL_NAMES in used or name in used for _, name in changed):
        what = "using the field names of NEW or OLD after assigning it a row with other names"
        raise unsupported(what, hint="Cast the row to the table's type.")
