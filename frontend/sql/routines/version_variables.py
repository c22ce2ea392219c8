"""Finds the variables of a PL/pgSQL body that hold a row's `xmin`, so that the binder can check their uses.

The body's tables may not exist yet, so only its syntax is examined. It shows a value that is copied, cast or computed
by arithmetic, but not one that comes from EXECUTE or a function (`frontend.sql.binder.transaction_ids`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from dataclasses import fields

from frontend.sql.binder.column_names import label
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.plan import logical
from frontend.types import oids

Place = tuple[int, str]
"""The number of a variable, and the name of a record's field or "" for the whole variable."""

_ARITHMETIC = ("+", "-", "*", "/", "%", "&")


def find_version_variables(body: tree.Body, columns: Sequence[logical.Column]) -> frozenset[Place]:
    """Return the places to which some statement assigns an `xmin`. `columns` has the type of each variable."""
    copies: list[tuple[Place, ast.Expression, tree.Sql]] = []
    for targets, sql in _assignments(body):
        outputs, (variable, steps) = _outputs(sql.statement), targets[0]
        if columns[variable.number].type == oids.RECORD and not steps:
            copies += [
                ((variable.number, each.alias or label(each.expression, {})), each.expression, sql) for each in outputs
            ]
            continue
        for (variable, steps), output in zip(targets, outputs, strict=False):
            if ast.is_star(output.expression):
                break  # The positions of the later columns are unknown.
            field = steps[0] if steps and isinstance(steps[0], str) else ""
            copies.append(((variable.number, field), output.expression, sql))

    found: set[Place] = set()
    while new := {place for place, value, sql in copies if _is_version(value, sql, found)} - found:
        found |= new
    return frozenset(found)


def _assignments(body: tree.Body) -> Iterator[tuple[Sequence[tree.Target], tree.Sql]]:
    """Yield each query or expression whose result the body stores, with its targets."""
    yield from (([tree.Target(each)], each.default) for each in body.variables if each.default is not None)
    statements = list(_statements(body.block))
    opened = [each for each in statements if isinstance(each, tree.Open)]
    for node in statements:
        match node:
            case tree.Assign():
                yield [node.target], node.value
            case tree.Run(source=tree.Sql() as sql, into=tree.Into(targets)):
                yield targets, sql
            case tree.ForRows(source=(tree.Sql() as sql) | tree.Open(source=tree.Sql() as sql)):
                yield node.targets, sql
            case tree.Fetch() if node.targets:
                sources = [each.source for each in opened if each.variable is node.variable]
                yield from ((node.targets, each) for each in sources if isinstance(each, tree.Sql))


def _statements(part: object) -> Iterator[tree.Statement]:
    """Yield the statements in a part of a body, including the nested ones."""
    if isinstance(part, tree.Statement):
        yield part
        if not isinstance(part, tree.Jump):  # Its target encloses it.
            yield from _statements([getattr(part, field.name) for field in fields(part)])
    elif isinstance(part, list | tuple):
        for item in part:
            yield from _statements(item)


def _outputs(node: ast.Statement) -> Sequence[ast.Target]:
    return node.targets if isinstance(node, ast.Select) else getattr(node, "returning", None) or ()


def _is_version(value: ast.Expression | None, sql: tree.Sql, known: Set[Place]) -> bool:
    """Check whether an expression of `sql` is an `xmin`, or is computed from one or from the `known` places."""
    match value:
        case ast.Cast():
            return _is_version(value.operand, sql, known)
        case ast.Operator() if value.name in _ARITHMETIC:
            return _is_version(value.left, sql, known) or _is_version(value.right, sql, known)
        case ast.Coalesce():
            return any(_is_version(each, sql, known) for each in value.arguments)
        case ast.SubqueryExpression(kind="scalar"):
            return any(_is_version(each.expression, sql, known) for each in value.query.targets)
        case ast.ColumnReference(star=False):
            if (found := sql.namespace.find(value.names)) is not None:
                return (found[0].number, ".".join(found[1])) in known
            return value.names[-1] == "xmin" and not any(map(_has_other_xmin, ast.nodes(sql.statement)))
    return False


def _has_other_xmin(node: ast.Node) -> bool:
    """Check for an output column or a system relation whose `xmin` may be that of a snapshot."""
    if isinstance(node, ast.Target):
        return node.alias == "xmin" and label(node.expression, {}) != "xmin"
    return isinstance(node, ast.RelationName) and node.name.startswith("pg_")
