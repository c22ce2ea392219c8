"""Finds the variables of a PL/pgSQL body that hold a row's `xmin`, so that the binder can check their uses.

The body's tables may not exist yet, so its statements are not bound. Their syntax shows a value that is copied, cast or
computed by arithmetic, but not one that comes from EXECUTE or a function (`frontend.sql.binder.transaction_ids`).

A view, a subquery or a function may have an ordinary column named `xmin`, as bounding boxes do. The name is therefore
followed to the FROM item that provides it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from dataclasses import fields
from typing import TYPE_CHECKING, NamedTuple

from frontend.sql.binder.column_names import label
from frontend.sql.binder.definitions import attributes_of, from_items, join_leaves
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.plan import logical
from frontend.types import oids

if TYPE_CHECKING:
    from frontend.evaluation.context import Context

Place = tuple[int, str]
"""The number of a variable, and the name of a record's field or "" for the whole variable."""

_ARITHMETIC = ("+", "-", "*", "/", "%", "&")


class _Scope(NamedTuple):
    """What the names in an expression can mean.

    Attributes:
        known: The places that are known to hold an `xmin`.
        levels: The FROM items of each enclosing query, innermost first.
        common_tables: The visible WITH queries, innermost first.
    """

    context: Context
    namespace: tree.Namespace
    known: Set[Place]
    levels: tuple[list[ast.FromItem], ...] = ()
    common_tables: tuple[ast.CommonTable, ...] = ()

    def inside(self, query: ast.Statement) -> _Scope:
        """Return the scope of the output columns of a query, or of a RETURNING list."""
        items = [*from_items(query)]
        if isinstance(query, ast.Update | ast.Delete | ast.Merge):
            items.append(query.target)
        with_clause = getattr(query, "with_", None)
        tables = reversed(with_clause.tables) if with_clause is not None else ()
        return self._replace(levels=(items, *self.levels), common_tables=(*tables, *self.common_tables))


def find_version_variables(context: Context, body: tree.Body, columns: Sequence[logical.Column]) -> frozenset[Place]:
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
    scoped = [
        (place, value, _Scope(context, sql.namespace, found).inside(sql.statement)) for place, value, sql in copies
    ]
    while new := {place for place, value, scope in scoped if _is_version(value, scope)} - found:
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


def _is_version(value: ast.Expression | None, scope: _Scope) -> bool:
    """Check whether an expression is an `xmin`, or is computed from one or from the known places."""
    match value:
        case ast.Cast():
            return _is_version(value.operand, scope)
        case ast.Operator() if value.name in _ARITHMETIC:
            return _is_version(value.left, scope) or _is_version(value.right, scope)
        case ast.Coalesce():
            return any(_is_version(each, scope) for each in value.arguments)
        case ast.SubqueryExpression(kind="scalar"):
            return any(_is_version(each.expression, scope.inside(value.query)) for each in value.query.targets)
        case ast.ColumnReference(star=False):
            if (found := scope.namespace.find(value.names)) is not None:
                return (found[0].number, ".".join(found[1])) in scope.known
            return value.names[-1] == "xmin" and _names_version(value.names[-2:-1], scope, sees_system_columns=True)
    return False


def _names_version(qualifier: Sequence[str], scope: _Scope, *, sees_system_columns: bool) -> bool:
    """Check whether `xmin` is a version in the innermost query that has a FROM item for the optional qualifier."""
    for items in scope.levels:
        leaves = [leaf for item in items for leaf in join_leaves(item)]
        if named := [each for each in leaves if not qualifier or _name_of(each) == qualifier[0]]:
            return any(_has_version(each, scope, sees_system_columns) for each in named)
    return False


def _name_of(item: ast.FromItem) -> str:
    if (alias := getattr(item, "alias", None)) is not None:
        return str(alias.name)
    return item.relation.name if isinstance(item, ast.TableItem) else ""


def _has_version(item: ast.FromItem, scope: _Scope, sees_system_columns: bool) -> bool:
    """Check whether a FROM item has a column `xmin` that is a version."""
    if not isinstance(item, ast.TableItem | ast.SubqueryItem) or (item.alias and "xmin" in item.alias.columns):
        return False
    if isinstance(item, ast.SubqueryItem):
        return _returns_version(item.query, scope._replace(levels=scope.levels[1:]))

    # A WITH query hides a relation of the same name, except from itself and from those before it.
    name = item.relation
    for place, table in enumerate(scope.common_tables if name.schema is None else ()):
        if table.name == name.name:
            outer = scope._replace(levels=(), common_tables=scope.common_tables[place + 1 :])
            return "xmin" not in table.columns and _returns_version(table.query, outer)

    # In a system relation, the column may be that of a snapshot. A view that passes a version on keeps its type.
    if name.name.startswith("pg_"):
        return False
    relation = scope.context.catalog.relation_in([name.schema] if name.schema else scope.context.search_path, name.name)
    types = [column.type for column in attributes_of(relation) if column.name == "xmin"]
    return types == [oids.XID] if types else sees_system_columns


def _returns_version(query: ast.Statement, outer: _Scope) -> bool:
    """Check whether a query has an output column `xmin` that is a version."""
    scope = outer.inside(query)
    if isinstance(query, ast.Select) and query.left is not None:  # The left operand names the columns.
        return _returns_version(query.left, scope)
    for output in _outputs(query):
        value = output.expression
        if isinstance(value, ast.ColumnReference) and value.star:
            if _names_version(value.names[-1:], scope, sees_system_columns=False):
                return True
        elif (output.alias or label(value, {})) == "xmin" and _is_version(value, scope):
            return True
    return False
