"""Parser for ordinary function calls, window specifications and functions with special syntax.

Only ordinary calls can be followed by WITHIN GROUP, FILTER and OVER. Special syntax is converted to a call of the same
pg_catalog function as in PostgreSQL's grammar, with the arguments in that function's order and the `syntax` field set.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Literal

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Constant, Expression, FunctionCall, TypeName, WindowDefinition
from frontend.sql.parser.token_stream import COLUMN_NAMES, SYMBOLS, TYPE_FUNCTION_NAMES
from frontend.sql.parser.types import TypeParser

AFTER_ORDINAL = frozenset(("EOF", ";", ",", ")", "asc", "desc", "using", "nulls", "limit", "offset", "fetch", "for"))
AFTER_ORDINAL |= {
    "having",
    "window",
    "union",
    "intersect",
    "except",
    "order",
    "rows",
    "range",
    "groups",
    "returning",
    "on",
}


class FunctionParser(TypeParser):
    """Productions for function calls and window specifications."""

    __slots__ = ()

    @abstractmethod
    def expression(self) -> ast.Expression:
        """Parse an expression."""

    @abstractmethod
    def restricted_expression(self) -> ast.Expression:
        """Parse an expression without keyword operators such as AND and IN."""

    @abstractmethod
    def named(self, position: int) -> ast.Expression:
        """Parse an expression that starts with a name."""

    @abstractmethod
    def string_of_type(self, name: ast.TypeName, position: int) -> ast.Expression:
        """Parse the string of a typed literal."""

    @abstractmethod
    def operator_name(self) -> ast.OperatorName:
        """Parse `[schema.]operator`."""

    @abstractmethod
    def query_in_parentheses(self) -> ast.Select:
        """Parse a parenthesized query."""

    @abstractmethod
    def json_call(self, call: FunctionCall) -> Expression:
        """Parse the rest of a call whose arguments are followed by something else than a closing parenthesis."""

    def call(self, names: list[str], position: int) -> Expression:
        """Parse the argument list and trailing clauses of a call (`func_application` in gram.y).

        This also parses a typed literal of the form `name(modifiers) 'literal'`.
        """
        self.expect("(")
        result = FunctionCall(names, position=position)
        if self.type == "*":
            self.advance()
            result.star = True
        elif self.type != ")":
            self.call_arguments(result)
        if self.type != ")":
            return self.json_call(result)
        self.advance()
        if (
            self.type == "STRING"
            and result.arguments
            and position != self.windowless
            and not (result.star or result.distinct or result.variadic)
        ):
            for argument in result.arguments:
                if isinstance(argument, ast.NamedArgument):
                    raise SqlError("42601", "type modifier cannot have parameter name", position=argument.position)
            if result.order_by:
                raise SqlError("42601", "type modifier cannot have ORDER BY", position=position)
            return self.string_of_type(TypeName(names, result.arguments, position=position), position)
        return self.call_suffix(result)

    def call_arguments(self, result: FunctionCall) -> None:
        """Parse a non-empty argument list, with DISTINCT, VARIADIC and ORDER BY, into `result`."""
        if self.type == "distinct":
            self.advance()
            result.distinct = True
        elif self.type == "all":
            self.advance()
            if self.type == "variadic":
                raise self.error()
        plain = result.distinct or self.types[self.index - 1] == "all"
        arguments: list[Expression] = []
        while True:
            if self.type == "variadic" and not plain:
                self.advance()
                result.variadic = True
                arguments.append(self.argument())
                break
            arguments.append(self.argument())
            if self.type != ",":
                break
            self.advance()
        result.arguments = arguments
        if self.type == "order":
            result.order_by = self.order_by()

    def argument(self) -> Expression:
        following = self.types[self.index + 1]
        if (following == "=>" or following == ":=") and self.type in TYPE_FUNCTION_NAMES:
            position = self.position
            name = self.type_function_name()
            self.advance()
            return ast.NamedArgument(name, self.expression(), position=position)
        return self.expression()

    def call_suffix(self, result: FunctionCall) -> FunctionCall:
        """Parse `[WITHIN GROUP (ORDER BY ...)] [FILTER (WHERE ...)] [OVER ...]` into `result`."""
        if result.position == self.windowless:
            return result
        if self.type == "within":
            position = self.position
            self.expect("within", "group", "(")
            result.within_group = self.order_by()
            self.expect(")")
            if result.order_by:
                raise self.failure("cannot use multiple ORDER BY clauses with WITHIN GROUP", position)
            if result.distinct:
                raise self.failure("cannot use DISTINCT with WITHIN GROUP", position)
            if result.variadic:
                raise self.failure("cannot use VARIADIC with WITHIN GROUP", position)
        if self.type == "filter":
            self.expect("filter", "(", "where")
            result.filter = self.expression()
            self.expect(")")
        if self.type == "over":
            self.advance()
            position = self.position
            if self.type == "(":
                result.over = self.window_specification()
            else:
                result.over = WindowDefinition(self.name(), position=position)
        return result

    def order_by(self) -> list[ast.SortItem]:
        self.expect("order", "by")
        return self.list_of(self.sort_item)

    def expression_or_ordinal(self) -> Expression:
        """Parse an ORDER BY or GROUP BY item.

        A bare literal, possibly with signs and parentheses, is the ordinal of an output column. It is therefore never
        replaced by a parameter for plan caching.
        """
        if not self.lifting or not self._is_ordinal():
            return self.expression()
        self.lifting = False
        expression = self.expression()
        self.lifting = True
        return expression

    def _is_ordinal(self) -> bool:
        place = self.index
        while self.types[place] in ("-", "("):
            place += 1
        if self.types[place] not in ("INTEGER", "STRING", "DECIMAL"):
            return False
        while self.types[place + 1] == ")":
            place += 1
        return self.types[place] == ")" or self.types[place + 1] in AFTER_ORDINAL

    def sort_item(self) -> ast.SortItem:
        position = self.position
        item = ast.SortItem(self.expression_or_ordinal(), position=position)
        if self.accept("using"):
            if self.accept("operator"):
                item.using = self.enclosed(self.operator_name)
            else:
                if self.type not in SYMBOLS:
                    raise self.error()
                item.using = ast.OperatorName(self.values[self.index], position=self.position)
                self.advance()
        elif self.type == "asc" or self.type == "desc":
            item.descending = self.type == "desc"
            self.advance()
        item.nulls_first = self.nulls_order()
        return item

    def nulls_order(self) -> bool | None:
        """Parse an optional NULLS clause. Return True for FIRST, False for LAST and None if it is absent."""
        if self.accept("nulls", "first"):
            return True
        return False if self.accept("nulls", "last") else None

    def window_specification(self) -> WindowDefinition:
        """Parse `([name] [PARTITION BY ...] [ORDER BY ...] [frame])`."""
        window = WindowDefinition(position=self.position)
        self.expect("(")
        if self.type in COLUMN_NAMES and not (
            (self.type == "partition" and self.ahead() == "by")
            or (self.type in ("rows", "range", "groups") and self.ahead() != ")")
        ):
            window.reference = self.name()
        if self.accept_phrase("partition", "by"):
            window.partition_by = self.expressions()
        if self.type == "order":
            window.order_by = self.order_by()
        if self.type in ("rows", "range", "groups"):
            window.frame = self.frame()
        self.expect(")")
        return window

    def frame(self) -> ast.Frame:
        position = self.position
        mode: Literal["rows", "range", "groups"] = self.one_of("rows", "range", "groups")
        between = self.accept("between")
        start, end = self.frame_bound(), None
        if between:
            self.expect("and")
            end = self.frame_bound()
        frame = ast.Frame(mode, start, end, position=position)
        self.check_frame(start, end, start.position)
        if self.accept("exclude"):
            if self.accept("current", "row"):
                frame.exclusion = "current row"
            elif self.accept("group"):
                frame.exclusion = "group"
            elif self.accept("ties"):
                frame.exclusion = "ties"
            else:
                if self.type == "current":
                    self.advance()
                self.expect("no", "others")
        return frame

    def check_frame(self, start: ast.FrameBound, end: ast.FrameBound | None, position: int) -> None:
        """Raise 42P20 if the bounds do not form a valid window frame."""

        def wrong(message: str, where: int) -> SqlError:
            return SqlError("42P20", message, position=where)

        if start.kind == "unbounded following":
            raise wrong("frame start cannot be UNBOUNDED FOLLOWING", position)
        if end is None:
            if start.kind == "offset following":
                raise wrong("frame starting from following row cannot end with current row", position)
            return
        if end.kind == "unbounded preceding":
            raise wrong("frame end cannot be UNBOUNDED PRECEDING", end.position)
        if start.kind == "current row" and end.kind == "offset preceding":
            raise wrong("frame starting from current row cannot have preceding rows", end.position)
        if start.kind == "offset following" and end.kind in ("offset preceding", "current row"):
            raise wrong("frame starting from following row cannot have preceding rows", end.position)

    def frame_bound(self) -> ast.FrameBound:
        position = self.position
        if self.type == "unbounded" and self.ahead() in ("preceding", "following"):
            return ast.FrameBound(self.expect_phrase("unbounded preceding", "unbounded following"), position=position)
        if self.accept("current", "row"):
            return ast.FrameBound("current row", position=position)
        offset = self.expression()
        preceding = self.one_of("preceding", "following") == "preceding"
        return ast.FrameBound("offset preceding" if preceding else "offset following", offset, position=position)

    # --------------------------------------------------------------------------------------------- special functions

    def special_call(self, function: str, arguments: list[Expression], position: int, form: str) -> FunctionCall:
        """Build a call of `pg_catalog.function` that records the special syntax `form` it was written in."""
        return FunctionCall(["pg_catalog", function], arguments, syntax=form, position=position)

    def empty_call(self, function: str, position: int) -> Expression:
        """Consume the closing parenthesis of an empty call to a function that also has special syntax."""
        self.expect(")")
        return FunctionCall([function], position=position)

    def case(self, position: int) -> Expression:
        self.expect("case")
        operand = None if self.type == "when" else self.expression()
        whens: list[ast.When] = []
        while self.type == "when" or not whens:
            start = self.begin("when")
            condition = self.expression()
            self.expect("then")
            whens.append(ast.When(condition, self.expression(), position=start))
        default = self.expression() if self.accept("else") else None
        self.expect("end")
        return ast.Case(operand, whens, default, position=position)

    def cast(self, position: int) -> Expression:
        self.expect("cast", "(")
        operand = self.expression()
        self.expect("as")
        name = self.type_name()
        self.expect(")")
        return ast.Cast(operand, name, position=position)

    def exists(self, position: int) -> Expression:
        self.expect("exists")
        return ast.SubqueryExpression("exists", self.query_in_parentheses(), position=position)

    def array(self, position: int) -> Expression:
        self.expect("array")
        if self.type == "(":
            return ast.SubqueryExpression("array", self.query_in_parentheses(), position=position)
        return self.array_elements(position)

    def array_elements(self, position: int) -> Expression:
        self.expect("[")
        elements: list[Expression] = []
        if self.type == "[":
            elements.append(self.array_elements(self.position))
            while self.accept(","):
                elements.append(self.array_elements(self.position))
        elif self.type != "]":
            elements = self.expressions()
        self.expect("]")
        return ast.ArrayConstructor(elements, position=position)

    def grouping(self, position: int) -> Expression:
        self.expect("grouping")
        return ast.Grouping(self.enclosed(self.expressions), position=position)

    def coalesce(self, position: int) -> Expression:
        self.expect("coalesce")
        return ast.Coalesce(self.enclosed(self.expressions), position=position)

    def greatest_least(self, position: int) -> Expression:
        return ast.MinMax(self.one_of("greatest", "least"), self.enclosed(self.expressions), position=position)

    def nullif(self, position: int) -> Expression:
        self.expect("nullif", "(")
        left = self.expression()
        self.expect(",")
        right = self.expression()
        self.expect(")")
        return ast.NullIf(left, right, position=position)

    def extract(self, position: int) -> Expression:
        self.expect("extract", "(")
        field_position = self.position
        if self.type == "STRING":
            field = self.string()
        elif self.type in ("IDENT", "year", "month", "day", "hour", "minute", "second"):
            field = self.label()
        else:
            raise self.error()
        self.expect("from")
        source = self.expression()
        self.expect(")")
        name = Constant("string", field, position=field_position)
        return self.special_call("extract", [name, source], position, "extract")

    def position_function(self, position: int) -> Expression:
        self.expect("position", "(")
        needle = self.restricted_expression()
        self.expect("in")
        haystack = self.restricted_expression()
        self.expect(")")
        return self.special_call("position", [haystack, needle], position, "position")

    def overlay(self, position: int) -> Expression:
        self.expect("overlay", "(")
        if self.type == ")":
            return self.empty_call("overlay", position)
        first = self.argument()
        if self.accept("placing"):
            arguments = [first, self.expression()]
            self.expect("from")
            arguments.append(self.expression())
            if self.accept("for"):
                arguments.append(self.expression())
            self.expect(")")
            return self.special_call("overlay", arguments, position, "overlay")
        return self.rest_of_plain_call(["overlay"], first, position)

    def rest_of_plain_call(self, function: list[str], first: Expression, position: int) -> Expression:
        """Parse the remaining arguments of a special-syntax function that is called with ordinary syntax."""
        arguments = [first]
        while self.accept(","):
            arguments.append(self.argument())
        self.expect(")")
        return FunctionCall(function, arguments, position=position)

    def substring(self, position: int) -> Expression:
        self.expect("substring", "(")
        if self.type == ")":
            return self.empty_call("substring", position)
        self.in_substring = True  # SIMILAR ends the first argument of SUBSTRING(… SIMILAR … ESCAPE …)
        first = self.argument()
        self.in_substring = False
        if self.accept("similar"):
            pattern = self.expression()
            self.expect("escape")
            arguments = [first, pattern, self.expression()]
            form = "substring similar"
        elif self.accept("from"):
            arguments = [first, self.expression()]
            if self.accept("for"):
                arguments.append(self.expression())
            form = "substring"
        elif self.accept("for"):
            length = self.expression()
            if self.accept("from"):
                arguments = [first, self.expression(), length]
            else:
                # FOR without FROM starts at 1. The cast selects the integer overload for bit strings and unknown
                # literals.
                integer = TypeName(["pg_catalog", "int4"])
                arguments = [first, Constant("integer", "1"), ast.Cast(length, integer)]
            form = "substring"
        else:
            return self.rest_of_plain_call(["substring"], first, position)
        self.expect(")")
        return self.special_call("substring", arguments, position, form)

    def trim(self, position: int) -> Expression:
        self.expect("trim", "(")
        functions = {"both": "btrim", "leading": "ltrim", "trailing": "rtrim"}
        function = functions[self.accept_any(*functions) or "both"]
        if self.accept("from"):
            arguments = self.expressions()
        else:
            arguments = self.expressions()
            if len(arguments) == 1 and self.accept("from"):
                arguments = self.expressions() + arguments
        self.expect(")")
        return self.special_call(function, arguments, position, "trim")

    def normalize(self, position: int) -> Expression:
        self.expect("normalize", "(")
        arguments = [self.expression()]
        if self.accept(","):
            form = self.position
            arguments.append(Constant("string", self.one_of("nfc", "nfd", "nfkc", "nfkd").upper(), position=form))
        self.expect(")")
        return self.special_call("normalize", arguments, position, "normalize")

    def treat(self, position: int) -> Expression:
        self.expect("treat", "(")
        operand = self.expression()
        self.expect("as")
        name = self.type_name()
        self.expect(")")
        return FunctionCall(["pg_catalog", name.names[-1]], [operand], position=position)

    def collation_for(self, position: int) -> Expression:
        if self.ahead() != "for":
            return self.named(position)
        self.expect("collation", "for", "(")
        operand = self.expression()
        self.expect(")")
        return self.special_call("pg_collation_for", [operand], position, "collation for")

    def xml_function(self, position: int) -> Expression:
        raise unsupported(f"{self.type.upper()}", position=position)
