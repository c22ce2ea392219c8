"""Parser for CREATE EXTENSION and ALTER EXTENSION."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.objects import parse_object
from frontend.sql.parser.commands.settings import parse_word_or_string
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


@production("create extension")
def parse_create_extension(parser: Parser) -> ast.Statement:
    """Parse CREATE EXTENSION."""
    position = parser.begin("create", "extension")
    if_not_exists = parser.accept_phrase("if", "not", "exists")
    result = ast.CreateExtension(parser.name(), if_not_exists=if_not_exists, position=position)
    parser.accept("with")
    given: set[str] = set()
    while parser.type in ("schema", "version", "cascade"):
        option, place = parser.type, parser.position
        parser.advance()
        if option in given:
            raise SqlError("42601", "conflicting or redundant options", position=place)
        given.add(option)
        if option == "schema":
            result.schema = parser.name()
        elif option == "version":
            result.release = parse_word_or_string(parser).value
        else:
            result.cascade = True
    return result


@production("alter extension")
def parse_alter_extension(parser: Parser) -> ast.Statement:
    """Parse ALTER EXTENSION."""
    position = parser.begin("alter", "extension")
    result = ast.AlterExtension(parser.name(), position=position)
    if verb := parser.accept_any("add", "drop"):
        return ast.AlterExtensionMember(result.name, verb == "add", parse_object(parser, position), position=position)
    if parser.accept_phrase("set", "schema"):
        result.schema = parser.name()
        return result
    parser.expect("update")
    if parser.accept("to"):
        result.release = parse_word_or_string(parser).value
    return result
