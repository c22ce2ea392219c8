"""Parser for CREATE, ALTER and DROP DATABASE."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.objects import ObjectParser

_OPTION_WORDS = ("encoding", "location", "owner", "tablespace", "template")
"""Database options whose names are keywords. All other option names are ordinary identifiers."""


class DatabaseParser(ObjectParser):
    """Productions for database DDL."""

    __slots__ = ()

    def create_database(self, position: int) -> ast.Statement:
        """Parse CREATE DATABASE, starting at the keyword DATABASE."""
        self.expect("database")
        name = self.name()
        self.accept("with")
        return ast.CreateDatabase(name, self.database_options(), position=position)

    def alter_database(self, position: int) -> ast.Statement:
        """Parse ALTER DATABASE, starting at the keyword DATABASE."""
        self.expect("database")
        name = self.name()
        if self.type == "rename" or (self.type == "owner" and self.ahead() == "to"):
            return self.alter_named("database", [name], position)
        if self.type == "set" and self.ahead() == "tablespace":
            self.expect("set", "tablespace")
            option = ast.Option("tablespace", self.name(), position=position)
            return ast.AlterDatabase(name, [option], position=position)
        if self.type in ("reset", "set"):
            return ast.AlterDatabase(name, setting=self.set_or_reset(), position=position)
        if self.type == "refresh":
            self.expect("refresh", "collation", "version")
            return ast.AlterDatabase(name, refreshes_collation=True, position=position)
        self.accept("with")
        return ast.AlterDatabase(name, self.database_options(), position=position)

    def drop_database(self, position: int) -> ast.Statement:
        """Parse DROP DATABASE, starting at the keyword DATABASE."""
        self.expect("database")
        if_exists = self.if_exists()
        result = ast.DropDatabase(self.name(), if_exists, position=position)
        if self.accept("with") or self.type == "(":
            self.expect("(", "force")
            while self.accept(","):
                self.expect("force")
            self.expect(")")
            result.force = True
        return result

    def database_options(self) -> list[ast.Option]:
        """Parse `name [=] value` options up to the end of the statement. DEFAULT becomes the value None."""
        options: list[ast.Option] = []
        while self.type not in ("EOF", ";"):
            start = self.position
            if self.type == "connection":
                self.expect("connection", "limit")
                name = "connection_limit"
            elif self.type in _OPTION_WORDS or self.type == "IDENT":
                name = self.name()
            else:
                raise self.error()
            self.accept("=")
            value = None if self.accept("default") else self.option_value()
            if any(option.name == name for option in options):
                raise SqlError("42601", "conflicting or redundant options", position=start)
            options.append(ast.Option(name, value, position=start))
        return options
