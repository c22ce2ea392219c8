"""Parser for CREATE STATISTICS and ALTER STATISTICS."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named, parse_statistics_target
from frontend.sql.parser.commands.tables import parse_key_expression
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


class CreateStatistics(ast.Statement):
    """CREATE STATISTICS. `names` is empty if the statement gives no name."""

    names: list[str]
    kinds: list[str]
    expressions: list[ast.Expression]
    relation: ast.RelationName
    if_not_exists: bool = False


class AlterStatistics(ast.Statement):
    """ALTER STATISTICS … SET STATISTICS."""

    names: list[str]
    target: int
    if_exists: bool = False


@production("create statistics")
def parse_create_statistics(parser: Parser) -> CreateStatistics:
    """Parse CREATE STATISTICS."""
    position = parser.begin("create", "statistics")
    if_not_exists = parser.if_not_exists()
    names = parser.qualified_name() if if_not_exists or parser.type not in ("(", "on") else []
    kinds = parser.names_in_parentheses() if parser.type == "(" else []
    parser.expect("on")
    expressions = parser.list_of(parse_key_expression, parser)
    parser.expect("from")
    item, *others = parser.from_list()
    if others or not isinstance(item, ast.TableItem) or item.sample is not None:
        raise SqlError("0A000", "only a single relation is allowed in CREATE STATISTICS")
    return CreateStatistics(names, kinds, expressions, item.relation, if_not_exists, position=position)


@production("alter statistics")
def parse_alter_statistics(parser: Parser) -> ast.Statement:
    """Parse ALTER STATISTICS."""
    position = parser.begin("alter", "statistics")
    if_exists = parser.if_exists()
    names = parser.qualified_name()
    if not if_exists and parser.type in ("rename", "owner"):
        return parse_alter_named(parser, "statistics", names, position)
    parser.expect("set")
    if not if_exists and parser.accept("schema"):
        return ast.SetSchema("statistics", parser.name(), names=names, position=position)
    parser.expect("statistics")
    return AlterStatistics(names, parse_statistics_target(parser), if_exists, position=position)
