"""Parser for CREATE and ALTER TEXT SEARCH CONFIGURATION and DICTIONARY."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named, parse_definition
from frontend.sql.parser.commands.objects import parse_create, parse_unsupported_alter
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser

_KINDS = ("configuration", "dictionary")


def _parse_object(parser: Parser, verb: str) -> tuple[str, list[str]]:
    parser.expect(verb, "text", "search")
    kind = f"text search {parser.type}"
    parser.advance()
    return kind, parser.qualified_name()


@production("create text search")
def parse_create_text_search(parser: Parser) -> ast.Statement:
    """Parse CREATE TEXT SEARCH."""
    if parser.ahead(3) not in _KINDS:
        return parse_create(parser)
    position = parser.position
    kind, names = _parse_object(parser, "create")
    return ast.CreateTextSearch(kind, names, parse_definition(parser), position=position)


@production("alter text search")
def parse_alter_text_search(parser: Parser) -> ast.Statement:
    """Parse ALTER TEXT SEARCH."""
    if parser.ahead(3) not in _KINDS:
        return parse_unsupported_alter(parser)
    position = parser.position
    kind, names = _parse_object(parser, "alter")
    if parser.type in ("rename", "owner"):
        return parse_alter_named(parser, kind, names, position)
    if parser.accept_phrase("set", "schema"):
        return ast.SetSchema(kind, parser.name(), names=names, position=position)
    if kind == "text search dictionary":
        return ast.AlterTextSearchDictionary(names, parse_definition(parser), position=position)
    result = ast.AlterTextSearchMapping(names, parser.one_of("add", "alter", "drop"), position=position)
    parser.expect("mapping")
    result.if_exists = result.action == "drop" and parser.if_exists()
    if result.action != "alter" or parser.type != "replace":
        parser.expect("for")
        result.token_types = parser.names()
    if result.action == "alter" and parser.accept("replace"):
        result.action, old = "replace", parser.qualified_name()
        parser.expect("with")
        result.dictionaries = [old, parser.qualified_name()]
    elif result.action != "drop":
        parser.expect("with")
        result.dictionaries = parser.qualified_names()
    return result
