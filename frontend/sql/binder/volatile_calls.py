"""The identity of volatile calls: which of the calls that are written alike have one value.

Equal expressions normally share their result. Volatile ones do so only where PostgreSQL does:

- A key of ORDER BY, GROUP BY, DISTINCT ON or a window stands for the first output column or key that is written alike.
- An expression that is computed later and repeats such a key takes the key's value, unless it is a key itself.
- Set-returning calls are separate only as whole output columns, so `(f()).a, (f()).b` calls `f` once.

Every other aggregate or window call with a volatile argument has its own result column. Literals decide whether
expressions are written alike, so a statement keeps those in its volatile keys and sets (`compare_as_written`).
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.sql.binder.statement import Query, reference
from frontend.sql.plan import logical
from frontend.sql.plan.equivalence import equivalent
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import is_volatile, map_children, references, rewrite


def varies(query: Query, node: object) -> bool:
    """Check whether a tree has a volatile call, or uses the result of a volatile aggregate, window or set."""
    return is_volatile(node) or not references(node).isdisjoint(query.first_alike)


def note_result[Computed: (logical.AggregateCall, logical.WindowCall)](
    query: Query, call: Computed, column: logical.Column, earlier: Sequence[tuple[Computed, logical.Column]]
) -> None:
    """Record in `Query.first_alike` the new result column of a volatile call, given the calls before it."""
    form = written_form(query, call)
    alike = (known for other, known in earlier if written_form(query, other) == form)
    query.first_alike[column.id] = next(alike, column).id


def keep_literals(query: Query, key: logical.Expression) -> None:
    """Call `compare_as_written` for a volatile key, and for the calls whose results it may use."""
    query.binding.compare_as_written(key)
    if not references(key).isdisjoint(query.first_alike):
        windowed = [each for window in query.windows for each in window.calls]
        query.binding.compare_as_written((*query.aggregates, *windowed, *query.set_returning))


def is_alike(query: Query, left: logical.Expression, right: logical.Expression) -> bool:
    """Check whether two expressions are equivalent apart from the identities of their volatile calls."""
    if query.binding.volatile:
        left, right = written_form(query, left), written_form(query, right)
    return equivalent(left, right)


def written_form[Node](query: Query, node: Node) -> Node:
    """Return a tree without the identities of its volatile calls, for comparisons."""

    def without_identity(item: logical.Expression) -> logical.Expression | None:
        if isinstance(item, logical.ColumnRef) and item.id in query.first_alike:
            return replace(item, id=query.first_alike[item.id])
        if isinstance(item, logical.Call) and item.identity:
            return rewrite(replace(item, identity=0), without_identity)
        return None

    return rewrite(node, without_identity)


def with_identity(value: logical.Expression, identity: int) -> logical.Expression:
    """Return an expression that is no longer equal to those that are written alike, if it has a volatile call."""

    def marked(item: logical.Expression) -> logical.Expression | None:
        if isinstance(item, logical.Call) and item.volatile == "v":
            return replace(map_children(item, lambda child: rewrite(child, marked)), identity=identity)
        return None

    return rewrite(value, marked)


def separate_sets[Value: logical.Expression | None](
    query: Query, values: Sequence[Value]
) -> list[Value | logical.Expression]:
    """Return output columns in which each that is a volatile set-returning call has its own result.

    As in PostgreSQL, this applies to the most deeply nested calls, and only if no other expression uses such a call.
    """
    calls = {column.id: (call, column) for call, column in query.set_returning}
    depths: dict[int, int] = {}
    for identifier, (call, _) in calls.items():  # Nested calls precede their enclosing call.
        depths[identifier] = 1 + max([depths.get(each, 0) for each in references(call)], default=0)
    deepest = {identifier for identifier, depth in depths.items() if depth == max(depths.values())}
    if any(references(value) & deepest for value in values if not isinstance(value, logical.ColumnRef)):
        return list(values)

    volatile = deepest & query.first_alike.keys()
    separated: list[Value | logical.Expression] = []
    for value in values:
        if isinstance(value, logical.ColumnRef) and value.id in volatile and value in separated:
            call, column = calls[value.id]
            copy = query.new_column(column.name, value)
            query.set_returning.append((call, copy))
            query.first_alike[copy.id] = value.id
            separated.append(reference(copy, value.position))
        else:
            separated.append(value)
    return separated


def drop_grouped_sets(query: Query, keys: Sequence[logical.Expression]) -> None:
    """Remove the set-returning calls that repeat a key of GROUP BY, because their columns take the key's value."""
    query.set_returning = [
        (call, column)
        for call, column in query.set_returning
        if not any(is_alike(query, key, reference(column)) for key in keys)
    ]


def share_window_keys(query: Query, entries: Sequence[logical.Expression]) -> None:
    """Make each volatile key of a window the first of `entries` (output columns and keys) that is written alike."""
    known = list(entries)

    def shared(value: logical.Expression) -> logical.Expression:
        if not varies(query, value):
            return value
        keep_literals(query, value)
        known.append(value)
        return next(each for each in known if is_alike(query, each, value))

    for window in query.windows:
        window.partition_by = tuple(map(shared, window.partition_by))
        window.order_by = tuple([replace(key, expression=shared(key.expression)) for key in window.order_by])


def drop_replaced_calls(query: Query, users: object) -> None:
    """Remove the volatile aggregates and window calls of the keys that now stand for another expression.

    Args:
        users: The level's expressions outside its windows and set-returning calls.
    """
    repeated = {each for pair in query.first_alike.items() if pair[0] != pair[1] for each in pair}
    unused = repeated - references((users, tuple(query.set_returning)))
    for window in query.windows:
        window.calls = [(call, column) for call, column in window.calls if column.id not in unused]
    query.windows = [window for window in query.windows if window.calls]

    unused -= references(tuple([(each.partition_by, each.order_by, *each.calls) for each in query.windows]))
    query.aggregates = [(call, column) for call, column in query.aggregates if column.id not in unused]
