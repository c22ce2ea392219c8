"""Syntax tree nodes for CREATE, ALTER and DROP DATABASE."""

from __future__ import annotations

from frontend.sql.parser.ast.base import Option, Statement
from frontend.sql.parser.ast.session import Reset, Set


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
