"""Parser for CREATE VIEW, and for CREATE and REFRESH MATERIALIZED VIEW."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_relation_options, parse_with_data
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


def parse_create_view(parser: Parser, position: int, replace: bool, persistence: ast.Persistence) -> ast.CreateView:
    """Parse CREATE VIEW, starting at the keyword RECURSIVE or VIEW."""
    recursive = parser.accept("recursive")
    parser.expect("view")
    relation = parser.relation()
    columns = parser.names_in_parentheses() if recursive or parser.type == "(" else []
    options = parse_relation_options(parser) if parser.accept("with") else []
    parser.expect("as")
    query = parser.query()
    result = ast.CreateView(relation, query, columns, replace, recursive, persistence, position=position)
    result.options = options
    if parser.accept("with"):
        result.check_option = "local" if parser.accept_any("local", "cascaded") == "local" else "cascaded"
        start = parser.begin("check", "option")
        if recursive:
            raise SqlError("0A000", "WITH CHECK OPTION not supported on recursive views", position=start)
    return result


@production("create materialized")
def parse_create_materialized_view(parser: Parser) -> ast.CreateMaterializedView:
    """Parse CREATE MATERIALIZED VIEW."""
    position = parser.begin("create", "materialized", "view")
    if_not_exists = parser.if_not_exists()
    relation = parser.relation()
    columns = parser.names_in_parentheses() if parser.type == "(" else []
    if parser.accept("using"):
        parser.name()
    options = parse_relation_options(parser) if parser.accept("with") else []
    if parser.accept("tablespace"):
        parser.name()
    parser.expect("as")
    query = parser.query()
    return ast.CreateMaterializedView(
        relation, query, columns, if_not_exists, options, parse_with_data(parser), position=position
    )


@production("refresh")
def parse_refresh(parser: Parser) -> ast.RefreshMaterializedView:
    """Parse REFRESH MATERIALIZED VIEW."""
    position = parser.begin("refresh", "materialized", "view")
    concurrently = parser.accept("concurrently")
    relation = parser.relation()
    return ast.RefreshMaterializedView(relation, concurrently, parse_with_data(parser), position=position)
