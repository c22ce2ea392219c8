"""Parser for CREATE COLLATION and ALTER COLLATION."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


@production("create collation")
def parse_create_collation(parser: Parser) -> ast.CreateCollation:
    """Parse CREATE COLLATION. `FROM name` becomes the option "from", whose value is the list of its names."""
    position = parser.begin("create", "collation")
    if_not_exists = parser.if_not_exists()
    result = ast.CreateCollation(parser.qualified_name(), [], if_not_exists, position=position)
    if parser.accept("from"):
        result.options.append(ast.Option("from", parser.qualified_name(), position=parser.position))
        return result
    parser.expect("(")
    while not result.options or parser.accept(","):
        option = ast.Option("", position=parser.position)
        option.name = parser.label()
        if parser.accept("="):
            option.value = parser.qualified_name() if option.name == "from" else parser.option_value()
        result.options.append(option)
    parser.expect(")")
    return result


@production("alter collation")
def parse_alter_collation(parser: Parser) -> ast.Statement:
    """Parse ALTER COLLATION."""
    position = parser.begin("alter", "collation")
    names = parser.qualified_name()
    if parser.accept_phrase("refresh", "version"):
        return ast.RefreshCollation(names, position=position)
    if parser.accept_phrase("set", "schema"):
        return ast.SetSchema("collation", parser.name(), names=names, position=position)
    return parse_alter_named(parser, "collation", names, position)
