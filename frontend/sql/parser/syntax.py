"""The abstract syntax tree (AST) of an SQL statement: the statement as written, before any catalog lookup.

Only the parser and code that rewrites trees build these nodes. The binder, the DDL executor and `frontend.sql.deparse`
read them. The structure follows PostgreSQL's raw parse tree, because PostgreSQL's rules for names, types, column labels
and error positions are defined on that tree, but the node names are spelled out. Nothing is resolved yet: a
`ColumnReference` is a dotted name that can be a column, a field or a whole row, and a `Constant` has no type. This
module has the nodes for expressions, queries and DML. Other statements are in `frontend.sql.parser.syntax_commands`.

Conventions:

- `position` is the node's 1-based character offset in the statement text, as the protocol's ErrorResponse
  requires, or 0 if unknown. `same()` ignores it when comparing trees.
- Identifiers are already folded to lower case (unless quoted) and truncated to 63 bytes.
- A qualified name is a list of its parts, outermost first: `pg_catalog.int4` is ["pg_catalog", "int4"]. Names
  that the grammar resolves itself (INTEGER, EXTRACT, TRIM) start with "pg_catalog", as in PostgreSQL.
- An absent optional part is None and an absent list is []. None and [] have different meanings in one field
  only where that field's documentation says so.
- Nodes are mutable msgspec structs: slotted, cheap to create (about 0.1 µs) and unhashable. Use `id()` as the
  key of side tables.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

import msgspec


class Node(msgspec.Struct, kw_only=True):
    """Base class of all syntax tree nodes."""

    position: int = 0


class Expression(Node):
    """Base class of nodes that have a value."""


class FromItem(Node):
    """Base class of items in a FROM clause."""


class Statement(Node):
    """Base class of statements."""


def same(left: object, right: object) -> bool:
    """Check whether two trees, lists of trees or leaf values are equal, ignoring positions."""
    if isinstance(left, Node):
        if type(left) is not type(right):
            return False
        return all(
            same(getattr(left, name), getattr(right, name)) for name in left.__struct_fields__ if name != "position"
        )
    if isinstance(left, list | tuple):
        return (
            isinstance(right, list | tuple)
            and len(left) == len(right)
            and all(same(a, b) for a, b in zip(left, right, strict=True))
        )
    return type(left) is type(right) and left == right


def nodes(node: object) -> Iterator[Node]:
    """Yield the nodes of a tree, or of a list of trees, in pre-order (parents first, left to right)."""
    if isinstance(node, list | tuple):
        for item in node:
            yield from nodes(item)
    elif isinstance(node, Node):
        yield node
        for name in node.__struct_fields__:
            yield from nodes(getattr(node, name))


# ---------------------------------------------------------------------------------------------------------------- names


class RelationName(Node):
    """A table, view, index or sequence as named in a statement."""

    name: str
    schema: str | None = None
    catalog: str | None = None


class TypeName(Node):
    """A type name as written.

    INTEGER is ["pg_catalog", "int4"], and CHAR(3) is ["pg_catalog", "bpchar"] with modifiers [3]. `dimensions` has one
    entry per pair of brackets, which is -1 if no size was given. `interval_fields` is INTERVAL's qualifier in lower
    case ("year to month", "day to second"). An interval's precision, if any, is in `modifiers`.
    """

    names: list[str]
    modifiers: list[Expression] = []
    dimensions: list[int] = []
    setof: bool = False
    interval_fields: str | None = None
    percent_type: bool = False  # table.column%TYPE


class OperatorName(Node):
    """An operator named outside an expression, e.g. in ORDER BY … USING or COMMENT ON OPERATOR."""

    name: str
    schema: str | None = None


# ---------------------------------------------------------------------------------------------------------- expressions

ConstantKind = Literal["integer", "decimal", "string", "bit", "boolean", "null"]
LiftedKind = Literal["i4", "i8", "numeric", "string"]


class ColumnReference(Expression):
    """A possibly qualified column name or star: `a`, `t.a`, `s.t.a`, `t.*` or `*`.

    A bare `*` has empty `names` and `star` set. `variable` is the value of the PL/pgSQL variable with this name, if
    there is one.
    """

    names: list[str]
    star: bool = False
    variable: Expression | None = None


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
    """A `$number` parameter, or a literal that `fingerprint()` lifted into a parameter.

    `lifted` is None for the client's own `$n`. Otherwise `number` is the 1-based index among the statement's lifted
    literals, and the binder must treat the parameter like that literal: "string" has type unknown and is resolved from
    context, while "i4", "i8" and "numeric" have the types int4, int8 and numeric. A statement never has both client
    parameters and lifted literals.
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


class JsonFormat(Expression):
    """`operand FORMAT JSON` in a JSON constructor: the operand is already JSON text."""

    operand: Expression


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
    order_by: list[SortItem] = []
    filter: Expression | None = None
    over: WindowDefinition | None = None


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
    """CAST(operand AS type), operand::type, and `type 'string'` when `literal` is set (date '2020-01-01')."""

    operand: Expression
    type: TypeName
    literal: bool = False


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


# ---------------------------------------------------------------------------------------------- parts of expressions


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


# ----------------------------------------------------------------------------------------------------- queries


class Target(Node):
    """One item of a select list or RETURNING; `expression` may be a ColumnReference or FieldSelection with a star."""

    expression: Expression
    alias: str | None = None


class GroupingSet(Expression):
    """A GROUP BY item that is not a plain expression.

    The kind "empty" is `()`. `items` are expressions or nested grouping sets.
    """

    kind: Literal["empty", "rollup", "cube", "sets"]
    items: list[Expression] = []


class CommonTable(Node):
    """A common table expression (CTE): one query of a WITH clause.

    `materialized` is None if unspecified. The parser rejects SEARCH and CYCLE with 0A000.
    """

    name: str
    columns: list[str]
    query: Statement
    materialized: bool | None = None


class With(Node):
    tables: list[CommonTable]
    recursive: bool = False


class Locking(Node):
    """A locking clause, `FOR strength [OF relations] [NOWAIT | SKIP LOCKED]`. Empty `relations` means all."""

    strength: Literal["update", "no key update", "share", "key share"]
    relations: list[RelationName] = []
    wait: Literal["block", "nowait", "skip locked"] = "block"


class IntoTable(Node):
    """SELECT … INTO."""

    relation: RelationName
    persistence: Literal["permanent", "temporary", "unlogged"] = "permanent"


class Select(Statement):
    """A query: a plain SELECT, VALUES, or a set operation.

    For VALUES, `values` is not None. For a set operation, `operation`, `left` and `right` are set. In all three cases,
    `with_`, `order_by`, `limit`, `offset` and `locking` apply to the whole query.

    Attributes:
        distinct: None without DISTINCT, [] for DISTINCT, or the expressions of DISTINCT ON.
        all_rows: True for UNION ALL, INTERSECT ALL and EXCEPT ALL.
        limit: None without a limit and for LIMIT ALL. FETCH FIRST without a count gives the constant 1.
        repeated: True if the single row of `values` is a template, evaluated once per row of parameters (see
            `frontend.sql.parser.bulk_values`).
    """

    targets: list[Target] = []
    from_: list[FromItem] = []
    where: Expression | None = None
    group_by: list[Expression] = []
    group_distinct: bool = False
    having: Expression | None = None
    windows: list[WindowDefinition] = []
    distinct: list[Expression] | None = None
    into: IntoTable | None = None
    values: list[list[Expression]] | None = None
    repeated: bool = False
    operation: Literal["union", "intersect", "except"] | None = None
    all_rows: bool = False
    left: Select | None = None
    right: Select | None = None
    with_: With | None = None
    order_by: list[SortItem] = []
    limit: Expression | None = None
    offset: Expression | None = None
    with_ties: bool = False
    locking: list[Locking] = []


class AsOf(Node):
    """`AS OF SYSTEM TIME argument` or `AS OF POSITION argument`."""

    kind: Literal["time", "position"]
    argument: Expression


class AsOfQuery(Statement):
    """A top-level query that ends with AS OF.

    This node occurs only in statements that support historical reads, and never inside another query.

    Attributes:
        source: The query's text without the AS OF clause. Offsets before the clause are unchanged.
    """

    query: Select
    as_of: AsOf
    source: str


class Alias(Node):
    """[AS] name [(columns)]."""

    name: str
    columns: list[str] = []


class TableSample(Node):
    method: list[str]
    arguments: list[Expression]
    repeatable: Expression | None = None


class TableItem(FromItem):
    relation: RelationName
    alias: Alias | None = None
    only: bool = False
    sample: TableSample | None = None


class SubqueryItem(FromItem):
    query: Select
    alias: Alias | None = None
    lateral: bool = False


class RecordColumn(Node):
    """One item of a column definition list, `name type [COLLATE ...]`."""

    name: str
    type: TypeName
    collation: list[str] = []


class FunctionItemCall(Node):
    """One function call of a `FunctionItem`.

    `call` is a `FunctionCall` or another call-like expression, such as `SqlValue`, `Coalesce` or `Cast`.
    """

    call: Expression
    columns: list[RecordColumn] = []


class FunctionItem(FromItem):
    """A function in FROM: `{f(...) | ROWS FROM (f(...), ...)} [WITH ORDINALITY] [alias] [AS (name type, ...)]`.

    `columns` is the column definition list. Inside ROWS FROM, each call has its own.
    """

    calls: list[FunctionItemCall]
    alias: Alias | None = None
    columns: list[RecordColumn] = []
    rows_from: bool = False
    ordinality: bool = False
    lateral: bool = False


class JoinItem(FromItem):
    """A join. As in PostgreSQL, CROSS JOIN has the kind "inner" and no `condition`, `using` or `natural`."""

    kind: Literal["inner", "left", "right", "full"]
    left: FromItem
    right: FromItem
    natural: bool = False
    using: list[str] = []
    using_alias: str | None = None
    condition: Expression | None = None
    alias: Alias | None = None


# -------------------------------------------------------------------------------------------- data modification


class Option(Node):
    """One `name [= value]` option of WITH (...), COPY, EXPLAIN, a sequence or a role.

    Attributes:
        value: None if only the name was written. A word, string or number is its unquoted text, `*` is "*", and a
            parenthesized list is a list of str.
        namespace: The prefix of a qualified name, such as "toast" in `toast.fillfactor`.
    """

    name: str
    value: str | list[str] | None = None
    namespace: str | None = None


class IndexElement(Node):
    """An index key: a column (`name`) or an `expression`. Exactly one of the two is set."""

    name: str | None = None
    expression: Expression | None = None
    collation: list[str] = []
    opclass: list[str] = []
    opclass_options: list[Option] = []
    descending: bool = False
    nulls_first: bool | None = None


class InsertColumn(Node):
    """A target column of INSERT or UPDATE. `steps` are the subscripts and field names after its name."""

    name: str
    steps: list[Index | str] = []


class Assignment(Node):
    """`column = value`, or `(columns) = value` if `multiple` is set.

    `value` is a `Row`, a scalar `SubqueryExpression` or any other expression.
    """

    columns: list[InsertColumn]
    value: Expression
    multiple: bool = False


class ConflictTarget(Node):
    """ON CONFLICT (elements) [WHERE …] or ON CONSTRAINT name."""

    elements: list[IndexElement] = []
    where: Expression | None = None
    constraint: str | None = None


class OnConflict(Node):
    target: ConflictTarget | None
    assignments: list[Assignment] | None  # None: DO NOTHING
    where: Expression | None = None


class Insert(Statement):
    """An INSERT statement. `query` is None for DEFAULT VALUES."""

    relation: RelationName
    alias: Alias | None = None
    columns: list[InsertColumn] = []
    query: Select | None = None
    overriding: Literal["user", "system"] | None = None
    on_conflict: OnConflict | None = None
    returning: list[Target] = []
    with_: With | None = None


class Update(Statement):
    target: TableItem
    assignments: list[Assignment]
    from_: list[FromItem] = []
    where: Expression | None = None
    returning: list[Target] = []
    with_: With | None = None


class Delete(Statement):
    target: TableItem
    using: list[FromItem] = []
    where: Expression | None = None
    returning: list[Target] = []
    with_: With | None = None


class MergeWhen(Node):
    matched: bool
    action: Literal["update", "delete", "insert", "nothing"]
    condition: Expression | None = None
    assignments: list[Assignment] = []
    columns: list[InsertColumn] = []
    values: list[Expression] | None = None  # None with action insert: DEFAULT VALUES
    overriding: Literal["user", "system"] | None = None


class Merge(Statement):
    target: TableItem
    source: FromItem
    condition: Expression
    whens: list[MergeWhen]
    with_: With | None = None


class Truncate(Statement):
    targets: list[TableItem]
    restart_identity: bool = False
    cascade: bool = False


def has_star(row: Row) -> bool:
    """Check whether a row constructor contains a `*`, which can expand to several columns."""
    return any(
        (isinstance(item, ColumnReference) and item.star) or (isinstance(item, FieldSelection) and item.name is None)
        for item in row.elements
    )
