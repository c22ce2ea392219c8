"""Parser for CREATE, ALTER and DROP DATABASE."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named
from frontend.sql.parser.commands.settings import parse_set_or_reset
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser

_OPTION_WORDS = ("encoding", "location", "owner", "tablespace", "template")
"""Database options whose names are keywords. All other option names are ordinary identifiers."""


@production("create database")
def parse_create_database(parser: Parser) -> ast.Statement:
    """Parse CREATE DATABASE."""
    position = parser.begin("create", "database")
    name = parser.name()
    parser.accept("with")
    return ast.CreateDatabase(name, _parse_database_options(parser), position=position)


@production("alter database")
def parse_alter_database(parser: Parser) -> ast.Statement:
    """Parse ALTER DATABASE."""
    position = parser.begin("alter", "database")
    name = parser.name()
    if parser.type == "rename" or (parser.type == "owner" and parser.ahead() == "to"):
        return parse_alter_named(parser, "database", [name], position)
    if parser.accept("set", "tablespace"):
        option = ast.Option("tablespace", parser.name(), position=position)
        return ast.AlterDatabase(name, [option], position=position)
    if parser.type in ("reset", "set"):
        return ast.AlterDatabase(name, setting=parse_set_or_reset(parser), position=position)
    if parser.accept_phrase("refresh", "collation", "version"):
        return ast.AlterDatabase(name, refreshes_collation=True, position=position)
    parser.accept("with")
    return ast.AlterDatabase(name, _parse_database_options(parser), position=position)


@production("drop database")
def parse_drop_database(parser: Parser) -> ast.Statement:
    """Parse DROP DATABASE."""
    position = parser.begin("drop", "database")
    if_exists = parser.if_exists()
    result = ast.DropDatabase(parser.name(), if_exists, position=position)
    if parser.accept("with") or parser.type == "(":
        parser.enclosed_list(parser.expect, "force")
        result.force = True
    return result


def _parse_database_options(parser: Parser) -> list[ast.Option]:
    """Parse `name [=] value` options up to the end of the statement. DEFAULT becomes the value None."""
    options: list[ast.Option] = []
    while parser.type not in ("EOF", ";"):
        start = parser.position
        if parser.accept_phrase("connection", "limit"):
            name = "connection_limit"
        elif parser.type in _OPTION_WORDS or parser.type == "IDENT":
            name = parser.name()
        else:
            raise parser.error()
        parser.accept("=")
        value = None if parser.accept("default") else parser.option_value()
        if any(option.name == name for option in options):
            raise SqlError("42601", "conflicting or redundant options", position=start)
        options.append(ast.Option(name, value, position=start))
    return options
