"""Parser for CREATE POLICY and ALTER POLICY (row-level security)."""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_roles
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser

COMMANDS: dict[str, Literal["*", "r", "a", "w", "d"]] = {
    "all": "*",
    "select": "r",
    "insert": "a",
    "update": "w",
    "delete": "d",
}


@production("create policy")
def parse_create_policy(parser: Parser) -> ast.Statement:
    """Parse CREATE POLICY."""
    position = parser.begin("create", "policy")
    name = parser.name()
    parser.expect("on")
    result = ast.CreatePolicy(name, parser.relation(), position=position)
    if parser.accept("as"):
        start, word = parser.position, parser.name()
        if word not in ("permissive", "restrictive"):
            raise SqlError(
                "42601",
                f'unrecognized row security option "{word}"',
                hint="Only PERMISSIVE or RESTRICTIVE policies are supported currently.",
                position=start,
            )
        result.permissive = word == "permissive"
    if parser.accept("for"):
        result.command = COMMANDS[parser.one_of(*COMMANDS)]
    if parser.accept("to"):
        result.roles = parse_roles(parser)
    result.using, result.check = _parse_policy_expressions(parser)
    return result


@production("alter policy")
def parse_alter_policy(parser: Parser) -> ast.Statement:
    """Parse ALTER POLICY."""
    position = parser.begin("alter", "policy")
    if_exists = parser.if_exists()
    name = parser.name()
    parser.expect("on")
    relation = parser.relation()
    if if_exists or parser.type == "rename":
        parser.expect("rename", "to")
        return ast.Rename("policy", parser.name(), relation, object=name, if_exists=if_exists, position=position)
    result = ast.AlterPolicy(name, relation, position=position)
    if parser.accept("to"):
        result.roles = parse_roles(parser)
    result.using, result.check = _parse_policy_expressions(parser)
    return result


def _parse_policy_expressions(parser: Parser) -> tuple[ast.Expression | None, ast.Expression | None]:
    """Parse `[USING (...)] [WITH CHECK (...)]` and return (using, check), with None for an absent clause."""
    using = parser.enclosed(parser.expression) if parser.accept("using") else None
    check = parser.enclosed(parser.expression) if parser.accept("with", "check") else None
    return using, check
