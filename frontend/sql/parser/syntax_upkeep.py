"""Syntax tree nodes for database DDL, extension DDL, REINDEX and CLUSTER."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.syntax import Option, RelationName, Statement
from frontend.sql.parser.syntax_commands import Reset, Set

ReindexKind = Literal["index", "table", "schema", "database", "system"]


class CreateDatabase(Statement):
    """CREATE DATABASE. An option's value is None for DEFAULT."""

    name: str
    options: list[Option] = []


class AlterDatabase(Statement):
    """ALTER DATABASE with SET or RESET, REFRESH COLLATION VERSION, or a list of options."""

    name: str
    options: list[Option] = []
    setting: Set | Reset | None = None
    refreshes_collation: bool = False


class DropDatabase(Statement):
    """DROP DATABASE. `force` terminates the sessions that are connected to the database."""

    name: str
    if_exists: bool = False
    force: bool = False


class CreateExtension(Statement):
    """CREATE EXTENSION. `release` is the argument of VERSION."""

    name: str
    schema: str | None = None
    release: str | None = None
    cascade: bool = False
    if_not_exists: bool = False


class AlterExtension(Statement):
    """`ALTER EXTENSION ... SET SCHEMA schema`, or `UPDATE [TO release]` if `schema` is None."""

    name: str
    schema: str | None = None
    release: str | None = None


class Reindex(Statement):
    """REINDEX.

    `relation` identifies an index or table. `name` identifies a schema or database, and is None for the current
    database.
    """

    kind: ReindexKind
    relation: RelationName | None = None
    name: str | None = None
    concurrently: bool = False
    options: list[Option] = []


class Cluster(Statement):
    """CLUSTER. Without a relation, it applies to all previously clustered tables."""

    relation: RelationName | None = None
    index: str | None = None
    options: list[Option] = []
