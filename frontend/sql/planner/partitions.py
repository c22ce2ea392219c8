"""Scans of partitioned tables: one arm for each partition that the conditions do not exclude (partition pruning).

    Filter(PartitionedScan) ──expanded──▶ Append(Filter(Scan of a leaf), …)

Each arm is planned like a scan of an ordinary table, with that partition's indexes and statistics. Comparisons of a
partition key with constants remove arms from the plan. Comparisons with other values that do not depend on the row
(parameters, stable functions, columns of an outer row) are evaluated whenever the scan starts, and select among the
remaining arms. Every arm still tests all conditions, so pruning only has to avoid excluding too much.

An inheritance parent has an arm for itself and one for each descendant. It has no key, so none is excluded.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from frontend.sql.executor.values import flattened
from frontend.sql.partition_bounds import Restriction, bounds_of
from frontend.sql.plan import logical, walk
from frontend.sql.plan.logical import COMMUTED
from frontend.sql.plan.nodes import replace
from frontend.sql.planner.access_paths import filtered, has_subquery, stripped
from frontend.sql.planner.leakproof import is_leakproof
from frontend.types import oids
from frontend.types.casts import find_cast
from frontend.types.collators import Collator, collator_of
from storage.catalog.objects import Table
from storage.catalog.partitions import column_numbers, row_layout
from storage.catalog.type_oids import form_of
from storage.optimizations import ENABLED

_FAMILIES = {oids.INT2: oids.INT8, oids.INT4: oids.INT8, oids.VARCHAR: oids.TEXT}
"""Types whose values compare like those of another type."""
_WIDENED = {(oids.DATE, oids.TIMESTAMP), (oids.DATE, oids.TIMESTAMPTZ), (oids.TIMESTAMP, oids.TIMESTAMPTZ)}
"""(value type, key type) for which the comparison operators cast the value to the key's type."""
_UNKNOWN = object()


def partition_scan(scan: logical.PartitionedScan, leaf: Table) -> logical.Scan:
    """Return the scan of one partition, with the same column ids."""
    numbers = column_numbers(scan.table, leaf)
    attributes = tuple([numbers.get(attribute, attribute) for attribute in scan.attributes])
    alias = leaf.name if scan.alias == scan.table.name else scan.alias
    layout = row_layout(leaf, scan.table) if logical.WHOLE_ROW in attributes else None
    return logical.Scan(columns=scan.columns, table=leaf, alias=alias, attributes=attributes, layout=layout)


def expanded(scan: logical.PartitionedScan, conditions: Sequence[logical.Expression]) -> logical.Plan:
    """Return a logical plan that reads the rows of a partitioned table which satisfy `conditions`."""
    down: list[logical.Expression] = []
    above: list[logical.Expression] = []
    for condition in conditions:  # A condition that can fail must not overtake an earlier one, which may guard it.
        is_copied = _may_copy(condition) and (not above or is_leakproof(condition))
        (down if is_copied else above).append(condition)

    # An inheritance parent has no partition key, and so nothing to prune.
    if not scan.keys:
        arms = tuple([filtered(partition_scan(scan, leaf), down) for leaf in scan.leaves])
        tables = tuple([leaf.oid for leaf in scan.leaves])
        return filtered(logical.Append(columns=scan.columns, arms=arms, tables=tables), above)

    # Prune by the constants now.
    pruning = _Pruning(scan, down if ENABLED.partition_pruning else ())
    known = [item.value if isinstance(item, logical.Constant) else _UNKNOWN for item in pruning.values]
    kept = pruning.select(known)
    leaves = [leaf for leaf in scan.leaves if leaf.oid in kept]
    arms = tuple([filtered(partition_scan(scan, leaf), down) for leaf in leaves])
    if len(arms) == 1:
        return filtered(arms[0], above)
    plan = logical.Append(
        columns=scan.columns,
        arms=arms,
        tables=tuple([leaf.oid for leaf in leaves]),
        is_single=pruning.is_single(),
        sorted_by=_sorted_by(scan, kept),
    )
    if any(value is _UNKNOWN for value in known):  # Parameters and outer values prune further at run time.
        plan = replace(plan, values=tuple(pruning.values), select=pruning.select)
    return filtered(plan, above)


def _may_copy(condition: logical.Expression) -> bool:
    """Check whether each arm may test the condition. A subquery is repeated only where an index could use its value."""
    if walk.has_effects(condition):
        return False
    return not has_subquery(condition) or isinstance(condition, logical.Call | logical.Quantified)


def _sorted_by(scan: logical.PartitionedScan, kept: set[int]) -> logical.SortKey | None:
    key = scan.table.partition_key
    assert key is not None
    if key.strategy != "r" or len(key.parts) > 1:
        return None
    direct = {each.table for each in scan.table.partitions if not each.is_default}
    part = scan.keys[0].parts[0]
    if part is None or not kept <= direct:
        return None
    return logical.SortKey(expression=part, collator=collator_of(key.parts[0].locale))


class _Test(NamedTuple):
    """A condition on the key expression number `key`. `slots` are the indexes of the values that it compares with."""

    key: int
    operator: str  # a comparison, "array", "null" or "not null"; "=" has any number of values
    slots: tuple[int, ...] = ()
    collator: Collator | None = None


class _Clause(NamedTuple):
    """The AND of `tests` and, for each item of `choices`, the OR of its clauses."""

    tests: list[_Test]
    choices: list[list[_Clause]]


class _Pruning:
    """What a scan's conditions say about the partition keys.

    Attributes:
        values: The expressions that keys are compared with.
    """

    def __init__(self, scan: logical.PartitionedScan, conditions: Sequence[logical.Expression]) -> None:
        self._own = walk.produced_columns(scan)
        self._root = scan.table.oid
        self._keys: list[logical.Expression] = []
        self._levels = {key.table.oid: (bounds_of(key.table), [*map(self._number, key.parts)]) for key in scan.keys}
        self.values: list[logical.Expression] = []
        self._clause = self._clause_of(conditions)

    def _number(self, part: logical.Expression | None) -> int:
        """Return the index of a key part in `_keys`, or -1 if no condition can restrict it."""
        if part is None:
            return -1
        if _plain(part) not in self._keys:
            self._keys.append(_plain(part))
        return self._keys.index(_plain(part))

    def _clause_of(self, conditions: Sequence[logical.Expression]) -> _Clause:
        clause = _Clause([], [])
        for condition in conditions:
            if isinstance(condition, logical.BooleanOperation) and condition.operator == "or":
                arms = [self._clause_of(walk.conjuncts(arm)) for arm in condition.arguments]
                if all(arm.tests or arm.choices for arm in arms):
                    clause.choices.append(arms)
            elif (test := self._test_of(condition)) is not None:
                clause.tests.append(test)
        return clause

    def _test_of(self, condition: logical.Expression) -> _Test | None:
        match condition:
            case logical.Call(operator=operator, arguments=(left, right)) if operator in COMMUTED:
                test = self._compared(left, operator, [right]) or self._compared(right, COMMUTED[operator], [left])
                return test and test._replace(collator=condition.collator)
            case logical.InList(negated=False) if _is_equality(condition.comparison):
                return self._compared(condition.operand, "=", condition.items)
            case logical.Quantified(all=False, comparison=logical.Call(arguments=(_, element))):
                if _is_equality(condition.comparison) and _family(element.type) == _family(condition.operand.type):
                    return self._compared(condition.operand, "array", [condition.array])
            case logical.NullTest(row=False) if _plain(condition.operand) in self._keys:
                return _Test(self._keys.index(_plain(condition.operand)), "not null" if condition.negated else "null")
            case logical.Not(operand=key):
                return self._compared(key, "=", [logical.Constant(type=oids.BOOL, value=False)])
            case logical.ColumnRef():
                return self._compared(condition, "=", [logical.Constant(type=oids.BOOL, value=True)])
        return None

    def _compared(self, key: logical.Expression, operator: str, values: Sequence[logical.Expression]) -> _Test | None:
        if _plain(key) not in self._keys or walk.free_columns(tuple(values)) & self._own:
            return None
        if operator != "array":
            values = [_widened(value, key.type) for value in values]
            if any(_family(value.type) != _family(key.type) for value in values):
                return None
        slots = tuple(range(len(self.values), len(self.values) + len(values)))
        self.values += values
        return _Test(self._keys.index(_plain(key)), operator, slots)

    def is_single(self) -> bool:
        """Check whether the conditions give one value for every part of every partition key."""
        fixed = {test.key for test in self._clause.tests if test.operator == "=" and len(test.slots) == 1}
        return all(fixed.issuperset(numbers) for _, numbers in self._levels.values())

    def select(self, values: Sequence[Any]) -> set[int]:
        """Return the OIDs of the leaves that can hold matching rows, given the results of `values`."""
        return self._selected(self._clause, values, {})

    def _selected(self, clause: _Clause, values: Sequence[Any], outer: dict[int, list[Restriction]]) -> set[int]:
        known = dict(outer)
        for key, operator, slots, collator in clause.tests:
            given = [values[slot] for slot in slots]
            if not any(value is _UNKNOWN for value in given):
                known[key] = [*known.get(key, ()), _restriction(operator, given)._replace(collator=collator)]
        found: set[int] = set()
        waiting = [self._root]
        while waiting:
            oid = waiting.pop()
            if oid in self._levels:
                bounds, numbers = self._levels[oid]
                waiting += bounds.matching([known.get(number, ()) for number in numbers])
            else:
                found.add(oid)
        for arms in clause.choices:
            found &= set().union(*[self._selected(arm, values, known) for arm in arms])
        return found


def _restriction(operator: str, values: list[Any]) -> Restriction:
    if operator in ("=", "array"):
        return Restriction("in", values if operator == "=" else flattened(values[0]))
    return Restriction(operator, values[0]) if values else Restriction("null", operator == "null")


def _is_equality(comparison: logical.Expression) -> bool:
    """Check whether the comparison of an IN list is = on its unconverted operands."""
    return (
        isinstance(comparison, logical.Call)
        and comparison.operator == "="
        and all(isinstance(_plain(argument), logical.CaseValue) for argument in comparison.arguments)
    )


def _family(type_oid: int) -> int:
    return _FAMILIES.get(form_of(type_oid), form_of(type_oid))


def _plain(expression: logical.Expression) -> logical.Expression:
    """Strip the casts that change neither a value nor its order, such as that from a domain to its base type."""
    found = stripped(expression)
    if isinstance(found, logical.Cast) and found.implicit and _family(found.type) == _family(found.operand.type):
        return _plain(found.operand)
    return found


def _widened(value: logical.Expression, type_oid: int) -> logical.Expression:
    path = find_cast(value.type, type_oid, "i") if (value.type, type_oid) in _WIDENED else None
    return value if path is None else logical.Cast(type=type_oid, operand=value, path=path, implicit=True)
