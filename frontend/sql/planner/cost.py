"""Cardinality and cost estimates for plans.

Row counts come from table statistics (`statistics`) and the selectivity of conditions. Equality joins use the number of
distinct key values on each side. Estimates are not rounded up to a whole row, so that two alternatives below one row
can still be ranked.

    cost     startup: until the first row; total: until the last row. One unit is about a microsecond.

A plan that is read only in part, under a LIMIT, costs its startup plus that fraction of the remainder.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from frontend.builtin.extensions import VECTOR_METHODS
from frontend.sql.binder.collations import is_key
from frontend.sql.executor.key_types import is_key_compatible
from frontend.sql.executor.values import flattened
from frontend.sql.functions.key_conversions import BETWEEN_TYPES, OF_PATTERNS
from frontend.sql.plan import logical, walk
from frontend.sql.plan.equivalence import has_hash
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.plan.physical import (
    AccessPath,
    ColumnarScan,
    Conversion,
    HashJoin,
    HashLookup,
    NestedLoop,
    OrderedAggregate,
    PresortedSort,
    PresortedWindow,
    VirtualPath,
)
from frontend.sql.plan.walk import conjunction, conjuncts, produced_columns, references
from frontend.sql.planner.access_paths import (
    BOTH_SHARE,
    DISTINCT_DEFAULT,
    ENTRY_COST,
    PREFIX_SHARE,
    RANGE_SHARE,
    ROW_COST,
    SEEK_COST,
    KeyShape,
    SelectivityEstimator,
    has_subquery,
    is_category,
    reference_to,
    shapes,
    stripped,
)
from frontend.sql.planner.partitions import partition_scan
from frontend.sql.planner.probes import Probes
from frontend.sql.planner.sampling import IndexedExpression, KnownColumn
from frontend.sql.planner.statistics import TableStatistics
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, Table

FUNCTION_ROWS = 100.0
REPEATED_ROWS = 1000.0  # assumed for VALUES whose rows are supplied with the parameters
LOOKUP_ROWS = 2.0
LOOKUP_COST = 20.0  # one key lookup in a virtual relation
HASH_ROW_COST = 0.6
PROBE_COST = 0.3
LOOP_COST = 0.5  # per nested loop iteration, excluding the cost of the right side
PAIR_COST = 0.1
TEST_COST = 0.05
SUBQUERY_COST = 3.0
SORT_COST = 0.05  # per row, multiplied by log2 of the row count
GROUP_COST = 0.6
OUTPUT_COST = 0.1
# minimum fraction of rows that an anti join returns: queries often look for unmatched keys even when all keys seem to
# match
UNMATCHED_SHARE = 0.05
MATCH_SHARE = 0.05  # selectivity of a LIKE pattern
OPEN_RANGE_SHARE = 0.1
"""Default selectivity of an indexed range with one bound, low enough for the index to be used.

If the guess is wrong, the scan takes a few times longer, whereas the cost of the opposite mistake is unbounded.
"""
SMALL_ROWS = 1000.0
FEW_ROWS = 4.0  # all smaller row counts lead to the same plan
LIMIT_ROWS = 20.0  # assumed for a LIMIT whose value is not known yet
LIST_LENGTH = 10.0  # assumed length of an array whose value is not known yet
LIST_ITEMS_MAX = 100  # longest list whose items are looked up in column statistics
RECURSION = 10.0  # total rows of a recursive query, as a multiple of its non-recursive term


class Cost(NamedTuple):
    """Estimated cost until the first row (`startup`) and the last row (`total`), in units of about 1 µs."""

    startup: float
    total: float

    def partial(self, share: float) -> float:
        """Return the cost of producing the first fraction `selectivity` of the rows."""
        return self.startup + (self.total - self.startup) * share


class _Values(NamedTuple):
    """The statistics of an expression, if there are any, and its estimated number of distinct values."""

    column: KnownColumn | None
    distinct: float


class Estimates(SelectivityEstimator):
    """Row count and cost estimates for the logical and physical plan nodes of one statement."""

    def __init__(self, catalog: Catalog | None, statistics: TableStatistics, probes: Probes | None = None) -> None:
        self.probes = probes or Probes()
        self.scans: list[logical.Scan] = []
        self.has_one_time_filter = self.has_subqueries = False  # in the plans given to `learn`
        self.catalog = catalog
        self.statistics = statistics
        self.cte_rows: dict[int, float] = {}
        self._origins: dict[int, tuple[Table, int] | logical.Expression] = {}
        self._indexed: list[tuple[logical.Expression, tuple[Table, IndexedExpression]]] = []
        self._fixed: set[int] = set()  # columns that have a single value in all rows read
        self._rows: dict[int, tuple[float, logical.Plan]] = {}  # holding the node prevents reuse of its id()
        self._shapes: dict[tuple[int, int, int, bool], tuple[Sequence[KeyShape], logical.Scan]] = {}
        self._known: dict[int, _Values] = {}  # by column id, for the current `_origins`
        self._costs: dict[int, tuple[Cost, logical.Plan]] = {}

    def shapes(self, scan: logical.Scan, *, inverted: bool = False) -> Sequence[KeyShape]:
        """Return the keys of the table's primary key and valid ordered indexes, or with `inverted` its GIN indexes.

        The result is cached for the scan and its copies with an access path.
        """
        if inverted and not scan.table.indexes:
            return ()
        key = id(scan.table), id(scan.columns), id(scan.attributes), inverted
        known = self._shapes.get(key)
        if known is None:
            known = self._shapes[key] = shapes(scan, self.catalog, inverted=inverted), scan
        return known[0]

    # ── columns ────────────────────────────────────────────────────────────────────────────────────────────────────

    def learn(self, plan: object) -> None:
        """Record the table column or expression that each column of a plan comes from, for later estimates.

        This includes the columns of the plan's subqueries.
        """
        origins = self._origins
        self._known = {}
        self.has_subqueries |= has_subquery(plan)
        for item in walk.find(plan, logical.Plan):
            if isinstance(item, logical.Scan):
                self.scans.append(item)
                self._learn_expressions(item)
                for column, attribute in zip(item.columns, item.attributes, strict=True):
                    if attribute > 0:
                        origins[column.id] = item.table, attribute
            elif isinstance(item, logical.PartitionedScan) and item.leaves:
                self.learn(partition_scan(item, max(item.leaves, key=self.statistics.rows)))
            elif isinstance(item, logical.Filter):
                self._fixed.update([column.id for column in fixed_columns(item.condition)])
                self.has_one_time_filter |= any(not walk.free_columns(part) for part in conjuncts(item.condition))
            elif isinstance(item, logical.Project):
                for column, value in zip(item.columns, item.expressions, strict=True):
                    if (
                        not isinstance(value, logical.ColumnRef) or value.id != column.id
                    ):  # a passed-through column keeps its origin from the input
                        origins[column.id] = value
            elif isinstance(item, logical.Aggregate):
                origins.update(zip([column.id for column in item.columns], item.keys, strict=False))

    @contextmanager
    def within_partition(self, arm: logical.Plan) -> Iterator[None]:
        """Use the statistics of one arm of an Append. All arms have the same column ids."""
        origins, indexed, estimates = self._origins, self._indexed, self.probes.estimates
        self._origins, self._indexed, self.probes.estimates = dict(origins), [], False
        self.learn(arm)
        yield
        self._origins, self._indexed, self.probes.estimates = origins, indexed, estimates
        self._known = {}

    def _learn_expressions(self, scan: logical.Scan) -> None:
        for shape in self.shapes(scan) if scan.table.indexes else ():
            for part, key in zip(() if shape.index is None else shape.index.key, shape.expressions, strict=False):
                if part.expression is not None and key is not None:
                    self._indexed.append((key, (scan.table, IndexedExpression(key.type, part.expression))))

    def _origin(self, expression: logical.Expression) -> tuple[Table, int] | None:
        """Return the (table, attribute number) that an expression refers to, or None if it is computed."""
        found: tuple[Table, int] | logical.Expression | None = expression
        while isinstance(found, logical.Expression):
            found = stripped(found)
            found = self._origins.get(found.id) if isinstance(found, logical.ColumnRef) else None
        return found

    def _values(self, expression: logical.Expression) -> _Values:
        """Describe the values of an expression. Each join order asks for the same columns again."""
        found = self._known.get(expression.id) if isinstance(expression, logical.ColumnRef) else None
        if found is None:
            origin = self._analyzed(expression)
            column = None if origin is None else self.statistics.column(*origin)
            found = _Values(column, self._count_distinct(expression, column))
            if isinstance(expression, logical.ColumnRef):
                self._known[expression.id] = found
        return found

    def distinct(self, expression: logical.Expression) -> float:
        """Estimate the number of distinct values of an expression over its whole table."""
        return self._values(expression).distinct

    def _count_distinct(self, expression: logical.Expression, computed: KnownColumn | None) -> float:
        """Estimate the number of distinct values, from the best source that is available."""
        origin = self._origin(expression.arguments[0] if is_key(expression) else expression)
        if origin is None:  # It is not a table's column.
            if computed is not None:
                return computed.distinct
            return 2.0 if expression.type == oids.BOOL else DISTINCT_DEFAULT

        # Statistics come first. Without them, the schema gives a bound: a key is unique, and a foreign key has at most
        # as many values as the referenced table has rows.
        table, attribute = origin
        rows = self.statistics.rows(table)
        column = self.statistics.column(table, attribute)
        if column is not None:
            return max(min(column.distinct, rows), 1.0)
        if self._is_key(table, attribute):
            return rows
        if table.columns[attribute - 1].type == oids.BOOL:
            return 2.0
        for constraint in table.constraints:
            if constraint.kind == "f" and constraint.columns == (attribute,) and self.catalog is not None:
                referenced = self.catalog.objects.get(constraint.foreign_table)
                if isinstance(referenced, Table):
                    return max(min(self.statistics.rows(referenced), rows), 1.0)
        return min(rows, DISTINCT_DEFAULT)

    def _is_key(self, table: Table, attribute: int) -> bool:
        return table.row_key == (attribute,) or any(
            constraint.kind in "pu" and constraint.columns == (attribute,) for constraint in table.constraints
        )

    # ── conditions ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _analyzed(self, key: logical.Expression) -> tuple[Table, int | IndexedExpression] | None:
        """Return the table and the column or indexed expression whose statistics describe an expression."""
        return self._origin(key) or next((found for item, found in self._indexed if item == stripped(key)), None)

    def _column(self, key: logical.Expression) -> KnownColumn | None:
        return self._values(key).column

    def _by_value(
        self,
        kind: object,
        key: logical.Expression,
        values: tuple[logical.Expression, ...],
        measure: Callable[..., float | None],
        default: float,
        *,
        needs_context: bool = False,
    ) -> float:
        """Estimate a selectivity with `measure(column statistics, context, *values)`, directly or by a probe."""
        origin, column = self._analyzed(key), self._column(key)
        if origin is None or column is None:
            return default
        constants = [item.value for item in map(stripped, values) if isinstance(item, logical.Constant)]
        if len(constants) == len(values) and not needs_context:
            share = measure(column, None, *constants)
            return default if share is None else share
        table, attribute = origin
        statistics = self.statistics
        is_simple = len(self.scans) == 1 and len(self.shapes(self.scans[0])) <= bool(table.row_key)
        if is_simple and not self._has_vector_index(table):
            return default  # no estimate can change the plan

        def measure_now(*arguments: Any) -> float | None:
            newest = statistics.column(table, attribute)  # a timestamp histogram goes stale while the plan is cached
            return None if newest is None else measure(newest, *arguments)

        subject = kind, table.storage, attribute
        return min(self.probes.estimate(subject, values, measure_now, default, FEW_ROWS / statistics.rows(table)), 1.0)

    def _has_vector_index(self, table: Table) -> bool:
        indexes = () if self.catalog is None else map(self.catalog.objects.get, table.indexes)
        return any(isinstance(index, Index) and index.method in VECTOR_METHODS for index in indexes)

    def equal(self, key: logical.Expression, value: logical.Expression | None) -> float:
        """Estimate the fraction of rows in which `key` equals `value`, or is NULL if `value` is None."""
        if value is not None:
            return self.among(key, (value,))
        column = self._column(key)
        return 0.01 if column is None else max(column.nulls, 1e-6)

    def among(self, key: logical.Expression, values: tuple[logical.Expression, ...]) -> float:
        """Estimate the fraction of rows in which `key` equals one of `values`."""
        column, distinct = self._values(key)
        typical = min((1.0 / distinct if column is None else column.typical()) * len(values), 1.0)
        if column is None or len(values) > LIST_ITEMS_MAX:
            return typical
        if not all(is_key_compatible(stripped(key).type, value.type) for value in values):
            return typical
        if not column.is_skewed and not all(isinstance(stripped(value), logical.Constant) for value in values):
            return typical
        return self._by_value(
            "=", key, values, lambda known, _, *items: min(sum(map(known.equal, items)), 1.0), typical
        )

    def in_array(self, key: logical.Expression, array: logical.Expression) -> float:
        """Estimate the fraction of rows in which `key` equals an element of `array`."""
        by_element = is_key_compatible(stripped(key).type, type_by_oid(array.type).element)

        def measure(column: KnownColumn, _: object, value: list[Any] | None) -> float:
            items = flattened(value) or ()
            if by_element and column.is_skewed and len(items) <= LIST_ITEMS_MAX:
                return min(sum(map(column.equal, items)), 1.0)
            return min(column.typical() * len(items), 1.0)

        return self._by_value("any", key, (array,), measure, min(LIST_LENGTH / self.distinct(key), 1.0))

    def length(self, array: logical.Expression) -> float:
        """Estimate the number of elements of an array whose values are looked up."""
        if len(self.scans) == 1:
            return LIST_LENGTH  # The estimate matters in a join, which may repeat all lookups for each outer row.
        return self.probes.estimate("length", (array,), _length, LIST_LENGTH, LIST_LENGTH)

    def between(
        self,
        key: logical.Expression,
        low: logical.Expression | None,
        high: logical.Expression | None,
        *,
        is_indexed: bool = False,
    ) -> float:
        """Estimate the fraction of rows in which `key` is in a range. None means an unbounded side."""
        ends = tuple([end for end in (low, high) if end is not None])
        default = BOTH_SHARE if len(ends) == 2 else RANGE_SHARE
        origin = self._origin(key)
        converters = [convert for end in ends if (convert := _as_key(key, end.type)) is not None]

        # Without statistics, or with bounds that are not known when execution starts, only a default is possible. That
        # for a single bound is lower on an indexed column of a large table, so that the index is used.
        if self._column(key) is None or len(converters) < len(ends) or not is_known_at_start(ends):
            is_large = origin is None or self.statistics.rows(origin[0]) >= SMALL_ROWS
            return min(default, OPEN_RANGE_SHARE) if is_indexed and is_large else default

        # Otherwise the estimate depends on the values of the bounds, which may be parameters.
        def measure(column: KnownColumn, context: object, *values: Any) -> float:
            if None in values:
                return 0.0
            keys = [convert(context, value) for convert, value in zip(converters, values, strict=True)]
            return column.in_range(None if low is None else keys[0], None if high is None else keys[-1])

        needs_context = any(convert is not _unchanged for convert in converters)
        return self._by_value((low is None, high is None), key, ends, measure, default, needs_context=needs_context)

    def tightest(
        self, key: logical.Expression, bounds: Sequence[logical.Expression], *, is_upper: bool
    ) -> logical.Expression:
        """Return the most selective of several lower bounds, or of several upper bounds."""
        if len(bounds) == 1:
            return bounds[0]
        return min(bounds, key=lambda end: self.between(key, None, end) if is_upper else self.between(key, end, None))

    def with_prefix(
        self, key: logical.Expression, pattern: logical.Expression, convert: Conversion, default: float
    ) -> float:
        """Estimate the fraction of rows in which `key` starts with the fixed prefix of `pattern`.

        Return `default` if the pattern has no fixed prefix.
        """
        if not is_key_compatible(stripped(key).type, oids.TEXT) or pattern.type != oids.TEXT:
            return default

        if self._column(key) is None:

            def guess(context: Any, value: str | None) -> float | None:
                return PREFIX_SHARE if value is None or convert(context, value)[0] else None

            return self.probes.estimate((convert, default), (pattern,), guess, default, PREFIX_SHARE)

        def measure(column: KnownColumn, context: Any, value: str | None) -> float | None:
            if value is None:
                return 0.0
            low, high = convert(context, value)
            return column.between(low, high) if low else None

        return self._by_value((convert, default), key, (pattern,), measure, default)

    def selectivity(self, condition: logical.Expression | None) -> float:
        """Estimate the fraction of rows that satisfy a condition."""
        result = 1.0
        ranges: dict[logical.Expression, list[logical.Expression | None]] = {}
        for part in conjuncts(condition):
            bound = _bound(part)
            if bound is None:
                result *= self._share(part)
            else:
                key, place, value = bound
                ends = ranges.setdefault(key, [None, None])
                other = ends[place]
                ends[place] = value if other is None else self.tightest(key, [other, value], is_upper=bool(place))
        for key, (low, high) in ranges.items():
            result *= self.between(key, low, high)
        return result

    def _share(self, part: logical.Expression) -> float:
        """Estimate the fraction of rows that satisfy one conjunct."""
        # A conjunct is never an AND. The arms of an OR are assumed not to overlap.
        if isinstance(part, logical.BooleanOperation):
            return min(sum([self.selectivity(item) for item in part.arguments]), 1.0)
        if isinstance(part, logical.Not):
            return max(1.0 - self.selectivity(part.operand), 0.0)

        # Comparisons use the column's statistics. Between two columns, the one with more distinct values decides.
        if isinstance(part, logical.Call) and part.operator in ("=", "<>") and len(part.arguments) == 2:
            first, second = part.arguments
            if references(second) and not references(first):
                first, second = second, first
            equal = min(self.equal(first, second), 1.0 / self.distinct(second) if references(second) else 1.0)
            return equal if part.operator == "=" else 1.0 - equal
        if isinstance(part, logical.Call) and part.operator in OF_PATTERNS and len(part.arguments) == 2:
            return self.with_prefix(part.arguments[0], part.arguments[1], OF_PATTERNS[part.operator], MATCH_SHARE)
        if isinstance(part, logical.Call) and part.operator in _MATCHES:
            return MATCH_SHARE if _MATCHES[part.operator] else 1.0 - MATCH_SHARE

        # Lists and tests are equalities with some values, with NULL or with a Boolean.
        if isinstance(part, logical.InList):
            share = self.among(part.operand, part.items)
            return 1.0 - share if part.negated else share
        if isinstance(part, logical.Quantified) and isinstance(part.comparison, logical.Call):
            if part.comparison.operator == "=" and not part.all:
                return self.in_array(part.operand, part.array)
            if part.comparison.operator == "<>" and part.all:
                return 1.0 - self.in_array(part.operand, part.array)
        if isinstance(part, logical.NullTest):
            share = self.equal(part.operand, None)
            return 1.0 - share if part.negated else share
        if isinstance(part, logical.Constant):
            return 1.0 if part.value else 0.0
        if isinstance(part, logical.BooleanTest) and part.test != "unknown":
            share = self.equal(part.operand, logical.Constant(type=oids.BOOL, value=part.test == "true"))
            return 1.0 - share if part.negated else share
        if isinstance(part, logical.ColumnRef):
            return self.equal(part, logical.Constant(type=oids.BOOL, value=True))

        # Nothing is known about the rest.
        if isinstance(part, walk.SUBQUERIES):
            return 0.5
        return RANGE_SHARE

    def matching(self, conditions: Sequence[logical.Expression]) -> float:
        """Estimate the fraction of row pairs that satisfy the conditions of a join."""
        share = 1.0
        others: list[logical.Expression] = []
        for part in conditions:
            if isinstance(part, logical.Call) and part.operator == "=" and len(part.arguments) == 2:
                if references(part) <= self._fixed:
                    continue  # both sides are already fixed to the same value
                share /= max([self.distinct(side) for side in part.arguments if references(side)], default=1.0)
            else:
                others.append(part)
        return share * self.selectivity(conjunction(others)) if others else share

    def joined(
        self, kind: str, left: logical.Plan, right: logical.Plan, conditions: Sequence[logical.Expression]
    ) -> float:
        """Estimate the number of rows that a join produces."""
        left_rows, right_rows = self.rows(left), self.rows(right)
        pairs = left_rows * right_rows * self.matching(conditions)
        if kind == "inner":
            return pairs
        if kind in ("semi", "anti"):
            matched = left_rows * self._matched(right, conditions)
            return matched if kind == "semi" else max(left_rows - matched, left_rows * UNMATCHED_SHARE)
        pairs = max(pairs, left_rows) if kind in ("left", "full") else pairs
        return max(pairs, right_rows) if kind in ("right", "full") else pairs

    def _matched(self, right: logical.Plan, conditions: Sequence[logical.Expression]) -> float:
        """Estimate the fraction of left rows that have a match in `right`."""
        share = 1.0
        inner = produced_columns(right)
        for part in conditions:
            if isinstance(part, logical.Call) and part.operator == "=" and len(part.arguments) == 2:
                mine, other = part.arguments
                if references(mine) & inner:
                    mine, other = other, mine
                share *= min(self._remaining(other, self.rows(right)) / self.distinct(mine), 1.0)
            else:
                share *= self.selectivity(part)
        return share

    def _remaining(self, expression: logical.Expression, rows: float) -> float:
        """Estimate the number of distinct values of an expression in `rows` random rows of its table."""
        distinct = self.distinct(expression)
        origin = self._origin(expression)
        everything = rows if origin is None else self.statistics.rows(origin[0])
        if rows >= everything:
            return min(distinct, rows)
        return distinct * (1.0 - math.pow(1.0 - rows / everything, everything / distinct))

    # ── rows ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def note(self, node: logical.Plan, rows: float) -> logical.Plan:
        """Override the row estimate of a node, and return the node."""
        self._rows[id(node)] = rows, node
        return node

    def rows(self, node: logical.Plan) -> float:
        """Estimate the number of rows that a physical or logical plan produces."""
        known = self._rows.get(id(node))
        if known is None:
            known = self._rows[id(node)] = self._find_rows(node), node
        return known[0]

    def _find_rows(self, node: logical.Plan) -> float:
        """Estimate the number of rows that a logical or physical node returns."""
        if isinstance(node, logical.Scan):
            if isinstance(node.path, AccessPath):
                return node.path.rows
            return self.statistics.rows(node.table)
        if isinstance(node, (logical.Project, logical.Sort)):
            return self.rows(node.input)
        if isinstance(node, logical.PartitionedScan):
            return max(sum(map(self.statistics.rows, node.leaves)), 1.0)
        if isinstance(node, logical.Append):
            return sum(map(self.rows, node.arms)) * _share_of_arms(node)

        # A filter above an index scan may repeat conditions that the path has counted (`known`).
        if isinstance(node, logical.Filter):
            path = node.input.path if isinstance(node.input, logical.Scan) else None
            known = path.conditions if isinstance(path, AccessPath) else ()
            if isinstance(path, AccessPath) and path.index is not None and path.index.predicate is not None:
                # The conditions that imply the predicate have been counted already.
                assert isinstance(node.input, logical.Scan)
                rest = [part for part in conjuncts(node.condition) if part not in known]
                return min(
                    path.rows, self.statistics.rows(node.input.table) * self.selectivity(conjunction([*known, *rest]))
                )
            if known:
                rest = [part for part in conjuncts(node.condition) if part not in known]
                return self.rows(node.input) * self.selectivity(conjunction(rest))
            return self.rows(node.input) * self.selectivity(node.condition)

        if isinstance(node, HashLookup):
            rows = self.rows(node.input)
            for key in node.keys:
                rows /= self.distinct(key)
            return rows

        # Sources without statistics have fixed guesses, unless they know their size.
        if isinstance(node, logical.Values):
            return float(len(node.rows)) if not node.repeated else REPEATED_ROWS
        if isinstance(node, logical.VirtualScan) and isinstance(node.path, VirtualPath) and node.path.key is not None:
            return FUNCTION_ROWS / 2 if is_category(node, node.path.key[0]) else LOOKUP_ROWS
        if isinstance(node, logical.FunctionScan):
            return self._function_rows(node.calls[0], FUNCTION_ROWS)
        if isinstance(node, logical.VirtualScan):
            return FUNCTION_ROWS
        if isinstance(node, ColumnarScan):
            return node.rows
        if isinstance(node, logical.CteScan):
            return self.cte_rows.get(node.cte, 1000.0)

        # Nodes that change the number of their input's rows. Set operations are all estimated like UNION ALL.
        if isinstance(node, logical.Aggregate):
            return self._groups(node, node.keys) if node.keys else 1.0
        if isinstance(node, logical.Distinct):
            return self._groups(node, node.on if node.on is not None else [reference_to(item) for item in node.columns])
        if isinstance(node, logical.Limit):
            return min(self.rows(node.input), self.wanted_rows(node) or self.rows(node.input))
        if isinstance(node, logical.SetOperation):
            return self.rows(node.left) + self.rows(node.right)
        if isinstance(node, logical.ProjectSet):
            return self.rows(node.input) * max([self._function_rows(item, 10.0) for item in node.expressions])
        if isinstance(node, HashJoin | NestedLoop | logical.Join):
            return self._join_rows(node)
        if isinstance(node, logical.With):
            return self.rows(node.body)

        inputs = list(walk.inputs_of(node))
        return self.rows(inputs[0]) if inputs else 1.0

    def _function_rows(self, call: logical.Expression, default: float) -> float:
        if not isinstance(call, logical.SetReturningCall):
            return 1.0
        measure = _SET_SIZES.get(call.signature)
        if measure is None:
            return default
        return self.probes.estimate(call.signature, call.arguments, measure, default, FEW_ROWS)

    def wanted_rows(self, node: logical.Limit) -> float | None:
        """Estimate how many rows a LIMIT reads, including those that OFFSET skips. None means all rows."""
        if node.count is None or (isinstance(node.count, logical.Constant) and node.count.value is None):
            return None
        terms = (node.count,) if node.offset is None else (node.count, node.offset)
        if all(isinstance(term, logical.Constant) for term in terms):
            return max(float(sum([getattr(term, "value", 0) or 0 for term in terms])), 1.0)

        def measure(_: object, count: int | None, offset: int | None = 0) -> float:
            return _ALL_ROWS if count is None else min(count + (offset or 0), _ALL_ROWS)

        return self.probes.estimate("limit", terms, measure, LIMIT_ROWS, FEW_ROWS)

    def _groups(self, node: logical.Aggregate | logical.Distinct, keys: Sequence[logical.Expression]) -> float:
        rows = self.rows(node.input)
        groups = 1.0
        for key in keys:
            groups *= self.distinct(key)
            if groups >= rows:
                return rows
        return min(groups, rows)

    def _join_rows(self, node: HashJoin | NestedLoop | logical.Join) -> float:
        if isinstance(node, HashJoin):  # no estimate was recorded with `note`, as in EXPLAIN
            equal = 1.0
            for mine, other in zip(node.left_keys, node.right_keys, strict=True):
                equal /= max(self.distinct(mine), self.distinct(other))
            pairs = self.rows(node.left) * self.rows(node.right) * equal * self.selectivity(node.residual)
            return max(pairs, self.rows(node.left)) if node.kind == "left" else pairs
        if isinstance(node, NestedLoop) and node.lateral:
            left, right = self.rows(node.left), self.rows(node.right)
            return (
                min(left, left * right)
                if node.kind in ("semi", "anti")
                else max(left * right, left * (node.kind == "left"))
            )
        return self.joined(node.kind, node.left, node.right, conjuncts(node.condition))

    # ── cost ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def cost(self, node: logical.Plan) -> Cost:
        """Estimate the cost of running a physical plan once."""
        known = self._costs.get(id(node))
        if known is None:
            known = self._costs[id(node)] = self._find_cost(node), node
        return known[0]

    def _find_cost(self, node: logical.Plan) -> Cost:
        """Estimate a node's cost up to its first row (startup), and for all its rows (total)."""
        if isinstance(node, logical.Scan):
            if isinstance(node.path, AccessPath):
                # A secondary index adds a lookup of each row.
                per_row = ROW_COST if node.path.index is None and not node.path.arms else ENTRY_COST
                return Cost(SEEK_COST, SEEK_COST * node.path.lookups + self.rows(node) * per_row)
            return Cost(SEEK_COST, SEEK_COST + self.rows(node) * ROW_COST)
        if isinstance(node, NestedLoop):
            return self._loop_cost(node)
        if isinstance(node, HashJoin):  # The whole right side is hashed before the first row.
            left, right = self.cost(node.left), self.cost(node.right)
            built = right.total + self.rows(node.right) * HASH_ROW_COST
            probed = self.rows(node.left) * PROBE_COST + self.rows(node) * OUTPUT_COST
            return Cost(built + left.startup, built + left.total + probed)
        if isinstance(node, logical.Filter):
            return self._filter_cost(node, self.cost(node.input))
        if isinstance(node, logical.Append):  # Run-time pruning leaves only a share of the arms.
            costs = [self.cost(arm) for arm in node.arms] or [Cost(0.0, 0.0)]
            selected = sum([cost.total for cost in costs]) * _share_of_arms(node)
            return Cost(min(costs[0].startup, selected), selected)
        if isinstance(node, logical.VirtualScan):
            return Cost(0.0, LOOKUP_COST if node.path is not None else FUNCTION_ROWS * LOOP_COST)
        if isinstance(node, HashLookup):  # cost per lookup once the hash table is built
            return Cost(PROBE_COST, PROBE_COST + self.rows(node) * OUTPUT_COST)

        # The remaining nodes add their own work to that of their inputs. A node that needs all its input first has that
        # in its startup cost, and one that streams does not.
        inputs = [*map(self.cost, walk.inputs_of(node))]
        total = Cost(*map(sum, zip((0, 0), *inputs, strict=True)))
        if isinstance(node, logical.Sort):
            rows = self.rows(node.input)
            if isinstance(node, PresortedSort):
                return Cost(total.startup, total.total + rows * OUTPUT_COST)
            sorted_ = total.total + rows * SORT_COST * math.log2(rows + 2)
            return Cost(sorted_, sorted_ + rows * OUTPUT_COST)
        if isinstance(node, logical.Window):
            computed = total.total + self.rows(node) * GROUP_COST
            return Cost(total.startup if isinstance(node, PresortedWindow) else computed, computed)
        if isinstance(node, logical.Limit):
            rows = self.rows(node.input)
            return Cost(total.startup, total.partial(min((self.wanted_rows(node) or rows) / max(rows, 1.0), 1.0)))
        if isinstance(node, logical.Aggregate | logical.Distinct):
            grouped = total.total + self.rows(node.input) * GROUP_COST
            is_stream = isinstance(node, logical.Distinct | OrderedAggregate)
            return Cost(total.startup if is_stream else grouped, grouped + self.rows(node) * OUTPUT_COST)
        return Cost(total.startup, total.total + self.rows(node) * OUTPUT_COST)

    def _filter_cost(self, node: logical.Filter, source: Cost) -> Cost:
        """Estimate the cost of a Filter.

        Conditions run in order, each on the rows that passed the earlier ones. Uncorrelated subqueries are counted
        once.
        """
        rows = self.rows(node.input)
        once = 0.0
        total = source.total
        for part in conjuncts(node.condition):
            total += rows * TEST_COST
            if has_subquery(part):
                for item in walk.walk_local(part):
                    if isinstance(item, walk.SUBQUERIES):
                        found = self.cost(item.plan)
                        if not walk.free_columns(item.plan):
                            once += found.total
                            continue
                        is_first = isinstance(item, logical.Exists)
                        needed = 1.0 / max(self.rows(item.plan), 1.0) if is_first else 1.0
                        total += rows * (SUBQUERY_COST + found.partial(needed))
                rows *= self.selectivity(part)
        return Cost(source.startup + once, total + once)

    def _loop_cost(self, node: NestedLoop) -> Cost:
        left, right = self.cost(node.left), self.cost(node.right)
        rounds = self.rows(node.left)
        if node.lateral:
            each = right.total
            if node.kind in ("semi", "anti"):
                each = right.partial(1.0 / max(self.rows(node.right), 1.0))
            return Cost(left.startup + right.startup, left.total + rounds * (each + LOOP_COST))
        pairs = rounds * self.rows(node.right)
        return Cost(right.total + left.startup, right.total + left.total + rounds * LOOP_COST + pairs * PAIR_COST)


_LOWER, _UPPER = (">", ">="), ("<", "<=")
_MATCHES = {"~~": True, "~~*": True, "~": True, "~*": True, "!~~": False, "!~~*": False, "!~": False, "!~*": False}


def _bound(part: logical.Expression) -> tuple[logical.Expression, int, logical.Expression] | None:
    """Decompose an inequality with a row-independent value into (key, 0 for lower or 1 for upper, value).

    Return None for any other condition.
    """
    if not isinstance(part, logical.Call) or len(part.arguments) != 2 or part.operator not in (*_LOWER, *_UPPER):
        return None
    first, second = part.arguments
    is_upper = part.operator in _UPPER
    if references(first) and not references(second):
        key, value = first, second
    elif references(second) and not references(first):
        key, value, is_upper = second, first, not is_upper
    else:
        return None
    return (key, int(is_upper), value) if has_hash(key) else None


def fixed_columns(condition: logical.Expression | None) -> list[logical.ColumnRef]:
    """Return the columns that a condition equates to a constant or parameter."""
    found = []
    for part in conjuncts(condition):
        if isinstance(part, logical.Call) and part.operator == "=" and len(part.arguments) == 2:
            first, second = [stripped(side) for side in part.arguments]
            if isinstance(second, logical.ColumnRef):
                first, second = second, first
            if isinstance(first, logical.ColumnRef) and isinstance(second, logical.Constant | logical.ParameterRef):
                found.append(first)
    return found


_ALL_ROWS = 1e12

_SET_SIZES: dict[str, Callable[..., float | None]] = {
    "unnest(anyarray)": lambda _, array: len(array or ()),
    **{
        f"generate_series({kind},{kind})": lambda _, first, last: 0 if None in (first, last) else last - first + 1
        for kind in ("int4", "int8")
    },
}


def constant_set_size(call: logical.Expression) -> float | None:
    """Return the number of rows of generate_series or unnest with constant arguments, or None for any other call."""
    if not isinstance(call, logical.SetReturningCall) or call.signature not in _SET_SIZES:
        return None
    values = [item.value for item in map(stripped, call.arguments) if isinstance(item, logical.Constant)]
    return max(_SET_SIZES[call.signature](None, *values) or 0, 0) if len(values) == len(call.arguments) else None


def _as_key(key: logical.Expression, value_type: int) -> Callable[[Any, Any], Any] | None:
    """Return a function of (context, value) that approximates a value in the key's type; None if there is none."""
    key_type = stripped(key).type
    if is_key_compatible(key_type, value_type):
        return _unchanged
    convert = BETWEEN_TYPES.get((key_type, value_type))
    return None if convert is None else lambda context, value: convert(context, value)[0]


def _unchanged(_: object, value: Any) -> Any:
    return value


def _share_of_arms(node: logical.Append) -> float:
    """Estimate the fraction of an Append's arms that one execution reads."""
    return 1.0 / len(node.arms) if node.is_single and node.arms else 1.0


def _length(_: object, array: list[Any] | None) -> float:
    return len(flattened(array) or ())
