"""Translation of a logical plan to a statement for DuckDB, through sqlglot's expression trees.

Every node becomes a SELECT in which the column with id 7 is named c7, and its display scale, if that differs by row,
s7. Nothing of the user's text reaches DuckDB except string constants, as literals. A node or expression without a
method here raises `Unproven`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence, Set
from itertools import count
from typing import Any, NamedTuple

from sqlglot import exp

from frontend.columnar import signatures
from frontend.columnar.formats import SCALE_MAX, TYPES, TableUse, format_of
from frontend.columnar.macros import REPEATING
from frontend.columnar.signatures import (
    FAMILIES,
    Site,
    Sql,
    Unproven,
    Value,
    binary,
    call,
    cast,
    is_present,
    negated,
    number,
    require,
    string,
    when,
)
from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.planner.partitions import expanded
from frontend.types import oids
from frontend.types.collators import Collator

NODES_MAX = 20_000
"""The limit on a statement's size after DuckDB has expanded its macros."""
CHARACTERS_PER_NODE = 100

_ALL_ROWS = 2**61
_JOINS = {
    "inner": {}, "left": {"side": "LEFT"}, "right": {"side": "RIGHT"}, "full": {"side": "FULL"},
    "semi": {"kind": "SEMI"}, "anti": {"kind": "ANTI"},
}  # fmt: skip


class Relation(NamedTuple):
    """A translated plan. `order` has the sort keys of its rows, each of which is an additional column of `select`."""

    select: Sql
    order: tuple[exp.Ordered, ...] = ()

    @property
    def order_columns(self) -> list[Sql]:
        """Return the columns that the next SELECT must pass on to keep the order."""
        return [key.this for key in self.order]


def _column(name: str) -> Sql:
    return exp.Column(this=exp.Identifier(this=name, quoted=False))


def _named(sql: Sql, name: str) -> Sql:
    return exp.Alias(this=sql, alias=exp.Identifier(this=name, quoted=False))


def _select(items: Iterable[Sql], source: Sql, where: Sql | None = None, **clauses: Any) -> Sql:
    return exp.Select(
        expressions=[*items] or [number(1)],
        from_=exp.From(this=source if isinstance(source, exp.Table) else exp.Subquery(this=source)),
        where=None if where is None else exp.Where(this=where),
        **clauses,
    )


def _limited(below: Relation, row_count: int, offset: int = 0) -> Relation:
    select = _select(
        [exp.Star()],
        below.select,
        order=exp.Order(expressions=[*below.order]) if below.order else None,
        limit=exp.Limit(expression=exp.Literal.number(row_count)),
        # Without an OFFSET, DuckDB removes a LIMIT that cannot be reached, and with it a security barrier.
        offset=exp.Offset(expression=exp.Literal.number(offset)),
    )
    return Relation(select, below.order)


def _joined(kind: type[Sql], items: Sequence[Sql], **arguments: Any) -> Sql:
    """Combine operands as a balanced tree, so that a long list is not deeply nested."""
    if len(items) == 1:
        return items[0]
    left, right = (_joined(kind, half, **arguments) for half in (items[: len(items) // 2], items[len(items) // 2 :]))
    if kind is exp.Union:
        return _select([exp.Star()], exp.Union(this=left, expression=right, **arguments))
    return binary(kind, left, right)


def _unified(values: Sequence[Value]) -> list[Value]:
    """Return alternatives for one value with the same scale and width, and all or none with a display scale."""
    scale = max(value.scale for value in values)
    present = [value for value in values if not _is_null(value)] or values
    is_fixed = all(value.scale == scale and value.shown is None for value in present)
    width = present[0].width if all(value.width == present[0].width for value in present) else -1
    return [Value(value.at(scale), scale, None if is_fixed else value.display, width) for value in values]


def _is_null(value: Value) -> bool:
    return isinstance(value.sql, exp.Cast) and isinstance(value.sql.this, exp.Null)


def _chosen(tests: Sequence[Sql], results: Sequence[Value]) -> Value:
    """Return the result of the first test that is true, or the last result."""

    def case(items: Sequence[Sql]) -> Sql:
        branches = [exp.If(this=test, true=item) for test, item in zip(tests, items, strict=False)]
        return exp.Case(ifs=branches, default=items[-1]) if tests else items[-1]

    results = _unified(results)
    shown = None if results[0].shown is None else case([each.display for each in results])
    return results[0]._replace(sql=case([each.sql for each in results]), shown=shown)


def _require_byte_order(collator: Collator | None) -> None:
    require(collator is None or collator.order is None, "text sorted by a collation")


class Translator:
    """The translation of one subplan.

    Args:
        evaluate: Returns the value of an expression without columns, such as now(), or raises `Unproven`.
        is_wide: Compute numerics with 128 instead of 64 bits.
        is_utc: The session's time zone is UTC.

    Attributes:
        scans: The tables that the statement reads, once for each scan.
    """

    def __init__(self, evaluate: Callable[[logical.Expression], Any], *, is_wide: bool, is_utc: bool) -> None:
        self.scans: list[TableUse] = []
        self._evaluate = evaluate
        self._numeric = "HUGEINT" if is_wide else "BIGINT"
        self._is_utc = is_utc
        self._values: dict[int, Value] = {}
        self._slots: Sequence[Value] = ()
        self._ctes: dict[int, tuple[list[Value], Relation]] = {}
        self._names = count()

    def statement(self, plan: logical.Plan, columns: Sequence[logical.Column]) -> str:
        """Return the SQL for some columns of a plan's rows, with numerics as text. Raises `Unproven`."""
        relation = self._relation(plan, {column.id for column in columns})
        items = []
        for column in columns:
            value = self._values[column.id]
            if column.type == oids.NUMERIC and value.shown is None:
                items.append(binary(exp.DPipe, cast(value.sql, "VARCHAR"), string(f"E-{value.scale}")))
            elif column.type == oids.NUMERIC:
                items.append(call("numeric_text", value.sql, number(value.scale), value.display))
            else:
                items.append(signatures.padded(value) if column.type == oids.BPCHAR else value.sql)
        order = exp.Order(expressions=[*relation.order]) if relation.order else None
        tree = _select(items, relation.select, order=order)
        size, waiting = 0, [(tree, 1)]
        while waiting:  # Subtrees are shared, so the text can be exponentially larger than the plan.
            node, copies = waiting.pop()
            size += copies * (1 + len(node.this) // CHARACTERS_PER_NODE if isinstance(node, exp.Literal) else 1)
            require(size <= NODES_MAX, "a statement of that size")
            copies *= 3 if isinstance(node, exp.Anonymous) and node.this in REPEATING else 1
            waiting += [(child, copies) for child in node.iter_expressions()]
        return tree.sql("duckdb")

    def _method(self, node: object) -> Any:
        method = getattr(self, f"_{type(node).__name__}", None)
        require(method, type(node).__name__)
        return method

    def _define(self, values: Iterable[tuple[int, Value]]) -> list[Sql]:
        """Return the items of a SELECT that computes columns by id, and let later expressions refer to them."""
        items = []
        for column_id, value in dict(values).items():
            items.append(_named(value.sql, f"c{column_id}"))
            shown = None
            if value.shown is not None:
                items.append(_named(value.shown, f"s{column_id}"))
                shown = _column(f"s{column_id}")
            self._values[column_id] = Value(_column(f"c{column_id}"), value.scale, shown, value.width)
        return items

    def _computed(self, items: list[Sql], value: Value) -> Value:
        """Add a value to the items of a SELECT, and return a reference to it."""
        names = f"x{next(self._names)}", f"x{next(self._names)}"
        items += [_named(sql, name) for sql, name in zip((value.sql, value.shown), names, strict=True) if sql]
        return Value(_column(names[0]), value.scale, value.shown and _column(names[1]), value.width)

    # ── plan nodes ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _relation(self, node: logical.Plan, needed: Set[int]) -> Relation:
        """Translate a node so that it has at least those of its columns whose ids are in `needed`."""
        relation: Relation = self._method(node)(node, needed & walk.produced_columns(node))
        return relation

    def _Scan(self, node: logical.Scan, needed: Set[int]) -> Relation:
        formats, values = set(), []
        for column, attribute in zip(node.columns, node.attributes, strict=True):
            if column.id in needed:
                stored = node.table.columns[attribute - 1] if attribute > 0 else None
                if stored is None or (form := format_of(stored)) is None:
                    raise Unproven(f'the type of the column "{column.name}"')
                formats.add(form)
                sql = _column(f"a{attribute}")
                value = Value(
                    cast(sql, self._numeric) if stored.type == oids.NUMERIC else sql,
                    form.scale,
                    _column(f"d{attribute}") if form.conversion == "free" else None,
                    stored.typmod - 4 if stored.type == oids.BPCHAR else -1,
                )
                values.append((column.id, value))
        self.scans.append(TableUse(node.table.oid, node.table.storage, frozenset(formats)))
        snapshot = call("getvariable", string("snapshot"))
        visible = binary(exp.LTE, _column("since"), snapshot), binary(exp.GT, _column("until"), snapshot)
        table = exp.Table(this=exp.to_identifier(f"t{node.table.storage}"))
        return Relation(_select(self._define(values), table, binary(exp.And, *visible)))

    def _PartitionedScan(self, node: logical.PartitionedScan, needed: Set[int]) -> Relation:
        return self._relation(expanded(node, ()), needed)

    def _Append(self, node: logical.Append, needed: Set[int]) -> Relation:
        require(node.arms, "a table without partitions")
        return self._union(node, node.arms, needed)

    def _SetOperation(self, node: logical.SetOperation, needed: Set[int]) -> Relation:
        require(node.operation == "union", node.operation.upper())
        require(not node.collators, "text compared by a collation")
        if node.all:
            return self._union(node, (node.left, node.right), needed)
        return self._distinct(node, self._union(node, (node.left, node.right), walk.produced_columns(node)))

    def _union(self, node: logical.Plan, arms: Sequence[logical.Plan], needed: Set[int]) -> Relation:
        places = [place for place, column in enumerate(node.columns) if column.id in needed]
        sources, rows = [], []
        for arm in arms:
            ids = [arm.columns[place].id for place in places]
            relation = self._relation(arm, {*ids})
            require(not relation.order, "UNION of sorted rows")  # Users expect them to stay in order.
            sources.append(relation.select)
            rows.append([self._values[column_id] for column_id in ids])
        columns = [_unified(values) for values in zip(*rows, strict=True)]
        selects = []
        for at, source in enumerate(sources):
            pairs = [(node.columns[place].id, values[at]) for place, values in zip(places, columns, strict=True)]
            selects.append(_select(self._define(pairs), source))
        return Relation(_joined(exp.Union, selects, distinct=False))

    def _Filter(self, node: logical.Filter, needed: Set[int]) -> Relation:
        if isinstance(node.input, logical.PartitionedScan):
            found = self._relation(expanded(node.input, walk.conjuncts(node.condition)), needed)
        else:
            below = self._relation(node.input, needed | walk.references(node.condition))
            found = Relation(_select([exp.Star()], below.select, self._value(node.condition).sql), below.order)
        # A failure is observable, so nothing above may be evaluated for a hidden row. No condition passes a LIMIT.
        return _limited(found, _ALL_ROWS) if node.security else found

    def _Concealed(self, node: logical.Concealed, needed: Set[int]) -> Relation:
        return self._relation(node.input, needed)  # No client receives DuckDB's errors.

    def _Project(self, node: logical.Project, needed: Set[int]) -> Relation:
        pairs = [pair for pair in zip(node.columns, node.expressions, strict=True) if pair[0].id in needed]
        below = self._relation(node.input, walk.references(tuple(item for _, item in pairs)))
        items = self._define([(column.id, self._value(item)) for column, item in pairs])
        return Relation(_select([*items, *below.order_columns], below.select), below.order)

    def _Join(self, node: logical.Join, needed: Set[int]) -> Relation:
        require(not node.lateral and not walk.free_columns(node.right) & walk.produced_columns(node.left), "LATERAL")
        needed = needed | walk.references(node.condition)
        left, right = (self._relation(side, needed) for side in (node.left, node.right))
        condition = exp.true() if node.condition is None else self._value(node.condition).sql
        join = exp.Join(this=exp.Subquery(this=right.select), on=condition, **_JOINS[node.kind])
        source, joins = left.select, [join]
        if isinstance(node.left, logical.Join):  # DuckDB reorders only the joins of one FROM clause.
            source, joins = source.args["from_"].this.this, [*source.args["joins"], join]
        # Users expect the rows of a sorted view to stay in order, and IN and EXISTS in WHERE become joins.
        return Relation(_select([exp.Star()], source, joins=joins), left.order)

    def _Aggregate(self, node: logical.Aggregate, needed: Set[int]) -> Relation:
        require(node.grouping_sets is None and not node.groupings, "grouping sets")
        pairs = zip(node.columns[len(node.keys) :], node.aggregates, strict=True)
        calls = {column.id: each for column, each in pairs if column.id in needed}
        below = self._relation(node.input, walk.references((node.keys, *calls.values())))
        keys = {column.id: self._value(key) for column, key in zip(node.columns, node.keys, strict=False)}
        return self._grouped(below, keys, calls)

    def _Distinct(self, node: logical.Distinct, needed: Set[int]) -> Relation:
        require(node.on is None, "DISTINCT ON")
        return self._distinct(node, self._relation(node.input, walk.produced_columns(node)))

    def _distinct(self, node: logical.Plan, below: Relation) -> Relation:
        require(node.columns and not below.order, "DISTINCT of sorted rows")
        return self._grouped(below, {column.id: self._values[column.id] for column in node.columns}, {})

    def _grouped(self, below: Relation, keys: dict[int, Value], calls: dict[int, logical.AggregateCall]) -> Relation:
        """Group in three steps: the operands, DuckDB's aggregates of them, and the results computed from those."""
        operands: list[Sql] = []
        totals: list[Sql] = []

        def total(name: str, sql: Sql) -> Sql:
            return self._computed(totals, Value(call(name, sql))).sql

        grouped = {column_id: self._computed(operands, key) for column_id, key in keys.items()}
        results = []
        for column_id, key in grouped.items():
            totals.append(key.sql)
            if key.shown is not None:
                scales = when(is_present(key.sql), key.shown)
                key = key._replace(shown=call("agreed", total("min", scales), total("max", scales)))
            results.append((column_id, key))
        results += [(column_id, self._aggregate(each, operands, total)) for column_id, each in calls.items()]
        group = exp.Group(expressions=[key.sql for key in grouped.values()]) if keys else None
        select = _select(totals or [call("count_star")], _select(operands, below.select), group=group)
        return Relation(_select(self._define(results), select))

    def _aggregate(self, node: logical.AggregateCall, operands: list[Sql], total: Callable[[str, Sql], Sql]) -> Value:
        name = signatures.name_of(node.proc_oid, node.signature)
        require(not (node.order_by or node.within_group) and len(node.arguments) <= 1, node.signature)
        require(all(each is None or each.is_exact for each in node.collators), "text compared by a collation")
        value = self._value(node.arguments[0]) if node.arguments else Value(number(1))
        if node.filter is not None:  # All these aggregates ignore NULL.
            value = value._replace(sql=when(self._value(node.filter).sql, value.sql))
        value = self._computed(operands, value)
        operand = exp.Distinct(expressions=[value.sql]) if node.distinct else value.sql
        if name == "count":
            return Value(total("count", operand))
        if name in ("bool_and", "bool_or", "every"):
            return Value(total(name.replace("every", "bool_and"), operand))
        if name in ("min", "max"):
            for collator in node.collators:
                _require_byte_order(collator)
            found = value._replace(sql=total(name, value.sql))
            if value.shown is None:
                return found
            # Of 1.0 and 1.00, PostgreSQL returns whichever it reads last. The lowest digits carry the scales here.
            shifted, base = (binary(exp.Mul, sql, number(1000, "HUGEINT")) for sql in (value.sql, found.sql))
            plus, minus = (total(name, binary(kind, shifted, value.shown)) for kind in (exp.Add, exp.Sub))
            shown = call("agreed", binary(exp.Sub, plus, base), binary(exp.Sub, base, minus))
            return found._replace(shown=cast(shown, "INTEGER"))
        kind = FAMILIES.get(node.arguments[0].type, node.arguments[0].type)
        require(name in ("sum", "avg") and kind in (oids.INT8, oids.NUMERIC), node.signature)
        require(not node.distinct or value.shown is None, "DISTINCT numerics of different scales")
        widest = value.shown and total("max", when(is_present(value.sql), value.shown))
        found = Value(total("sum", operand), value.scale, widest)
        if name == "avg":
            return signatures.quotient(found, Value(total("count", operand)))
        return found if node.type == oids.NUMERIC else Value(cast(found.sql, "BIGINT"))

    def _Sort(self, node: logical.Sort, needed: Set[int]) -> Relation:
        for key in node.keys:
            _require_byte_order(key.collator)
        below = self._relation(node.input, needed | walk.references(node.keys))
        items: list[Sql] = [exp.Star()]
        order = []
        for key in node.keys:
            column = self._computed(items, Value(self._value(key.expression).sql)).sql
            order.append(exp.Ordered(this=column, desc=key.descending, nulls_first=key.nulls_first))
        return Relation(_select(items, below.select), tuple(order))

    def _Limit(self, node: logical.Limit, needed: Set[int]) -> Relation:
        below = self._relation(node.input, needed)
        require(below.order and not node.with_ties, "LIMIT without ORDER BY")
        row_count, offset = (None if item is None else self._known(item) for item in (node.count, node.offset))
        require(all(0 <= (each or 0) <= _ALL_ROWS for each in (row_count, offset)), "that LIMIT or OFFSET")
        return _limited(below, _ALL_ROWS if row_count is None else row_count, offset or 0)

    def _With(self, node: logical.With, needed: Set[int]) -> Relation:
        ctes = []
        for cte in node.ctes:
            require(cte.recursive_step is None, "WITH RECURSIVE")
            relation = self._relation(cte.plan, walk.produced_columns(cte.plan))
            self._ctes[cte.id] = [self._values[column.id] for column in cte.plan.columns], relation
            alias = exp.TableAlias(this=exp.to_identifier(f"w{cte.id}"))
            ctes.append(exp.CTE(this=relation.select, alias=alias, materialized=True))
        body = self._relation(node.body, needed)
        select = _select([exp.Star()], body.select, with_=exp.With(expressions=ctes) if ctes else None)
        return Relation(select, body.order)

    def _CteScan(self, node: logical.CteScan, needed: Set[int]) -> Relation:
        require(node.cte in self._ctes and node.version is None, "a WITH query of the row engine")
        values, relation = self._ctes[node.cte]
        items = self._define([(each.id, values[at]) for each, at in zip(node.columns, node.positions, strict=True)])
        table = exp.Table(this=exp.to_identifier(f"w{node.cte}"))
        return Relation(_select([*items, *relation.order_columns], table), relation.order)

    # ── expressions ────────────────────────────────────────────────────────────────────────────────────────────────

    def _value(self, node: logical.Expression, slots: Sequence[Value] | None = None) -> Value:
        """Translate an expression, in which `slots`, if given, are the values of `CaseValue`."""
        require(node.type in TYPES, getattr(node, "signature", "a value of that type"))
        if _is_fixed(node):
            return self._constant(node.type, self._known(node))
        before, self._slots = self._slots, self._slots if slots is None else slots
        value: Value = self._method(node)(node)
        self._slots = before
        return value

    def _known(self, node: logical.Expression) -> Any:
        require(_is_fixed(node), "an argument that is not a constant")
        return node.value if isinstance(node, logical.Constant) else self._evaluate(node)

    def _constant(self, kind: int, value: Any) -> Value:
        name = self._numeric if kind == oids.NUMERIC else TYPES[kind]
        if value is None:
            return Value(cast(exp.Null(), name))
        if kind == oids.NUMERIC:
            _, digits, exponent = value.as_tuple()
            require(value.is_finite() and len(digits) <= 18 and -SCALE_MAX <= exponent <= 0, "that numeric constant")
            return Value(number(int(value.scaleb(-exponent)), name), -exponent)
        if kind == oids.BPCHAR:
            return Value(cast(string(value.rstrip(" ")), name), width=len(value))
        require(name != "DOUBLE" or (math.isfinite(value) and repr(value) != "-0.0"), "that floating-point constant")
        return Value(cast(string(str(value)), name), constant=value)

    def _site(self, node: logical.Expression, arguments: Sequence[logical.Expression]) -> Site:
        return Site(node.type, [item.type for item in arguments], self._numeric, self._is_utc)

    def _ColumnRef(self, node: logical.ColumnRef) -> Value:
        require(node.id in self._values, "a column of the row engine")
        return self._values[node.id]

    def _CaseValue(self, node: logical.CaseValue) -> Value:
        return self._slots[node.slot]

    def _Call(self, node: logical.Call) -> Value:
        name = signatures.name_of(node.proc_oid, node.signature)
        function = signatures.FUNCTIONS.get((name, *[FAMILIES.get(item.type, item.type) for item in node.arguments]))
        if function is None:
            raise Unproven(node.signature)
        return function(self._site(node, node.arguments), *map(self._value, node.arguments))

    def _Cast(self, node: logical.Cast) -> Value:
        source, target = (FAMILIES.get(item.type, item.type) for item in (node.operand, node))
        require((source, target) in signatures.CASTS and not node.path.is_defined, "that cast")
        require(self._is_utc or oids.TIMESTAMPTZ not in (source, target), "a time zone other than UTC")
        return signatures.CASTS[source, target](self._site(node, ()), self._value(node.operand))

    def _ApplyTypmod(self, node: logical.ApplyTypmod) -> Value:
        require(node.type == oids.NUMERIC and node.typmod >= 0, "that cast")
        return signatures.with_precision(self._value(node.operand), node.typmod)

    def _BooleanOperation(self, node: logical.BooleanOperation) -> Value:
        kind = exp.And if node.operator == "and" else exp.Or
        return Value(_joined(kind, [self._value(item).sql for item in node.arguments]))

    def _Not(self, node: logical.Not) -> Value:
        return Value(negated(self._value(node.operand).sql))

    def _NullTest(self, node: logical.NullTest) -> Value:
        sql = self._value(node.operand).sql
        return Value(is_present(sql) if node.negated else binary(exp.Is, sql, exp.Null()))

    def _BooleanTest(self, node: logical.BooleanTest) -> Value:
        expected = self._constant(oids.BOOL, {"true": True, "false": False, "unknown": None}[node.test])
        kind = exp.NullSafeNEQ if node.negated else exp.NullSafeEQ
        return Value(binary(kind, self._value(node.operand).sql, expected.sql))

    def _CaseExpression(self, node: logical.CaseExpression) -> Value:
        slots = None if node.operand is None else [self._value(node.operand)]
        tests = [self._value(test, slots).sql for test, _ in node.branches]
        return _chosen(tests, [*[self._value(result) for _, result in node.branches], self._value(node.otherwise)])

    def _Coalesce(self, node: logical.Coalesce) -> Value:
        values = [*map(self._value, node.arguments)]
        return _chosen([is_present(value.sql) for value in values[:-1]], values)

    def _NullIf(self, node: logical.NullIf) -> Value:
        left, right = self._value(node.left), self._value(node.right)
        require(node.left.type == node.type, "NULLIF of different types")
        return _chosen([self._value(node.equality, [left, right]).sql], [self._constant(node.type, None), left])

    def _MinMax(self, node: logical.MinMax) -> Value:
        _require_byte_order(node.collator)
        values = _unified([*map(self._value, node.arguments)])
        require(values[0].shown is None, "GREATEST or LEAST of numerics of different scales")
        return values[0]._replace(sql=call("greatest" if node.greatest else "least", *[each.sql for each in values]))

    def _equated(self, equality: logical.Expression, left: Value, others: Sequence[Value]) -> list[Sql]:
        """Return expressions for `left` and `others`, which DuckDB finds equal exactly if `equality` does."""
        if not isinstance(equality, logical.Call) or signatures.name_of(equality.proc_oid, equality.signature) != "=":
            raise Unproven("ANY or ALL with that operator")
        first, second = equality.arguments
        slots = [
            [item.slot for item in walk.walk(side) if isinstance(item, logical.CaseValue)] for side in (first, second)
        ]
        kinds = [FAMILIES.get(side.type, side.type) for side in (first, second)]
        require(slots == [[0], [1]] and ("=", *kinds) in signatures.FUNCTIONS, equality.signature)
        values = [self._value(first, [left]), *[self._value(second, [left, right]) for right in others]]
        return signatures.comparable(self._site(equality, [first, *[second] * len(others)]), *values)

    def _DistinctTest(self, node: logical.DistinctTest) -> Value:
        sides = self._equated(node.equality, self._value(node.left), [self._value(node.right)])
        return Value(binary(exp.NullSafeEQ if node.negated else exp.NullSafeNEQ, *sides))

    def _InList(self, node: logical.InList) -> Value:
        left, *items = self._equated(node.comparison, self._value(node.operand), [*map(self._value, node.items)])
        test = exp.Paren(this=exp.In(this=left, expressions=items))
        return Value(negated(test) if node.negated else test)

    def _Quantified(self, node: logical.Quantified) -> Value:
        elements = self._known(node.array)
        kinds = {item.type for item in walk.walk(node.comparison) if isinstance(item, logical.CaseValue) and item.slot}
        require(not node.all and elements and len(kinds) == 1, "ALL, or an empty array")
        (kind,) = kinds
        require(kind in TYPES and not isinstance(elements[0], list), "an array of that type")
        values = [self._constant(kind, element) for element in elements]
        left, *items = self._equated(node.comparison, self._value(node.operand), values)
        return Value(exp.Paren(this=exp.In(this=left, expressions=items)))

    def _subquery(self, plan: logical.Plan, columns: Sequence[logical.Column]) -> Sql:
        # An expression may be evaluated twice, and could then choose different rows among ties.
        require(not walk.contains(plan, logical.Limit), "LIMIT in a subquery")
        return self._relation(plan, {column.id for column in columns}).select

    def _ScalarSubquery(self, node: logical.ScalarSubquery) -> Value:
        source = self._subquery(node.plan, node.plan.columns[:1])
        value = self._values[node.plan.columns[0].id]
        shown = value.shown and exp.Subquery(this=_select([value.shown], source))
        return value._replace(sql=exp.Subquery(this=_select([value.sql], source)), shown=shown)

    def _Exists(self, node: logical.Exists) -> Value:
        return Value(exp.Paren(this=exp.Exists(this=self._subquery(node.plan, ()))))

    def _QuantifiedSubquery(self, node: logical.QuantifiedSubquery) -> Value:
        require(not node.all and len(node.operands) == 1, "ALL, or IN with several columns")
        operand, source = self._value(node.operands[0]), self._subquery(node.plan, node.plan.columns[:1])
        left, right = self._equated(node.comparison, operand, [self._values[node.plan.columns[0].id]])
        return Value(exp.Paren(this=exp.In(this=left, query=exp.Subquery(this=_select([right], source)))))


def _is_fixed(node: logical.Expression) -> bool:
    """Check whether an expression has one value throughout the statement."""
    return is_known_at_start(node) and not walk.contains(node, logical.CaseValue)
