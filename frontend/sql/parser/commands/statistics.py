"""Parser for CREATE STATISTICS and ALTER STATISTICS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_role
from frontend.sql.parser.commands.tables import parse_key_expression

if TYPE_CHECKING:
    from frontend.sql.parser.queries import Parser


def parse_create_statistics(parser: Parser) -> ast.CreateStatistics:
    """Parse CREATE STATISTICS."""
    position = parser.position
    parser.expect("create", "statistics")
    if_not_exists = parser.if_not_exists()
    names = parser.qualified_name() if if_not_exists or parser.type not in ("(", "on") else []
    kinds = parser.names_in_parentheses() if parser.type == "(" else []
    parser.expect("on")
    expressions = [parse_key_expression(parser)]
    while parser.accept(","):
        expressions.append(parse_key_expression(parser))
    parser.expect("from")
    item, *others = parser.from_list()
    if others or not isinstance(item, ast.TableItem) or item.sample is not None:
        raise SqlError("0A000", "only a single relation is allowed in CREATE STATISTICS")
    return ast.CreateStatistics(names, kinds, expressions, item.relation, if_not_exists, position=position)


def parse_alter_statistics(parser: Parser) -> ast.AlterStatistics:
    """Parse ALTER STATISTICS."""
    position = parser.position
    parser.expect("alter", "statistics")
    if_exists = parser.if_exists()
    result = ast.AlterStatistics(parser.qualified_name(), if_exists, position=position)
    if not if_exists and parser.accept("rename"):
        parser.expect("to")
        result.new_name = parser.name()
    elif not if_exists and parser.accept("owner"):
        parser.expect("to")
        result.owner = parse_role(parser)
    else:
        parser.expect("set")
        if not if_exists and parser.accept("schema"):
            result.schema = parser.name()
        else:
            parser.expect("statistics")
            result.target = parser.signed_integer()
    return result
