"""The logical plan: the binder's output, which the planner optimizes and the compiler turns into code.

    syntax tree ──binder──▶ BoundStatement ──planner──▶ reordered nodes with access paths ──compiler──▶ Python

Everything in it is resolved: names are column ids, operators and functions are pg_proc entries (by OID and signature),
implicit casts are explicit nodes, and every expression has a type. The nodes are never executed directly.

**Column ids.** Every column that a node produces has an integer id that is unique within the statement. A column that
is only passed through keeps its id. This applies to Filter, Sort and Join, and to a Project or ProjectSet whose
expression for the column is a `ColumnRef` with the same id. Expressions refer to columns by `ColumnRef(id)`. An id that
the node's input does not produce refers to an outer query (correlation) or to the left side of a lateral join.
Reordering a plan therefore never requires renumbering.

**Nodes and expressions are immutable.** Rewrites create new ones with `nodes.replace`. The traversal functions
are in `frontend.sql.plan.walk`.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import field
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from frontend.sql.plan.nodes import Summarized, plan_node
from frontend.sql.plan.value_identity import identity
from storage.catalog.objects import Table

if TYPE_CHECKING:
    from frontend.sql.plan.required_privileges import RequiredPrivileges
    from frontend.types.casts import CastPath
    from frontend.types.collators import Collator
    from storage.catalog.objects import Constraint, Index, Trigger, View

# Pseudo attribute numbers that a Scan can produce in addition to the table's columns.
ROW_KEY = -100  # the row's key in the storage view, without the timestamp (bytes)
WHOLE_ROW = -101  # the stored row for UPDATE and DELETE: a list indexed by attribute number - 1, with dropped columns
CTID = -1  # derived from the key and the contents of the row
XMIN = -2  # low 32 bits of the id of the transaction that wrote the row version
CMIN = -3
XMAX = -4
CMAX = -5
TABLEOID = -6

COMMUTED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
"""Maps a B-tree operator to the one that gives the same result with the operands swapped."""


# ── expressions ─────────────────────────────────────────────────────────────────────────────────────────────────────


@plan_node
class Expression(Summarized):
    """Base class of bound expressions. `type` is a type OID and `typmod` its modifier (-1 for none).

    `position` is the 1-based offset in the statement text that errors about this expression point to, or 0 if unknown.
    It is ignored in comparisons, so that two occurrences of the same expression are equal.

    `collation` is 0 wherever it follows from the operands or the column (`binder/collations.py`). A node whose result
    depends on the collation has a `collator`, which is None for C. That of a call is also part of its `signature`.
    """

    type: int
    typmod: int = -1
    collation: int = 0
    position: int = field(default=0, compare=False, repr=False)


@plan_node
class Constant(Expression):
    """A constant in its in-memory representation, with None for NULL. 1.0 and 1.00 are different constants."""

    value: Any

    def _key(self) -> Hashable:
        return self.type, self.typmod, self.collation, identity(self.value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Constant) and self._key() == other._key()

    def __hash__(self) -> int:
        return hash(self._key())


@plan_node
class ParameterRef(Expression):
    """The parameter `$number` (1-based), or a literal that was replaced by a parameter for plan caching.

    Its value is already decoded as `type`.
    """

    number: int


@plan_node
class ColumnRef(Expression):
    """A reference to a column of the input, of the left side of a lateral join, or of an outer query."""

    id: int


@plan_node
class Call(Expression):
    """A call of a function or operator, identified by its pg_proc entry.

    The arguments already have the declared types. The binder collects the separate arguments of a VARIADIC function
    into an `ArrayConstructor`, except for VARIADIC "any" functions (concat, format, json_build_object etc.), whose
    arguments are unchanged.
    """

    proc_oid: int
    signature: str
    arguments: tuple[Expression, ...]
    strict: bool
    volatile: Literal["i", "s", "v"]
    operator: str = ""  # the operator's name if written as one; for EXPLAIN, access paths and column names
    variadic: bool = False  # the call passed an array with the VARIADIC keyword
    columns: tuple[Column, ...] = ()  # the fields of the result, if the function has several OUT parameters
    collator: Collator | None = None
    input_collation: int = 0  # for a user-defined function, the OID of the collation that its parameters inherit
    identity: int = 0  # differs between volatile keys that are written alike (`binder/volatile_calls.py`)


@plan_node
class Collate(Expression):
    """`operand COLLATE name`, with the value of its operand. Only the binder needs it."""

    operand: Expression


@plan_node
class Cast(Expression):
    """A type conversion by `path`, before any length coercion (typmod). EXPLAIN hides `implicit` casts."""

    operand: Expression
    path: CastPath
    implicit: bool = field(default=False, compare=False)


@plan_node
class ApplyTypmod(Expression):
    """Length coercion, such as varchar(n), numeric(p,s) or timestamp(p), of a value that already has the type."""

    operand: Expression
    explicit: bool


@plan_node
class BooleanOperation(Expression):
    """AND or OR with three-valued logic, evaluated left to right with short-circuiting."""

    operator: Literal["and", "or"]
    arguments: tuple[Expression, ...]


@plan_node
class Not(Expression):
    operand: Expression


@plan_node
class JsonBuild(Expression):
    """A JSON constructor. `type` is json or jsonb.

    The kind "object" builds an object from alternating keys and values, and "array" builds an array from values.
    """

    kind: Literal["object", "array"]
    arguments: tuple[Expression, ...]
    absent_on_null: bool
    unique_keys: bool


@plan_node
class JsonTest(Expression):
    """The IS JSON predicate on a text, json or jsonb value."""

    operand: Expression
    kind: Literal["value", "array", "object", "scalar"]
    unique_keys: bool


@plan_node
class NullTest(Expression):
    """IS [NOT] NULL. If `row` is set, the operand is a row value and the test applies to all of its fields."""

    operand: Expression
    negated: bool
    row: bool = False


@plan_node
class BooleanTest(Expression):
    """IS [NOT] TRUE / FALSE / UNKNOWN."""

    operand: Expression
    test: Literal["true", "false", "unknown"]
    negated: bool


@plan_node
class DistinctTest(Expression):
    """IS [NOT] DISTINCT FROM. `equality` is a `Call` of = on the placeholders `CaseValue` 0 and 1."""

    left: Expression
    right: Expression
    equality: Expression
    negated: bool


@plan_node
class CaseValue(Expression):
    """A placeholder for a value that the enclosing expression supplies.

    It stands for the operand of CASE, or for one side of the comparison in `DistinctTest`, `NullIf`, `InList` and
    `Quantified`.
    """

    slot: int = 0


@plan_node
class CaseExpression(Expression):
    """CASE. `operand` is evaluated once, and the conditions refer to it as `CaseValue` 0.

    `operand` is None for a searched CASE.
    """

    operand: Expression | None
    branches: tuple[tuple[Expression, Expression], ...]
    otherwise: Expression


@plan_node
class Coalesce(Expression):
    arguments: tuple[Expression, ...]


@plan_node
class NullIf(Expression):
    left: Expression
    right: Expression
    equality: Expression


@plan_node
class MinMax(Expression):
    """GREATEST or LEAST. Values are compared by the type's sort key, and NULLs are ignored."""

    greatest: bool
    arguments: tuple[Expression, ...]
    collator: Collator | None = None


@plan_node
class ArrayConstructor(Expression):
    """ARRAY[...]. If `nested` is set, the elements are arrays and the result has one more dimension."""

    elements: tuple[Expression, ...]
    nested: bool = False


@plan_node
class RowConstructor(Expression):
    """ROW(...) or a whole-row reference, represented as a tuple at run time.

    `names` are the field names, used by to_json and `(row).field`. `collations` and `typmods` are as in `Record`.
    """

    fields: tuple[Expression, ...]
    names: tuple[str, ...] = ()
    collations: tuple[int, ...] = ()
    typmods: tuple[int, ...] = ()


@plan_node
class FieldSelect(Expression):
    operand: Expression
    index: int


@plan_node
class Subscript(Expression):
    """`array[i][j]`, or `array[a:b]` if `slice` is set. A subscript out of range gives NULL.

    Each subscript is a (lower, upper) pair, with None for an absent bound.
    """

    operand: Expression
    subscripts: tuple[tuple[Expression | None, Expression | None], ...]
    slice: bool


OLD_ELEMENT = -1


@plan_node
class SubscriptAssign(Expression):
    """An array with one element or slice replaced, for `UPDATE ... SET a[i] = v` and `INSERT INTO t (a[i])`.

    A NULL array is treated as empty. `value` can refer to the element that it replaces as `CaseValue` `OLD_ELEMENT`.
    """

    operand: Expression
    subscripts: tuple[tuple[Expression | None, Expression | None], ...]
    slice: bool
    value: Expression


@plan_node
class InList(Expression):
    """`operand [NOT] IN (items)`. `comparison` is a `Call` of = on `CaseValue` 0 (operand) and 1 (item)."""

    operand: Expression
    items: tuple[Expression, ...]
    comparison: Expression
    negated: bool


@plan_node
class Quantified(Expression):
    """`operand op {ANY | ALL} (array)`. `comparison` uses `CaseValue` 0 (operand) and 1 (element)."""

    operand: Expression
    array: Expression
    comparison: Expression
    all: bool


@plan_node
class RowComparison(Expression):
    """A lexicographic row comparison, `(a, b) op (c, d)`, for <, <=, > and >=.

    Each item of `parts` is (less-than call, equality call) on `CaseValue` 0 and 1 for one pair of fields. The operators
    = and <> are bound to an AND or OR of field comparisons instead.
    """

    operator: Literal["<", "<=", ">", ">="]
    left: tuple[Expression, ...]
    right: tuple[Expression, ...]
    parts: tuple[tuple[Expression, Expression], ...]


@plan_node
class ScalarSubquery(Expression):
    """A subquery used as a value. It raises 21000 if it returns more than one row."""

    plan: Plan


@plan_node
class Exists(Expression):
    plan: Plan


@plan_node
class ArraySubquery(Expression):
    plan: Plan


@plan_node
class QuantifiedSubquery(Expression):
    """`operands op {ANY | ALL} (subquery)`. IN is = ANY, and NOT IN is that wrapped in `Not`.

    `comparison` compares `CaseValue` 0 to n-1 (the operands) with `CaseValue` n to 2n-1 (the subquery's columns).
    """

    operands: tuple[Expression, ...]
    plan: Plan
    comparison: Expression
    all: bool


@plan_node
class SetReturningCall(Expression):
    """A call of a set-returning function, allowed only in `FunctionScan` and `ProjectSet`.

    `type` is the element or record type.
    """

    proc_oid: int
    signature: str
    arguments: tuple[Expression, ...]
    strict: bool
    volatile: Literal["i", "s", "v"]
    columns: tuple[Column, ...] = ()  # the result columns, if the function returns a record
    input_collation: int = 0  # as in `Call`


class JsonFallback(NamedTuple):
    """The behavior ON EMPTY or ON ERROR.

    Attributes:
        kind: As in `ast.JsonBehavior`.
        place: For "default", the index of its expression in the call's `defaults`.
        is_document: That expression gives jsonb, which still has to be converted to the result type.
    """

    kind: str
    place: int = 0
    is_document: bool = False


class JsonRule(NamedTuple):
    """How an SQL/JSON query function, or a column of JSON_TABLE, gets its value from the items of a path.

    The kind "rows" is a table or NESTED PATH, and has `columns`. Only a part of a table has a `column` name or `path`.
    """

    kind: Literal["exists", "value", "query", "ordinality", "rows"]
    type: int = 0
    typmod: int = -1
    column: str = ""
    path: str = ""
    wrapper: Literal["without", "conditional", "unconditional"] = "without"
    omits_quotes: bool = False
    on_empty: JsonFallback = JsonFallback("null")
    on_error: JsonFallback = JsonFallback("null")
    columns: tuple[JsonRule, ...] = ()


@plan_node
class JsonQuery(Call):
    """JSON_EXISTS, JSON_VALUE or JSON_QUERY.

    `arguments` are the jsonb document, the path, and a value for each of `variables`. An expression in `defaults` is
    evaluated only if its `JsonFallback` applies. `volatile` follows from the path, but is "s" if that is a parameter,
    which must not keep the call from matching an index.
    """

    volatile: Literal["i", "s", "v"] = field(compare=False)
    rule: JsonRule = field(metadata={"evaluated": False})
    variables: tuple[str, ...]
    defaults: tuple[Expression, ...]


@plan_node
class JsonTable(SetReturningCall):
    """JSON_TABLE. Its fields are those of `JsonQuery`."""

    rule: JsonRule = field(metadata={"evaluated": False})
    variables: tuple[str, ...]
    defaults: tuple[Expression, ...]
    collator: Collator | None


# ── plan nodes ──────────────────────────────────────────────────────────────────────────────────────────────────────


@plan_node
class Column:
    """An output column of a plan node.

    `table` and `attribute` identify its source column for RowDescription, and are 0 if there is none. In the result
    columns of a statement, `type` is never a domain: `domain` is the one that it stands for, or 0.
    """

    id: int
    name: str
    type: int
    typmod: int = -1
    collation: int = 0
    table: int = 0
    attribute: int = 0
    domain: int = 0


@plan_node
class Plan(Summarized):
    """Base class of plan nodes. `columns` are the node's output columns, in order."""

    columns: tuple[Column, ...]


@plan_node
class Scan(Plan):
    """A scan of the visible rows of a table.

    `attributes[i]` is the attribute number, possibly a pseudo one, of `columns[i]`. The planner sets `path` to an
    `AccessPath` and can move filter conditions into it. `repeated` holds the attributes that the planner knows to have
    few distinct values. `layout` rearranges the WHOLE_ROW of a partition to match its partitioned table (see
    `storage.catalog.partitions.row_layout`). For an inheritance child, the table's OID and its own row then follow the
    parent's attributes, so that a writer finds the row's table and its other columns.
    """

    table: Table
    alias: str
    attributes: tuple[int, ...]
    path: Any = None
    repeated: frozenset[int] = frozenset()
    layout: tuple[int, ...] | None = None


@plan_node
class BoundKey:
    """The partition key of `table`, over some row. A part is None if the row lacks one of its columns.

    The key of an inheritance parent has no parts, because each row stays in the table that it was read from.
    """

    table: Table
    parts: tuple[Expression | None, ...]


@plan_node
class PartitionedScan(Plan):
    """A scan of a partitioned table or inheritance parent, which the planner replaces by scans of `leaves`.

    `attributes` are as in `Scan`. `keys` has an item for each partitioned table of the tree.
    """

    table: Table
    alias: str
    attributes: tuple[int, ...]
    leaves: tuple[Table, ...]
    keys: tuple[BoundKey, ...]


@plan_node
class Append(Plan):
    """The rows of some partitions, one partition after the other. Each arm has the same columns as this node.

    Attributes:
        tables: The OID of each arm's partition.
        select: If set, a function from the results of `values` to the OIDs of the partitions that must be read.
        is_single: At most one arm is selected.
        sorted_by: A key by which the rows of each arm precede those of the next, or None.
    """

    arms: tuple[Plan, ...]
    tables: tuple[int, ...]
    values: tuple[Expression, ...] = ()
    select: Any = None
    is_single: bool = False
    sorted_by: SortKey | None = field(default=None, metadata={"evaluated": False})


@plan_node
class VirtualScan(Plan):
    """A scan of a relation in pg_catalog, information_schema or sys, whose rows `frontend.sql.system_catalog`
    generates.

    `relation` has a `name` and a method `rows(context)` that yields tuples in declared column order. `positions[i]` is
    the index of `columns[i]` in those tuples. For relations that support predicate pushdown, the planner sets `path` to
    a `physical.VirtualPath`.
    """

    relation: Any
    alias: str
    positions: tuple[int, ...]
    path: Any = None


@plan_node
class FunctionScan(Plan):
    """Functions in FROM, including ROWS FROM and unnest.

    The results of several functions are placed side by side, and shorter ones are padded with NULL.
    """

    calls: tuple[Expression, ...]  # a SetReturningCall, or any other expression, which gives one row
    ordinality: bool
    alias: str


@plan_node
class Values(Plan):
    """A VALUES list.

    If `repeated` is set, its single row is a template that is evaluated once per row of the execution's parameters,
    with $1 as that row's first value, and so on.
    """

    rows: tuple[tuple[Expression, ...], ...]
    repeated: bool = False


@plan_node
class OneRow(Plan):
    """A single row without columns, for SELECT without FROM."""


@plan_node
class CteScan(Plan):
    """A scan of the CTE with id `cte`, or of its work table inside the CTE's own recursive term.

    `positions[i]` is the index of `columns[i]` among the CTE's columns.

    `version` is set if the rows can change while the statement runs, because the CTE depends on an outer row or this
    scan reads the work table. It is a reference to the id `cte`, which the CTE definition provides like a column that
    changes on each evaluation. The scan is thus an ordinary outer reference, and no rewrite or cache can treat it as
    constant.
    """

    cte: int
    positions: tuple[int, ...]
    alias: str
    version: ColumnRef | None = None


@plan_node
class Filter(Plan):
    """The input rows for which `condition` is TRUE.

    `security` marks a security barrier (row-level security or a security_barrier view). Rejected rows must not be
    revealed by any node above, so only leakproof conditions may be evaluated together with or before `condition`.
    """

    input: Plan
    condition: Expression
    security: bool = False


@plan_node
class Concealed(Plan):
    """The input rows, which the security barrier `views` compute. See `frontend.sql.executor.concealment`.

    Conditions may move into this node, but no expression that can meet a hidden row may move out of it.
    `has_fences` is set once `frontend.sql.planner.fences` has processed the input.
    """

    input: Plan
    views: tuple[View, ...] = field(compare=False)
    has_fences: bool = False


@plan_node
class Project(Plan):
    """A projection: `expressions[i]` computes `columns[i]`. Other input columns are dropped."""

    input: Plan
    expressions: tuple[Expression, ...]


@plan_node
class ProjectSet(Plan):
    """A projection in which some expressions are, or contain at top level, a `SetReturningCall`.

    As in PostgreSQL, the functions are run in lockstep.
    """

    input: Plan
    expressions: tuple[Expression, ...]


@plan_node
class Join(Plan):
    """A join. Its columns are the left side's, followed by the right side's except in semi and anti joins.

    If `lateral` is set, the right side refers to columns of the left side.
    """

    kind: Literal["inner", "left", "right", "full", "semi", "anti"]
    left: Plan
    right: Plan
    condition: Expression | None
    lateral: bool = False


@plan_node
class AggregateCall:
    """One aggregate function call. `arguments` are evaluated per input row.

    Ordered-set and hypothetical-set aggregates use `order_by`, and their `direct` arguments are evaluated per group.
    """

    proc_oid: int
    signature: str
    arguments: tuple[Expression, ...]
    type: int
    distinct: bool = False
    filter: Expression | None = None
    order_by: tuple[SortKey, ...] = ()
    direct: tuple[Expression, ...] = ()
    within_group: bool = False
    star: bool = False
    collators: tuple[Collator | None, ...] = ()  # of the arguments, for DISTINCT, min and max
    input_collation: int = 0  # as in `Call`


@plan_node
class Aggregate(Plan):
    """Grouping and aggregation. The output columns are `keys`, then `aggregates`, then `groupings`.

    Without keys and grouping sets, the result is always exactly one row.

    Attributes:
        grouping_sets: Each set as a tuple of indexes into `keys`. None means a single set of all keys.
        groupings: For each GROUPING() call, the indexes of its keys, most significant bit first.
    """

    input: Plan
    keys: tuple[Expression, ...]
    aggregates: tuple[AggregateCall, ...]
    grouping_sets: tuple[tuple[int, ...], ...] | None = None
    groupings: tuple[tuple[int, ...], ...] = ()


@plan_node
class SortKey:
    """One sort key. Values are ordered by `frontend.types.collators.order_key`.

    `any_order` marks a key that only has to bring equal values together, which an index with any collation does.
    """

    expression: Expression
    descending: bool = False
    nulls_first: bool = False
    collator: Collator | None = None
    any_order: bool = field(default=False, compare=False)


@plan_node
class WindowFrame:
    """A window frame. Each bound is (kind, offset expression or None)."""

    mode: Literal["rows", "range", "groups"]
    start: tuple[
        Literal["unbounded_preceding", "preceding", "current", "following", "unbounded_following"], Expression | None
    ]
    end: tuple[
        Literal["unbounded_preceding", "preceding", "current", "following", "unbounded_following"], Expression | None
    ]
    exclusion: Literal["none", "current", "group", "ties"] = "none"
    # For RANGE offsets: the expressions that add the offset to the sort value and subtract it.
    range_add: Expression | None = None  # uses CaseValue 0 (sort value) and 1 (offset)
    range_subtract: Expression | None = None


@plan_node
class WindowCall:
    """A call of a window function, or of an aggregate used as a window function."""

    proc_oid: int
    signature: str
    arguments: tuple[Expression, ...]
    type: int
    aggregate: bool
    filter: Expression | None = None
    star: bool = False
    input_collation: int = 0  # as in `Call`


@plan_node
class Window(Plan):
    """Window functions that share one partitioning, ordering and frame.

    The output columns are the input's, followed by one per call.
    """

    input: Plan
    partition_by: tuple[Expression, ...]
    order_by: tuple[SortKey, ...]
    frame: WindowFrame
    calls: tuple[WindowCall, ...]


@plan_node
class Sort(Plan):
    input: Plan
    keys: tuple[SortKey, ...]


@plan_node
class Distinct(Plan):
    """DISTINCT over all columns, or DISTINCT ON, which keeps the first input row for each value of `on`."""

    input: Plan
    on: tuple[Expression, ...] | None = None


@plan_node
class Limit(Plan):
    """LIMIT and OFFSET.

    `count` and `offset` are bigint expressions without column references, or None if absent. `with_ties` requires a
    Sort below this node. If `counts_peers_once` is also set, rows with equal sort keys count as one row, as in
    dense_rank().
    """

    input: Plan
    count: Expression | None
    offset: Expression | None
    with_ties: bool = False
    counts_peers_once: bool = False


@plan_node
class SetOperation(Plan):
    """UNION, INTERSECT or EXCEPT. The columns of both sides have the same types as `columns`, in order."""

    operation: Literal["union", "intersect", "except"]
    all: bool
    left: Plan
    right: Plan
    collators: tuple[Collator | None, ...] = ()  # of the columns, if any is not exact


@plan_node
class CteDefinition:
    """A common table expression (CTE).

    For a recursive CTE, `plan` is the non-recursive term and `recursive_step` the recursive term.
    """

    id: int
    name: str
    plan: Plan
    recursive_step: Plan | None = None
    distinct: bool = False  # UNION rather than UNION ALL
    materialized: bool | None = None
    modifies: bool = False  # a data-modifying CTE, which runs exactly once, to completion
    collators: tuple[Collator | None, ...] = ()  # as in `SetOperation`


@plan_node
class With(Plan):
    """`body` with CTEs in scope.

    The CTEs are evaluated in order, each once, when first needed. Data-modifying CTEs are always evaluated.
    """

    ctes: tuple[CteDefinition, ...]
    body: Plan


class RowLock(NamedTuple):
    """The row locks that a locking clause (FOR UPDATE, FOR SHARE etc.) takes on one relation.

    Attributes:
        id: Column id of the relation's ROW_KEY.
        strength: "update", "no key update", "share" or "key share".
        wait: "block", "nowait" or "skip locked".
        relation: The table's name.
    """

    id: int
    strength: str
    wait: str
    relation: str


@plan_node
class LockRows(Plan):
    """A locking clause: takes a row lock on each input row and has its key checked for conflicts at COMMIT.

    Rows skipped by SKIP LOCKED are omitted from the output.
    """

    input: Plan
    targets: tuple[RowLock, ...]


# ── data modification ───────────────────────────────────────────────────────────────────────────────────────────────


@plan_node
class BoundIndex:
    """An index to maintain, with its keys and predicate as expressions over the row's column ids.

    For an exclusion constraint, `operators` compare two values of each key, which are `CaseValue` 0 and 1.
    """

    index: Index
    keys: tuple[Expression, ...]
    predicate: Expression | None
    operators: tuple[Expression, ...] = ()


@plan_node
class PolicyCheck:
    """A row-level security check on one row. A result of FALSE or NULL raises 42501.

    Attributes:
        policy: Name of the restrictive policy, or None for the combination of all permissive policies.
        exists: True if the check applies to an existing row that conflicts with an INSERT, not to a new row.
    """

    condition: Expression
    policy: str | None
    exists: bool = False


@plan_node
class ViewCheck:
    """The WHERE clause of a view, which a row written through it must satisfy. FALSE or NULL is an error."""

    condition: Expression
    view: str


@plan_node
class BoundTrigger:
    """An enabled trigger. Its WHEN `condition` refers to OLD and NEW by these column ids, indexed like `row_ids`.

    `functions` has the pg_proc OIDs of the functions that the condition calls.
    """

    trigger: Trigger
    condition: Expression | None = None
    old_ids: tuple[int, ...] = ()
    new_ids: tuple[int, ...] = ()
    functions: tuple[int, ...] = ()


class ViewTarget(Table, frozen=True, kw_only=True):
    """A view whose INSTEAD OF triggers perform a statement's writes, as a table without storage or constraints."""

    view: View

    @classmethod
    def of(cls, view: View) -> ViewTarget:
        """Return the table that stands for `view`."""
        shared = ("oid", "name", "version", "owner", "schema", "columns", "type", "triggers")
        return cls(view=view, storage=0, **{name: getattr(view, name) for name in shared})


class RowVersion(NamedTuple):
    """The column ids by which RETURNING refers to the row before or after a change. Without that row, all are NULL.

    Attributes:
        kind: "written" is the new row if there is one, and otherwise the old row.
        ids: Indexed like `WriteTarget.row_ids`.
        marker_id, table_id: A column that is TRUE, and the row's tableoid.
        action_id: For the row that MERGE has written, merge_action().
    """

    kind: Literal["old", "new", "written"]
    ids: tuple[int, ...]
    marker_id: int
    table_id: int
    action_id: int = 0


@plan_node
class WriteTarget:
    """Everything needed to write rows to a table, bound once per plan.

    Attributes:
        row_ids: The column id of each attribute, indexed by attribute number - 1, with 0 for dropped columns. Check
            constraints, generated columns, index keys, SET expressions, WHERE and RETURNING refer to the row by these
            ids.
        not_null: Attribute numbers of the NOT NULL columns.
        checked_later: The table's foreign keys and deferrable unique constraints, which are checked at the end of the
            statement or at COMMIT.
        parents: The tables that this table's foreign keys reference.
        referencing: (table, constraint) for each foreign key that references this table.
        policies: Row-level security checks over `row_ids`, applied to new rows before the constraints.
        ancestors: For a partition that is written directly, the keys of its parent, grandparent and so on.
        keys, leaves: For a partitioned table, the keys of all partitioned tables in its tree, and the targets to which
            rows are routed. `checked_later` and `referencing` then only tell whether any leaf has such constraints.
            The leaves of an inheritance parent are the table itself and its descendants.
        routed_from: For such a leaf, the partitioned table. Errors show rows as that table's.
        partition_id: The column id by which RETURNING refers to the OID of the leaf that holds the row.
        view_checks: The CHECK OPTION conditions over `row_ids`, innermost view first, applied to written rows.
        triggers: The enabled triggers for the statement's operations, in name order. They are compiled separately.
            A partitioned table has the statement triggers, and its leaves have the row triggers.
        schema: The name of the table's schema, if it has such triggers.
        versions: The versions of the row that RETURNING names.
    """

    table: Table
    row_ids: tuple[int, ...]
    generated: tuple[tuple[int, Expression], ...]
    checks: tuple[tuple[Constraint, Expression], ...]
    not_null: tuple[int, ...]
    indexes: tuple[BoundIndex, ...]
    checked_later: tuple[Constraint, ...] = ()
    parents: tuple[Table, ...] = ()
    referencing: tuple[tuple[Table, Constraint], ...] = ()
    ancestors: tuple[BoundKey, ...] = ()
    keys: tuple[BoundKey, ...] = ()
    leaves: tuple[WriteTarget, ...] = ()
    routed_from: Table | None = None
    partition_id: int = 0
    policies: tuple[PolicyCheck, ...] = ()
    view_checks: tuple[ViewCheck, ...] = ()
    triggers: tuple[BoundTrigger, ...] = field(default=(), metadata={"evaluated": False})
    schema: str = ""
    versions: tuple[RowVersion, ...] = field(default=(), metadata={"evaluated": False})

    @property
    def has_triggers(self) -> bool:
        """Check whether the table or any of its leaves has triggers to fire."""
        return bool(self.triggers) or any(leaf.triggers for leaf in self.leaves)

    @property
    def key_columns(self) -> tuple[int, ...]:
        """Return the attribute numbers of the primary key, even a temporal one. A row moves when they change."""
        return self.table.key_columns or self.table.declared_key_columns([bound.index for bound in self.indexes])


@plan_node
class OnConflict:
    """The ON CONFLICT clause of an INSERT.

    Expressions refer to the existing row by `existing_ids` and to the proposed row by `excluded_ids`, both in attribute
    number order.

    Attributes:
        arbiters: OIDs of the inferred unique indexes. Empty means any unique index.
        assignments: The SET list of DO UPDATE, or None for DO NOTHING.
        existing_policies: Row-level security checks on the existing row.
        view_filters: The WHERE clauses of the target views. An existing row that fails one raises 55000.
        updated_policies: Row-level security checks on the row that DO UPDATE produces, over the target's `row_ids`.
        assumed_parameters: (parameter, constant) pairs that must be equal at run time for `arbiters` to be valid.
    """

    arbiters: tuple[int, ...]
    assignments: tuple[tuple[int, Expression], ...] | None
    where: Expression | None
    existing_ids: tuple[int, ...]
    excluded_ids: tuple[int, ...]
    existing_policies: tuple[PolicyCheck, ...] = ()
    view_filters: tuple[ViewCheck, ...] = ()
    updated_policies: tuple[PolicyCheck, ...] = ()
    assumed_parameters: tuple[tuple[Expression, Expression], ...] = ()


@plan_node
class Insert(Plan):
    """INSERT.

    Attributes:
        values: `values[n - 1]` computes attribute n from the source's columns, with defaults filled in. It is None for
            dropped and generated columns.
        returning: The RETURNING expressions over `target.row_ids`. Without RETURNING, this and `columns` are empty.
        xmax_id: Column id of xmax in RETURNING. Its value is 0 for a new row, and the transaction id for a row that ON
            CONFLICT updated.
    """

    target: WriteTarget
    source: Plan
    values: tuple[Expression | None, ...]
    on_conflict: OnConflict | None
    returning: tuple[Expression, ...]
    xmax_id: int


@plan_node
class Update(Plan):
    """UPDATE.

    For each row to update, `source` produces ROW_KEY as `key_id`, WHOLE_ROW as `row_id`, and the columns that SET
    needs. In SET expressions, `target.row_ids` refer to the old row (the scan of the target produces these ids). In
    RETURNING they refer to the new row, and the columns of other tables are unchanged. The same holds for
    `ctid_id`, which is 0 unless the statement uses the target's ctid.
    """

    target: WriteTarget
    source: Plan
    key_id: int
    row_id: int
    assignments: tuple[tuple[int, Expression], ...]
    returning: tuple[Expression, ...]
    ctid_id: int = 0


@plan_node
class Delete(Plan):
    target: WriteTarget
    source: Plan
    key_id: int
    row_id: int
    returning: tuple[Expression, ...]


@plan_node
class MergeAction:
    """One WHEN MATCHED or WHEN NOT MATCHED clause of MERGE.

    Attributes:
        by_source: The clause is for target rows that match no source row.
        assignments: For UPDATE, (attribute number, new value) for each assigned column.
        records: (column, subquery) for each multi-column sub-SELECT, evaluated once per row before `assignments`.
        values: For INSERT, `values[n - 1]` computes attribute n. It is None for dropped and generated columns.
        existing_policies: Row-level security checks on the existing row.
        policies: Row-level security checks on the written row.
    """

    matched: bool
    by_source: bool = False
    kind: Literal["update", "delete", "insert", "nothing"]
    condition: Expression | None = None
    assignments: tuple[tuple[int, Expression], ...] = ()
    records: tuple[tuple[Column, Expression], ...] = ()
    values: tuple[Expression | None, ...] = ()
    existing_policies: tuple[PolicyCheck, ...] = ()
    policies: tuple[PolicyCheck, ...] = ()


@plan_node
class Merge(Plan):
    """MERGE.

    `source` produces each row of the data source with the ROW_KEY and WHOLE_ROW of the matching target row, which are
    NULL if there is no match. The first of `actions` whose condition holds is executed. Expressions refer to the target
    row by `target.row_ids`, except that RETURNING uses `target.versions`.

    Attributes:
        marker_id: If `source` also produces the unmatched target rows, a column that is NULL only in those. Else 0.
    """

    target: WriteTarget
    source: Plan
    key_id: int
    row_id: int
    actions: tuple[MergeAction, ...]
    returning: tuple[Expression, ...]
    marker_id: int


# ── statement ───────────────────────────────────────────────────────────────────────────────────────────────────────


@plan_node
class BoundStatement:
    """The binder's result for SELECT, INSERT, UPDATE, DELETE, MERGE or VALUES.

    Attributes:
        columns: The result columns sent to the client. Empty for DML without RETURNING.
        parameters: The resolved type OIDs of $1 to $n.
        relations: (OID, version) of every user relation that the statement depends on, including views and tables
            referenced by foreign keys.
        writes: True if the statement modifies data or locks rows, which raises 25006 in a read-only transaction.
        volatile: True if the statement calls a volatile function. It must then run exactly once and cannot be answered
            from a shared result.
        required_privileges: The privileges needed on each relation that the statement names, and the role that needs
            them.
        functions: pg_proc OIDs of the functions that the statement calls.
        cost: The planner's estimate of the execution time, roughly in microseconds.
        depends_on_bind_time: True if a literal such as 'now' was resolved to the time of binding, or if a literal's
            domain checks ran, which can change the session, or if the binder sent a warning. The plan must then not be
            shared through the plan cache.
        calls_routines: True if other statements may run inside this one, in functions or triggers.
        hides_rows: True if a policy or a security barrier view applies. The planner sets it, because a physical plan
            does not mark their conditions.
        unused_domain_parameters: The places in `parameters` of the domains that the plan does not check.
    """

    plan: Plan
    columns: tuple[Column, ...]
    command: Literal["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE"]
    parameters: tuple[int, ...]
    relations: tuple[tuple[int, int], ...]
    writes: bool
    volatile: bool = False
    notices: tuple[str, ...] = field(default=())
    required_privileges: tuple[RequiredPrivileges, ...] = field(default=())
    functions: frozenset[int] = field(default=frozenset())
    cost: float = 0.0
    depends_on_bind_time: bool = False
    calls_routines: bool = False
    hides_rows: bool = False
    unused_domain_parameters: tuple[int, ...] = ()
