"""Parser for CREATE and ALTER of functions, procedures and aggregates."""

from __future__ import annotations

from typing import Literal

from frontend.errors import unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import (
    parse_function_name,
    parse_function_signature,
    parse_function_type,
    parse_parameter,
    parse_role,
)
from frontend.sql.parser.commands.settings import parse_set_or_reset, parse_variable_name, parse_word_or_string
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import TYPE_FUNCTION_NAMES
from frontend.sql.parser.types import TYPE_KEYWORDS

_FLAGS: dict[tuple[str, ...], str] = {
    ("immutable",): "volatility i",
    ("stable",): "volatility s",
    ("volatile",): "volatility v",
    ("called", "on", "null", "input"): "strict false",
    ("returns", "null", "on", "null", "input"): "strict true",
    ("strict",): "strict true",
    ("security", "definer"): "security true",
    ("security", "invoker"): "security false",
    ("external", "security", "definer"): "security true",
    ("external", "security", "invoker"): "security false",
    ("leakproof",): "leakproof true",
    ("not", "leakproof"): "leakproof false",
}
"""The clauses that consist only of keywords, each with the name and value of its option."""


def parse_create_routine(parser: Parser, position: int, replace: bool) -> ast.Statement:
    """Parse the part of CREATE FUNCTION, PROCEDURE or AGGREGATE that follows CREATE [OR REPLACE]."""
    word = parser.one_of("function", "procedure", "aggregate")
    names = parse_function_name(parser)
    if word == "aggregate":
        return _parse_aggregate(parser, names, position, replace)
    kind: Literal["function", "procedure"] = "function" if word == "function" else "procedure"
    parser.expect("(")
    parameters = [] if parser.type == ")" else _parse_parameters(parser)
    parser.expect(")")

    # RETURNS NULL ON NULL INPUT is a clause, not a result type. The columns of RETURNS TABLE become output parameters.
    returns = None
    if kind == "function" and parser.type == "returns" and parser.ahead() != "null":
        parser.advance()
        if parser.accept_phrase("table", "("):
            while True:
                start, name = parser.position, parser.type_function_name()
                parameters.append(ast.RoutineParameter(name, parse_function_type(parser), "t", position=start))
                if not parser.accept(","):
                    break
            parser.expect(")")
        else:
            returns = parse_function_type(parser)

    # The body's position lets errors in it point into this statement. A standard body is checked here, and kept as
    # text.
    clauses = _parse_clauses(parser, creates=True)
    result = ast.CreateRoutine(kind, names, replace, parameters, returns, clauses, position=position)
    for option in clauses.options:
        if option.name == "as" and isinstance(option.value, str):
            result.body_position = parser.text.find(option.value, option.position) + 1
    if parser.type in ("return", "begin"):
        result.body_position = parser.position
        parse_standard_body(parser)
        result.standard_body = parser.text[result.body_position - 1 : parser.ends[parser.index - 1]]
    return result


def _parse_parameters(parser: Parser) -> list[ast.RoutineParameter]:
    parameters = []
    while True:
        parameters.append(parse_parameter(parser))
        if parser.accept("default") or parser.accept("="):
            parameters[-1].default = parser.expression()
        if not parser.accept(","):
            return parameters


def parse_standard_body(parser: Parser) -> list[ast.Statement]:
    """Parse `RETURN expression` or `BEGIN ATOMIC … END`. RETURN becomes a query."""

    def statement() -> ast.Statement:
        position = parser.position
        if parser.accept("return"):
            return ast.Select(targets=[ast.Target(parser.expression(), position=position)], position=position)
        return parser.statement()

    if parser.type == "return":
        return [statement()]
    parser.expect("begin", "atomic")
    statements = []
    while not parser.accept("end"):
        if parser.type != ";":
            statements.append(statement())
        parser.expect(";")
    return statements


def _parse_clauses(parser: Parser, *, creates: bool) -> ast.RoutineOptions:
    """Parse the clauses of CREATE (`creates`) or ALTER of a routine, which may come in any order."""
    result = ast.RoutineOptions(position=parser.position)
    while True:
        position, word = parser.position, parser.type
        value: str | list[str] | None = None
        if word in ("set", "reset"):
            result.settings.append(_parse_setting(parser))
            continue
        # A phrase without a value, such as SECURITY DEFINER, maps to an option and its value.
        if (flag := parser.words(_FLAGS)) is not None:
            word, value = flag.split()
        elif parser.accept("cost") or parser.accept("rows"):
            value = parser.number_text()
        elif parser.accept("parallel"):
            value = parser.name()
        elif parser.accept("support"):
            value = parser.qualified_name()
        elif creates and parser.accept("language"):  # Only CREATE accepts the rest.
            value = parse_word_or_string(parser).value
        elif creates and parser.accept("as"):
            value = parser.string()
            if parser.accept(","):  # A C function has a file and a symbol.
                value = [value, parser.string()]
        elif creates and word == "transform":
            raise unsupported("TRANSFORM", position=position)
        elif not (creates and parser.accept("window")):
            return result
        result.options.append(ast.Option(word, value, position=position))


def _parse_setting(parser: Parser) -> ast.Set | ast.Reset | ast.SetFromCurrent:
    start = parser.index
    if parser.type == "set" and parser.ahead(2) in ("from", "."):
        parser.advance()
        name = parse_variable_name(parser)
        if parser.accept("from", "current"):
            return ast.SetFromCurrent(name)
        parser.move(start)
    return parse_set_or_reset(parser)


def _parse_aggregate(parser: Parser, names: list[str], position: int, replace: bool) -> ast.CreateAggregate:
    parser.expect("(")
    parameters: list[ast.RoutineParameter] | None = None
    if parser.ahead() != "=":
        parameters = [] if parser.accept("*") or parser.type == "order" else _parse_parameters(parser)
        if parser.type == "order":
            raise unsupported("a user-defined ordered-set aggregate", position=parser.position)
        parser.expect(")", "(")
    options = []
    while True:
        option = ast.AggregateOption(parser.label(), None, position=parser.position)
        if parser.accept("="):
            option.value = _parse_aggregate_value(parser)
        options.append(option)
        if not parser.accept(","):
            break
    parser.expect(")")
    return ast.CreateAggregate(names, replace, parameters, options, position=position)


def _parse_aggregate_value(parser: Parser) -> ast.TypeName | str:
    if parser.type in TYPE_FUNCTION_NAMES or parser.type in TYPE_KEYWORDS:
        return parse_function_type(parser)
    if parser.type == "operator":
        return parser.explicit_operator()[0]
    if parser.type in ("<", ">", "OP") or parser.type in ("true", "false"):
        parser.advance()
        return parser.values[parser.index - 1]
    return parser.option_value()


@production("alter function, alter procedure, alter routine, alter aggregate")
def parse_alter_routine(parser: Parser) -> ast.AlterRoutine:
    """Parse ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE."""
    position = parser.begin("alter")
    kind = parser.one_of("function", "procedure", "routine", "aggregate")
    result = ast.AlterRoutine(kind, parse_function_signature(parser, aggregate=kind == "aggregate"), position=position)
    if parser.accept_phrase("rename", "to"):
        result.new_name = parser.name()
    elif parser.accept_phrase("owner", "to"):
        result.owner = parse_role(parser)
    elif parser.type == "set" and parser.ahead() == "schema" and parser.ahead(2) != "STRING":
        parser.expect("set", "schema")
        result.schema = parser.name()
    elif parser.type in ("depends", "no"):
        raise unsupported("DEPENDS ON EXTENSION", position=parser.position)
    else:
        start = parser.index
        if kind != "aggregate":
            result.clauses = _parse_clauses(parser, creates=False)
        if parser.index == start:
            raise parser.error()
        parser.accept("restrict")
    return result
