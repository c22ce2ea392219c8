"""Access to the SQL text stored in catalog objects, and to the types that it names."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from frontend.sql.deparse.stored_text import parse_view, parsed_expression, walk
from frontend.sql.parser import ast
from storage.catalog.objects import CatalogObject, Column, Domain, Index, MaterializedView, Publication, Table, View

Change = Callable[[str], str]


def with_texts(item: CatalogObject, expression: Change, query: Change) -> CatalogObject:
    """Return the object with `expression` applied to each stored expression and `query` to a view's query."""

    def changed(text: str | None) -> str | None:
        return None if text is None else expression(text)

    def columns(before: tuple[Column, ...]) -> tuple[Column, ...]:
        return tuple(
            [replace(column, default=changed(column.default)) if column.default else column for column in before]
        )

    if isinstance(item, Table | View) and item.triggers:
        triggers = [replace(each, condition=changed(each.condition)) for each in item.triggers]
        item = replace(item, triggers=tuple(triggers))
    match item:
        case Domain():
            constraints = [replace(each, expression=changed(each.expression)) for each in item.constraints]
            return replace(item, default=changed(item.default), constraints=tuple(constraints))
        case View() | MaterializedView():  # before Table, of which MaterializedView is a subclass
            return replace(item, columns=columns(item.columns), query=query(item.query))
        case Table():
            constraints = [replace(each, expression=changed(each.expression)) for each in item.constraints]
            policies = [replace(each, using=changed(each.using), check=changed(each.check)) for each in item.policies]
            if item.partition_key is not None:
                parts = [replace(part, expression=changed(part.expression)) for part in item.partition_key.parts]
                item = replace(item, partition_key=replace(item.partition_key, parts=tuple(parts)))
            return replace(
                item, columns=columns(item.columns), constraints=tuple(constraints), policies=tuple(policies)
            )
        case Index():
            key = [replace(part, expression=changed(part.expression)) for part in item.key]
            return replace(item, key=tuple(key), predicate=changed(item.predicate))
        case Publication():
            return replace(item, tables=tuple([replace(table, filter=changed(table.filter)) for table in item.tables]))
    return item


def names_type(text: str | None, schema: str, name: str, *, is_query: bool = False) -> bool:
    """Check whether stored text names a user-defined type, or the constructor function of that range type."""
    if text is None or name not in text:
        return False
    tree = parse_view(text) if is_query else parsed_expression(text)
    return any(
        isinstance(node, ast.TypeName | ast.FunctionCall) and node.names == [schema, name] for node in walk(tree)
    )
