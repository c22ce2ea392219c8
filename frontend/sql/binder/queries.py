"""Binding of SELECT, VALUES and set operations, in two phases: bind the query level, then build its plan.

`bind_query` returns a body whose output columns may still be literals of unknown type, so that an enclosing UNION or
INSERT can assign their types. `finish` then builds the plan. A plain SELECT is built from the bottom up:

    FROM → Filter → [ProjectSet] → Aggregate → Filter (HAVING) → Window … → ProjectSet
         → Sort → LockRows → Limit → Project                        if sort keys can be computed from the input
         → Project → Distinct → Sort → LockRows → Limit → Project   otherwise, with extra columns for the sort keys
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from frontend.errors import SqlError
from frontend.sql.binder.aggregates import Grouping
from frontend.sql.binder.coercion import (
    coerce,
    common_type,
    common_typmod,
    to_common,
    to_specific,
    unknown_to_text,
)
from frontend.sql.binder.collations import combine, grouping_key, inexact_collators, inherit, require_determinate
from frontend.sql.binder.ctes import bind_with, wrap_with
from frontend.sql.binder.expressions import INT4_MAX, bind, bind_clause, bind_elements, signed_constant
from frontend.sql.binder.from_items import bind_from, join_sources
from frontend.sql.binder.grouping_sets import bind_group_by
from frontend.sql.binder.locking import bind_locking
from frontend.sql.binder.operations import require_equality
from frontend.sql.binder.scopes import Source
from frontend.sql.binder.sorting import default_sort_key, make_sort_key, unique_sort_keys
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.targets import Target, bind_targets, resolve_unknown_targets
from frontend.sql.binder.volatile_calls import (
    drop_grouped_sets,
    drop_replaced_calls,
    is_alike,
    keep_literals,
    separate_sets,
    share_window_keys,
    varies,
    with_identity,
)
from frontend.sql.binder.windows import bind_window_clause
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.equivalence import equivalent
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import PresortedSort
from frontend.sql.plan.walk import SUBQUERIES, free_columns, inputs_of, is_volatile, rewrite, walk
from frontend.types import oids
from frontend.types.integers import saturating_int


def bind_query(
    binding: StatementBinding, node: ast.Select, parent: Query | None, resolve_unknowns: bool = True
) -> Body:
    """Bind a query at a new level below `parent`. With `resolve_unknowns`, untyped outputs become text."""
    if node.into is not None:
        raise SqlError("42601", "SELECT ... INTO is not allowed here", position=node.into.relation.position)
    query = Query(binding, parent)
    if node.with_ is not None:
        bind_with(query, node.with_)
    body: Body
    if node.operation is not None:
        body = SetOperationBody(query, node)
    elif node.values is not None:
        body = ValuesBody(query, node)
    else:
        body = SelectBody(query, node)
    if resolve_unknowns:
        body.resolve_unknowns()
    return body


def bind_inner_query(query: Query, node: ast.Select) -> logical.Plan:
    """Bind a subquery in an expression."""
    return bind_query(query.binding, node, query).finish()


def bind_exists(query: Query, node: ast.Select) -> logical.Plan:
    """Bind the subquery of EXISTS. Where PostgreSQL ignores its select list and keys, their calls have no effects."""
    body = bind_query(query.binding, node, query)
    plan = body.finish()  # It reports the errors of the ignored clauses too.
    if not (query.binding.volatile and isinstance(body, SelectBody) and is_volatile(plan)):
        return plan
    level = body.query
    if level.aggregates or level.windows or level.groupings or body.has_sets or body.sets is not None:
        return plan
    if body.having is not None or body.offset is not None or body.locks:
        return plan

    query.binding.compare_as_written(body.count)
    count = body.count
    while isinstance(count, logical.Cast):
        count = count.operand
    match count:
        case None | logical.Constant(value=None):
            pass
        case logical.Constant(value=int(rows)) if rows > 0:
            pass
        case _:
            return plan
    return wrap_with(level, logical.Project(columns=(), input=body.input, expressions=()))


class Body:
    """A bound query whose plan has not been built yet. `targets` are its output columns."""

    def __init__(self, query: Query, node: ast.Select) -> None:
        self.query = query
        self.node = node
        self.targets: list[Target] = []

    def resolve_unknowns(self) -> None:
        """Convert output columns of unknown type to text."""
        resolve_unknown_targets(self.query, self.targets)

    def finish(self) -> logical.Plan:
        """Build the query's plan."""
        raise NotImplementedError

    def output_columns(self) -> tuple[logical.Column, ...]:
        """Create new plan columns for the current targets."""
        columns = []
        for target in self.targets:
            column = self.query.new_column(target.name, target.expression)
            if target.table:
                column = replace(column, table=target.table, attribute=target.attribute)
            columns.append(column)
        return tuple(columns)

    def project(self, plan: logical.Plan) -> logical.Plan:
        """Wrap the plan in a Project that computes the targets."""
        return logical.Project(
            columns=self.output_columns(),
            input=plan,
            expressions=tuple([target.expression for target in self.targets]),
        )


@dataclass(slots=True)
class SortItem:
    """An ORDER BY item. `target` is the index of the matching output column, or None if there is none."""

    key: logical.SortKey
    target: int | None


def find_target(
    query: Query, targets: Sequence[Target], node: ast.Expression, clause: str
) -> tuple[int | None, logical.Expression]:
    """Resolve an ORDER BY, GROUP BY or DISTINCT ON item to (target index or None, expression).

    A bare name refers to an output column, although GROUP BY prefers an input column. An integer is an output column
    number. Anything else is an expression over the input. This follows PostgreSQL's findTargetlistEntrySQL92.
    """
    if isinstance(node, ast.ColumnReference) and len(node.names) == 1 and not node.star:
        name = node.names[0]
        is_input = clause == "GROUP BY" and any(
            column.name == name for item in query.namespace if item.columns_visible for column in item.columns
        )
        if not is_input:
            found: int | None = None
            for place, target in enumerate(targets):
                if target.name == name:
                    if found is not None and not is_alike(query, targets[found].expression, target.expression):
                        raise SqlError("42702", f'{clause} "{name}" is ambiguous', position=node.position)
                    found = place if found is None else found
            if found is not None:
                return found, targets[found].expression
    constant = node if isinstance(node, ast.Constant) else signed_constant(node)
    if constant is not None:
        place = saturating_int(constant.value) if constant.kind == "integer" else INT4_MAX + 1
        if not -INT4_MAX - 1 <= place <= INT4_MAX:
            raise SqlError("42601", f"non-integer constant in {clause}", position=node.position)
        if not 1 <= place <= len(targets):
            raise SqlError("42P10", f"{clause} position {place} is not in select list", position=node.position)
        return place - 1, targets[place - 1].expression
    with query.clause(clause):
        value = bind(query, node)
    for place, target in enumerate(targets):
        if is_alike(query, target.expression, value):
            return place, target.expression
    return None, value


class SelectBody(Body):
    """A plain SELECT. `finish` sets `input` (the plan of FROM and WHERE) and `has_sets` (for set-returning calls)."""

    def __init__(self, query: Query, node: ast.Select) -> None:
        """Bind the clauses of a SELECT.

        The order follows PostgreSQL's transformSelectStmt, because it decides which of several errors is reported.
        """
        super().__init__(query, node)
        query.locking = node.locking
        self.sources: list[Source] = bind_from(query, node.from_)
        if node.windows:  # Calls in the select list may refer to these windows by name.
            bind_window_clause(query, node.windows)
        self.targets = bind_targets(query, node.targets)
        # Set-returning calls get a plan node of their own, and the targets refer to its columns.
        if query.set_returning:
            values = separate_sets(query, [target.expression for target in self.targets])
            for target, value in zip(self.targets, values, strict=True):
                target.expression = value
        self._volatile_keys: list[tuple[int | None, logical.Expression]] = []

        self.where = bind_clause(query, node.where, "WHERE") if node.where else None
        self.having = bind_clause(query, node.having, "HAVING") if node.having else None

        # ORDER BY, GROUP BY and DISTINCT ON may refer to the targets, by name or by position.
        self.order_by = [self._sort_item(item) for item in node.order_by]
        self.keys: list[logical.Expression] = []
        self.sets: tuple[tuple[int, ...], ...] | None = None
        self.target_keys: dict[int, int] = {}
        if node.group_by:
            self.keys, self.sets, self.target_keys = bind_group_by(query, node, self._group_expression)
        self.distinct_on = self._bind_distinct() if node.distinct is not None else []

        self.count, self.offset = bind_limit(query, node)
        self.locks = bind_locking(query, node) if node.locking else ()

    def _find_key(self, node: ast.Expression, clause: str) -> tuple[int | None, logical.Expression]:
        """Call `find_target`. Volatile keys are then equal exactly if they have one value."""
        query = self.query
        place, value = find_target(query, self.targets, node, clause)
        if not (query.binding.volatile and varies(query, value)):
            return place, value

        keep_literals(query, value)
        alike = [(other, known) for other, known in self._volatile_keys if is_alike(query, known, value)]
        for other, known in alike:
            if other == place:
                return place, known
        if alike and place is not None:
            value = self.targets[place].expression = with_identity(value, place + 1)
        self._volatile_keys.append((place, value))
        return place, value

    def _sort_item(self, item: ast.SortItem) -> SortItem:
        place, value = self._find_key(item.expression, "ORDER BY")
        key = make_sort_key(self.query, value, item)
        if place is not None and key.expression is not value:
            self.targets[place].expression = key.expression
        return SortItem(key, place)

    def _group_expression(self, node: ast.Expression) -> tuple[int | None, logical.Expression]:
        place, value = self._find_key(node, "GROUP BY")
        if value.type == oids.UNKNOWN:
            value = coerce(self.query.binding, value, oids.TEXT, "i")
            if place is not None:
                self.targets[place].expression = value
        return place, value

    def _bind_distinct(self) -> list[tuple[int | None, logical.Expression]]:
        """Bind the DISTINCT ON expressions. For a plain DISTINCT, check its rules and return []."""
        query = self.query
        assert self.node.distinct is not None
        if not self.node.distinct:  # Plain DISTINCT compares all output columns, and can sort by nothing else.
            self.resolve_unknowns()
            for target in self.targets:
                require_equality(query.binding, target.expression.type, target.position)
            for item in self.order_by:
                if item.target is None:
                    raise SqlError(
                        "42P10",
                        "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                        position=item.key.expression.position,
                    )
            return []

        # Bind the expressions without repeats. One that ORDER BY also has must be the very same, to share its column.
        found: list[tuple[int | None, logical.Expression]] = []
        places: list[int] = []
        for node in self.node.distinct:
            place, value = self._find_key(node, "DISTINCT ON")
            value = unknown_to_text(query.binding, value)
            require_equality(query.binding, value.type, value.position)
            sorted_by = [item.key.expression for item in self.order_by]
            value = next((known for known in sorted_by if equivalent(known, value)), value)
            if not any(value == known for _, known in found):
                found.append((place, value))
                places.append(node.position)

        # They must lead ORDER BY, in any order. ORDER BY may omit some only if it has no other key (`skipped`).
        wanted = [value for _, value in found]
        matched: list[logical.Expression] = []
        skipped: logical.Expression | None = None
        for item in self.order_by:
            value = item.key.expression
            if value in matched:
                continue  # a repeated sort key has no effect
            if value in wanted:
                if skipped is not None:
                    raise SqlError(
                        "42P10",
                        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                        position=places[wanted.index(value)],
                    )
                matched.append(value)
            else:
                skipped = value
        if skipped is not None and len(matched) < len(wanted):
            left_over = next(place for value, place in zip(wanted, places, strict=True) if value not in matched)
            raise SqlError(
                "42P10",
                "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                position=left_over,
            )
        return found

    # ── building ────────────────────────────────────────────────────────────────────────────────────────────────────

    def finish(self) -> logical.Plan:
        query = self.query
        plan = self.input = join_sources(self.sources, self.where)
        self.has_sets = bool(query.set_returning)
        if query.binding.volatile:
            self._share_keys()
        if self.keys or self.sets is not None or query.aggregates or self.having is not None or query.groupings:
            plan = self._grouped(plan)
        if query.windows:
            plan = self._windowed(plan)
        if query.set_returning:
            if self._expands_late():
                return wrap_with(query, self._sorted_before_sets(plan))
            plan = self._expanded(plan, query.set_returning)
        plan = self._ordered_distinct(plan) if self.node.distinct is not None else self._ordered(plan)
        return wrap_with(query, plan)

    def _share_keys(self) -> None:
        """Resolve the volatile keys of windows, and remove the calls that keys no longer use."""
        entries = [*[target.expression for target in self.targets], *[value for _, value in self._volatile_keys]]
        share_window_keys(self.query, entries)
        if self.query.first_alike:
            drop_replaced_calls(self.query, (*entries, self.having))

    def _windowed(self, plan: logical.Plan) -> logical.Plan:
        query = self.query
        windows = tuple([(window.partition_by, window.order_by, window.frame) for window in query.windows])
        plan, query.set_returning = sets_below(plan, query, windows)
        if query.binding.volatile:
            plan = self._with_window_keys(plan)
        for window in query.windows:
            columns = plan.columns + tuple([column for _, column in window.calls])
            plan = logical.Window(
                columns=columns,
                input=plan,
                partition_by=self._grouping_keys(window.partition_by),
                order_by=window.order_by,
                frame=window.frame,
                calls=tuple([call for call, _ in window.calls]),
            )
        return plan

    def _with_window_keys(self, plan: logical.Plan) -> logical.Plan:
        """Compute each volatile key of the windows once, also for the later expressions that repeat it."""
        query = self.query
        made: list[tuple[logical.Expression, logical.Column]] = []
        for window in query.windows:
            for value in (*window.partition_by, *[key.expression for key in window.order_by]):
                if is_volatile(value) and all(value != known for known, _ in made):
                    made.append((value, query.new_column("window_key", value)))
        if not made:
            return plan

        def computed(expression: logical.Expression) -> logical.Expression | None:
            return next((reference(column, expression.position) for key, column in made if key == expression), None)

        # Everything that is evaluated above the new projection must read the column, or it would get a different value.
        for target in self.targets:
            target.expression = rewrite(target.expression, computed)
        for item in self.order_by:
            item.key = rewrite(item.key, computed)
        self.distinct_on = list(rewrite(tuple(self.distinct_on), computed))
        query.set_returning = list(rewrite(tuple(query.set_returning), computed))
        for window in query.windows:
            window.partition_by, window.order_by = rewrite((window.partition_by, window.order_by), computed)
            window.calls = list(rewrite(tuple(window.calls), computed))

        return logical.Project(
            columns=(*plan.columns, *[column for _, column in made]),
            input=plan,
            expressions=(*map(reference, plan.columns), *[value for value, _ in made]),
        )

    def _expands_late(self) -> bool:
        """Check whether set-returning calls run after DISTINCT ON, or after the sort if volatile calls can show that.

        As in PostgreSQL, they do if neither DISTINCT ON nor ORDER BY refers to them.
        """
        if not self.order_by:
            return False
        values = (*[each.expression for each in self.targets], *[item.key for item in self.order_by])
        has_effects = is_volatile(values) or is_volatile(tuple([call for call, _ in self.query.set_returning]))
        if not (self.distinct_on or (has_effects and self.node.distinct is None)):
            return False
        looked_at = free_columns((*[item.key for item in self.order_by], *[value for _, value in self.distinct_on]))
        made = {column.id for _, column in self.query.set_returning}
        return made.isdisjoint(looked_at)

    def _sorted_before_sets(self, plan: logical.Plan) -> logical.Plan:
        """Build a plan that applies Sort and DISTINCT ON first, then the set-returning calls."""
        query = self.query

        # The sort keys are those of ORDER BY, then those of DISTINCT ON, which needs equal rows to be adjacent.
        wanted = [value for _, value in self.distinct_on]
        keys = unique_sort_keys(
            [*[item.key for item in self.order_by], *[default_sort_key(query, it) for it in wanted]]
        )
        made = [(key.expression, query.new_column("sort_key", key.expression)) for key in keys]

        def computed(expression: logical.Expression) -> logical.Expression | None:
            return next((reference(column) for value, column in made if value == expression), None)

        plan = logical.Project(
            columns=(*plan.columns, *[column for _, column in made]),
            input=plan,
            expressions=(*[reference(column) for column in plan.columns], *[value for value, _ in made]),
        )
        plan = logical.Sort(columns=plan.columns, input=plan, keys=rewrite(keys, computed))
        if wanted:
            compared = self._grouping_keys(rewrite(tuple(wanted), computed))
            plan = logical.Distinct(columns=plan.columns, input=plan, on=compared)

        # A target that repeats a key reads the sorted column, so that a volatile key is not evaluated again.
        for target in self.targets:
            target.expression = rewrite(target.expression, computed)
        calls = rewrite(tuple(query.set_returning), computed)
        return self._limited_output(self._expanded(plan, calls, is_sorted=True))

    def _expanded(
        self,
        plan: logical.Plan,
        calls: Sequence[tuple[logical.SetReturningCall, logical.Column]],
        *,
        is_sorted: bool = False,
    ) -> logical.Plan:
        """Add the set-returning calls. As in PostgreSQL, volatile targets join them if no expression uses a set."""
        plan, made = add_sets(plan, calls), {column.id for _, column in calls}
        values = [target.expression for target in self.targets]
        keys = [] if is_sorted else [item.key.expression for item in self.order_by]
        # Where a target is evaluated matters only if it is volatile. A pending DISTINCT ON evaluates its own keys.
        if (self.distinct_on and not is_sorted) or not is_volatile((*values, *keys)):
            return plan
        # An expression over a set's values must be computed above the ProjectSet, and then all targets are.
        if any(not isinstance(each, logical.ColumnRef) and free_columns(each) & made for each in (*values, *keys)):
            return plan

        # Inside the ProjectSet, a volatile target is evaluated once per generated row. A target that is not a sort key
        # stays above a pending sort, unless DISTINCT compares it.
        assert isinstance(plan, logical.ProjectSet)
        for place, target in enumerate(self.targets):
            items = [item for item in self.order_by if item.target == place]
            if is_volatile(value := target.expression) and (items or not keys or self.node.distinct is not None):
                column = self.query.new_column(target.name, value)
                plan = replace(plan, columns=(*plan.columns, column), expressions=(*plan.expressions, value))
                target.expression = reference(column)
                for item in items:
                    item.key = replace(item.key, expression=target.expression)
        return plan

    def _grouped(self, plan: logical.Plan) -> logical.Plan:
        query = self.query
        # Targets that were untyped when GROUP BY was bound may have become text since; the keys must match them.
        grouping = Grouping(query, self.keys, self.sets)
        before = query.set_returning
        used = (tuple(grouping.keys), tuple([call for call, _ in query.aggregates]))
        plan, query.set_returning = sets_below(plan, query, used)
        grouping.require_grouped([column.id for call, column in before if (call, column) not in query.set_returning])
        if query.first_alike:
            drop_grouped_sets(query, self.keys)
        shown = {place: grouping.columns[key] for place, key in self.target_keys.items()}
        for place, target in enumerate(self.targets):
            if place in shown:
                target.expression = reference(shown[place], target.expression.position)
            else:
                target.expression = grouping.above(target.expression)
        for item in self.order_by:  # as in PostgreSQL, use the first matching key, but never for a constant
            item.key = grouping.above(item.key)
        self.distinct_on = [(place, grouping.above(value)) for place, value in self.distinct_on]
        having = None if self.having is None else grouping.above(self.having)
        for window in query.windows:
            window.partition_by = grouping.above(window.partition_by)
            window.order_by = grouping.above(window.order_by)
            window.frame = grouping.above(window.frame)
            window.calls = [(grouping.above(call), column) for call, column in window.calls]
        query.set_returning = [(grouping.above(call), column) for call, column in query.set_returning]
        if not self.keys and self.sets is None and not query.aggregates and not query.groupings:
            plan = logical.OneRow(
                columns=()
            )  # HAVING alone always gives one group, so FROM and WHERE are not evaluated
        plan = grouping.plan(plan)
        if having is not None:
            plan = logical.Filter(columns=plan.columns, input=plan, condition=having)
        return plan

    def _limited(self, plan: logical.Plan) -> logical.Plan:
        if self.locks:
            plan = logical.LockRows(columns=plan.columns, input=plan, targets=self.locks)
        if self.node.with_ties and not isinstance(plan, logical.Sort):  # The limit finds ties by its input's keys.
            sort = plan
            while not isinstance(sort, logical.Sort):
                (sort,) = inputs_of(sort)
            keys = sort.keys[: len(unique_sort_keys([item.key for item in self.order_by]))]
            plan = PresortedSort(columns=plan.columns, input=plan, keys=keys, presorted=len(keys))
        return order_and_limit(self, plan, (), self.count, self.offset)

    def _limited_output(self, plan: logical.Plan) -> logical.Plan:
        """Compute the select list after LIMIT, unless it has volatile calls, which run before OFFSET and row locks."""
        may_skip = self.offset is not None or self.locks or self.node.with_ties
        if not (may_skip and is_volatile(values := tuple([target.expression for target in self.targets]))):
            return self.project(self._limited(plan))
        outputs = self.output_columns()
        values += tuple(map(reference, plan.columns))
        plan = logical.Project(columns=(*outputs, *plan.columns), input=plan, expressions=values)
        return logical.Project(columns=outputs, input=self._limited(plan), expressions=tuple(map(reference, outputs)))

    def _ordered(self, plan: logical.Plan) -> logical.Plan:
        if not self.order_by:
            return self._limited_output(plan)
        keys = unique_sort_keys([item.key for item in self.order_by])
        if all(_is_repeatable(key.expression) for key in keys):
            plan = logical.Sort(columns=plan.columns, input=plan, keys=keys)
            return self._limited_output(plan)
        late = [each.expression for each in self.targets if is_volatile(each.expression)]
        if late:
            return self._limited_output(self._sorted_by_columns(plan, keys))
        return self._with_extra_keys(plan, [item.key for item in self.order_by], None)

    def _sorted_by_columns(self, plan: logical.Plan, keys: Sequence[logical.SortKey]) -> logical.Plan:
        """Compute each sort key once, also for the targets that repeat it, and leave the other targets for later."""
        outputs = [target.expression for target in self.targets]
        values = [key.expression for key in keys]
        values.sort(key=lambda value: outputs.index(value) if value in outputs else len(outputs))  # PostgreSQL's order
        added = [self.query.new_column("sort_key", value) for value in values]
        for target in self.targets:
            if target.expression in values:
                target.expression = reference(added[values.index(target.expression)])
        columns = (*plan.columns, *added)
        plan = logical.Project(columns=columns, input=plan, expressions=(*map(reference, plan.columns), *values))
        keys = [replace(key, expression=reference(added[values.index(key.expression)])) for key in keys]
        return logical.Sort(columns=columns, input=plan, keys=tuple(keys))

    def _grouping_keys(self, values: Sequence[logical.Expression]) -> tuple[logical.Expression, ...]:
        return tuple([grouping_key(self.query.binding, value) for value in values])

    def _ordered_distinct(self, plan: logical.Plan) -> logical.Plan:
        """Build the plan of SELECT DISTINCT or DISTINCT ON, with its ORDER BY and LIMIT."""
        # Plain DISTINCT has an empty list. It compares the output rows, and ORDER BY can only name output columns, so
        # the sort can come afterward.
        if not self.node.distinct:
            plan = self.project(plan)
            for target in self.targets:
                require_determinate(self.query.binding, combine(self.query.binding, [target.expression]))
            outputs = tuple([reference(column) for column in plan.columns])
            compared = self._grouping_keys(outputs)
            plan = logical.Distinct(columns=plan.columns, input=plan, on=None if compared == outputs else compared)
            if self.order_by:
                keys = tuple(
                    [replace(item.key, expression=reference(plan.columns[item.target or 0])) for item in self.order_by]
                )
                plan = logical.Sort(columns=plan.columns, input=plan, keys=unique_sort_keys(keys))
            return self._limited(plan)

        # DISTINCT ON keeps the first row of each group, so the sort comes before it and must include all its
        # expressions.
        sort_keys = [item.key for item in self.order_by]
        ordered = [key.expression for key in sort_keys]
        sort_keys.extend(default_sort_key(self.query, value) for _, value in self.distinct_on if value not in ordered)
        return self._with_extra_keys(plan, sort_keys, [value for _, value in self.distinct_on])

    def _with_extra_keys(
        self,
        plan: logical.Plan,
        sort_keys: Sequence[logical.SortKey],
        distinct_on: Sequence[logical.Expression] | None,
    ) -> logical.Plan:
        """Project before sorting, carrying non-output sort keys as extra columns that are dropped at the end."""
        query = self.query
        outputs = self.output_columns()
        columns = list(outputs)
        expressions = [target.expression for target in self.targets]
        for key in sort_keys:
            if key.expression not in expressions:
                columns.append(query.new_column("sort_key", key.expression))
                expressions.append(key.expression)
        # The rows are locked after the sort, so the columns that identify them must pass through it too.
        locked = {lock.id for lock in self.locks}
        for column in plan.columns:
            if column.id in locked:
                columns.append(column)
                expressions.append(reference(column))
        made: logical.Plan = logical.Project(columns=tuple(columns), input=plan, expressions=tuple(expressions))

        def computed(value: logical.Expression) -> logical.Expression:
            return reference(columns[expressions.index(value)])

        keys = tuple([replace(key, expression=computed(key.expression)) for key in sort_keys])
        made = logical.Sort(columns=made.columns, input=made, keys=unique_sort_keys(keys))
        if distinct_on is not None:
            made = logical.Distinct(
                columns=made.columns, input=made, on=self._grouping_keys([computed(value) for value in distinct_on])
            )
        made = self._limited(made)

        if len(columns) == len(outputs):
            return made
        return logical.Project(
            columns=outputs, input=made, expressions=tuple([reference(column) for column in outputs])
        )


def _is_repeatable(expression: logical.Expression) -> bool:
    """Check whether evaluating the expression again for sorting is cheap and gives the same result."""
    return not any(
        isinstance(item, SUBQUERIES) or (isinstance(item, logical.Call) and item.volatile == "v")
        for item in walk(expression)
    )


def add_sets(plan: logical.Plan, calls: Sequence[tuple[logical.SetReturningCall, logical.Column]]) -> logical.Plan:
    """Add ProjectSet nodes for set-returning calls.

    Sibling calls run in lockstep in one node. A call that contains another goes in a node above it.
    """
    waiting = list(calls)
    while waiting:
        pending = {column.id for _, column in waiting}
        ready = [item for item in waiting if free_columns(item[0]).isdisjoint(pending)]
        assert ready
        waiting = [item for item in waiting if item not in ready]
        plan = logical.ProjectSet(
            columns=plan.columns + tuple([column for _, column in ready]),
            input=plan,
            expressions=tuple([reference(column) for column in plan.columns]) + tuple([call for call, _ in ready]),
        )
    return plan


def sets_below(
    plan: logical.Plan, query: Query, users: object
) -> tuple[logical.Plan, list[tuple[logical.SetReturningCall, logical.Column]]]:
    """Add ProjectSet nodes for the set-returning calls that must run before grouping or windowing.

    Return (plan, the remaining calls with their result columns).

    Args:
        users: The grouping keys and aggregates, or the window definitions. The calls that they reference are added.
    """
    used = set(free_columns(users))
    below: list[tuple[logical.SetReturningCall, logical.Column]] = []
    for call, column in reversed(query.set_returning):  # nested calls precede their enclosing call
        if column.id in used:
            below.insert(0, (call, column))
            used |= free_columns(call)
    if 0 < len(below) < len(query.set_returning):
        query.binding.compare_as_written(tuple(query.set_returning))
    return add_sets(plan, below), [item for item in query.set_returning if item not in below]


def bind_limit(query: Query, node: ast.Select) -> tuple[logical.Expression | None, logical.Expression | None]:
    """Bind (LIMIT, OFFSET) as bigint expressions, or None if absent.

    Raises 42P10 if either refers to a column of this query level.
    """
    values: list[logical.Expression | None] = []
    for expression, kind in ((node.limit, "LIMIT"), (node.offset, "OFFSET")):
        if expression is None:
            values.append(None)
            continue
        with query.clause(kind):
            bound = to_specific(query.binding, bind(query, expression), oids.INT8, kind)
        for identifier in free_columns(bound):
            if query.binding.owners.get(identifier) is query:
                raise SqlError("42P10", f"argument of {kind} must not contain variables", position=bound.position)
        values.append(bound)
    if node.with_ties and isinstance(node.limit, ast.Constant) and node.limit.kind == "null":
        raise SqlError("2201W", "row count cannot be null in FETCH FIRST ... WITH TIES clause")
    if node.with_ties and not node.order_by:
        raise SqlError("42601", "WITH TIES cannot be specified without ORDER BY clause")
    if node.with_ties and any(item.wait == "skip locked" for item in node.locking):
        raise SqlError("42601", "SKIP LOCKED and WITH TIES options cannot be used together")
    return values[0], values[1]


# ── VALUES ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class ValuesBody(Body):
    """A VALUES list. Each column has the common type of its values."""

    def __init__(self, query: Query, node: ast.Select) -> None:
        super().__init__(query, node)
        assert node.values is not None
        binding = query.binding

        rows: list[list[logical.Expression]] = []
        with query.clause("VALUES"):
            for row in node.values:
                rows.append(bind_elements(query, row))
                if len(rows[-1]) != len(rows[0]):
                    raise SqlError(
                        "42601",
                        "VALUES lists must all be the same length",
                        position=rows[-1][0].position if rows[-1] else None,
                    )

        # Each column gets the common type of its values, as in a UNION, and a modifier only if all values agree on it.
        columns = []
        for place in range(len(rows[0])):
            members = [row[place] for row in rows]
            target = common_type(binding, members, "VALUES")
            assert target is not None
            for members_of_row in rows:
                members_of_row[place] = to_common(binding, members_of_row[place], target, "VALUES")
            typmod = common_typmod([values[place] for values in rows], target)
            column = query.column(f"column{place + 1}", target, typmod)
            columns.append(inherit(binding, column, [values[place] for values in rows]))

        listed = tuple([tuple(row) for row in rows])
        self.values = logical.Values(columns=tuple(columns), rows=listed, repeated=node.repeated)
        self.targets = [Target(column.name, reference(column)) for column in columns]
        self.order_by = bind_output_order(query, node, self.targets)
        self.count, self.offset = bind_limit(query, node)
        if node.locking:
            raise SqlError("0A000", f"FOR {node.locking[0].strength.upper()} cannot be applied to VALUES")

    def finish(self) -> logical.Plan:
        return wrap_with(self.query, order_and_limit(self, self.values, self.order_by, self.count, self.offset))


def bind_output_order(query: Query, node: ast.Select, targets: Sequence[Target]) -> list[logical.SortKey]:
    """Bind the ORDER BY of a set operation or VALUES.

    Items are output column names or numbers. VALUES also allows expressions over the output columns.
    """
    keys = []
    for item in node.order_by:
        if node.operation is None:
            from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn

            columns = [
                ScopeColumn(target.name, target.expression.type, target.expression.typmod, expression=target.expression)
                for target in targets
            ]
            query.namespace = [NamespaceItem("*VALUES*", columns, None)]
            place, value = find_target(query, targets, item.expression, "ORDER BY")
        else:
            place, value = _find_output(query, targets, item)
        keys.append(make_sort_key(query, value, item))
    return keys


def _find_output(query: Query, targets: Sequence[Target], item: ast.SortItem) -> tuple[int | None, logical.Expression]:
    refusal = SqlError(
        "0A000",
        "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
        detail="Only result column names can be used, not expressions or functions.",
        hint="Add the expression/function to every SELECT, or move the UNION into a FROM clause.",
        position=_start(item.expression),
    )
    expression = item.expression
    if isinstance(expression, ast.ColumnReference) and not any(
        len(expression.names) == 1 and expression.names[0] == target.name for target in targets
    ):
        if len(expression.names) == 1:
            raise SqlError("42703", f'column "{expression.names[0]}" does not exist', position=expression.position)
        from frontend.sql.binder.scopes import missing_relation

        raise missing_relation(query, expression.names[-2], expression.position)
    if not isinstance(expression, ast.ColumnReference | ast.Constant):
        raise refusal
    return find_target(query, targets, expression, "ORDER BY")


def _start(node: ast.Expression) -> int:
    """Return the start position of an expression. An operator node's own position is that of its symbol."""
    if isinstance(node, ast.Operator) and node.left is not None:
        return _start(node.left)
    if isinstance(node, ast.Cast | ast.FieldSelection | ast.Subscript):
        return _start(node.operand)
    return node.position


def order_and_limit(
    body: Body,
    plan: logical.Plan,
    keys: Sequence[logical.SortKey],
    count: logical.Expression | None,
    offset: logical.Expression | None,
) -> logical.Plan:
    """Add Sort and Limit nodes, where needed, to a plan that already produces the output columns."""
    if keys:
        plan = logical.Sort(columns=plan.columns, input=plan, keys=unique_sort_keys(keys))
    if count is not None or offset is not None:
        plan = logical.Limit(
            columns=plan.columns, input=plan, count=count, offset=offset, with_ties=body.node.with_ties
        )
    return plan


# ── UNION, INTERSECT, EXCEPT ────────────────────────────────────────────────────────────────────────────────────────


class SetOperationBody(Body):
    """A UNION, INTERSECT or EXCEPT. Columns are matched by position and converted to common types."""

    def __init__(self, query: Query, node: ast.Select) -> None:
        super().__init__(query, node)
        binding = query.binding
        assert node.left is not None
        assert node.right is not None
        if node.locking:
            raise SqlError(
                "0A000",
                f"FOR {node.locking[0].strength.upper()} is not allowed with UNION/INTERSECT/EXCEPT",
            )
        self.left = bind_query(binding, node.left, query, resolve_unknowns=False)
        self.right = bind_query(binding, node.right, query, resolve_unknowns=False)
        name = (node.operation or "union").upper()
        self.columns = self._match_columns(name)
        self.targets = [
            Target(column.name, reference(column), position=left.position)
            for column, left in zip(self.columns, self.left.targets, strict=True)
        ]
        self.order_by = bind_output_order(query, node, self.targets)
        self.count, self.offset = bind_limit(query, node)

    def _match_columns(self, name: str) -> tuple[logical.Column, ...]:
        binding = self.query.binding
        left_targets, right_targets = self.left.targets, self.right.targets
        if len(left_targets) != len(right_targets):
            raise SqlError(
                "42601",
                f"each {name} query must have the same number of columns",
                position=right_targets[0].position if right_targets else None,
            )
        columns = []
        for left, right in zip(left_targets, right_targets, strict=True):
            pair = [
                replace(left.expression, position=left.position or left.expression.position),
                replace(right.expression, position=right.position or right.expression.position),
            ]
            target = common_type(binding, pair, name)
            assert target is not None
            left.expression = to_common(binding, left.expression, target, name)
            right.expression = to_common(binding, right.expression, target, name)
            pair = [left.expression, right.expression]
            if not (self.node.operation == "union" and self.node.all_rows):
                require_determinate(binding, combine(binding, pair))
                require_equality(binding, target, left.position if left.expression.type == target else right.position)
            typmod = common_typmod(pair, target)
            columns.append(inherit(binding, self.query.column(left.name, target, typmod), pair))
        return tuple(columns)

    def finish(self) -> logical.Plan:
        assert self.node.operation is not None
        is_appended = self.node.operation == "union" and self.node.all_rows
        plan: logical.Plan = logical.SetOperation(
            columns=self.columns,
            operation=self.node.operation,
            all=self.node.all_rows,
            left=projected(self.left),
            right=projected(self.right),
            collators=() if is_appended else inexact_collators(self.query.binding, self.columns),
        )
        return wrap_with(self.query, order_and_limit(self, plan, self.order_by, self.count, self.offset))


def projected(body: Body) -> logical.Plan:
    """Build the body's plan, including conversions that an enclosing statement added to its targets."""
    plan = body.finish()
    if isinstance(body, SelectBody):
        return plan
    if all(
        isinstance(target.expression, logical.ColumnRef) and target.expression.id == column.id
        for target, column in zip(body.targets, plan.columns, strict=True)
    ):
        return plan
    return body.project(plan)
