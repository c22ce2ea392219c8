"""Syntax tree node for CREATE TRIGGER."""

from __future__ import annotations

from frontend.sql.parser.ast.base import Expression, RelationName, Statement


class CreateTrigger(Statement):
    """CREATE [OR REPLACE] [CONSTRAINT] TRIGGER.

    Attributes:
        timing: "BEFORE", "AFTER" or "INSTEAD OF".
        operations: Some of "INSERT", "UPDATE", "DELETE" and "TRUNCATE".
        columns: The list of UPDATE OF.
        transitions: ("old" or "new", "table" or "row", name) for each item of REFERENCING.
        referenced: The table named by a constraint trigger's FROM.
    """

    name: str
    relation: RelationName
    timing: str
    operations: list[str]
    columns: list[str] = []
    per_row: bool = False
    transitions: list[tuple[str, str, str]] = []
    condition: Expression | None = None
    function: list[str] = []
    arguments: list[str] = []
    replace: bool = False
    is_constraint: bool = False
    referenced: RelationName | None = None
    deferrable: bool = False
    initially_deferred: bool = False
