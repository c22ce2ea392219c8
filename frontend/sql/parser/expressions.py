"""Expression parser: precedence climbing with PostgreSQL's operator precedences.

The precedence levels of gram.y, from lowest to highest, are: OR; AND; NOT; IS, ISNULL, NOTNULL; comparison
(non-associative); BETWEEN, IN, LIKE, ILIKE, SIMILAR (non-associative); other operators; + -; * / %; ^; AT TIME ZONE;
COLLATE; unary minus; subscripts; `::`. All other binary operators are left-associative. The operand of a unary operator
ends before the first operator of lower precedence.

The `restricted` flag selects the grammar's `b_expr`, which excludes AND, OR, NOT, IN, LIKE, BETWEEN and IS NULL. It is
used for the lower bound of BETWEEN, a column's DEFAULT, and a few other places.

Literal lifting (auto-parameterization): while `lifting` is true, each literal that `fingerprint` extracted from the
text becomes a `Parameter`. Where PostgreSQL's grammar requires a literal token, the expression parser is not called, so
those literals stay constants.
"""

from __future__ import annotations

from typing import Literal, cast, get_args

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import (
    BooleanExpression,
    ColumnReference,
    Constant,
    Expression,
    FunctionCall,
    Operator,
    TypeName,
)
from frontend.sql.parser.json import JSON_CONSTRUCTORS, JsonParser
from frontend.sql.parser.token_stream import COLUMN_NAMES, NEGATABLE, SYMBOLS, TYPE_FUNCTION_NAMES
from frontend.sql.parser.types import TYPE_CONTINUATIONS, TYPE_KEYWORDS

OR, AND, NOT, IS, COMPARISON, MATCH, ESCAPE, OTHER, SUM, PRODUCT, POWER, AT, COLLATE, SIGN, CAST = range(1, 16)

PRECEDENCE = {
    "or": OR,
    "and": AND,
    "is": IS,
    "isnull": IS,
    "notnull": IS,
    "<": COMPARISON,
    ">": COMPARISON,
    "=": COMPARISON,
    "<=": COMPARISON,
    ">=": COMPARISON,
    "<>": COMPARISON,
    "between": MATCH,
    "in": MATCH,
    "like": MATCH,
    "ilike": MATCH,
    "similar": MATCH,
    "not": MATCH,
    "OP": OTHER,
    "operator": OTHER,
    "+": SUM,
    "-": SUM,
    "*": PRODUCT,
    "/": PRODUCT,
    "%": PRODUCT,
    "^": POWER,
    "at": AT,
    "collate": COLLATE,
    "::": CAST,
}
RESTRICTED_OUT = frozenset(("or", "and", "isnull", "notnull", "between", "in", "like", "ilike", "similar", "not", "at"))
RESTRICTED_OUT |= {"collate"}
QUERY_START = frozenset(("select", "values", "with", "table"))


SQL_VALUES: dict[str, ast.SqlValueName] = {name: name for name in get_args(ast.SqlValueName)}
WITH_PRECISION = frozenset(("current_time", "current_timestamp", "localtime", "localtimestamp"))
XML_FUNCTIONS = frozenset(
    ("xmlconcat", "xmlelement", "xmlexists", "xmlforest", "xmlparse", "xmlpi", "xmlroot", "xmlserialize")
)


class ExpressionParser(JsonParser):
    """Productions for operators and primary expressions."""

    __slots__ = ()

    def expression(self) -> Expression:
        """Parse a general expression (`a_expr` in gram.y)."""
        return self.binary(0, False)

    def restricted_expression(self) -> Expression:
        """Parse an expression without AND, OR, NOT, IN, LIKE, BETWEEN or IS NULL (`b_expr` in gram.y)."""
        return self.binary(0, True)

    def expressions(self) -> list[Expression]:
        result = [self.binary(0, False)]
        while self.type == ",":
            self.advance()
            result.append(self.binary(0, False))
        return result

    def binary(self, least: int, restricted: bool) -> Expression:
        """Parse an expression whose top-level binary operators have a precedence of at least `least`."""
        left = self.unary(restricted)
        while True:
            kind = self.type
            precedence = PRECEDENCE.get(kind)
            if precedence is None or precedence < least:
                return left
            if restricted and kind in RESTRICTED_OUT:
                return left
            if kind in SYMBOLS:
                left = self.operation(left, self.values[self.index], None, precedence, restricted)
            elif kind == "and" or kind == "or":
                self.word_least = least
                left = self.junction(left, kind, precedence)
            elif kind == "operator":
                self.word_least = least
                position = self.position
                name, schema = self.explicit_operator()
                left = self.operation(left, name, schema, precedence, restricted, position)
            elif kind == "::":
                left = self.casts(left)
            else:
                self.word_least = least
                extended = self.predicate(left, kind, precedence, restricted)
                if extended is None:
                    return left
                left = extended

    def operation(
        self,
        left: Expression,
        name: str,
        schema: str | None,
        precedence: int,
        restricted: bool,
        position: int = 0,
    ) -> Expression:
        """Parse the right operand of the binary operator `name` and combine it with `left`.

        A `position` of 0 means that the operator is the current token and has not been consumed yet.
        """
        if not position:  # the operator token has not been consumed yet
            position = self.starts[self.index] + 1
            self.index += 1
            self.type = self.types[self.index]
        if self.type in ("any", "some", "all") and not restricted:
            return self.quantified(left, name, schema, position)
        right = self.binary(precedence + 1, restricted)
        if precedence == COMPARISON and PRECEDENCE.get(self.type) == COMPARISON:
            raise self.error()
        return Operator(name, left, right, schema, position=position)

    def quantified(self, left: Expression, name: str, schema: str | None, position: int) -> Expression:
        """Parse `{ANY | SOME | ALL} (query or array)` after the operator `name`."""
        kind: Literal["any", "all"] = "all" if self.type == "all" else "any"
        self.advance()
        self.expect("(")
        query, operand = self.query_or_expression()
        self.expect(")")
        return ast.Quantified(name, kind, left, operand, query, schema, position=position)

    def query_or_expression(self) -> tuple[ast.Select | None, Expression | None]:
        """Parse a query or one expression inside parentheses. Return (query, None) or (None, expression)."""
        query = self.optional_query()
        return query, self.expression() if query is None else None

    def optional_query(self) -> ast.Select | None:
        """Parse the query that follows an opening parenthesis. Return None if something else follows."""
        if self.starts_query(self.index):
            return self.query()
        return self.try_query() if self.type == "(" else None

    def starts_query(self, index: int) -> bool:
        """Check whether a query begins at token `index`. VALUES without a following `(` is a name."""
        kind = self.types[index]
        return kind in QUERY_START and (kind != "values" or self.types[index + 1] == "(")

    def try_query(self) -> ast.Select | None:
        """Try to parse a query that starts with `(` and extends to the enclosing closing parenthesis.

        Return None, with no tokens consumed, if the text is not such a query. Backtracking is needed because `((select
        1) union select 2)` and `((select 1) + 2)` differ only after the inner query.
        """
        start = self.index
        if start not in self.opened:
            end = start
            while self.types[end] == "(":
                end += 1
            self.opened = range(start, end)
        if not self.starts_query(self.opened.stop):
            return None
        used = set(self.used_ordinals)
        try:
            query = self.query()
            if self.type == ")":
                return query
            self.note(self.error())
        except SqlError as error:
            if error.sqlstate != "42601":
                raise
            self.note(error)
        self.move(start)
        self.used_ordinals = used
        return None

    def junction(self, left: Expression, kind: str, precedence: int) -> Expression:
        """Parse a chain of AND or OR operators after `left` into one flat `BooleanExpression`."""
        position = self.position
        self.advance()
        right = self.binary(precedence + 1, False)
        word: Literal["and", "or"] = "and" if kind == "and" else "or"
        flat = isinstance(left, BooleanExpression) and left.kind == word
        arguments = [*left.arguments, right] if flat and isinstance(left, BooleanExpression) else [left, right]
        while self.type == kind:
            self.advance()
            arguments.append(self.binary(precedence + 1, False))
        return BooleanExpression(word, arguments, position=position)

    def predicate(self, left: Expression, kind: str, precedence: int, restricted: bool) -> Expression | None:
        """Parse a keyword operator such as IS, IN or LIKE, applied to `left`.

        Return None if the current keyword is not an operator in this context.
        """
        position = self.position
        if kind == "is":
            self.advance()
            return self.is_test(left, position, restricted)
        if kind in ("isnull", "notnull"):
            self.advance()
            return ast.IsTest("null", left, kind == "notnull", position=position)
        if kind == "at":
            if self.accept("at", "local"):
                return FunctionCall(["pg_catalog", "timezone"], [left], syntax="at time zone", position=position)
            self.expect("at", "time", "zone")
            zone = self.binary(AT + 1, restricted)
            return FunctionCall(["pg_catalog", "timezone"], [zone, left], syntax="at time zone", position=position)
        if kind == "collate":
            self.advance()
            return ast.Collate(left, self.qualified_name(), position=position)
        if kind == "similar" and self.in_substring and self.ahead() != "to":
            return None
        negated = kind == "not"
        if negated:
            kind = self.ahead()
            if kind not in NEGATABLE:
                return None
            self.advance()
        self.advance()
        if kind == "in":
            return self.membership(left, negated, position)
        result: Expression
        if kind == "between":
            symmetric = self.accept_any("symmetric", "asymmetric") == "symmetric"
            low = self.restricted_expression()
            self.expect("and")
            high = self.binary(MATCH + 1, False)
            result = ast.Between(left, low, high, symmetric, negated, position=position)
        else:
            if kind == "similar":
                self.expect("to")
            elif self.type in ("any", "some", "all"):
                operator = ("!" if negated else "") + ("~~" if kind == "like" else "~~*")
                return self.quantified(left, operator, None, position)
            pattern = self.binary(MATCH + 1, False)
            escape = None
            if self.type == "escape":
                self.advance()
                escape = self.binary(MATCH + 1, False)
            word = cast("Literal['like', 'ilike', 'similar']", kind)
            result = ast.Like(word, left, pattern, escape, negated, position=position)
        following = self.ahead() if self.type == "not" else self.type
        if following in NEGATABLE:
            raise self.error()
        return result

    def membership(self, left: Expression, negated: bool, position: int) -> Expression:
        """Parse the parenthesized list or subquery after `[NOT] IN`."""
        self.expect("(")
        query = self.optional_query()
        items = [] if query is not None else self.expressions()
        self.expect(")")
        return ast.In(left, items, query, negated, position=position)

    def is_test(self, left: Expression, position: int, restricted: bool) -> Expression:
        """Parse the test that follows IS, such as `[NOT] NULL` or `[NOT] DISTINCT FROM expression`."""
        negated = self.type == "not"
        if negated:
            if self.ahead() in NEGATABLE:
                raise self.error()  # PostgreSQL's lexer gives NOT a different token type before these keywords
            self.advance()
        kind = self.type
        if kind == "distinct":
            self.expect("distinct", "from")
            other = self.binary(IS + 1, restricted)
            if PRECEDENCE.get(self.type) == IS and not restricted:
                raise self.error()
            return ast.IsTest("distinct", left, negated, other, position=position)
        if kind == "document":
            raise unsupported("IS DOCUMENT", position=position)
        if restricted:
            raise self.error()
        if kind in ("null", "true", "false", "unknown"):
            return ast.IsTest(self.one_of("null", "true", "false", "unknown"), left, negated, position=position)
        if kind in ("normalized", "nfc", "nfd", "nfkc", "nfkd"):
            arguments: list[Expression] = [left]
            if kind != "normalized":
                arguments.append(Constant("string", kind.upper(), position=self.position))
                self.advance()
            self.expect("normalized")
            call = FunctionCall(["pg_catalog", "is_normalized"], arguments, syntax="is normalized", position=position)
            return BooleanExpression("not", [call], position=position) if negated else call
        if kind == "json":
            self.advance()
            json_kind: Literal["value", "array", "object", "scalar"] | None = self.accept_any(
                "value", "array", "object", "scalar"
            )
            return ast.JsonTest(left, json_kind or "value", self.unique_keys(), negated, position=position)
        raise self.error()

    def explicit_operator(self) -> tuple[str, str | None]:
        """Parse `OPERATOR(schema.name)` and return (name, schema)."""
        self.expect("operator", "(")
        name = self.operator_name()
        self.expect(")")
        return name.name, name.schema

    def operator_name(self) -> ast.OperatorName:
        """Parse `[schema.]operator` (`any_operator` in gram.y)."""
        position = self.position
        schema = None
        while self.type in COLUMN_NAMES:
            if schema is not None:
                schema += "." + self.name()
            else:
                schema = self.name()
            self.expect(".")
        if self.type not in SYMBOLS:
            raise self.error()
        name = self.values[self.index]
        self.advance()
        return ast.OperatorName(name, schema, position=position)

    def unary(self, restricted: bool) -> Expression:
        kind = self.type
        if kind == "IDENT" or kind == "INTEGER" or kind == "STRING":
            return self.casts(self.primary())
        position = self.starts[self.index] + 1
        if kind == "not" and not restricted:
            self.advance()
            return BooleanExpression("not", [self.binary(NOT, False)], position=position)
        if kind == "-" or kind == "+":
            self.advance()
            return Operator(kind, None, self.binary(SIGN + 1, restricted), position=position)
        if kind == "OP":
            name = self.values[self.index]
            self.advance()
            return Operator(name, None, self.binary(OTHER + 1, restricted), position=position)
        if kind == "operator" and self.ahead() == "(":
            name, schema = self.explicit_operator()
            return Operator(name, None, self.binary(OTHER + 1, restricted), schema, position=position)
        if kind == "default":
            self.advance()
            return ast.SetToDefault(position=position)
        if kind == "unique":
            raise unsupported("UNIQUE predicate", position=position)
        return self.casts(self.primary())

    def casts(self, operand: Expression) -> Expression:
        """Apply any `::type` casts that follow to `operand`."""
        while self.type == "::":
            position = self.position
            self.advance()
            operand = ast.Cast(operand, self.type_name(), position=position)
        return operand

    # ----------------------------------------------------------------------------------------------------- primaries

    def primary(self) -> Expression:
        """Parse a primary expression (`c_expr` in gram.y)."""
        kind = self.type
        index = self.index
        position = self.starts[index] + 1

        # Literals and plain column names are by far the most common, so they come first and avoid further calls.
        if kind == "INTEGER" or kind == "STRING" or kind == "DECIMAL":
            return self.literal(kind, index, position)
        if kind == "IDENT":
            following = self.types[index + 1]
            # Not a call, a qualified name, a typed literal or a subscript.
            if following != "(" and following != "." and following != "STRING" and following != "[":
                self.index = index + 1
                self.type = following
                return ColumnReference([self.values[index]], position=position)
            return self.named(position)
        if kind == "PARAMETER":
            self.advance()
            return self.indirection(ast.Parameter(int(self.values[index]), position=position))
        if kind == "(":
            return self.parenthesized(position)

        # A keyword may begin special syntax. Many can also be names, so that reading is tried last.
        special = SPECIAL.get(kind)
        if special is not None and (kind not in CALL_ONLY or self.ahead() == "("):
            return special(self, position)
        if kind in SQL_VALUES:
            # current_schema is also an ordinary function.
            if kind != "current_schema" or self.ahead() not in ("(", "."):
                return self.sql_value(position)
            return self.named(position)
        if kind in TYPE_KEYWORDS and (typed := self.typed_literal(position)) is not None:
            return typed
        if kind in COLUMN_NAMES or kind in TYPE_FUNCTION_NAMES:
            return self.named(position)
        raise self.error()

    def literal(self, kind: str, index: int, position: int) -> Expression:
        """Consume a string or number and return it as a `Constant`.

        Return a `Parameter` instead if the literal is one of those that were extracted for plan caching.
        """
        self.index = index + 1
        self.type = self.types[index + 1]
        if self.lifting:
            number = self.lifted_ordinals.get(position - 1)
            if number is not None:
                self.used_ordinals.add(number)
                lifted = self.lifted_kinds[number - 1]
                if lifted.endswith("[]"):  # Continue after the last literal, whose cast is that of all items.
                    cast_tokens = self.types.index(",", index) - self.index
                    self.move(self.types.index(")", index) - cast_tokens)
                return ast.Parameter(number, lifted, position=position)
        constant_kind: ast.ConstantKind
        if kind == "INTEGER":
            constant_kind = "integer"
        else:
            constant_kind = "string" if kind == "STRING" else "decimal"
        return Constant(constant_kind, self.values[index], position=position)

    def simple_constant(self, position: int) -> Expression:
        """Parse TRUE, FALSE, NULL or a bit string."""
        kind, value = self.type, self.values[self.index]
        self.advance()
        if kind == "null":
            return Constant("null", position=position)
        if kind == "BIT":
            return Constant("bit", value, position=position)
        return Constant("boolean", kind, position=position)

    def sql_value(self, position: int) -> Expression:
        """Parse an SQL value function such as CURRENT_DATE or CURRENT_USER."""
        name = SQL_VALUES[self.type]
        self.advance()
        precision = self.enclosed(self.integer) if name in WITH_PRECISION and self.type == "(" else None
        return ast.SqlValue(name, precision, position=position)

    def parenthesized(self, position: int) -> Expression:
        """Parse `(expression)`, `(query)`, or a row of two or more expressions."""
        self.expect("(")
        query = self.optional_query()
        if query is not None:
            self.expect(")")
            return self.indirection(ast.SubqueryExpression("scalar", query, position=position))
        first = self.expression()
        if self.accept(","):
            elements = [first, *self.expressions()]
            self.expect(")")
            return self.overlaps(ast.Row(elements, position=position))
        self.expect(")")
        return self.indirection(first)

    def overlaps(self, left: ast.Row) -> Expression:
        """Parse `OVERLAPS row` after the row `left`. Return `left` itself if OVERLAPS does not follow."""
        if self.type != "overlaps":
            return left
        position = self.position
        self.advance()
        start = self.position
        right = self.row_constructor(start) if self.type == "row" else self.parenthesized(start)
        if not isinstance(right, ast.Row):
            raise self.error()
        for side, row in (("left", left), ("right", right)):
            if len(row.elements) != 2:
                raise self.failure(f"wrong number of parameters on {side} side of OVERLAPS expression", row.position)
        return FunctionCall(
            ["pg_catalog", "overlaps"], left.elements + right.elements, syntax="overlaps", position=position
        )

    def row_constructor(self, position: int) -> Expression:
        self.expect("row", "(")
        elements = [] if self.type == ")" else self.expressions()
        self.expect(")")
        return self.overlaps(ast.Row(elements, explicit=True, position=position))

    def indirection(self, operand: Expression) -> Expression:
        """Parse any `.name`, `.*` and `[index]` after parentheses or a parameter (`opt_indirection`)."""
        while self.type == "." or self.type == "[":
            position = self.position
            if self.type == "[":
                operand = ast.Subscript(operand, self.subscripts(), position=position)
                continue
            self.advance()
            if self.accept("*"):
                return ast.FieldSelection(operand, None, position=position)
            operand = ast.FieldSelection(operand, self.label(), position=position)
        return operand

    def subscripts(self) -> list[ast.Index]:
        result: list[ast.Index] = []
        while self.type == "[":
            position = self.position
            self.advance()
            lower = None if self.type == ":" else self.expression()
            if self.accept(":"):
                upper = None if self.type == "]" else self.expression()
                result.append(ast.Index(upper, lower, slice=True, position=position))
            else:
                result.append(ast.Index(lower, position=position))
            self.expect("]")
        return result

    def named(self, position: int) -> Expression:
        """Parse an expression that begins with a name: a column, a function call or `type 'literal'`."""
        start = self.index
        first_type = self.type
        names = [self.values[start]]
        self.advance()
        star = False
        while self.type == ".":
            self.advance()
            if self.type == "*":
                star = True
                self.advance()
                break
            names.append(self.label())
        if not star:
            if self.type == "(" and (len(names) > 1 or first_type in TYPE_FUNCTION_NAMES):
                if len(names) > 1 and first_type not in COLUMN_NAMES:
                    raise self.error(start + 1)
                return self.call(names, position)
            if self.type == "STRING" and (len(names) > 1 or first_type in TYPE_FUNCTION_NAMES):
                name = TypeName(names, position=position)
                return self.string_of_type(name, position)
        if first_type not in COLUMN_NAMES:
            raise self.error(start + 1)  # a function or type name is not an expression on its own
        reference = ColumnReference(names, star, position=position)
        if self.type == "[" and not star:
            subscript = ast.Subscript(reference, self.subscripts(), position=position)
            return self.indirection(subscript)
        return reference

    def string_of_type(self, name: TypeName, position: int) -> Expression:
        """Parse the string of `type 'literal'` and return its cast to the type `name`."""
        value = Constant("string", self.string(), position=self.starts[self.index - 1] + 1)
        return ast.Cast(value, name, literal=True, position=position)

    def typed_literal(self, position: int) -> Expression | None:
        """Parse a literal prefixed by a keyword type name, such as `numeric(3) '1'`.

        Return None, with no tokens consumed, if the next token shows that the keyword does not begin such a literal.
        """
        following = self.ahead()
        if following != "STRING" and following != "(" and following not in TYPE_CONTINUATIONS.get(self.type, ()):
            return None
        if self.type == "double" and following != "precision":
            return None
        lifting, self.lifting = self.lifting, False
        name = self.simple_type()
        if name.names[-1] in ("bpchar", "bit") and not name.modifiers[0].position:
            name.modifiers = []  # N'...', char '...' and bit '...' take the length of the string
        result = self.string_of_type(name, position)
        if name.names == ["pg_catalog", "interval"] and not name.modifiers:
            name.interval_fields = self.interval_fields(name.modifiers)
        self.lifting = lifting
        return result


SPECIAL = {
    "true": ExpressionParser.simple_constant,
    "false": ExpressionParser.simple_constant,
    "null": ExpressionParser.simple_constant,
    "BIT": ExpressionParser.simple_constant,
    "case": ExpressionParser.case,
    "cast": ExpressionParser.cast,
    "exists": ExpressionParser.exists,
    "array": ExpressionParser.array,
    "row": ExpressionParser.row_constructor,
    "grouping": ExpressionParser.grouping,
    "coalesce": ExpressionParser.coalesce,
    "greatest": ExpressionParser.greatest_least,
    "least": ExpressionParser.greatest_least,
    "nullif": ExpressionParser.nullif,
    "extract": ExpressionParser.extract,
    "position": ExpressionParser.position_function,
    "overlay": ExpressionParser.overlay,
    "substring": ExpressionParser.substring,
    "trim": ExpressionParser.trim,
    "normalize": ExpressionParser.normalize,
    "treat": ExpressionParser.treat,
    "collation": ExpressionParser.collation_for,
    **dict.fromkeys(XML_FUNCTIONS, ExpressionParser.xml_function),
    **dict.fromkeys(JSON_CONSTRUCTORS, ExpressionParser.json_constructor),
}
"""The production for each keyword that begins a primary expression. Keywords in `CALL_ONLY` are ordinary names unless a
parenthesis follows.
"""

CALL_ONLY = frozenset(word for word in SPECIAL if word in COLUMN_NAMES and word not in ("true", "false", "null", "BIT"))

CALLS = frozenset(SPECIAL) - {"true", "false", "null", "BIT", "case", "exists", "array", "row", "grouping", "collation"}
"""Keywords that begin a function call with special syntax."""
