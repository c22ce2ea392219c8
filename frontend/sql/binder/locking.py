"""Binding of FOR UPDATE and the other locking clauses: which rows are locked, and in which mode.

The row locks are implemented in `frontend.locks.table`. The key of a locked row is also added to the conflict
checks of the transaction's proposal. If two transactions on different nodes lock the same row, the second to commit
therefore fails with 40001.
"""

from __future__ import annotations

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.scopes import JoinSource, NamespaceItem, PlanSource, Source, TableSource
from frontend.sql.binder.statement import Query, reference
from frontend.sql.parser import ast
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from storage.catalog.objects import MaterializedView

Locks = tuple[logical.RowLock, ...]

_STRENGTHS = ("key share", "share", "no key update", "update")
_WAITS = ("block", "skip locked", "nowait")
"""If several clauses name a relation, the strongest lock mode wins, as does the wait policy that is last here."""


def with_locking(query: Query, select: ast.Select, alias: str | None) -> ast.Select:
    """Push the locking clauses of `query` down into a subquery or view in FROM, and return the result.

    A clause applies if it names `alias` or has no OF list.
    """
    down = [
        ast.Locking(strength=clause.strength, wait=clause.wait, position=clause.position)
        for clause in query.locking
        if not clause.relations or any(relation.name == alias for relation in clause.relations)
    ]
    if not down or select.operation or select.values is not None:
        return select
    return msgspec.structs.replace(select, locking=[*select.locking, *down])


def _lifted(plan: logical.Plan) -> tuple[logical.Plan, Locks]:
    """Pull the locks up out of a subquery that only filters, joins and projects.

    Return (plan that also outputs the row keys, locks). As in PostgreSQL, only the rows that contribute to the outer
    query's result are then locked.
    """
    if isinstance(plan, logical.LockRows) and not isinstance(plan.input, logical.Sort):
        is_volatile = isinstance(plan.input, logical.Project) and walk.is_volatile(plan.input.expressions)
        return (plan, ()) if is_volatile else (plan.input, plan.targets)
    if not isinstance(plan, logical.Project) or walk.is_volatile(plan.expressions):
        return plan, ()
    source, locks = _lifted(plan.input)
    keys = [column for column in source.columns if any(column.id == lock.id for lock in locks)]
    expressions = (*plan.expressions, *map(reference, keys))
    return replace(plan, columns=(*plan.columns, *keys), input=source, expressions=expressions), locks


def bind_locking(query: Query, node: ast.Select) -> Locks:
    """Bind the locking clauses and return one lock per relation.

    Raises 0A000 if the result rows cannot be traced to individual table rows.
    """
    found: dict[int, logical.RowLock] = {}
    for clause in node.locking:
        name = f"FOR {clause.strength.upper()}"
        _check_shape(query, node, name)
        sources: list[Source | None] = [*query.sources]
        if clause.relations:
            items = [item for item in query.namespace if item.source is not None]
            sources = [_named(items, relation, name).source for relation in clause.relations]
        for source in filter(None, sources):
            locks = _locks_of(source, clause)
            if locks and source.nullable:
                raise SqlError("0A000", f"{name} cannot be applied to the nullable side of an outer join")
            for lock in locks:
                known = found.get(lock.id, lock)
                found[lock.id] = lock._replace(
                    strength=max(lock.strength, known.strength, key=_STRENGTHS.index),
                    wait=max(lock.wait, known.wait, key=_WAITS.index),
                )
    if found:
        query.binding.writes = True
    return tuple(found.values())


def _locks_of(source: Source, clause: ast.Locking) -> Locks:
    """Return the locks that a clause takes on one FROM item at this level, and require UPDATE on it."""
    if source.privileges is not None:
        source.privileges.privilege_codes.add("w")
    if isinstance(source, PlanSource) and not source.keeps_locks:
        source.plan, locks = _lifted(source.plan)
        return locks
    if not isinstance(source, TableSource):
        return ()
    if isinstance(source.table, MaterializedView):
        raise SqlError("42809", f'cannot lock rows in materialized view "{source.table.name}"')
    return (logical.RowLock(source.use(logical.ROW_KEY).id, clause.strength, clause.wait, source.table.name),)


def _check_shape(query: Query, node: ast.Select, name: str) -> None:
    for condition, what in (
        (node.distinct is not None, "DISTINCT clause"),
        (bool(node.group_by), "GROUP BY clause"),
        (node.having is not None, "HAVING clause"),
        (bool(query.aggregates), "aggregate functions"),
        (bool(query.windows), "window functions"),
        (bool(query.set_returning), "set-returning functions in the target list"),
    ):
        if condition:
            raise SqlError("0A000", f"{name} is not allowed with {what}")


def _named(items: list[NamespaceItem], relation: ast.RelationName, name: str) -> NamespaceItem:
    position = relation.position
    if relation.schema is not None:
        raise SqlError("42601", f"{name} must specify unqualified relation names", position=position)
    for item in items:
        if item.name == relation.name:
            if isinstance(item.source, JoinSource):
                raise SqlError("0A000", f"{name} cannot be applied to a join", position=position)
            if isinstance(item.source, PlanSource):
                plan = item.source.plan
                for kind, what in ((logical.FunctionScan, "a function"), (logical.CteScan, "a WITH query")):
                    if isinstance(plan, kind):
                        raise SqlError("0A000", f"{name} cannot be applied to {what}", position=position)
            return item
    raise SqlError("42P01", f'relation "{relation.name}" in {name} clause not found in FROM clause', position=position)
