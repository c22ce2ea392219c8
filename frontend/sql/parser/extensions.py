"""Parser for CREATE EXTENSION and ALTER EXTENSION."""

from __future__ import annotations

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.publications import PublicationParser


class ExtensionParser(PublicationParser):
    """Productions for extension DDL."""

    __slots__ = ()

    def create_extension(self, position: int) -> ast.Statement:
        """Parse CREATE EXTENSION, starting at the keyword EXTENSION."""
        self.expect("extension")
        if_not_exists = self.accept("if")
        if if_not_exists:
            self.expect("not", "exists")
        result = ast.CreateExtension(self.name(), if_not_exists=if_not_exists, position=position)
        self.accept("with")
        given: set[str] = set()
        while self.type in ("schema", "version", "cascade"):
            option, place = self.type, self.position
            self.advance()
            if option in given:
                raise SqlError("42601", "conflicting or redundant options", position=place)
            given.add(option)
            if option == "schema":
                result.schema = self.name()
            elif option == "version":
                result.release = self.release()
            else:
                result.cascade = True
        return result

    def alter_extension(self, position: int) -> ast.Statement:
        """Parse ALTER EXTENSION, starting at the keyword EXTENSION."""
        self.expect("extension")
        result = ast.AlterExtension(self.name(), position=position)
        if self.type in ("add", "drop"):
            raise unsupported("ALTER EXTENSION … ADD and DROP", position=position)
        if self.accept("set"):
            self.expect("schema")
            result.schema = self.name()
            return result
        self.expect("update")
        if self.accept("to"):
            result.release = self.release()
        return result

    def release(self) -> str:
        """Parse an extension version: a word or a string (`NonReservedWord_or_Sconst` in gram.y)."""
        return self.string() if self.type == "STRING" else self.non_reserved_word()
