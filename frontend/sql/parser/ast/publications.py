"""Syntax tree nodes for CREATE and ALTER PUBLICATION."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, Node, Option, RelationName, Statement


class PublicationTable(Node):
    """A table in a publication's object list. `columns` is empty if there is no column list."""

    relation: RelationName
    columns: list[str] = []
    condition: Expression | None = None
    only: bool = False


class CreatePublication(Statement):
    """CREATE PUBLICATION. None in `schemas` stands for CURRENT_SCHEMA."""

    name: str
    all_tables: bool = False
    tables: list[PublicationTable] = []
    schemas: list[str | None] = []
    options: list[Option] = []


class AlterPublication(Statement):
    """ALTER PUBLICATION that adds, sets or drops tables and schemas, or sets options."""

    name: str
    action: Literal["add", "set", "drop", "options"] = "set"
    tables: list[PublicationTable] = []
    schemas: list[str | None] = []
    options: list[Option] = []
