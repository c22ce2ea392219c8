"""Syntax tree nodes for settings, prepared statements, cursors, notifications, EXPLAIN, CALL and DO."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, Option, Statement, TypeName
from frontend.sql.parser.ast.expressions import FunctionCall
from frontend.sql.parser.ast.queries import AsOfQuery, Select


class Set(Statement):
    """`SET [LOCAL | SESSION] name = values`. `values` is None for DEFAULT.

    Special forms are already mapped to their settings: TIME ZONE to timezone, NAMES to client_encoding, ROLE to role,
    SESSION AUTHORIZATION to session_authorization, and SCHEMA to search_path. Each value is a `Constant` (a bare word
    is a string, and a number can have a sign), or a `Cast` for TIME ZONE INTERVAL.
    """

    name: str
    values: list[Expression] | None
    local: bool = False


class Reset(Statement):
    """RESET. `name` is None for RESET ALL."""

    name: str | None


class Show(Statement):
    """SHOW. `name` is None for SHOW ALL."""

    name: str | None


class Explain(Statement):
    """EXPLAIN. Option names are in lower case.

    ANALYZE and VERBOSE in the syntax without parentheses become options without a value.
    """

    statement: Statement
    options: list[Option] = []


class Prepare(Statement):
    name: str
    types: list[TypeName]
    statement: Statement


class Execute(Statement):
    name: str
    arguments: list[Expression] = []


class Deallocate(Statement):
    """DEALLOCATE. `name` is None for ALL."""

    name: str | None


class DeclareCursor(Statement):
    name: str
    query: Select | AsOfQuery
    binary: bool = False
    scroll: bool | None = None
    insensitive: bool | None = None
    hold: bool = False
    source: str = ""  # the text of `query`


class Fetch(Statement):
    """FETCH, or MOVE if `move` is set. `count` is None for ALL, with the direction forward or backward."""

    cursor: str
    direction: Literal["forward", "backward", "absolute", "relative"]
    count: int | None = 1
    move: bool = False


class CloseCursor(Statement):
    """CLOSE. `name` is None for ALL."""

    name: str | None


class Discard(Statement):
    target: Literal["all", "plans", "sequences", "temporary"]


class Listen(Statement):
    channel: str


class Notify(Statement):
    channel: str
    payload: str | None = None


class Unlisten(Statement):
    """UNLISTEN. `channel` is None for `*`."""

    channel: str | None


class Call(Statement):
    call: FunctionCall


class Do(Statement):
    language: str | None
    body: str | None
