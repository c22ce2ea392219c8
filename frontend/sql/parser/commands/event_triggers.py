"""Parser for CREATE EVENT TRIGGER and ALTER EVENT TRIGGER."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named, parse_function_name
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


class CreateEventTrigger(ast.Statement):
    """CREATE EVENT TRIGGER. `filters` has (variable, values) for each condition of WHEN."""

    name: str
    event: str
    filters: list[tuple[str, list[str]]]
    function: list[str]


class AlterEventTrigger(ast.Statement):
    """ALTER EVENT TRIGGER … ENABLE or DISABLE. `enabled` is the new value of pg_event_trigger.evtenabled."""

    name: str
    enabled: str


@production("create event")
def parse_create_event_trigger(parser: Parser) -> CreateEventTrigger:
    """Parse CREATE EVENT TRIGGER."""
    position = parser.begin("create", "event", "trigger")
    name = parser.name()
    parser.expect("on")
    event, filters = parser.label(), list[tuple[str, list[str]]]()
    while parser.accept("and" if filters else "when"):
        variable = parser.name()
        parser.expect("in", "(")
        filters.append((variable, parser.list_of(parser.string)))
        parser.expect(")")
    parser.expect("execute")
    if not parser.accept("procedure"):
        parser.expect("function")
    function = parse_function_name(parser)
    parser.expect("(", ")")
    return CreateEventTrigger(name, event, filters, function, position=position)


@production("alter event")
def parse_alter_event_trigger(parser: Parser) -> ast.Statement:
    """Parse ALTER EVENT TRIGGER."""
    position = parser.begin("alter", "event", "trigger")
    name = parser.name()
    if parser.accept("disable"):
        return AlterEventTrigger(name, "D", position=position)
    if parser.accept("enable"):
        mode = parser.accept_any("replica", "always") or "origin"
        return AlterEventTrigger(name, mode[0].upper(), position=position)
    return parse_alter_named(parser, "event trigger", [name], position)
