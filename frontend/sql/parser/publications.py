"""Parser for CREATE PUBLICATION and ALTER PUBLICATION."""

from __future__ import annotations

from typing import NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.policies import PolicyParser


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


class PublicationParser(PolicyParser):
    """Productions for publication DDL."""

    __slots__ = ()

    def create_publication(self, position: int) -> ast.Statement:
        """Parse CREATE PUBLICATION, starting at the keyword PUBLICATION."""
        self.expect("publication")
        result = ast.CreatePublication(self.name(), position=position)
        items = []
        if self.accept("for"):
            if self.accept("all"):
                self.expect("tables")
                result.all_tables = True
            else:
                items = self.publication_items()
        if self.accept("with"):
            result.options = self.definition()
        result.tables, result.schemas = _by_kind(items)
        return result

    def alter_publication(self, position: int) -> ast.Statement:
        """Parse ALTER PUBLICATION, starting at the keyword PUBLICATION."""
        self.expect("publication")
        name = self.name()
        if self.type in ("rename", "owner"):
            return self.alter_named("publication", [name], position)
        if self.type == "set" and self.ahead() == "(":
            self.advance()
            return ast.AlterPublication(name, "options", options=self.definition(), position=position)
        result = ast.AlterPublication(name, position=position)
        match self.one_of("add", "set", "drop"):
            case "add":
                result.action = "add"
            case "drop":
                result.action = "drop"
        result.tables, result.schemas = _by_kind(self.publication_items())
        return result

    def publication_items(self) -> list[_Item]:
        """Parse a publication's list of tables and schemas (`pub_obj_list` in gram.y).

        An element is `TABLE t [(columns)] [WHERE (...)]` or `TABLES IN SCHEMA s`. Following elements of the same kind
        can omit the keywords.
        """
        items = [self.publication_item()]
        while self.accept(","):
            items.append(self.publication_item())
        return items

    def publication_item(self) -> _Item:
        position = self.position
        kind = ""
        if self.accept("table"):
            kind = "table"
        elif self.accept("tables", "in"):
            self.expect("schema")
            kind = "schema"
        if kind != "table" and self.accept("current_schema"):
            return _Item(kind, None, False, position)
        if kind == "schema":
            relation = ast.RelationName(self.name())
            return _Item(kind, ast.PublicationTable(relation, position=position), True, position)
        start = self.index
        table = ast.PublicationTable(self.table_item_bare().relation, position=position)
        plain = self.index == start + 1
        if self.type == "(":
            table.columns = self.names_in_parentheses()
        if self.accept("where"):
            self.expect("(")
            table.condition = self.expression()
            self.expect(")")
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
