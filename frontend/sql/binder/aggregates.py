"""Binding of aggregate calls, and validation of the expressions evaluated after grouping.

While a query level is bound, each aggregate is registered in `Query.aggregates` and replaced by a reference to its
result column. Afterwards, `Grouping` replaces each subexpression that equals a GROUP BY expression by that key's
column. It raises 42803 for a column that is not a key, not inside an aggregate, and not functionally dependent on a
grouped primary key.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import is_

from frontend.builtin.procs import Proc, aggregate_by_oid, procs_by_name
from frontend.errors import SqlError
from frontend.sql.binder.calls import level_of
from frontend.sql.binder.clauses import check_aggregate
from frontend.sql.binder.coercion import coerce, common_type, to_common
from frontend.sql.binder.collations import collator_for, grouping_key, inherit, input_collation, with_collation
from frontend.sql.binder.expressions import bind_clause
from frontend.sql.binder.operations import require_equality, signature
from frontend.sql.binder.scopes import TableSource, VirtualSource
from frontend.sql.binder.sorting import bind_sort_items, make_sort_key
from frontend.sql.binder.statement import Query, reference
from frontend.sql.binder.volatile_calls import is_alike, note_result, varies
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.equivalence import equivalent, has_hash, has_subquery
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import rewrite, walk, walk_local
from frontend.types import oids
from storage.catalog.objects import Constraint, Table


def bind_aggregate(
    query: Query, node: ast.FunctionCall, proc: Proc, arguments: Sequence[logical.Expression], result: int
) -> logical.Expression:
    """Bind an ordinary aggregate call and return a reference to its result column."""
    order_by = bind_sort_items(query, node.order_by)
    if node.distinct:
        for argument in arguments:
            require_equality(query.binding, argument.type, argument.position)
        given = [_without_casts(argument) for argument in arguments]
        for place, key in enumerate(order_by):
            if key.expression in given:
                sorted_by = arguments[given.index(key.expression)]
                order_by = (*order_by[:place], replace(key, expression=sorted_by), *order_by[place + 1 :])
            else:
                raise SqlError(
                    "42P10",
                    "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list",
                    position=key.expression.position,
                )
    name = signature(proc)
    is_compared = node.distinct or name.startswith(("min(", "max("))
    call = logical.AggregateCall(
        proc_oid=proc.oid,
        signature=with_collation(query.binding, name, arguments),
        input_collation=input_collation(query.binding, proc.oid, arguments),
        collators=tuple([collator_for(query.binding, [item]) for item in arguments]) if is_compared else (),
        arguments=tuple(arguments),
        type=result,
        distinct=node.distinct,
        filter=bind_clause(query, node.filter, "FILTER") if node.filter else None,
        order_by=order_by,
        star=node.star,
    )
    return register_aggregate(query, call, node)


def _without_casts(expression: logical.Expression) -> logical.Expression:
    """Strip the implicit casts that overload resolution added, giving the argument as written."""
    while isinstance(expression, logical.Cast) and expression.implicit:
        expression = expression.operand
    return expression


def bind_ordered_set(
    query: Query,
    node: ast.FunctionCall,
    proc: Proc,
    direct: Sequence[logical.Expression],
    sorted_arguments: Sequence[logical.Expression],
    declared: Sequence[int],
    result: int,
) -> logical.Expression:
    """Bind an ordered-set or hypothetical-set aggregate and return a reference to its result column.

    Examples are `percentile_cont(…) WITHIN GROUP (ORDER BY …)` and `rank(…) WITHIN GROUP (…)`.

    Args:
        proc: The aggregate that overload resolution chose.
        direct: The bound arguments in the parentheses after the name, such as the fraction of `percentile_cont`.
        sorted_arguments: The bound ORDER BY expressions of WITHIN GROUP.
        declared: Type OIDs of the parameters of `proc`, with polymorphic types resolved: first for `direct`, then for
            `sorted_arguments`. The arguments are cast to them. A hypothetical-set aggregate ignores them, and casts
            each direct argument and its ORDER BY expression to their common type.
        result: Type OID of the aggregate's result, with a polymorphic type resolved.
    """
    binding = query.binding
    facts = aggregate_by_oid(proc.oid)
    position = node.position
    if node.distinct or node.order_by or node.variadic:
        raise SqlError("42601", "cannot use DISTINCT or ORDER BY with WITHIN GROUP", position=position)
    count = len(direct)
    if facts.kind == "h":
        if len(sorted_arguments) != count:
            shown = ", ".join(binding.types.name(item.type) for item in (*direct, *sorted_arguments))
            raise SqlError(
                "42883",
                f"function {node.names[-1]}({shown}) does not exist",
                hint=f"To use the hypothetical-set aggregate {node.names[-1]}, the number of hypothetical direct "
                f"arguments (here {count}) must match the number of ordering columns (here {len(sorted_arguments)}).",
                position=position,
            )
        pairs = []
        for one, two in zip(direct, sorted_arguments, strict=True):
            target = common_type(binding, [two, one], "WITHIN GROUP")
            assert target is not None
            pairs.append(
                (to_common(binding, one, target, "WITHIN GROUP"), to_common(binding, two, target, "WITHIN GROUP"))
            )
        direct_values = [one for one, _ in pairs]
        sorted_values = [two for _, two in pairs]
    else:
        if count != facts.direct_argument_count:
            shown = ", ".join(binding.types.name(item.type) for item in (*direct, *sorted_arguments))
            raise SqlError(
                "42883",
                f"function {node.names[-1]}({shown}) does not exist",
                hint=f"There is an ordered-set aggregate {node.names[-1]}, but it requires "
                f"{facts.direct_argument_count} direct arguments, not {count}.",
                position=position,
            )
        direct_values = [coerce(binding, item, wanted, "i") for item, wanted in zip(direct, declared, strict=False)]
        sorted_values = [
            coerce(binding, item, wanted, "i") for item, wanted in zip(sorted_arguments, declared[count:], strict=True)
        ]
    keys = tuple(
        [make_sort_key(query, value, item) for value, item in zip(sorted_values, node.within_group, strict=True)]
    )
    if facts.kind == "h":
        compared = zip(keys, direct_values, strict=True)
        keys = tuple([replace(key, collator=collator_for(binding, [key.expression, value])) for key, value in compared])
    call = logical.AggregateCall(
        proc_oid=proc.oid,
        signature=with_collation(binding, signature(proc), sorted_values),
        arguments=tuple([key.expression for key in keys]),
        type=result,
        filter=bind_clause(query, node.filter, "FILTER") if node.filter else None,
        order_by=keys,
        direct=tuple(direct_values),
        within_group=True,
    )
    return register_aggregate(query, call, node)


def register_aggregate(query: Query, call: logical.AggregateCall, node: ast.FunctionCall) -> logical.Expression:
    """Register an aggregate at its query level and return a reference to its result column.

    Equal calls share one column unless they are volatile. Raises 42803 if the aggregate is nested or not allowed in the
    current clause.
    """
    inner = (call.arguments, call.filter, call.order_by, call.direct)
    owner = level_of(query, (call.arguments, call.filter, call.order_by))
    for item in walk(call.direct):
        level = query.binding.owners.get(item.id) if isinstance(item, logical.ColumnRef) else None
        if level is not None and owner.depth < level.depth <= query.depth:
            message = "outer-level aggregate cannot contain a lower-level variable in its direct arguments"
            raise SqlError("42803", message, position=item.position)
    _check_nesting(owner, inner)
    check_aggregate(owner, node.position)
    is_separate = query.binding.volatile and varies(owner, call)
    for existing, column in owner.aggregates:
        if existing == call and not is_separate:
            return reference(column, node.position)
    column = inherit(query.binding, owner.column(node.names[-1], call.type), call.arguments, is_call=True)
    if is_separate:
        note_result(owner, call, column, owner.aggregates)
        if call.order_by:  # A sort key that repeats an argument has its value.
            query.binding.compare_as_written(call.order_by)
    owner.aggregates.append((call, column))
    owner.aggregate_position = owner.aggregate_position or node.position
    return reference(column, node.position)


def _check_nesting(owner: Query, inner: object) -> None:
    computed = {column.id for _, column in owner.aggregates} | {column.id for _, column, _ in owner.groupings}
    windowed = {column.id for window in owner.windows for _, column in window.calls}
    for item in walk(inner):
        if not isinstance(item, logical.ColumnRef):
            continue
        if item.id in computed:
            message = "aggregate function calls cannot be nested"
            raise SqlError("42803", message, position=item.position)
        if item.id in windowed:
            message = "aggregate function calls cannot contain window function calls"
            raise SqlError("42803", message, position=item.position)


class Grouping:
    """The grouping keys of one query level. Rewrites the expressions evaluated after grouping.

    Args:
        keys: The GROUP BY expressions, without duplicates.
        sets: The grouping sets as indexes into `keys`, or None for a plain GROUP BY.
    """

    def __init__(
        self, query: Query, keys: Sequence[logical.Expression], sets: tuple[tuple[int, ...], ...] | None
    ) -> None:
        self.query = query
        self.keys = list(keys)
        self.sets = sets
        self.columns = [query.new_column(_key_name(query, key), key) for key in keys]
        self._added: dict[int, logical.Column] = {}
        self._arbitrary: tuple[int, ...] = ()  # the indexes of the added keys that can differ within a group
        self._kept = {column.id for _, column in query.aggregates}
        self._kept.update(column.id for _, column, _ in query.groupings)
        self._kept.update(column.id for window in query.windows for _, column in window.calls)
        self._kept.update(column.id for _, column in query.set_returning)

    def require_grouped(self, identifiers: Sequence[int]) -> None:
        """Mark columns as computed before grouping, so that they are visible after it only as keys."""
        self._kept.difference_update(identifiers)

    def above[Node](self, node: Node) -> Node:
        """Rewrite an expression over the input rows into one over the grouped rows.

        `node` may also be a part of an expression or a tuple of expressions. Raises 42803 for an ungrouped column.
        """
        by_key: dict[logical.Expression, logical.Column] = {}
        for key, column in zip(self.keys, self.columns, strict=True):
            if has_hash(key):
                by_key.setdefault(key, column)
        by_form = [
            item for item in zip(self.keys, self.columns, strict=True) if has_subquery(item[0]) or not has_hash(item[0])
        ]
        volatile = self.query.binding.volatile and [
            item for item in zip(self.keys, self.columns, strict=True) if varies(self.query, item[0])
        ]

        def replacement(expression: logical.Expression) -> logical.Expression | None:
            if has_hash(expression):
                column = by_key.get(expression)
                if column is not None and not isinstance(expression, logical.Constant | logical.ParameterRef):
                    return reference(column, expression.position)
            # A sort key or a repeated set-returning call has its own identity, but takes the value of a group's key.
            for key, column in volatile or ():
                if is_alike(self.query, key, expression):
                    return reference(column, expression.position)
            if not isinstance(expression, logical.ColumnRef):
                for key, column in by_form:
                    if equivalent(key, expression):
                        return reference(column, expression.position)
                return None
            if self.query.binding.owners.get(expression.id) is not self.query or expression.id in self._kept:
                return None
            dependent = self._dependent(expression)
            if dependent is not None:
                return reference(dependent, expression.position)
            if expression.id in self._outputs():
                return None
            raise self._ungrouped(expression, all(item is not expression for item in walk_local(node)))

        return rewrite(node, replacement)

    def _outputs(self) -> set[int]:
        return {column.id for column in (*self.columns, *self._added.values())}

    def _primary_key(self, table: Table) -> Constraint | None:
        """Return the table's primary key. One WITHOUT OVERLAPS is stored as an exclusion constraint."""
        catalog = self.query.binding.catalog
        exclusions = [each for each in table.constraints if each.kind == "x"]
        temporal = [each for each in exclusions if catalog.index(each.index).temporal_key == "p"]
        return table.primary_key or next((each for each in temporal if not each.deferrable), None)

    def _dependent(self, expression: logical.ColumnRef) -> logical.Column | None:
        """Return the extra key for a column whose table is grouped by its primary key, otherwise None."""
        known = self._added.get(expression.id)
        if known is not None:
            return known
        source, attribute = self.query.binding.provenance.get(expression.id, (None, 0))
        if not isinstance(source, TableSource | VirtualSource) or source.query is not self.query:
            return None
        key = self._primary_key(source.table) if isinstance(source, TableSource) else None
        numbers = source.key_columns() if isinstance(source, VirtualSource) else key and key.columns
        if not numbers:
            return None
        shared = set(range(len(self.keys)))
        for members in self.sets or ():
            shared &= set(members)
        grouped = {self.keys[place].id for place in shared if isinstance(self.keys[place], logical.ColumnRef)}  # type: ignore[attr-defined]
        if any(source.use(number).id not in grouped for number in numbers):
            return None
        if key is not None and not self.query.binding.view_depth:
            self.query.binding.constraints.add(key.oid)
        column = self.query.new_column(source.column_name(attribute), expression)
        self._added[expression.id] = column
        # Children can repeat a key. PostgreSQL then shows any one row of the group.
        if isinstance(source, TableSource) and source.table.children:
            self._arbitrary += (len(self.keys),)
        self.keys.append(replace(expression, position=0))
        self.columns.append(column)
        if self.sets is not None:
            place = len(self.keys) - 1
            self.sets = tuple([(*members, place) for members in self.sets])
        return column

    def _ungrouped(self, expression: logical.ColumnRef, in_subquery: bool) -> SqlError:
        source, attribute = self.query.binding.provenance.get(expression.id, (None, 0))
        name = "?" if source is None else f"{source.alias}.{source.column_name(attribute)}"
        if in_subquery:
            message = f'subquery uses ungrouped column "{name}" from outer query'
            return SqlError("42803", message, position=expression.position)
        return SqlError(
            "42803",
            f'column "{name}" must appear in the GROUP BY clause or be used in an aggregate function',
            position=expression.position,
        )

    def _direct(self, call: logical.AggregateCall) -> tuple[logical.Expression, ...]:
        """Rewrite the direct arguments (before WITHIN GROUP), which are evaluated once per group."""
        try:
            return self.above(call.direct)
        except SqlError as error:
            raise SqlError(
                error.sqlstate,
                str(error),
                detail="Direct arguments of an ordered-set aggregate must use only grouped columns.",
                position=error.position,
            ) from error

    def groupings(self) -> tuple[tuple[int, ...], ...]:
        """Return, for each GROUPING call, the indexes of its arguments among the keys.

        Raises 42803 if an argument is not a grouping key.
        """
        result = []
        for arguments, _, position in self.query.groupings:
            places = []
            for argument in arguments:
                if argument not in self.keys:
                    raise SqlError(
                        "42803",
                        "arguments to GROUPING must be grouping expressions of the associated query level",
                        position=argument.position or position,
                    )
                places.append(self.keys.index(argument))
            result.append(tuple(places))
        return tuple(result)

    def plan(self, source: logical.Plan) -> logical.Plan:
        """Build the Aggregate node. Call this only after rewriting all expressions with `above`."""
        groupings = self.groupings()
        calls = [replace(call, direct=self._direct(call)) for call, _ in self.query.aggregates]
        columns = [
            *self.columns,
            *[column for _, column in self.query.aggregates],
            *[column for _, column, _ in self.query.groupings],
        ]
        node = logical.Aggregate(
            columns=tuple(columns),
            input=source,
            keys=tuple(self.keys),
            aggregates=tuple(calls),
            grouping_sets=self.sets,
            groupings=groupings,
        )
        keys = tuple([grouping_key(self.query.binding, key) for key in self.keys])
        for place in self._arbitrary:
            keys = (*keys[:place], logical.Constant(type=oids.BOOL, value=True), *keys[place + 1 :])
        return node if all(map(is_, keys, self.keys, strict=False)) else self._by_collation_keys(node, keys)

    def _by_collation_keys(self, node: logical.Aggregate, keys: tuple[logical.Expression, ...]) -> logical.Plan:
        """Group by `keys`, of which some differ from the node's. Each of those columns shows one value of its group."""
        (any_value,) = procs_by_name("any_value")
        columns = list(node.columns)
        outputs: list[logical.Expression] = [*map(reference, columns)]
        calls: list[logical.AggregateCall] = []
        for place, (key, value) in enumerate(zip(keys, node.keys, strict=True)):
            if key is value:
                continue
            columns[place], member = self.query.new_column("group_key", key), self.query.new_column("member", value)
            columns.insert(len(keys) + len(calls), member)
            calls.append(
                logical.AggregateCall(
                    proc_oid=any_value.oid, signature=signature(any_value), arguments=(value,), type=value.type
                )
            )
            is_grouped = logical.NullTest(type=oids.BOOL, operand=reference(columns[place]), negated=True)
            outputs[place] = logical.CaseExpression(  # A grouping set may leave the key out.
                type=value.type,
                typmod=value.typmod,
                operand=None,
                branches=((is_grouped, reference(member)),),
                otherwise=logical.Constant(type=value.type, value=None),
            )
        grouped = replace(node, columns=tuple(columns), keys=keys, aggregates=(*calls, *node.aggregates))
        return logical.Project(columns=node.columns, input=grouped, expressions=tuple(outputs))


def _key_name(query: Query, key: logical.Expression) -> str:
    if isinstance(key, logical.ColumnRef):
        source, attribute = query.binding.provenance.get(key.id, (None, 0))
        if source is not None:
            return source.column_name(attribute)
    return "group_key"
