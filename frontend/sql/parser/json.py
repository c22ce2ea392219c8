"""Parser for the SQL/JSON constructors, the query functions and JSON_TABLE.

They have special clauses inside their parentheses, so they cannot be parsed as ordinary calls. The functions that
PostgreSQL 17 added are not keywords here, so that they take no name away. They begin as ordinary calls, and `json_call`
takes over at their first special clause.
"""

from __future__ import annotations

from abc import abstractmethod

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, FunctionCall
from frontend.sql.parser.functions import FunctionParser

JSON_CONSTRUCTORS = frozenset(("json_object", "json_array", "json_objectagg", "json_arrayagg"))

_ARGUMENT_COUNTS = {"json": 1, "json_serialize": 1, "json_exists": 2, "json_value": 2, "json_query": 2, "json_table": 2}


class JsonParser(FunctionParser):
    """Productions for SQL/JSON syntax."""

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
            result.format = self.json_format()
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
        clause = self.json_format()
        return value if clause is None else ast.JsonFormat(value, clause.has_encoding, position=clause.position)

    def json_format(self) -> ast.JsonFormatClause | None:
        """Parse `FORMAT JSON [ENCODING UTF8]`, or return None if it does not follow.

        Raise 0A000 for UTF16 and UTF32, and 22023 for an unknown encoding.
        """
        if self.type != "format":
            return None
        clause = ast.JsonFormatClause(position=self.position)
        self.expect("format", "json")
        if self.accept("encoding"):
            clause.has_encoding = True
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
        return clause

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

    # ------------------------------------------------------------------------------- query functions and JSON_TABLE

    def json_call(self, call: FunctionCall) -> Expression:
        """Parse the rest of an SQL/JSON function whose first arguments are in `call`, or raise a syntax error."""
        kind, arguments, position = ".".join(call.names), call.arguments, call.position
        is_plain = not (call.star or call.distinct or call.variadic or call.order_by or self.text[position - 1] == '"')
        if kind not in _ARGUMENT_COUNTS or not is_plain:
            raise self.error()

        # FORMAT JSON after the document has ended the ordinary argument list, so the path may still be to come.
        if len(arguments) == 1 and (clause := self.json_format()) is not None:
            arguments = [ast.JsonFormat(arguments[0], clause.has_encoding, position=clause.position)]
            if _ARGUMENT_COUNTS[kind] == 2:
                self.expect(",")
                arguments.append(self.expression())
        if len(arguments) != _ARGUMENT_COUNTS[kind]:
            raise self.error()
        if kind == "json_table":
            return self.json_table(arguments, position)

        # The clauses have one order, and each function has some of them. Those with a path are the query functions.
        clauses = ast.JsonClauses(position=position)
        result = ast.JsonFunction(kind, arguments, clauses, position=position)
        if kind == "json":
            result.unique_keys = self.unique_keys()
        if len(arguments) == 2:
            result.passing = self.json_passing()
        if kind not in ("json", "json_exists") and self.accept("returning"):
            self.json_result_type(clauses)
        if kind == "json_query":
            self.json_wrapper_and_quotes(clauses)
        if len(arguments) == 2:
            self.json_behaviors(clauses, has_on_empty=kind != "json_exists")
        self.expect(")")
        return result

    def json_passing(self) -> list[ast.JsonVariable]:
        """Parse an optional `PASSING value AS name [, ...]`."""

        def variable() -> ast.JsonVariable:
            value = self.json_value()
            self.expect("as")
            return ast.JsonVariable(value, self.label())

        return self.list_of(variable) if self.accept("passing") else []

    def json_result_type(self, clauses: ast.JsonClauses) -> None:
        """Parse `type [FORMAT JSON]` into `clauses`."""
        clauses.returning = self.type_name()
        clauses.format = self.json_format()

    def json_wrapper_and_quotes(self, clauses: ast.JsonClauses) -> None:
        """Parse the optional WRAPPER and QUOTES clauses into `clauses`."""
        if self.accept("without"):
            clauses.wrapper = "without"
        elif self.accept("with"):
            is_conditional = self.accept_word("conditional", "unconditional") == "conditional"
            clauses.wrapper = "conditional" if is_conditional else "unconditional"
        if clauses.wrapper is not None:
            self.accept("array")
            self.expect("wrapper")

        if quotes := self.accept_word("keep", "omit"):
            clauses.quotes = "keep" if quotes == "keep" else "omit"
            self.expect_word("quotes")
            if self.accept_phrase("on", "scalar"):
                self.expect_word("string")

    def json_behaviors(self, clauses: ast.JsonClauses, *, has_on_empty: bool) -> None:
        """Parse `[behavior ON EMPTY] [behavior ON ERROR]` into `clauses`."""
        while clauses.on_error is None and (behavior := self.json_behavior()) is not None:
            self.expect("on")
            if has_on_empty and clauses.on_empty is None and self.accept_word("empty"):
                clauses.on_empty = behavior
            else:
                self.expect_word("error")
                clauses.on_error = behavior

    def json_behavior(self) -> ast.JsonBehavior | None:
        position = self.position
        kind = self.accept_word("default", "error", "null", "true", "false", "unknown", "empty")
        if kind == "empty":
            return ast.JsonBehavior(f"empty {self.accept_any('array', 'object') or 'array'}", position=position)
        if kind is None:
            return None
        return ast.JsonBehavior(kind, self.expression() if kind == "default" else None, position=position)

    def json_table(self, arguments: list[Expression], position: int) -> ast.JsonTable:
        """Parse JSON_TABLE after its document and path."""
        name = self.name() if self.accept("as") else ""
        result = ast.JsonTable(arguments, name, self.json_passing(), self.json_columns(), position=position)
        clauses = ast.JsonClauses()
        self.json_behaviors(clauses, has_on_empty=False)
        result.on_error = clauses.on_error
        self.expect(")")

        path = arguments[1]
        if "string" not in (getattr(path, "kind", None), getattr(path, "lifted", None)):
            message = "only string constants are supported in JSON_TABLE path specification"
            raise SqlError("0A000", message, position=min([each.position for each in ast.nodes(path) if each.position]))
        return result

    def json_columns(self) -> list[ast.JsonColumn]:
        self.expect("columns")
        return self.enclosed_list(self.json_column)

    def json_column(self) -> ast.JsonColumn:
        position = self.position
        clauses = ast.JsonClauses(position=position)
        # `nested path` without a string is a column of the type path.
        if self.at_word("nested") and self.ahead(1 + self.at_word("path", 1)) == "STRING":
            self.advance()
            self.accept_word("path")
            path = self.json_path()
            if self.accept("as"):
                position = self.position
                return ast.JsonColumn("nested", self.name(), clauses, path, self.json_columns(), position=position)
            return ast.JsonColumn("nested", "", clauses, path, self.json_columns(), position=position)

        result = ast.JsonColumn("value", self.name(), clauses, position=position)
        if self.accept_phrase("for", "ordinality"):
            result.kind = "ordinality"
            return result
        self.json_result_type(clauses)
        if clauses.format is None and self.accept("exists"):
            result.kind = "exists"
        if self.accept_word("path"):
            result.path = self.json_path()
        if result.kind == "value":
            self.json_wrapper_and_quotes(clauses)
        self.json_behaviors(clauses, has_on_empty=result.kind == "value")
        return result

    def json_path(self) -> ast.Constant:
        position = self.position
        return ast.Constant("string", self.string(), position=position)
