"""The physical plan nodes that the planner adds to the logical plan: access paths and join methods.

The planner keeps the logical nodes, sets `Scan.path` to an `AccessPath` and `VirtualScan.path` to a `VirtualPath`, and
replaces each `Join` with a `HashJoin` or `NestedLoop`. The compiler makes the remaining physical choices (top-N sorts,
aggregates without keys, sub-generators) from the shape of the tree.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Any, Literal

from frontend.sql.plan.logical import Aggregate, Call, Expression, Plan, Scan, Sort, Window
from frontend.sql.plan.nodes import NOT_EVALUATED, plan_node
from frontend.sql.plan.walk import expressions_of

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import Index
    from storage.encoding.keys import KeyColumn

Conversion = Callable[["Context", Any], Sequence[Any]]
"""A function that converts a comparison value to values of a key column's type (`functions.key_conversions`)."""


@plan_node
class Bound:
    """The lower or upper bound of a range over a key column. `value` is compared in the column's type.

    Attributes:
        convert: If set, converts `value` to the column's type first.
        following: Values for the following key columns, from a row comparison.
    """

    value: Expression
    inclusive: bool
    convert: Conversion | None = None
    following: tuple[Expression, ...] = ()


@plan_node
class InvertedCondition:
    """A search condition on an inverted (GIN) index: key column number `part`, `operator`, `operand`."""

    part: int
    operator: str
    operand: Expression


@plan_node
class DistanceOrder(InvertedCondition):
    """The last item of a search in a spatial index that returns its rows ordered by `distance`.

    `key` is the indexed expression. It and `operand` are the arguments of `distance`.
    """

    key: Expression = field(metadata=NOT_EVALUATED)
    distance: Call = field(metadata=NOT_EVALUATED)


@plan_node
class AccessPath:
    """The access path of a `Scan`: how its rows are located.

    Attributes:
        index: The index to use, or None to read the table itself by primary key or hidden row id.
        key: The key columns of the index, as encoded.
        equals: Values for the leading key columns, with None for IS NULL. In an index nested loop join they refer to
            columns of the outer side.
        many: The items of an IN list for the key column after `equals`. Each is looked up separately.
        many_array: An array expression whose elements are used like `many`.
        convert: Converts each list value to the key values that can equal it.
        sorts_list: True if the list values are looked up in index order.
        low, high: Range bounds for the key column after `equals` and the list.
        prefix: The constant prefix of a LIKE 'abc%' condition on the key column after `equals`.
        reverse: True for a backward scan.
        conditions: The conditions that the path implies, for EXPLAIN.
        answered: If a locking clause needs the scan's keys, the conditions that no filter tests because of this path.
        unique: True if each combination of values matches at most one row.
        rows: Estimated number of rows.
        lookups: Estimated number of values to look up.
        search: Conditions on an inverted index, used instead of the key fields. The search can return false positives,
            so `conditions` are rechecked.
        arms: For an OR, one path per arm, used instead of the other fields. The result is the union of their rows
            without duplicates, and `conditions` are rechecked.
    """

    index: Index | None
    key: tuple[KeyColumn, ...]
    equals: tuple[Expression | None, ...] = ()
    many: tuple[Expression, ...] | None = None
    many_array: Expression | None = None
    convert: Conversion | None = None
    sorts_list: bool = False
    low: Bound | None = None
    high: Bound | None = None
    not_null: bool = False
    prefix: str | None = None
    reverse: bool = False
    conditions: tuple[Expression, ...] = field(default=(), metadata=NOT_EVALUATED)
    answered: tuple[Expression, ...] = field(default=(), metadata=NOT_EVALUATED)
    unique: bool = False
    rows: float = 1.0
    lookups: float = 1.0
    search: tuple[InvertedCondition, ...] = ()
    arms: tuple[AccessPath, ...] = ()

    @property
    def expressions(self) -> tuple[Expression, ...]:
        """Return all expressions that must be evaluated before the scan can start."""
        return tuple(expressions_of(self))

    @property
    def ordered(self) -> bool:
        """Check whether the path is a single key range, and so returns rows in index order."""
        return self.many is None and self.many_array is None and not self.search and not self.arms

    @property
    def full(self) -> bool:
        """Check whether the path reads the whole table or index."""
        bounded = (
            self.equals or self.low is not None or self.high is not None or self.prefix is not None or self.not_null
        )
        return not bounded and self.ordered


@plan_node
class TidPath(AccessPath):
    """A lookup of the rows whose ctid is in `many` or `many_array`.

    Attributes:
        primary_index, primary_key: The `index` and `key` by which the integers in short tids are looked up, if any.
    """

    primary_index: Index | None = None
    primary_key: tuple[KeyColumn, ...] = ()


def recheck_conditions(plan: Plan) -> tuple[Expression, ...]:
    """Return the conditions of a scan's access path that must be rechecked on each row that it finds."""
    path = plan.path if isinstance(plan, Scan) else None
    return path.conditions if isinstance(path, AccessPath) and (path.search or path.arms) else ()


@plan_node
class ColumnCondition:
    """A condition on one column of a virtual relation.

    Attributes:
        position: 0-based index of the column in the relation.
        operator: =, <, <=, >, >= or "in".
        values: The values to compare with.
        array: For "in", an array expression that supplies values.
        condition: The original condition, for EXPLAIN.
    """

    position: int
    operator: str
    values: tuple[Expression, ...]
    array: Expression | None
    condition: Expression = field(metadata=NOT_EVALUATED)


@plan_node
class VirtualPath:
    """Conditions pushed down to a virtual relation, so that it can avoid generating unneeded rows.

    The conditions are rechecked on the rows that it returns.

    Attributes:
        reverse: True to return the rows in reverse order.
        key: (column index, required value) for an equality lookup. If set, no other conditions are pushed down.
        key_is_array: True if the value in `key` is an array and the column must equal any of its elements.
    """

    conditions: tuple[ColumnCondition, ...] = ()
    reverse: bool = False
    key: tuple[int, Expression] | None = None
    key_is_array: bool = False


JoinKind = Literal["inner", "left", "right", "full", "semi", "anti"]


@plan_node
class HashJoin(Plan):
    """A hash join that builds a hash table from the right side and probes it with the left side.

    Right and full joins also return the unmatched right rows. `left_keys[i]` is matched with `right_keys[i]`, using the
    hash key of the type `key_types[i]`, which is the same for equal values. `residual` is an additional condition over
    both sides.
    """

    kind: JoinKind
    left: Plan
    right: Plan
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    key_types: tuple[int, ...]
    residual: Expression | None = None
    unique: bool = False


@plan_node
class HashLookup(Plan):
    """A correlated equality lookup without an index, for a subplan that runs once per outer row.

    On its second execution, the node loads the input into a hash table.

    Attributes:
        input: A plan without outer references.
        keys: The lookup keys, as expressions over the input.
        values: The values to look up, as expressions over outer columns.
        key_types: For each key, the OID of the type by which both the key and its value are hashed.
    """

    input: Plan
    keys: tuple[Expression, ...]
    values: tuple[Expression, ...]
    key_types: tuple[int, ...]


@plan_node
class NestedLoop(Plan):
    """A nested loop join.

    If `lateral` is set, the right side depends on the left row and is executed again for each one. Otherwise its rows
    are read from memory.
    """

    kind: JoinKind
    left: Plan
    right: Plan
    condition: Expression | None
    lateral: bool


@plan_node
class OrderedAggregate(Aggregate):
    """A streaming aggregate over sorted input.

    `ordered` holds the indexes of the keys by which the input is sorted. A group is complete, and is returned
    immediately, when one of these keys changes.
    """

    ordered: tuple[int, ...]


@plan_node
class PresortedSort(Sort):
    """An incremental sort, whose input is already sorted by the first `presorted` keys.

    It can return rows before it has read all of its input.
    """

    presorted: int


@plan_node
class PresortedWindow(Window):
    """A `Window` whose input is sorted by the partition keys at the indexes `presorted`. It preserves that order."""

    presorted: tuple[int, ...]


@plan_node
class ColumnarScan(Plan):
    """The rows that DuckDB has computed for the logical `plan` before the statement starts (`frontend.columnar`).

    Attributes:
        slot: The index of the execution's parameter whose method `batches` returns the rows.
        positions: The index of each column in those rows, or None if nothing reads it.
        rows: Their estimated number.
    """

    plan: Plan = field(metadata=NOT_EVALUATED)
    slot: int
    positions: tuple[int | None, ...]
    rows: float


@plan_node
class OneTimeFilter(Plan):
    """A filter whose condition uses no input columns.

    It returns all input rows if the condition is TRUE. Otherwise the input is not executed.
    """

    input: Plan
    condition: Expression
