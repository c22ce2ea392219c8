"""Multi-line query formatting that matches PostgreSQL's view definitions (pg_get_viewdef, psql's \\d+ and \\sv).

Each clause starts a new line. Its keyword is indented by 1 to 3 columns, so that it aligns under SELECT:

     SELECT a.id,                      a subquery is indented by 8 more columns:
        b.v                                ( SELECT max(t.id) AS max
       FROM a                                     FROM t)
         JOIN b ON a.id = b.id
      WHERE a.id > 5

`name_targets` adds the aliases that PostgreSQL prints: AS max for an unnamed max(…), and AS x for the view's own column
names.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TypeGuard

from frontend.builtin.keywords import quote_identifier
from frontend.sql.binder.column_names import NO_NAME, label
from frontend.sql.deparse.statements import Deparser
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, Select, Target

STEP = 8
"""The indentation of a subquery relative to its parent, in columns."""


class LayoutDeparser(Deparser):
    """A `Deparser` that inserts line breaks. `indentation` is the column of the query being formatted."""

    __slots__ = ()

    def _line(self, text: str, plus: int) -> str:
        """Start a new line that is indented `plus` columns from the current query."""
        return "\n" + " " * (self.indentation - STEP + plus) + text

    def query(self, query: Select) -> str:
        """Format a query on multiple lines. The first line starts with a space."""
        text = ""
        if query.with_ is not None:
            self.indentation += STEP
            text = " " + self._with(query.with_) + self._line("", 0)
            self.indentation -= STEP
        if query.operation is not None:
            text += self._operation(query)
        self.indentation += STEP
        if query.operation is None:
            text += " " + self._select(query)
        text += self._final_clauses(query)
        self.indentation -= STEP
        return text

    def _operation(self, query: Select) -> str:
        assert query.left is not None
        assert query.right is not None
        left, right = query.left, query.right
        same = (left.operation, left.all_rows) == (query.operation, query.all_rows)
        start = "\n" + " " * self.indentation
        word = f"{query.operation}".upper() + (" ALL" if query.all_rows else "")
        if left.operation is not None and not same:
            text = f"({self._inner(left)}{start}) {word}"
        else:
            text = f"{self._leaf(left)}{start}{word}"
        if right.operation is not None:
            return f"{text} ({self._inner(right)}{start})"
        return f"{text}{start}{self._leaf(right)}"

    def _inner(self, query: Select) -> str:
        self.indentation += STEP
        text = "\n" + " " * self.indentation + self.query(query)
        self.indentation -= STEP
        return text

    def _leaf(self, query: Select) -> str:
        own = query.order_by or query.limit or query.offset or query.locking or query.with_
        text = self.query(query)
        return f"({text})" if own else text

    def _common_table(self, table: ast.CommonTable) -> str:
        columns = f"({', '.join(quote_identifier(name) for name in table.columns)})" if table.columns else ""
        said = {None: "", True: "MATERIALIZED ", False: "NOT MATERIALIZED "}[table.materialized]
        query = self._line("", STEP) + self.row_statement(table.query) + self._line(")", STEP)
        return f"{quote_identifier(table.name)}{columns} AS {said}({query}{self._traversals(table)}"

    def _items(self, texts: list[str]) -> str:
        joined = texts[0]
        for text in texts[1:]:
            joined += "," + (text if text.startswith("\n") else self._line(text, 4))
        return joined

    def _join_condition(self, condition: Expression) -> str:
        return self.expression(condition) if self.pretty else super()._join_condition(condition)

    def _select_list(self, targets: list[Target]) -> str:
        text = self._targets(targets)
        return text if text.startswith("\n") else " " + text


def name_targets(query: Select, names: Sequence[str]) -> None:
    """Add explicit output column aliases in place: `names` at the top level, default names elsewhere."""
    expressions = [node.query for node in ast.nodes(query) if isinstance(node, ast.SubqueryExpression)]
    unnamed = {id(leaf) for inner in expressions for leaf in _leaves(inner)}
    labels: dict[int, str] = {}
    for scalar in filter(_is_scalar, reversed(list(ast.nodes(query)))):  # Inner subqueries can name outer ones.
        labels[id(scalar)] = _first_label(scalar.query, labels)
    for node in ast.nodes(query):
        if isinstance(node, Select):
            for target in node.targets:
                name = target.alias or label(target.expression, labels)
                if name != NO_NAME or id(node) not in unnamed:
                    _name(target, name)
    for leaf in _leaves(query):
        for target, name in zip(leaf.targets, names, strict=False):
            _name(target, name)


def qualify_columns(query: Select, columns_of: Callable[[ast.TableItem], Collection[str]]) -> None:
    """Qualify column names with their table in place, but unqualify them in a top level without WITH.

    Only queries that read a single table are changed. In other queries the names stay as written.
    """
    for node in ast.nodes(query):
        if not isinstance(node, Select) or len(node.from_) != 1 or not isinstance(node.from_[0], ast.TableItem):
            continue
        table = node.from_[0]
        name = table.alias.name if table.alias is not None else table.relation.name
        alone = node is query and query.with_ is None
        columns = () if table.alias is not None and table.alias.columns else columns_of(table)
        outputs = {target.alias for target in node.targets if target.alias is not None}
        for reference in _own_columns(
            [node.targets, node.where, node.having, node.windows, node.group_by, node.order_by]
        ):
            names = reference.names
            if alone and len(names) == 2 and names[0] == name:
                reference.names = names[1:]
            elif not alone and len(names) == 1 and names[0] in columns and names[0] not in outputs:
                reference.names = [name, *names]


def _own_columns(value: object) -> Iterator[ast.ColumnReference]:
    """Yield the column references in `value`, excluding those in subqueries."""
    if isinstance(value, ast.ColumnReference):
        if not value.star:
            yield value
    elif isinstance(value, ast.Node) and not isinstance(value, Select):
        for name in value.__struct_fields__:
            yield from _own_columns(getattr(value, name))
    elif isinstance(value, list):
        for item in value:
            yield from _own_columns(item)


def _leaves(query: Select) -> Iterator[Select]:
    """Yield the leaf queries of a set operation, or the query itself if it is not one."""
    if query.operation is None:
        yield query
        return
    for branch in (query.left, query.right):
        if branch is not None:
            yield from _leaves(branch)


def _name(target: Target, name: str) -> None:
    expression: Expression = target.expression
    if isinstance(expression, ast.ColumnReference) and (expression.star or expression.names[-1] == name):
        target.alias = None
    else:
        target.alias = name


def _is_scalar(node: ast.Node) -> TypeGuard[ast.SubqueryExpression]:
    return isinstance(node, ast.SubqueryExpression) and node.kind == "scalar"


def _first_label(query: Select, labels: dict[int, str]) -> str:
    while query.operation is not None and query.left is not None:
        query = query.left
    if not query.targets:
        return NO_NAME
    first = query.targets[0]
    return first.alias or label(first.expression, labels)


def deparse_view(
    query: Select,
    names: Sequence[str],
    columns_of: Callable[[ast.TableItem], Collection[str]],
    *,
    pretty: bool = False,
) -> str:
    """Format a view's query with a leading space and no semicolon. This modifies the tree.

    Args:
        names: The view's column names.
        columns_of: Returns the column names of a FROM item, or nothing if it is not a table (a WITH query).
    """
    qualify_columns(query, columns_of)
    name_targets(query, names)
    return LayoutDeparser(pretty=pretty).query(query)
