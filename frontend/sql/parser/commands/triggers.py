"""Parser for CREATE TRIGGER and ALTER TRIGGER."""

from __future__ import annotations

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.tables import parse_table_constraint_attributes
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


def parse_create_trigger(parser: Parser, position: int, replace: bool) -> ast.CreateTrigger:
    """Parse what follows CREATE [OR REPLACE] in CREATE [CONSTRAINT] TRIGGER."""
    is_constraint = parser.accept("constraint")
    parser.expect("trigger")
    name = parser.name()
    timing = (
        parser.one_of("after") if is_constraint else parser.expect_phrase("before", "after", "instead of")
    ).upper()
    operations, columns = _parse_events(parser)
    parser.expect("on")
    result = ast.CreateTrigger(
        name, parser.relation(), timing, operations, columns, replace=replace, is_constraint=is_constraint,
        position=position,
    )  # fmt: skip
    if is_constraint:
        _parse_constraint_clauses(parser, result)
    else:
        result.transitions = _parse_transitions(parser)
        if parser.accept("for"):
            parser.accept("each")
            result.per_row = parser.one_of("row", "statement") == "row"
    if parser.accept("when"):
        result.condition = parser.enclosed(parser.expression)
    parser.expect("execute")
    parser.one_of("function", "procedure")
    result.function = [parser.type_function_name()] if parser.ahead() == "(" else parser.qualified_name()
    result.arguments = [] if parser.accept("(", ")") else parser.enclosed_list(_parse_argument, parser)
    if replace and is_constraint:
        raise SqlError("0A000", "CREATE OR REPLACE CONSTRAINT TRIGGER is not supported")
    return result


def _parse_events(parser: Parser) -> tuple[list[str], list[str]]:
    """Return (operations, columns of UPDATE OF)."""
    operations: list[str] = []
    columns: list[str] = []
    while not operations or parser.accept("or"):
        index = parser.index
        operation = parser.one_of("insert", "update", "delete", "truncate").upper()
        if operation == "UPDATE" and parser.accept("of"):
            columns = parser.names()
        if operation in operations:
            error = parser.error(parser.index if operation == "UPDATE" else index)
            error.message = error.message.replace("syntax error", "duplicate trigger events specified")
            raise error
        operations.append(operation)
    return operations, columns


def _parse_constraint_clauses(parser: Parser, result: ast.CreateTrigger) -> None:
    if parser.accept("from"):
        result.referenced = parser.relation()
    attributes = ast.Constraint("trigger")
    parse_table_constraint_attributes(parser, attributes)
    result.deferrable, result.initially_deferred = attributes.deferrable, attributes.initially_deferred
    parser.expect("for", "each", "row")
    result.per_row = True


def _parse_transitions(parser: Parser) -> list[tuple[str, str, str]]:
    found: list[tuple[str, str, str]] = []
    if parser.accept("referencing"):
        while not found or parser.type in ("old", "new"):
            side, kind = parser.one_of("old", "new"), parser.one_of("table", "row")
            parser.accept("as")
            found.append((side, kind, parser.name()))
    return found


def _parse_argument(parser: Parser) -> str:
    if parser.type == "INTEGER":
        return str(parser.integer())
    if parser.type == "DECIMAL":
        return parser.number_text()
    return parser.string() if parser.type == "STRING" else parser.label()


@production("alter trigger")
def parse_alter_trigger(parser: Parser) -> ast.Rename:
    """Parse ALTER TRIGGER … RENAME TO."""
    position = parser.begin("alter", "trigger")
    name = parser.name()
    parser.expect("on")
    relation = parser.relation()
    if parser.type in ("depends", "no"):
        raise unsupported("ALTER TRIGGER … DEPENDS ON EXTENSION", position=parser.position)
    parser.expect("rename", "to")
    return ast.Rename("trigger", parser.name(), relation, relation_kind="trigger", object=name, position=position)
