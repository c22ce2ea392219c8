"""Parser for SET, RESET and SHOW."""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Constant
from frontend.sql.parser.commands.transactions import parse_transaction_modes
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


@production("set")
def parse_set(parser: Parser) -> ast.Statement:
    """Parse SET, including SET TRANSACTION and SET CONSTRAINTS."""
    position = parser.begin("set")
    if parser.type == "constraints" and parser.ahead() not in ("to", "=", "."):
        parser.advance()
        constraints = [] if parser.accept("all") else parser.relations()
        deferred = parser.one_of("deferred", "immediate") == "deferred"
        no_action = deferred and not constraints and parser.accept_phrase("no", "action")
        return ast.SetConstraints(constraints, deferred, no_action, position=position)
    local = parser.ahead() not in ("to", "=", ".", "from") and parser.accept("local")
    session = not local and parser.ahead() not in ("to", "=", ".", "from", "authorization") and parser.accept("session")
    if parser.type == "transaction" and parser.ahead() not in ("to", "=", ".", "from"):
        parser.advance()
        if parser.accept("snapshot"):
            modes = ast.TransactionModes()
            return ast.SetTransaction(modes, False, local, parser.string(), position=position)
        found = parse_transaction_modes(parser)
        if found is None:
            raise parser.error()
        return ast.SetTransaction(found, False, local, position=position)
    if session and parser.type == "characteristics":
        parser.expect("characteristics", "as", "transaction")
        found = parse_transaction_modes(parser)
        if found is None:
            raise parser.error()
        return ast.SetTransaction(found, True, position=position)
    return _parse_setting(parser, local, position)


def _parse_setting(parser: Parser, local: bool, position: int) -> ast.Set:
    """Parse the part of a SET statement after `SET [LOCAL | SESSION]` (`set_rest_more` in gram.y)."""
    make = ast.Set
    kind, following = parser.type, parser.ahead()
    # The keywords below are not reserved, so `SET role = …` and `SET schema.x TO …` are ordinary assignments.
    if following in ("to", "=", ".", "from"):
        return _parse_generic_setting(parser, local, position)

    # The special forms of the SQL standard each stand for a setting. A value of None means DEFAULT.
    if parser.accept_phrase("time", "zone"):
        return make("timezone", _parse_zone(parser), local, position=position)
    if parser.accept("catalog"):
        raise SqlError("0A000", "current database cannot be changed", position=parser.position)
    if parser.accept("schema"):
        return make("search_path", [_parse_constant_literal_string(parser)], local, position=position)
    if parser.accept("names"):
        if parser.type == "STRING":
            return make("client_encoding", [_parse_constant_literal_string(parser)], local, position=position)
        parser.accept("default")
        return make("client_encoding", None, local, position=position)
    if parser.accept("role"):
        return make("role", [parse_word_or_string(parser)], local, position=position)
    if parser.accept_phrase("session", "authorization"):
        if parser.accept("default"):
            return make("session_authorization", None, local, position=position)
        return make("session_authorization", [parse_word_or_string(parser)], local, position=position)
    if kind == "xml":
        raise unsupported("XML", position=position)
    return _parse_generic_setting(parser, local, position)


def _parse_generic_setting(parser: Parser, local: bool, position: int) -> ast.Set:
    """Parse `name {TO | =} {value, ... | DEFAULT}` (`generic_set` in gram.y)."""
    name = parse_variable_name(parser)
    if parser.accept_phrase("from", "current"):
        raise unsupported("SET … FROM CURRENT outside of a function", position=parser.position)
    parser.one_of("to", "=")
    if parser.accept("default"):
        return ast.Set(name, None, local, position=position)
    values = parser.list_of(_parse_setting_value, parser)
    return ast.Set(name, values, local, position=position)


def parse_variable_name(parser: Parser) -> str:
    name = parser.name()
    while parser.accept("."):
        name += "." + parser.name()
    return name


def _parse_setting_value(parser: Parser) -> ast.Expression:
    """Parse one value of a setting: a word (including ON), a string or a number (`var_value` in gram.y)."""
    position = parser.position
    if parser.type in ("INTEGER", "DECIMAL", "+", "-"):
        text = parser.number_text()
        kind: Literal["integer", "decimal"] = "integer" if text.lstrip("-").isdigit() else "decimal"
        return Constant(kind, text, position=position)
    return Constant("string", parser.option_value(), position=position)


def parse_word_or_string(parser: Parser) -> Constant:
    position = parser.position
    if parser.type == "STRING":
        return Constant("string", parser.string(), position=position)
    return Constant("string", parser.non_reserved_word(), position=position)


def _parse_constant_literal_string(parser: Parser) -> Constant:
    position = parser.position
    return Constant("string", parser.string(), position=position)


def _parse_zone(parser: Parser) -> list[ast.Expression] | None:
    """Parse the value of SET TIME ZONE (`zone_value` in gram.y). Return None for DEFAULT and LOCAL."""
    position = parser.position
    if parser.accept_any("default", "local"):
        return None
    if parser.type in ("STRING", "IDENT"):
        return [parse_word_or_string(parser)]
    if parser.type == "interval":
        name = ast.TypeName(["pg_catalog", "interval"], position=position)
        parser.advance()
        if parser.accept("("):
            name.modifiers = [Constant("integer", str(parser.integer()))]
            parser.expect(")")
        value = _parse_constant_literal_string(parser)
        name.interval_fields = parser.interval_fields(name.modifiers)
        if name.interval_fields not in (None, "hour", "minute", "hour to minute"):
            raise parser.failure("time zone interval must be HOUR or HOUR TO MINUTE", position)
        return [ast.Cast(value, name, literal=True, position=position)]
    text = parser.number_text()
    kind: Literal["integer", "decimal"] = "integer" if text.lstrip("-").isdigit() else "decimal"
    return [Constant(kind, text, position=position)]


@production("reset")
def parse_reset(parser: Parser) -> ast.Reset:
    """Parse RESET."""
    position = parser.begin("reset")
    return ast.Reset(_parse_variable_or_all(parser), position=position)


def _parse_variable_or_all(parser: Parser) -> str | None:
    """Parse the setting name after SHOW or RESET. Return None for ALL."""
    if parser.accept("all"):
        return None
    if parser.accept("time", "zone"):
        return "timezone"
    if parser.type == "transaction" and parser.ahead() == "isolation":
        parser.expect("transaction", "isolation", "level")
        return "transaction_isolation"
    if parser.accept("session", "authorization"):
        return "session_authorization"
    return parse_variable_name(parser)


@production("show")
def parse_show(parser: Parser) -> ast.Show:
    """Parse SHOW."""
    position = parser.begin("show")
    return ast.Show(_parse_variable_or_all(parser), position=position)


def parse_set_or_reset(parser: Parser) -> ast.Set | ast.Reset:
    if parser.type == "reset":
        return parse_reset(parser)
    position = parser.begin("set")
    return _parse_setting(parser, False, position)
