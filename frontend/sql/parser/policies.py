"""Parser for CREATE POLICY and ALTER POLICY (row-level security)."""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.databases import DatabaseParser

COMMANDS = ("all", "select", "insert", "update", "delete")


class PolicyParser(DatabaseParser):
    """Productions for row-level security policies."""

    __slots__ = ()

    def create_policy(self, position: int) -> ast.Statement:
        """Parse CREATE POLICY, starting at the keyword POLICY."""
        self.expect("policy")
        name = self.name()
        self.expect("on")
        result = ast.CreatePolicy(name, self.relation(), position=position)
        if self.accept("as"):
            start, word = self.position, self.name()
            if word not in ("permissive", "restrictive"):
                raise SqlError(
                    "42601",
                    f'unrecognized row security option "{word}"',
                    hint="Only PERMISSIVE or RESTRICTIVE policies are supported currently.",
                    position=start,
                )
            result.permissive = word == "permissive"
        if self.accept("for"):
            word = self.one_of(*COMMANDS)
            result.command = _command(word)
        if self.accept("to"):
            result.roles = self.roles()
        result.using, result.check = self.policy_expressions()
        return result

    def alter_policy(self, position: int) -> ast.Statement:
        """Parse ALTER POLICY, starting at the keyword POLICY."""
        self.expect("policy")
        if_exists = self.if_exists()
        name = self.name()
        self.expect("on")
        relation = self.relation()
        if if_exists or self.type == "rename":
            self.expect("rename", "to")
            return ast.Rename("policy", self.name(), relation, object=name, if_exists=if_exists, position=position)
        result = ast.AlterPolicy(name, relation, position=position)
        if self.accept("to"):
            result.roles = self.roles()
        result.using, result.check = self.policy_expressions()
        return result

    def policy_expressions(self) -> tuple[ast.Expression | None, ast.Expression | None]:
        """Parse `[USING (...)] [WITH CHECK (...)]` and return (using, check), with None for an absent clause."""
        found: list[ast.Expression | None] = []
        for words in (("using",), ("with", "check")):
            expression = None
            if self.accept(*words):
                self.expect("(")
                expression = self.expression()
                self.expect(")")
            found.append(expression)
        return found[0], found[1]


def _command(word: str) -> Literal["*", "r", "a", "w", "d"]:
    match word:
        case "select":
            return "r"
        case "insert":
            return "a"
        case "update":
            return "w"
        case "delete":
            return "d"
    return "*"
