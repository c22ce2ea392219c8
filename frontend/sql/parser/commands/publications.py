"""Parser for CREATE PUBLICATION and ALTER PUBLICATION."""

from __future__ import annotations

from typing import NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named, parse_definition
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


class _Item(NamedTuple):
    """One element of a publication's object list, as written.

    Attributes:
        kind: "table" or "schema" if the element has such a keyword; "" if it inherits the previous element's kind.
        table: The name with its column list and row filter, or None for CURRENT_SCHEMA.
        plain: True if the element is a single unqualified name, which could be a schema name.
    """

    kind: str
    table: ast.PublicationTable | None
    plain: bool
    position: int


@production("create publication")
def parse_create_publication(parser: Parser) -> ast.Statement:
    """Parse CREATE PUBLICATION."""
    position = parser.begin("create", "publication")
    result = ast.CreatePublication(parser.name(), position=position)
    items = []
    if parser.accept("for"):
        if parser.accept_phrase("all", "tables"):
            result.all_tables = True
        else:
            items = parser.list_of(_parse_publication_item, parser)
    if parser.accept("with"):
        result.options = parse_definition(parser)
    result.tables, result.schemas = _by_kind(items)
    return result


@production("alter publication")
def parse_alter_publication(parser: Parser) -> ast.Statement:
    """Parse ALTER PUBLICATION."""
    position = parser.begin("alter", "publication")
    name = parser.name()
    if parser.type in ("rename", "owner"):
        return parse_alter_named(parser, "publication", [name], position)
    if parser.type == "set" and parser.ahead() == "(":
        parser.advance()
        return ast.AlterPublication(name, "options", options=parse_definition(parser), position=position)
    result = ast.AlterPublication(name, parser.one_of("add", "set", "drop"), position=position)
    result.tables, result.schemas = _by_kind(parser.list_of(_parse_publication_item, parser))
    return result


def _parse_publication_item(parser: Parser) -> _Item:
    position = parser.position
    kind = ""
    if parser.accept("table"):
        kind = "table"
    elif parser.accept("tables", "in"):
        parser.expect("schema")
        kind = "schema"
    if kind != "table" and parser.accept("current_schema"):
        return _Item(kind, None, False, position)
    if kind == "schema":
        relation = ast.RelationName(parser.name())
        return _Item(kind, ast.PublicationTable(relation, position=position), True, position)
    start = parser.index
    item = parser.table_item_bare()
    table = ast.PublicationTable(item.relation, only=item.only, position=position)
    plain = parser.index == start + 1
    if parser.type == "(":
        table.columns = parser.names_in_parentheses()
    if parser.accept("where"):
        table.condition = parser.enclosed(parser.expression)
    return _Item(kind, table, plain, position)


def _by_kind(items: list[_Item]) -> tuple[list[ast.PublicationTable], list[str | None]]:
    """Split a publication's object list into (tables, schemas), where None is the current schema.

    Raise 42601 if an element has no kind or is not valid for its kind.
    """
    tables: list[ast.PublicationTable] = []
    schemas: list[str | None] = []
    kind = ""
    for item in items:
        kind = item.kind or kind
        table = item.table
        if not kind:
            raise SqlError(
                "42601",
                "invalid publication object list",
                detail="One of TABLE or TABLES IN SCHEMA must be specified before a standalone table or schema name.",
                position=item.position,
            )
        if kind == "table":
            if table is None:
                raise SqlError("42601", "invalid table name", position=item.position)
            tables.append(table)
        elif table is None:
            schemas.append(None)
        elif table.condition is not None:
            raise SqlError("42601", "WHERE clause not allowed for schema", position=item.position)
        elif table.columns:
            raise SqlError("42601", "column specification not allowed for schema", position=item.position)
        elif not item.plain:
            raise SqlError("42601", "invalid schema name", position=item.position)
        else:
            schemas.append(table.relation.name)
    return tables, schemas
