"""Decides which work on a scan's rows a stateless gateway hands to the storage nodes (`storage.pushdown`).

    Aggregate, DISTINCT or top-N sort       becomes a merge or a cut
      └─ projections and filters            stay here
           └─ Filter                        its comparisons of a column with a fixed value become the condition
                └─ Scan                     of a table or of each partition, or of one range of the primary key

The generated code stays what it would be without a pushdown, except that aggregates count a row by its weight. It tests
the whole filter again. For a merged row, which has the values of the group's first row, that gives the result of the
whole group: its rows have all passed the conditions that were sent *exactly*, and are identical in every column that
any other expression uses.

Only the filter directly above the scan is sent. The size of the replies decides the number of round trips, which
EXPLAIN ANALYZE shows. In a statement with policies or security barrier views, a filter is therefore sent entirely or
not at all. The unsent part might hide rows, whose values a role could then test with the other part.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import structs

from frontend.builtin import registry
from frontend.builtin.lookup import is_routine
from frontend.sql.executor.values import flattened
from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import AccessPath, OneTimeFilter
from frontend.sql.plan.stored_orders import STORED_ORDERS
from storage.catalog.type_oids import form_of
from storage.optimizations import ENABLED
from storage.pushdown import INTEGERS, Condition, Cut, Operator, Order, Pushdown, Role

if TYPE_CHECKING:
    from frontend.sql.compiler.codegen import Scope
    from frontend.sql.compiler.pipeline import Pipeline

TESTS_MAX = 32
"""The limit for the comparisons in a condition, which bounds a storage node's work on one page."""

WEIGHT = -1
"""The column id of the number of table rows that a merged or cut row stands for. Real column ids are positive."""

_OPERATORS: dict[str, Operator] = {"eq": "in", "ne": "not in", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}
_PLAIN_COMPARISONS = {
    f"({{0}} {sign} {{1}})": _OPERATORS[name]
    for name, sign in {"eq": "==", "ne": "!=", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}.items()
}
_KEYED_COMPARISON = re.compile(r"(float(?:4|8|48|84)|numeric_|bpchar)(eq|ne|lt|le|gt|ge)\(")
_SENT_TYPES = frozenset([type(None), bool, int, float, str, bytes, Decimal])
_MIRRORED: dict[Operator, Operator] = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_SUMMED = ("int2", "int4", "int8", "numeric")
_ORDERED = (*_SUMMED, "oid", "date", "time", "timestamp", "timestamptz", "text", "float4", "float8", "bpchar")
_ROLES: dict[str, Role] = {
    "count(any)": "count",
    **{f"{name}({kind})": "sum" for name in ("sum", "avg") for kind in _SUMMED},
    **{f"min({kind})": "min" for kind in _ORDERED},
    **{f"max({kind})": "max" for kind in _ORDERED},
}


class Partial(NamedTuple):
    """A column of merged rows that holds a partial aggregate of `attribute`. `id` is its negative column id."""

    id: int
    attribute: int
    role: Role


class _Operand(NamedTuple):
    """How to compute one of `Pushdown.operands`: `listed` is called with the values of the expressions."""

    expressions: tuple[logical.Expression, ...]
    listed: Callable[..., Sequence[Any]] = lambda *values: values


@dataclass
class PushdownPlan:
    """The pushdown of one scan, without the values that are known only when the scan starts.

    Attributes:
        sent: The parts of the filter for which there is a condition.
        tested: The attributes that these conditions test.
        unsettled: The parts of the filter that a row can fail although it has passed the conditions.
        keys: For a merge, the attributes in which its rows are identical.
        calls: The aggregate calls of a merge.
        sort_key, bound: For a cut, the first sort key and the source of the number of rows.
    """

    scan: logical.Scan
    conditions: list[Condition] = field(default_factory=list)
    operands: list[_Operand] = field(default_factory=list)
    sent: list[logical.Expression] = field(default_factory=list)
    tested: set[int] = field(default_factory=set)
    unsettled: list[logical.Expression] = field(default_factory=list)
    keys: frozenset[int] | None = None
    partials: list[Partial] = field(default_factory=list)
    calls: Sequence[logical.AggregateCall] = ()
    cut: Cut | None = None
    sort_key: logical.SortKey | None = None
    bound: str = ""

    @property
    def has_weights(self) -> bool:
        """Check whether the rows are merged or cut, and not only filtered."""
        return self.keys is not None or self.cut is not None

    def template(self, attributes: Sequence[int], added: list[Any]) -> Pushdown:
        """Return the pushdown, without operands, for rows of the given attributes and then the partial aggregates."""
        columns: list[tuple[int, Role]] = [(each, "key" if each in (self.keys or ()) else "any") for each in attributes]
        columns += [(each.attribute, each.role) for each in self.partials]
        roles = [(role, _order_of(self.scan, attribute) or "plain") for attribute, role in columns]
        return Pushdown(
            places=tuple([attribute - 1 for attribute, _ in columns]),
            added=added,
            is_range=isinstance(self.scan.path, AccessPath) and not self.scan.path.full,
            condition=Condition("and", parts=tuple(self.conditions)) if self.conditions else None,
            roles=() if self.keys is None else tuple(roles),
            cut=self.cut,
        )

    def emit(self, pipe: Pipeline, template: Pushdown, scope: Scope) -> str:
        """Emit code that adds the operands to the template. Return a local that holds the result, or None.

        If an operand cannot be computed, nothing is pushed down, and the filter raises the error if it gets that far.
        """
        bind = pipe.module.bind

        def completed() -> str:
            lists = [
                f"{bind(each.listed, 'listed')}(*{pipe.expressions.tuple_of(each.expressions, scope)})"
                for each in self.operands
            ]
            lists += [f"[{self.bound}]"] if self.cut else []
            code = f"{bind(_with_operands, 'with_operands')}({bind(template, 'pushdown')}, [{', '.join(lists)}])"
            values = tuple([value for each in self.operands for value in each.expressions])
            if all(
                isinstance(value, logical.ColumnRef) or is_known_at_start(value, immutable=True) for value in values
            ):
                return code
            return f"None if state.cursor_view else {code}"  # A setting may change between two FETCH statements.

        return pipe.attempted(completed)


def _with_operands(template: Pushdown, operands: list[Sequence[Any]]) -> Pushdown | None:
    """Return the pushdown with these operands, or None if one of them would not arrive unchanged."""
    for values in operands:
        for value in values:
            if type(value) not in _SENT_TYPES or (type(value) is int and value not in INTEGERS):
                return None
    return structs.replace(template, operands=operands)


def _elements(array: list[Any] | None) -> Sequence[Any]:
    return (None,) if array is None else flattened(array) or ()


def _longest_literal(pattern: str | None) -> Sequence[str | None]:
    """Return, as an operand, a string that every text which matches the LIKE pattern contains."""
    return (pattern and ("" if "\\" in pattern else max(re.split("[%_]", pattern), key=len)),)


def _order_of(scan: logical.Scan, attribute: int) -> Order | None:
    return STORED_ORDERS.get(form_of(scan.table.columns[attribute - 1].type))


def _unconverted(expression: logical.Expression) -> logical.Expression:
    """Remove the casts that leave the run-time value as it is, such as from varchar to text."""
    while isinstance(expression, logical.Cast) and expression.path.implementation.inline == "{0}":
        expression = expression.operand
    return expression


def _attribute_of(scan: logical.Scan, expression: logical.Expression) -> int:
    """Return the number of the scan's stored column that has the expression's value, or 0."""
    if isinstance(expression := _unconverted(expression), logical.ColumnRef):
        for column, attribute in zip(scan.columns, scan.attributes, strict=True):
            if column.id == expression.id:
                return max(attribute, 0)
    return 0


def _is_pure(tree: object) -> bool:
    """Check that no caller can tell for how many rows the expressions are evaluated, except by their errors."""
    calls = [item for item in walk.walk(tree) if isinstance(item, logical.Call | logical.SetReturningCall)]
    return not walk.has_effects(tree) and not any(is_routine(call.proc_oid) for call in calls)


# ── filters ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def plan_filter(pipe: Pipeline, node: logical.Filter) -> PushdownPlan | None:
    """Return the pushdown for a filter, or None unless it is directly above a scan and has a condition to send."""
    plan = _plan_scan(pipe, node)
    return plan if plan is not None and plan.conditions else None


def _plan_scan(pipe: Pipeline, node: logical.Plan) -> PushdownPlan | None:
    """Return the pushdown for a scan or a filter above it, or None if storage nodes cannot process its rows."""
    scan = node.input if isinstance(node, logical.Filter) else node
    if not (isinstance(scan, logical.Scan) and ENABLED.storage_pushdown and scan.table.columns):
        return None
    # The short ranges of joins and lists are prefetched together, which saves more.
    path = scan.path
    if isinstance(path, AccessPath) and (path.index or not path.ordered or path.unique or walk.references(path)):
        return None
    plan = PushdownPlan(scan)
    translation = _Translation(plan, is_immutable=pipe.plans.changes_settings or pipe.plans.calls_routines)
    parts = walk.conjuncts(node.condition) if isinstance(node, logical.Filter) else []
    for number, part in enumerate(parts):
        if not _is_pure(part):  # It must see each row that the later conditions reject.
            plan.unsettled += parts[number:]
            break
        translation.add(part)
    return None if plan.unsettled and pipe.plans.hides_rows else plan


class _Translation:
    """Translates the parts of a filter into the conditions and operands of a plan."""

    def __init__(self, plan: PushdownPlan, *, is_immutable: bool) -> None:
        self._plan = plan
        self._is_immutable = is_immutable
        self._own = walk.produced_columns(plan.scan)
        self._tested: list[int] = []  # the attribute of each test
        self._is_exact = True

    def add(self, part: logical.Expression) -> None:
        """Add a condition that holds for every row for which `part` is TRUE, if there is one."""
        plan, self._is_exact = self._plan, True
        operands_count, tests_count = len(plan.operands), len(self._tested)
        condition = self._condition(part)
        if condition is not None and len(self._tested) <= TESTS_MAX:
            plan.conditions.append(condition)
            plan.sent.append(part)
            plan.tested.update(self._tested)
        else:
            del plan.operands[operands_count:], self._tested[tests_count:]
            self._is_exact = False
        if not self._is_exact:
            plan.unsettled.append(part)

    def _condition(self, part: logical.Expression) -> Condition | None:
        """Translate a part of the filter for the storage nodes, or return None if they cannot evaluate it."""
        match part:
            case logical.BooleanOperation():  # All or nothing, since an OR without one arm would lose rows.
                parts = [each for each in map(self._condition, part.arguments) if each is not None]
                return Condition(part.operator, parts=tuple(parts)) if len(parts) == len(part.arguments) else None
            case logical.NullTest(row=False):
                return self._test(part.operand, "not null" if part.negated else "null")
            case logical.ColumnRef():  # A Boolean column alone means `column = true`.
                return self._test(part, "in", "plain", _Operand((), lambda: [True]))
            case logical.Not(operand=logical.ColumnRef()):
                return self._test(part.operand, "in", "plain", _Operand((), lambda: [False]))
            case logical.InList() if (order := _order_of_list(part.comparison, "in")) is not None:
                return self._test(part.operand, "not in" if part.negated else "in", order, _Operand(part.items))
            case logical.Quantified():
                operator: Operator = "not in" if part.all else "in"
                if (order := _order_of_list(part.comparison, operator)) is not None:
                    return self._test(part.operand, operator, order, _Operand((part.array,), _elements))
            case logical.Call(signature="textlike(text,text)") if part.collator is None or part.collator.is_exact:
                # LIKE is sent as a search for its longest literal part, which more rows may pass.
                self._is_exact = False
                return self._test(
                    part.arguments[0], "contains", "plain", _Operand(part.arguments[1:], _longest_literal)
                )
            case logical.Call(arguments=(left, right)) if (comparison := _comparison(part)) is not None:
                operator, order = comparison
                if not _attribute_of(self._plan.scan, left):  # The column must be on the left.
                    left, right, operator = right, left, _MIRRORED.get(operator, operator)
                return self._test(left, operator, order, _Operand((right,)))
        return None

    def _test(
        self, column: logical.Expression, operator: Operator, order: Order = "plain", operand: _Operand | None = None
    ) -> Condition | None:
        plan = self._plan
        if not (attribute := _attribute_of(plan.scan, column)):
            return None
        if operand is not None:
            if _order_of(plan.scan, attribute) != order or not all(map(self._is_fixed, operand.expressions)):
                return None
            plan.operands.append(operand)
        self._tested.append(attribute)
        return Condition(operator, attribute - 1, order, max(len(plan.operands) - 1, 0))

    def _is_fixed(self, value: logical.Expression) -> bool:
        """Check whether a value is the same for all rows of one scan, as a column of an outer query is."""
        if isinstance(value, logical.ColumnRef):
            return value.id not in self._own
        return is_known_at_start(value, immutable=self._is_immutable)


def _comparison(call: logical.Call) -> tuple[Operator, Order] | None:
    """Return how a storage node makes the same comparison as the generated code, or None if it cannot."""
    if (keyed := _KEYED_COMPARISON.match(call.signature)) is not None:
        order: Order
        if keyed[1].startswith("float"):
            order = "float"
        else:
            order = "numeric" if keyed[1] == "numeric_" else "padded"
        return (_OPERATORS[keyed[2]], order) if call.collator is None or call.collator.order is None else None
    implementation = registry.SCALARS.get(call.signature)
    operator = _PLAIN_COMPARISONS.get(implementation.inline or "") if implementation else None
    return None if operator is None else (operator, "plain")


def _order_of_list(comparison: logical.Expression, operator: Operator) -> Order | None:
    """Return the order of the comparison in IN, ANY or ALL, if it is `operator` on the unconverted values."""
    match comparison:
        case logical.Call(arguments=(left, right)) if (found := _comparison(comparison)) and found[0] == operator:
            match _unconverted(left), _unconverted(right):
                case logical.CaseValue(slot=0), logical.CaseValue(slot=1):
                    return found[1]
    return None


# ── merges and cuts ─────────────────────────────────────────────────────────────────────────────────────────────────


class _Source:
    """A scan below projections and filters, through which the columns above are traced to its attributes.

    Attributes:
        filtered: The attributes of the conditions that a row can fail although the storage nodes have let it pass.
        is_settled: Whether there is no such condition.
    """

    def __init__(self, plan: PushdownPlan, above: Sequence[logical.Project | logical.Filter]) -> None:
        self.plan = plan
        self._same = {each.id: number for each, number in zip(plan.scan.columns, plan.scan.attributes, strict=True)}
        self._used = {identity: frozenset([number]) for identity, number in self._same.items()}
        self.filtered = self.attributes_in(tuple(plan.unsettled))
        self.is_settled = not plan.unsettled
        for step in reversed(above):
            if isinstance(step, logical.Filter):
                self.filtered |= self.attributes_in(step.condition)
                self.is_settled = False
            else:
                computed = walk.computed_columns(step)
                self._same = {identity: self.attribute_of(value) for identity, value in computed.items()}
                self._used = {identity: self.attributes_in(value) for identity, value in computed.items()}

    def attribute_of(self, expression: logical.Expression) -> int:
        """Return the number of the stored column that has the expression's value, or 0."""
        column = _unconverted(expression)
        return max(self._same.get(column.id, 0), 0) if isinstance(column, logical.ColumnRef) else 0

    def attributes_in(self, tree: object, ids: frozenset[int] = frozenset()) -> frozenset[int]:
        """Return the attribute numbers, pseudo ones too, on which some expressions and the columns `ids` depend."""
        return frozenset().union(*[self._used.get(identity, ()) for identity in walk.references(tree) | ids])


def _chain(
    node: logical.Plan, expressions: object
) -> tuple[list[logical.Project | logical.Filter], logical.Plan] | None:
    """Split a plan into its topmost projections and filters, and the rest. A filter stays with a scan below it.

    Return None if the plan or `expressions`, which are evaluated for its rows, have to see every row.
    """
    above: list[logical.Project | logical.Filter] = []
    lowest = node.input if isinstance(node, OneTimeFilter) else node
    while isinstance(lowest, logical.Project | logical.Filter):
        if isinstance(lowest, logical.Filter) and isinstance(lowest.input, logical.Scan):
            break
        above.append(lowest)
        lowest = lowest.input
    if not isinstance(lowest, logical.Filter | logical.Scan | logical.Append) or not _is_pure((node, expressions)):
        return None
    # A correlated subquery may move the scan into another function, to prefetch for its rows.
    subqueries = [item for item in walk.walk((node, expressions)) if isinstance(item, walk.SUBQUERIES)]
    return None if any(walk.free_columns(item.plan) for item in subqueries) else (above, lowest)


def _source(pipe: Pipeline, above: Sequence[logical.Project | logical.Filter], lowest: logical.Plan) -> _Source | None:
    plan = _plan_scan(pipe, lowest)
    if plan is None or (isinstance(plan.scan.path, AccessPath) and plan.scan.path.reverse):
        return None
    source = _Source(plan, above)
    return source if source.is_settled or not pipe.plans.hides_rows else None


def push_merge(
    pipe: Pipeline, node: logical.Plan, keys: tuple[logical.Expression, ...], calls: Sequence[logical.AggregateCall]
) -> list[logical.AggregateCall] | None:
    """Have the rows of `node` merged, for a consumer that groups them by `keys` and computes `calls`.

    The caller must produce `node` next.

    Returns:
        The calls with partial aggregates as their arguments, or None if the rows cannot be merged.
    """
    if (chain := _chain(node, (*keys, *calls))) is None:
        return None
    above, lowest = chain
    plans: list[PushdownPlan] = []
    rewritten = None
    for arm in lowest.arms if isinstance(lowest, logical.Append) else (lowest,):
        if (source := _source(pipe, above, arm)) is None or (rewritten := _plan_merge(source, keys, calls)) is None:
            return None
        plans.append(source.plan)
    if isinstance(lowest, logical.Append):
        pipe.partition_pushdowns = plans
    else:
        pipe.pushdown = plans[0]
    return rewritten


def _plan_merge(
    source: _Source, keys: tuple[logical.Expression, ...], calls: Sequence[logical.AggregateCall]
) -> list[logical.AggregateCall] | None:
    """Add the merge to the source's plan, and return the same as `push_merge`."""
    plan, identical = source.plan, [*keys]
    rewritten: list[logical.AggregateCall] = []
    partials: dict[tuple[int, Role], Partial] = {}
    for call in calls:
        if call.order_by or call.within_group or is_routine(call.proc_oid):
            return None
        if call.filter is not None:
            identical.append(call.filter)
        role = _ROLES.get(call.signature)
        attribute = source.attribute_of(call.arguments[0]) if role else 0
        if call.distinct or call.signature == "count()" or (role == "count" and not attribute):
            identical += call.arguments
            rewritten.append(call)
            continue
        if role is None or not attribute:
            return None
        argument, order = call.arguments[0], _order_of(plan.scan, attribute)
        if role != "count" and (order is None or order != STORED_ORDERS.get(argument.type) or any(call.collators)):
            return None
        # Calls share a partial aggregate, or else a reply could repeat a long value any number of times.
        shared = partials.setdefault((attribute, role), Partial(WEIGHT - 1 - len(partials), attribute, role))
        rewritten.append(replace(call, arguments=(logical.ColumnRef(type=argument.type, id=shared.id),)))
    plan.partials = [*partials.values()]
    plan.keys, plan.calls = source.filtered | source.attributes_in(tuple(identical)), calls
    # Python takes the floats 0 and -0 for the same key. Rows that differ in their primary key would never be merged.
    if any(number <= 0 or _order_of(plan.scan, number) in (None, "float") for number in plan.keys):
        return None
    return None if plan.scan.table.key_columns and plan.keys.issuperset(plan.scan.table.key_columns) else rewritten


def push_cut(pipe: Pipeline, node: logical.Sort, needed: frozenset[int], bound: str) -> None:
    """Have the input of a sort cut if possible, because only the first `bound` rows are needed.

    The caller must produce the input next.
    """
    chain, key = _chain(node.input, node.keys), node.keys[0]
    if chain is None or (source := _source(pipe, *chain)) is None or not source.is_settled:
        return
    plan, attribute = source.plan, source.attribute_of(key.expression)
    order = _order_of(plan.scan, attribute) if attribute else None
    if (
        order is None
        or order != STORED_ORDERS.get(key.expression.type)
        or min(source.attributes_in(node.keys, needed)) <= 0
    ):
        return
    if key.collator is None or key.collator.order is None:
        plan.cut = Cut(attribute - 1, order, key.descending, key.nulls_first, len(plan.operands))
        plan.sort_key, plan.bound, pipe.pushdown = key, bound, plan
