"""Editing of SQL text stored in the catalog: parse it, modify the tree, and deparse it again."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache

import msgspec

from frontend.errors import SqlError
from frontend.sql.deparse.statements import deparse_expression, deparse_query
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse, parse_expression

Name = tuple[str, str]
"""(schema name, relation name)."""


@cache
def parsed_expression(text: str) -> ast.Expression:
    """Parse a stored expression. The tree is cached and shared; do not modify it."""
    return parse_expression(text)


def parse_view(text: str) -> ast.Select:
    """Parse a stored view query into a new tree. Raise XX000 if the text is not a single query."""
    statements = parse(text)
    statement = statements[0].statement
    if len(statements) != 1 or not isinstance(statement, ast.Select):
        raise SqlError("XX000", "a view's stored query is not a query")
    return statement


def walk(node: object) -> Iterator[ast.Node]:
    """Yield every node of a syntax tree, parents first."""
    if isinstance(node, ast.Node):
        yield node
        for name in node.__struct_fields__:
            yield from walk(getattr(node, name))
    elif isinstance(node, list | tuple):
        for item in node:
            yield from walk(item)


def _change_tables(query: ast.Select, change: Callable[[ast.TableItem], None]) -> None:
    for node in walk(query):
        if isinstance(node, ast.TableItem):
            change(node)


def expression_with_column_renamed(text: str, old: str, new: str) -> str:
    """Return the text of a table's stored expression with references to column `old` renamed to `new`."""
    tree = parse_expression(text)
    changed = False
    for node in walk(tree):
        if isinstance(node, ast.ColumnReference) and node.names and node.names[-1] == old and not node.star:
            node.names = [*node.names[:-1], new]
            changed = True
    return deparse_expression(tree) if changed else text


def view_with_relation_renamed(text: str, before: Name, after: Name, *, alias: str | None) -> str:
    """Return a view's query text, updated for a relation that was renamed or moved to another schema.

    Args:
        alias: The name that qualifies the relation's columns in the text. It becomes the relation's alias where it has
            none.
    """

    def change(item: ast.TableItem) -> None:
        if (item.relation.schema, item.relation.name) == before:
            item.relation = msgspec.structs.replace(item.relation, schema=after[0], name=after[1])
            if item.alias is None and alias is not None and alias != after[1]:
                item.alias = ast.Alias(name=alias)

    query = parse_view(text)
    _change_tables(query, change)
    return deparse_query(query)


def view_following_columns(
    query: ast.Select, relation: Name, before: Sequence[tuple[int, str]], after: Sequence[tuple[int, str]]
) -> bool:
    """Update a view's query in place after a relation's columns changed. Return True if it was modified.

    `before` and `after` list the relation's live columns as (number, name). Existing columns keep the names that the
    query uses for them, through a column alias list where necessary. A new column gets an unused alias if the query
    already uses its name for another column or in USING.
    """
    changed = False
    joined = {name for node in walk(query) if isinstance(node, ast.JoinItem) for name in node.using}

    def change(item: ast.TableItem) -> None:
        nonlocal changed
        if (item.relation.schema, item.relation.name) != relation:
            return
        alias = item.alias or ast.Alias(name=item.relation.name)
        known = {
            number: alias.columns[place] if place < len(alias.columns) else name
            for place, (number, name) in enumerate(before)
        }
        shown: list[str] = []
        for number, name in after:
            wanted = known.get(number, name)
            if number not in known:
                suffix = 0
                while wanted in shown or wanted in joined or wanted in known.values():
                    suffix += 1
                    wanted = f"{name}_{suffix}"
            shown.append(wanted)
        columns = [] if shown == [name for _, name in after] else shown
        if columns != alias.columns:
            changed = True
            keeps = item.alias is not None and alias.name != item.relation.name
            item.alias = ast.Alias(name=alias.name, columns=columns) if columns or keeps else None

    _change_tables(query, change)
    return changed
