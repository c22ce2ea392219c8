"""What the planner adds to the bound plan: how a table is read and how a join is done.

The logical nodes stay as they are; the planner puts an `AccessPath` into `Scan.path`, a `VirtualPath` into `VirtualScan.path`, and replaces `Join` by `HashJoin` or
`NestedLoop`. Everything else of the physical plan is decided by the compiler from the shape of the tree (top-N sorts,
aggregates without keys, sub-generators).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Any, Literal

from frontend.sql.plan.logical import Aggregate, Expression, Plan, Scan, Sort, Window
from frontend.sql.plan.walk import NOT_EVALUATED, expressions_of

if TYPE_CHECKING:
    from dataclasses import dataclass

    from frontend.evaluation.context import Context
    from storage.catalog.objects import Index
    from storage.encoding.keys import KeyColumn
else:
    from frontend.sql.plan.dataclass import dataclass

Conversion = Callable[["Context", Any], Sequence[Any]]
"""From a compared value to values of a key column's type (`compiler.key_conversions`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bound:
    """One side of a range over a key column: `value` is compared with the column's own type.

    Attributes:
        convert: turns the value into one of that type first.
        following: values of the next key columns, from a row comparison.
    """

    value: Expression
    inclusive: bool
    convert: Conversion | None = None
    following: tuple[Expression, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class InvertedCondition:
    """A condition by which an inverted index finds rows: `operator` between the indexed value (part number `part` of the key) and `operand`."""

    part: int
    operator: str
    operand: Expression


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessPath:
    """How the rows of a Scan are found.

    Attributes:
        index: the index to go through; None: the rows themselves (primary key, or the hidden row id).
        key: the index's key columns as they are encoded.
        equals: values for the leading key columns. An entry None means IS NULL. Values may refer to columns of an outer
            node: the path of an index nested loop.
        many: for the position after `equals`: an InList's items or one array expression; each is looked up in turn.
        convert: turns each of these into the keys that may equal it.
        sorts_list: they are looked up in the index's order.
        low, high: range over the position after `equals` and the list.
        prefix: LIKE 'abc%' over the position after `equals`: the constant prefix.
        reverse: walk from the end.
        conditions: the conditions that the path implies, for EXPLAIN.
        unique: at most one row for each combination of values.
        rows: estimate.
        lookups: estimate of how many values are looked up in turn.
        ordered: whether the walk gives the index's order (not with `many`).
        search: of an inverted index, in place of all that is said of keys. The rows may be others, too: the conditions are tested again.
        arms: of an OR, in place of all the rest: the rows that any of these paths finds, each once. The conditions are tested again.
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
    unique: bool = False
    rows: float = 1.0
    lookups: float = 1.0
    search: tuple[InvertedCondition, ...] = ()
    arms: tuple[AccessPath, ...] = ()

    @property
    def expressions(self) -> tuple[Expression, ...]:
        """Everything the path evaluates before it can look."""
        return tuple(expressions_of(self))

    @property
    def ordered(self) -> bool:
        return self.many is None and self.many_array is None and not self.search and not self.arms

    @property
    def full(self) -> bool:
        """Whether it reads everything."""
        bounded = (
            self.equals or self.low is not None or self.high is not None or self.prefix is not None or self.not_null
        )
        return not bounded and self.ordered


def retested(plan: Plan) -> tuple[Expression, ...]:
    """The conditions of a scan's path that are tested again, on each row that it has found."""
    path = plan.path if isinstance(plan, Scan) else None
    return path.conditions if isinstance(path, AccessPath) and (path.search or path.arms) else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnCondition:
    """A condition on a column of a virtual relation.

    Attributes:
        position: of the column in the relation, from 0.
        operator: =, <, <=, >, >= or "in".
        values: to compare with; with "in" also `array`.
        condition: as it was written, for EXPLAIN.
    """

    position: int
    operator: str
    values: tuple[Expression, ...]
    array: Expression | None
    condition: Expression = field(metadata=NOT_EVALUATED)


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualPath:
    """What a virtual relation is told, so that it does not make rows that nobody wants. The conditions are tested again.

    Attributes:
        reverse: the last rows first.
        key: (position of a column, the value that it has in all rows that are wanted); nothing else is told then.
        key_is_array: the value of `key` is an array, and the column equals any of its elements.
    """

    conditions: tuple[ColumnCondition, ...] = ()
    reverse: bool = False
    key: tuple[int, Expression] | None = None
    key_is_array: bool = False


JoinKind = Literal["inner", "left", "right", "full", "semi", "anti"]


@dataclass(frozen=True, slots=True, kw_only=True)
class HashJoin(Plan):
    """The right side is put into a hash table, the left side probes. `right` and `full` also give unmatched right rows.

    `keys` are pairs (left expression, right expression, type whose hash key makes equal values alike); `residual` sees both
    sides. `null_safe`: a NOT IN anti join, where NULLs on either side decide (None of the rows then).
    """

    kind: JoinKind
    left: Plan
    right: Plan
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    key_types: tuple[int, ...]
    residual: Expression | None = None
    unique: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HashLookup(Plan):
    """Rows of a table by values from outside, for what runs once for each outer row and has no index: the second time, the table is put into a hash table.

    Attributes:
        input: depends on nothing outside.
        keys, values: over the input, and over the outer columns; `key_types` as in `HashJoin`.
    """

    input: Plan
    keys: tuple[Expression, ...]
    values: tuple[Expression, ...]
    key_types: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NestedLoop(Plan):
    """For each left row the right side is run: again where it depends on the left row (`lateral`), else from memory."""

    kind: JoinKind
    left: Plan
    right: Plan
    condition: Expression | None
    lateral: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderedAggregate(Aggregate):
    """Groups of rows that come in order: a group is complete when one of the keys `ordered` (their places) changes, and comes at once."""

    ordered: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PresortedSort(Sort):
    """A sort of rows that come in the order of the first `presorted` keys: it returns rows before it has seen all."""

    presorted: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PresortedWindow(Window):
    """A window whose input is ordered by the partition keys at the places `presorted`; its rows keep that order."""

    presorted: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class OneTimeFilter(Plan):
    """All rows of the input if a condition on none of its columns is TRUE; otherwise the input does not run."""

    input: Plan
    condition: Expression
