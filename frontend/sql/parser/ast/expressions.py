"""Syntax tree nodes for value expressions, sort keys and window definitions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from frontend.sql.parser.ast.base import Expression, Node, OperatorName, TypeName

if TYPE_CHECKING:
    from frontend.sql.parser.ast.queries import Select

ConstantKind = Literal["integer", "decimal", "string", "bit", "boolean", "null"]


LiftedKind = Literal["i4", "i8", "numeric", "string", "i4[]", "i8[]", "string[]"]


class ColumnReference(Expression):
    """A possibly qualified column name or star: `a`, `t.a`, `s.t.a`, `t.*` or `*`.

    A bare `*` has empty `names` and `star` set.
    """

    names: list[str]
    star: bool = False


class Constant(Expression):
    """A literal. The format of `value` depends on `kind`:

    - integer: decimal digits of any length, without a sign, however written (0x1F is "31", 1_000 is "1000");
    - decimal: digits with a point or exponent, as written but without underscores;
    - string: the text with escapes decoded;
    - bit: `b` or `x` followed by the digits;
    - boolean: "true" or "false";
    - null: the empty string.

    Strings and NULL have PostgreSQL's type "unknown" until their context determines a type.
    """

    kind: ConstantKind
    value: str = ""


class Parameter(Expression):
    """A `$number` parameter, or a literal that was replaced by a parameter ("lifted") for plan caching.

    `lifted` is None for the client's own `$n`. Otherwise `number` is the 1-based index among the statement's lifted
    literals, and the binder must treat the parameter like that literal: "string" has type unknown and is resolved from
    context, while "i4", "i8" and "numeric" have the types int4, int8 and numeric. A kind that ends in [] stands for all
    items of an IN list, which may also be the client's parameters (`parameter_lists`). A statement never has both
    client parameters and lifted literals.
    """

    number: int
    lifted: LiftedKind | None = None


class FunctionCall(Expression):
    """A function call, `name(arguments)`, or special syntax that PostgreSQL converts to a call.

    `arguments` can have `NamedArgument` nodes after the positional ones. `variadic` applies to the last argument.
    `star` is set for `count(*)`. `order_by` is the ORDER BY inside the parentheses, and `within_group` is WITHIN GROUP
    (ORDER BY ...).

    `syntax` is "" for an ordinary call. Otherwise `names` is ["pg_catalog", function] and `syntax` is the form that was
    written: "extract", "substring" (FROM/FOR), "substring similar", "overlay", "position", "trim", "normalize", "is
    normalized", "at time zone", "overlaps" or "collation for". The arguments are then in the order of the pg_catalog
    function: extract(text, source), position(string, substring), timezone(zone, value), btrim/ltrim/rtrim(string[,
    characters]).

    `oid` is 0, except in a stored definition, where it identifies the function or the type that is called.
    `shown_casts` are the indexes of its arguments whose outermost cast is implicit. Such a cast is printed, so that a
    dump selects the same overload, but is not bound, because an explicit cast can truncate.
    """

    names: list[str]
    arguments: list[Expression] = []
    variadic: bool = False
    distinct: bool = False
    star: bool = False
    order_by: list[SortItem] = []
    within_group: list[SortItem] = []
    filter: Expression | None = None
    over: WindowDefinition | None = None
    syntax: str = ""
    oid: int = 0
    shown_casts: tuple[int, ...] = ()

    def given_arguments(self) -> list[Expression]:
        """Return the arguments without `shown_casts`."""
        return [_without_cast(each) if at in self.shown_casts else each for at, each in enumerate(self.arguments)]


def _without_cast(argument: Expression) -> Expression:
    if isinstance(argument, NamedArgument):
        return NamedArgument(argument.name, _without_cast(argument.value))
    assert isinstance(argument, Cast)
    return argument.operand


class NamedArgument(Expression):
    """`name => value` or `name := value` in a call."""

    name: str
    value: Expression


SqlValueName = Literal[
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
    "current_role",
    "current_user",
    "user",
    "session_user",
    "system_user",
    "current_catalog",
    "current_schema",
]


class SqlValue(Expression):
    """An SQL value function, such as CURRENT_DATE, CURRENT_TIMESTAMP(3) or USER."""

    name: SqlValueName
    precision: int | None = None


class Operator(Expression):
    """A binary operator, `left name right`, or a prefix operator if `left` is None.

    `schema` is set for OPERATOR(schema.name). The lexer has already replaced != with <>.
    """

    name: str
    left: Expression | None
    right: Expression
    schema: str | None = None


class Quantified(Expression):
    """`left operator {ANY | ALL} (array or query)`.

    Exactly one of `array` and `query` is set. SOME has the kind "any", and LIKE ANY has the operator ~~.
    """

    name: str
    kind: Literal["any", "all"]
    left: Expression
    array: Expression | None = None
    query: Select | None = None
    schema: str | None = None


class BooleanExpression(Expression):
    """AND or OR with two or more arguments (chains are flattened), or NOT with one."""

    kind: Literal["and", "or", "not"]
    arguments: list[Expression]


class IsTest(Expression):
    """`operand IS [NOT] kind`. The kind "distinct" is `IS [NOT] DISTINCT FROM other`."""

    kind: Literal["null", "true", "false", "unknown", "distinct"]
    operand: Expression
    negated: bool = False
    other: Expression | None = None


class JsonFormatClause(Node):
    """FORMAT JSON. `has_encoding` means that ENCODING UTF8 follows, which only bytea may have."""

    has_encoding: bool = False


class JsonFormat(Expression):
    """`operand FORMAT JSON` in a JSON constructor: the operand is already JSON text."""

    operand: Expression
    has_encoding: bool = False


class JsonConstructor(Expression):
    """JSON_OBJECT(key: value, ...), JSON_ARRAY(value, ...), JSON_ARRAY(query), or their aggregate forms.

    For objects, `arguments` alternates keys and values. Only aggregates have `order_by`, `filter` and `over`.
    """

    kind: str  # the constructor's name, in lower case
    arguments: list[Expression] = []
    query: Select | None = None
    absent_on_null: bool = False
    unique_keys: bool = False
    returning: TypeName | None = None
    format: JsonFormatClause | None = None  # after the type of RETURNING
    order_by: list[SortItem] = []
    filter: Expression | None = None
    over: WindowDefinition | None = None


JSON_FUNCTIONS = ("json", "json_scalar", "json_serialize", "json_exists", "json_value", "json_query")
"""The SQL/JSON functions of PostgreSQL 17, which are not in pg_proc."""


class JsonBehavior(Node):
    """What precedes ON EMPTY or ON ERROR. `kind` is its keywords, such as "empty array", and "default" has `value`."""

    kind: str
    value: Expression | None = None


class JsonClauses(Node):
    """The clauses that shape the result of an SQL/JSON function or of a column of JSON_TABLE.

    Attributes:
        format: FORMAT JSON after the type, if it is written.
    """

    returning: TypeName | None = None
    format: JsonFormatClause | None = None
    wrapper: Literal["without", "conditional", "unconditional"] | None = None
    quotes: Literal["keep", "omit"] | None = None
    on_empty: JsonBehavior | None = None
    on_error: JsonBehavior | None = None


class JsonVariable(Node):
    """`value AS name` in PASSING."""

    value: Expression
    name: str


class JsonFunction(Expression):
    """A call of one of `JSON_FUNCTIONS` with special clauses. Without any, it is parsed as a `FunctionCall`.

    `arguments` are the document and, for a query function, the path.
    """

    kind: str
    arguments: list[Expression]
    clauses: JsonClauses
    passing: list[JsonVariable] = []
    unique_keys: bool = False


class JsonColumn(Node):
    """An item of JSON_TABLE's COLUMNS. A nested one has `columns`, and its `name` is that of its path, or ""."""

    kind: Literal["ordinality", "value", "exists", "nested"]
    name: str
    clauses: JsonClauses
    path: Constant | None = None
    columns: list[JsonColumn] = []


class JsonTable(Expression):
    """JSON_TABLE, as the call of a `FunctionItem`. `arguments` are the document and the path, which has `name`."""

    arguments: list[Expression]
    name: str
    passing: list[JsonVariable]
    columns: list[JsonColumn]
    on_error: JsonBehavior | None = None


class JsonTest(Expression):
    """`operand IS [NOT] JSON [VALUE|ARRAY|OBJECT|SCALAR] [WITH UNIQUE KEYS]`."""

    operand: Expression
    kind: Literal["value", "array", "object", "scalar"] = "value"
    unique_keys: bool = False
    negated: bool = False


class Between(Expression):
    operand: Expression
    low: Expression
    high: Expression
    symmetric: bool = False
    negated: bool = False


class In(Expression):
    """`operand [NOT] IN (items or query)`. Exactly one of `items` and `query` is set."""

    operand: Expression
    items: list[Expression] = []
    query: Select | None = None
    negated: bool = False


class Like(Expression):
    """`operand [NOT] {LIKE | ILIKE | SIMILAR TO} pattern [ESCAPE escape]`.

    The equivalent operators are ~~, ~~* and ~, or their negations.
    """

    kind: Literal["like", "ilike", "similar"]
    operand: Expression
    pattern: Expression
    escape: Expression | None = None
    negated: bool = False

    @property
    def operator(self) -> str:
        """Return the name of the equivalent PostgreSQL operator."""
        name = {"like": "~~", "ilike": "~~*", "similar": "~"}[self.kind]
        return "!" + name if self.negated else name


class When(Node):
    condition: Expression
    result: Expression


class Case(Expression):
    operand: Expression | None
    whens: list[When]
    default: Expression | None = None


class Cast(Expression):
    """CAST(operand AS type), operand::type, and `type 'string'` when `literal` is set (date '2020-01-01').

    Attributes:
        parameter: The number of the parameter to which EXECUTE assigns the operand, or 0 for a written cast.
    """

    operand: Expression
    type: TypeName
    literal: bool = False
    parameter: int = 0


class Collate(Expression):
    operand: Expression
    names: list[str]


class ArrayConstructor(Expression):
    """ARRAY[…]; nested brackets are nested ArrayConstructor elements."""

    elements: list[Expression]


class Row(Expression):
    """A row constructor: ROW(...) if `explicit` is set, else a parenthesized list of two or more expressions."""

    elements: list[Expression]
    explicit: bool = False


class Index(Node):
    """One subscript: `[upper]`, or `[lower:upper]` with optional bounds if `slice` is set."""

    upper: Expression | None
    lower: Expression | None = None
    slice: bool = False


class Subscript(Expression):
    """An expression with subscripts, `operand[...][...]`."""

    operand: Expression
    indexes: list[Index]


class FieldSelection(Expression):
    """(operand).name, or (operand).* when name is None."""

    operand: Expression
    name: str | None


class SubqueryExpression(Expression):
    kind: Literal["scalar", "exists", "array"]
    query: Select


class Coalesce(Expression):
    arguments: list[Expression]


class NullIf(Expression):
    left: Expression
    right: Expression


class MinMax(Expression):
    kind: Literal["greatest", "least"]
    arguments: list[Expression]


class Grouping(Expression):
    """GROUPING(…)."""

    arguments: list[Expression]


class SetToDefault(Expression):
    """DEFAULT as a value in INSERT, UPDATE and MERGE."""


class CurrentOf(Expression):
    """WHERE CURRENT OF cursor."""

    cursor: str


class SortItem(Node):
    """One ORDER BY item.

    `nulls_first` is None for PostgreSQL's default: NULLs last when ascending and first when descending.
    """

    expression: Expression
    descending: bool = False
    nulls_first: bool | None = None
    using: OperatorName | None = None


FrameBoundKind = Literal[
    "unbounded preceding", "offset preceding", "current row", "offset following", "unbounded following"
]


class FrameBound(Node):
    kind: FrameBoundKind
    offset: Expression | None = None


class Frame(Node):
    mode: Literal["rows", "range", "groups"]
    start: FrameBound
    end: FrameBound | None = None  # None if only the start was written; the end is then CURRENT ROW
    exclusion: Literal["current row", "group", "ties"] | None = None


class WindowDefinition(Node):
    """A window: an item of the WINDOW clause, `OVER name`, or `OVER ([reference] ...)`.

    `name` is set in the first two cases. For `OVER name`, no other field is set.
    """

    name: str | None = None
    reference: str | None = None
    partition_by: list[Expression] = []
    order_by: list[SortItem] = []
    frame: Frame | None = None


def is_star(node: Expression) -> bool:
    """Check whether an expression is `*`, `table.*` or `(row).*`, which can expand to several columns."""
    return (isinstance(node, ColumnReference) and node.star) or (isinstance(node, FieldSelection) and node.name is None)


def has_star(row: Row) -> bool:
    """Check whether a row constructor contains a `*`, which can expand to several columns."""
    return any(map(is_star, row.elements))
