"""Multi-line query formatting that matches PostgreSQL's view definitions (pg_get_viewdef, psql's \\d+ and \\sv).

Each clause starts a new line. Its keyword is indented by 1 to 3 columns, so that it aligns under SELECT:

     SELECT a.id,                      a subquery is indented by 8 more columns:
        b.v                                ( SELECT max(t.id) AS max
       FROM a                                     FROM t)
         JOIN b ON a.id = b.id
      WHERE a.id > 5

`name_targets` and `name_columns` add the aliases that PostgreSQL prints: AS max for an unnamed max(…), and AS x for the
view's own column names.

A bare name in ORDER BY, DISTINCT ON or GROUP BY can mean an output column or an input column, so a change of names can
change the query. `name_columns` therefore asks the binder what such a key means, and prints it as a position or with a
qualifier if its name would mean something else.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TypeGuard

from frontend.builtin.keywords import quote_identifier
from frontend.sql.binder.column_names import NO_NAME, label
from frontend.sql.binder.definitions import replace_node
from frontend.sql.binder.scopes import qualifier_of
from frontend.sql.binder.statement import ResolvedShorthand
from frontend.sql.deparse.statements import Deparser
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, Select, Target
from frontend.sql.plan.logical import RowConstructor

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


def name_targets(query: Select) -> None:
    """Write out the default names of output columns as aliases, in place."""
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


def name_columns(query: Select, names: Sequence[str], resolve: Callable[[], ResolvedShorthand]) -> Select:
    """Return a query with the same meaning whose output columns have these names. This modifies the tree.

    Args:
        resolve: Binds the query as it is now. It is called only if a key's name is at stake.
    """
    name_targets(query)
    first = next(_leaves(query))
    if _has_star(first) or (first.values is not None and _output_names(first) != list(names)):
        return _with_column_aliases(query, names)

    # For each key whose name would refer to other output columns: the first that it refers to now, or None.
    keys: list[tuple[Select, ast.ColumnReference, int | None]] = []
    for select in _branches(query):
        leaf = next(_leaves(select))
        old = _output_names(leaf)
        new = old if leaf.values is not None or _has_star(leaf) else list(names)
        for key in _bare_names([*_sort_keys(select), *_group_keys(select.group_by)]):
            before, after = [[at for at, name in enumerate(each) if name == key.names[0]] for each in (old, new)]
            if before != after:
                keys.append((select, key, before[0] if before else None))

    inputs = resolve().values if keys else {}  # The binder does not take an output column's name for an expression.
    edits: list[tuple[Select, Expression, Expression]] = []
    for select, key, place in keys:
        if id(key) in inputs:
            _, level, value = inputs[id(key)]
            if not isinstance(value, RowConstructor) and any(key is each for each in _group_keys(select.group_by)):
                continue  # GROUP BY prefers an input column.
            qualifier = qualifier_of(level, key.names[0], value)
            if qualifier is None:  # a whole row, or a column that a join merges
                return _with_column_aliases(query, names)
            edits.append((select, key, ast.ColumnReference([qualifier, *key.names])))
        elif place is not None:
            edits.append((select, key, ast.Constant("integer", str(place + 1))))

    for select, old_key, new_key in edits:
        replace_node(list(ast.nodes(select)), old_key, new_key)
    for leaf in _leaves(query):
        for target, name in zip(() if _has_star(leaf) else leaf.targets, names, strict=False):
            _name(target, name)
    return query


def _with_column_aliases(query: Select, names: Sequence[str]) -> Select:
    """Name the columns of a query from outside, because its select list cannot."""
    item = ast.SubqueryItem(query, ast.Alias("unnamed_subquery", list(names)))
    return Select(targets=[Target(ast.ColumnReference([name])) for name in names], from_=[item])


def _has_star(leaf: Select) -> bool:
    return any(ast.is_star(target.expression) for target in leaf.targets)


def _output_names(leaf: Select) -> list[str]:
    """Return the names of the output columns of VALUES, or of a SELECT that `name_targets` has seen."""
    if leaf.values is not None:
        return [f"column{place + 1}" for place in range(len(leaf.values[0]))]
    return [target.alias or label(target.expression, {}) for target in leaf.targets]


def _sort_keys(query: Select) -> list[Expression]:
    """Return the items of ORDER BY and DISTINCT ON, in which a bare name prefers an output column."""
    return [*[item.expression for item in query.order_by], *(query.distinct or ())]


def _group_keys(items: Sequence[Expression]) -> Iterator[Expression]:
    for item in items:
        if isinstance(item, ast.GroupingSet):
            yield from _group_keys(item.items)
        elif isinstance(item, ast.Row) and not item.explicit:
            yield from _group_keys(item.elements)
        else:
            yield item


def _bare_names(keys: Sequence[Expression]) -> list[ast.ColumnReference]:
    return [key for key in keys if isinstance(key, ast.ColumnReference) and len(key.names) == 1 and not key.star]


def qualify_columns(query: Select, columns_of: Callable[[ast.TableItem], Collection[str]]) -> None:
    """Qualify column names with their table in place, but unqualify them in a top level without WITH.

    Only queries that read a single table are changed. In other queries the names stay as written, and so do sort keys
    with the name of an output column that is not the table's column. Call `name_targets` first.
    """
    for node in ast.nodes(query):
        if not isinstance(node, Select) or len(node.from_) != 1 or not isinstance(node.from_[0], ast.TableItem):
            continue
        table = node.from_[0]
        name = table.alias.name if table.alias is not None else table.relation.name
        alone = node is query and query.with_ is None
        columns = () if table.alias is not None and table.alias.columns else columns_of(table)
        outputs = {
            output
            for target, output in zip(node.targets, _output_names(node), strict=True)
            if getattr(target.expression, "names", None) not in ([output], [name, output])
            or not isinstance(target.expression, ast.ColumnReference)
        }
        sort_keys = set(map(id, _sort_keys(node)))
        for reference in _own_columns(
            [node.targets, node.where, node.having, node.windows, node.group_by, node.order_by]
        ):
            names = reference.names
            if id(reference) in sort_keys and names[-1] in outputs:
                continue
            if alone and len(names) == 2 and names[0] == name:
                reference.names = names[1:]
            elif not alone and len(names) == 1 and names[0] in columns:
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


def _branches(query: Select) -> Iterator[Select]:
    """Yield a query and, if it is a set operation, its operands at all depths."""
    yield query
    for branch in (query.left, query.right):
        if branch is not None:
            yield from _branches(branch)


def _leaves(query: Select) -> Iterator[Select]:
    """Yield the leaf queries of a set operation, or the query itself if it is not one."""
    return (branch for branch in _branches(query) if branch.operation is None)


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
        return NO_NAME if query.values is None else "column1"
    first = query.targets[0]
    return first.alias or label(first.expression, labels)


def deparse_view(
    query: Select,
    columns_of: Callable[[ast.TableItem], Collection[str]],
    *,
    pretty: bool = False,
) -> str:
    """Format a view's query with a leading space and no semicolon. This modifies the tree.

    Args:
        query: A result of `name_columns`.
        columns_of: Returns the column names of a FROM item, or nothing if it is not a table (a WITH query).
    """
    qualify_columns(query, columns_of)
    return LayoutDeparser(pretty=pretty).query(query)
