"""Access to the SQL text stored in catalog objects."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from frontend.builtin.procs import procs_by_name
from frontend.sql.binder.column_names import label
from frontend.sql.deparse.statements import deparse_expression, deparse_query, deparse_row_statement
from frontend.sql.deparse.stored_text import parse_view, parsed_expression, walk
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression, parse_standard_body
from frontend.sql.system_catalog.object_names import split_name
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    CatalogObject,
    Collation,
    Column,
    Domain,
    ExtendedStatistics,
    Index,
    MaterializedView,
    Publication,
    Record,
    Routine,
    Table,
    TextSearchConfiguration,
    TextSearchDictionary,
    View,
)

Change = Callable[[str], str]

_NAME_TYPES = ("regclass", "regconfig", "regdictionary")
_NAMED_MEMBERS = (Routine, Collation, TextSearchConfiguration, TextSearchDictionary)


def body_text(statements: Sequence[ast.Statement], *, is_return: bool) -> str:
    """Return the text of an SQL-standard body."""
    if is_return and isinstance(statements[0], ast.Select):
        return f"RETURN {deparse_expression(statements[0].targets[0].expression)}"
    texts = [
        deparse_query(each) if isinstance(each, ast.Select) else deparse_row_statement(each) for each in statements
    ]
    return "".join(["BEGIN ATOMIC\n", *[f" {text};\n" for text in texts], "END"])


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
        case Routine():
            parameters = [replace(each, default=changed(each.default)) for each in item.parameters]
            return replace(item, parameters=tuple(parameters))
        case ExtendedStatistics():
            return replace(item, expressions=tuple(map(expression, item.expressions)))
        case Publication():
            return replace(item, tables=tuple([replace(table, filter=changed(table.filter)) for table in item.tables]))
    return item


def named_objects(catalog: Catalog, item: CatalogObject, before: CatalogObject | None) -> set[int]:
    """Return the OIDs of the objects that an object's stored texts may name, except in texts that it had `before`.

    Only the qualified name is compared, so the result includes overloads and other kinds of objects of that name.
    """
    found: set[int] = set()
    known: set[str] = set()

    def look(tree: ast.Node | Sequence[ast.Node]) -> None:
        for names in map(_written_name, walk(tree)):
            if len(names) == 2 and names[0] != "pg_catalog" and (schema := catalog.schema(names[0])) is not None:
                named: list[Record | None] = [schema, catalog.relation(schema.oid, names[1])]
                named.append(catalog.type(schema.oid, names[1]))
                named += [each for kind in _NAMED_MEMBERS for each in catalog.members(kind, schema.oid, names[1])]
                named += [
                    each
                    for each in catalog.extensions.values()
                    if each.schema == schema.oid and procs_by_name(f"{each.name}.{names[1]}")
                ]
                found.update([each.oid for each in named if each is not None])

    def visit(parse: Callable[[str], ast.Node] | None, text: str) -> str:
        if parse is not None and "." in text and text not in known:
            look(parse(text))
        known.add(text)
        return text

    if before is not None:
        with_texts(before, partial(visit, None), partial(visit, None))
    with_texts(item, partial(visit, parsed_expression), partial(visit, parse_view))
    if isinstance(item, Routine) and item.is_standard_body:
        look(parse_standard_body(item.body))
    return found


def _written_name(node: ast.Node) -> Sequence[str]:
    """Return the name of the catalog object that a node refers to, or nothing."""
    match node:
        case ast.TypeName() | ast.FunctionCall():
            return node.names
        case ast.RelationName():
            return node.schema or "", node.name
        case ast.Cast(operand=ast.Constant(value=str(text))) if not node.type.dimensions:
            return split_name(text) if ".".join(node.type.names).removeprefix("pg_catalog.") in _NAME_TYPES else ()
    return ast.collation_of(node)


def edited(item: CatalogObject, word: str, edit: Callable[[ast.Node], bool]) -> CatalogObject:
    """Return the object with `edit` applied to the syntax tree of each stored text that contains `word`.

    `edit` changes a tree in place and returns whether it has. Columns and FROM items that are named after a function or
    type keep their names, because other parts of the query may refer to them.
    """

    def keeping_names(tree: ast.Node) -> bool:
        unnamed = [node for node in walk(tree) if isinstance(node, ast.Target | ast.FunctionItem) and not node.alias]
        before = list(map(_default_name, unnamed))
        if not edit(tree):
            return False
        for node, name in zip(unnamed, before, strict=True):
            if name != _default_name(node) and isinstance(node, ast.Target):
                node.alias = name
            elif name != _default_name(node) and isinstance(node, ast.FunctionItem):
                node.alias = ast.Alias(name)
        return True

    def expression(text: str) -> str:
        return deparse_expression(tree) if word in text and keeping_names(tree := parse_expression(text)) else text

    def query(text: str) -> str:
        return deparse_query(tree) if word in text and keeping_names(tree := parse_view(text)) else text

    if isinstance(item, Routine) and item.is_standard_body and word in item.body:
        statements = parse_standard_body(item.body)
        if True in [keeping_names(statement) for statement in statements]:
            item = replace(item, body=body_text(statements, is_return=item.body.startswith("RETURN")))
    return with_texts(item, expression, query)


def _default_name(node: ast.Target | ast.FunctionItem) -> str:
    return label(node.expression if isinstance(node, ast.Target) else node.calls[0].call, {})
