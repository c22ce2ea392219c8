"""Parser for the SQL/JSON constructors JSON_OBJECT, JSON_ARRAY, JSON_OBJECTAGG and JSON_ARRAYAGG.

They have special clauses inside their parentheses, so they cannot be parsed as ordinary calls.
"""

from __future__ import annotations

from abc import abstractmethod

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, FunctionCall
from frontend.sql.parser.functions import FunctionParser

JSON_CONSTRUCTORS = frozenset(("json_object", "json_array", "json_objectagg", "json_arrayagg"))


class JsonParser(FunctionParser):
    """Productions for SQL/JSON constructors."""

    __slots__ = ()

    @abstractmethod
    def query(self) -> ast.Select:
        """Parse a query."""

    def json_constructor(self, position: int) -> Expression:
        """Parse a call of one of `JSON_CONSTRUCTORS`.

        `json_object(text[])` and `json_object(text[], text[])` are returned as ordinary function calls.
        """
        kind = self.type
        self.advance()
        self.expect("(")
        if kind == "json_object" and self.type not in (")", "returning"):
            key = self.argument()
            if self.type in (",", ")"):
                return self.rest_of_plain_call(["pg_catalog", kind], key, position)
            result = ast.JsonConstructor(kind, self.json_members(key), position=position)
        else:
            result = ast.JsonConstructor(kind, position=position)
            if kind == "json_objectagg":
                result.arguments = self.json_member(self.expression())
            elif kind == "json_arrayagg":
                result.arguments = [self.json_value()]
                if self.type == "order":
                    result.order_by = self.order_by()
            elif kind == "json_array" and (
                self.type in ("select", "with", "table") or (self.type == "values" and self.ahead() == "(")
            ):
                result.query = self.query()
                self.json_format()
            elif kind == "json_array" and self.type not in (")", "returning"):
                result.arguments = self.list_of(self.json_value)
        result.absent_on_null = self.json_nulls(result)
        if kind in ("json_object", "json_objectagg") and result.arguments:
            result.unique_keys = self.unique_keys()
        if self.accept("returning"):
            result.returning = self.type_name()
            self.json_format()
        self.expect(")")
        if kind in ("json_objectagg", "json_arrayagg"):
            after = self.call_suffix(FunctionCall([kind], position=position))
            if after.within_group:
                raise SqlError("42601", 'syntax error at or near "within"', position=position)
            result.filter, result.over = after.filter, after.over
        return result

    def json_members(self, key: Expression) -> list[Expression]:
        """Parse the members of JSON_OBJECT after the first `key`. Return alternating keys and values."""
        result = self.json_member(key)
        while self.accept(","):
            result += self.json_member(self.expression())
        return result

    def json_member(self, key: Expression) -> list[Expression]:
        """Parse `: value` or `VALUE value` after `key` and return [key, value]."""
        if not self.accept(":"):
            self.expect("value")
        return [key, self.json_value()]

    def json_value(self) -> Expression:
        value = self.expression()
        position = self.position
        return ast.JsonFormat(value, position=position) if self.json_format() else value

    def json_format(self) -> bool:
        """Consume an optional `FORMAT JSON [ENCODING UTF8]` and return whether it was present.

        Raise 0A000 for UTF16 and UTF32, and 22023 for an unknown encoding.
        """
        if self.type != "format":
            return False
        self.expect("format", "json")
        if self.accept("encoding"):
            position = self.position
            name = self.name()
            if name.lower() not in ("utf8", "utf16", "utf32"):
                raise SqlError("22023", f"unrecognized JSON encoding: {name}", position=position)
            if name.lower() != "utf8":
                raise SqlError(
                    "0A000",
                    "unsupported JSON encoding",
                    hint="Only UTF8 JSON encoding is supported.",
                    position=position,
                )
        return True

    def json_nulls(self, node: ast.JsonConstructor) -> bool:
        """Parse an optional `{NULL | ABSENT} ON NULL` and return whether NULLs are omitted.

        By default, arrays omit NULLs and objects keep them.
        """
        if node.arguments and self.type in ("null", "absent"):
            absent = self.type == "absent"
            self.advance()
            self.expect("on", "null")
            return absent
        return node.kind in ("json_array", "json_arrayagg")

    def unique_keys(self) -> bool:
        """Parse an optional `{WITH | WITHOUT} UNIQUE [KEYS]` and return whether keys must be unique."""
        if self.type in ("with", "without"):
            unique = self.type == "with"
            self.advance()
            self.expect("unique")
            self.accept("keys")
            return unique
        return False
