"""Default names of output columns that have no AS, following PostgreSQL's FigureColname."""

from __future__ import annotations

from frontend.sql.parser import ast

NO_NAME = "?column?"


def label(node: ast.Expression, subquery_labels: dict[int, str]) -> str:
    """Return the default name of a select list item.

    Args:
        subquery_labels: The name of the first column of each scalar subquery, by id() of its syntax node.
    """
    name, _ = _name(node, subquery_labels)
    return name or NO_NAME


def _name(node: ast.Expression, subqueries: dict[int, str]) -> tuple[str, int]:
    """Return (name, strength). Strength is 2 for a real name, 1 for a type name or "case", 0 for none."""
    match node:
        case ast.ColumnReference(names=[*_, name]):  # also matches the operand of `(a.*)::text`
            return name, 2
        case ast.FunctionCall(names=names):
            return names[-1], 2
        case ast.FieldSelection(operand=operand, name=name):
            return (name, 2) if name is not None else _name(operand, subqueries)
        case ast.Subscript(operand=operand) | ast.Collate(operand=operand):
            return _name(operand, subqueries)
        # The cases are of two sorts. A cast or CASE has only a weak name, which yields to a real one from inside.
        case ast.Cast(operand=operand, type=type_name):
            name, strength = _name(operand, subqueries)
            return (name, strength) if strength > 1 else (type_name.names[-1], 1)
        case ast.Case(default=default):
            name, strength = _name(default, subqueries) if default is not None else ("", 0)
            return (name, strength) if strength > 1 else ("case", 1)
        # The others are named after their column, function or keyword, or pass on the name of their operand.
        case ast.SubqueryExpression(kind="scalar"):
            return subqueries.get(id(node), NO_NAME), 2
        case ast.SubqueryExpression(kind=kind) | ast.MinMax(kind=kind) | ast.JsonConstructor(kind=kind):
            return kind, 2
        case ast.JsonFunction(kind=function):
            return function, 2
        case ast.SqlValue(name=value_name):
            return value_name, 2
        case ast.Row():
            return "row", 2
    fixed = _FIXED.get(type(node))
    return (fixed, 2) if fixed is not None else ("", 0)


_FIXED: dict[type, str] = {
    ast.Coalesce: "coalesce",
    ast.NullIf: "nullif",
    ast.ArrayConstructor: "array",
    ast.Grouping: "grouping",
    ast.JsonTable: "json_table",
}
