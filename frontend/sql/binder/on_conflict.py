"""Binding of ON CONFLICT: inference of the arbiter indexes, and the DO UPDATE expressions."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.assignments import bind_assignments
from frontend.sql.binder.collations import derive
from frontend.sql.binder.expressions import bind, bind_clause
from frontend.sql.binder.scopes import NamespaceItem
from frontend.sql.binder.statement import Query
from frontend.sql.binder.updatable_views import WrittenView, bind_view_assignments
from frontend.sql.binder.write_targets import new_row_ids
from frontend.sql.executor.dml_errors import no_arbiter
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.sql.plan.virtual_relations import VirtualRelation
from frontend.sql.plan.walk import conjuncts, without_collate
from frontend.types.collations import require_collation
from storage.catalog.objects import Constraint, Sequence, Table, View

RequiredEqualities = tuple[tuple[logical.Expression, logical.Expression], ...]
"""(parameter expression, constant) pairs that must be equal at execution time for the inferred index to apply.

PostgreSQL infers the index at execution time, when the parameter values are known.
"""


def bind_on_conflict(
    query: Query,
    node: ast.OnConflict,
    target: logical.WriteTarget,
    privileges: RequiredPrivileges,
    row_item: Callable[[tuple[int, ...], bool], NamespaceItem],
    written: WrittenView | None,
) -> logical.OnConflict:
    """Bind ON CONFLICT over the existing row and the proposed row (`excluded`).

    Args:
        privileges: The privileges that the INSERT requires on its target. Index inference adds SELECT on the index's
            columns, and DO UPDATE adds UPDATE.
        row_item: Returns the target's columns over a row with these column ids, given whether the row is `excluded`.
        written: The view through which the statement writes, if any.
    """
    table = target.table
    arbiters, promised = _infer(query, node, target, privileges, row_item)
    existing = new_row_ids(query, table)
    excluded = new_row_ids(query, table)
    do_nothing = logical.OnConflict(
        arbiters=arbiters,
        assignments=None,
        where=None,
        existing_ids=existing,
        excluded_ids=excluded,
        assumed_parameters=promised,
    )
    if node.assignments is None:
        return do_nothing
    query.namespace = [row_item(excluded, True), row_item(existing, False)]
    privileges.privilege_codes.add("w")
    if written is None:
        assigned = bind_assignments(query, table, query.namespace[1], node.assignments)
        privileges.updated.update([number for number, _ in assigned.values])
    elif written.barriers:  # The conflicting row may be one that the view hides.
        raise unsupported("ON CONFLICT DO UPDATE on a view with security_barrier", position=node.position)
    else:
        view = privileges.relation
        assert isinstance(view, View)
        assigned = bind_view_assignments(query, table, view, written, query.namespace[1], node.assignments, "INSERT")
    if assigned.records:
        raise unsupported("assignment of several columns from a sub-SELECT in ON CONFLICT DO UPDATE")
    where = bind_clause(query, node.where, "WHERE") if node.where else None
    return replace(do_nothing, assignments=assigned.values, where=where)


def _infer(
    query: Query,
    node: ast.OnConflict,
    target: logical.WriteTarget,
    privileges: RequiredPrivileges,
    row_item: Callable[[tuple[int, ...], bool], NamespaceItem],
) -> tuple[tuple[int, ...], RequiredEqualities]:
    """Infer the arbiter indexes and return (index OIDs, equalities to check at execution time).

    An empty tuple of OIDs means any unique index. Raises 42P10 if no index matches the conflict target.
    """
    position = node.position
    wanted = node.target
    if wanted is None:
        if node.assignments is not None:
            raise SqlError(
                "42601",
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
                hint="For example, ON CONFLICT (column_name).",
                position=position,
            )
        return (), ()
    if wanted.constraint is not None:
        constraint = _unique_constraint(privileges.relation, wanted.constraint)
        if constraint.kind == "x" and node.assignments is not None:
            raise SqlError("42809", "ON CONFLICT DO UPDATE not supported with exclusion constraints")
        for number in constraint.columns:
            privileges.select(number)
        query.binding.constraints.add(constraint.oid)
        return (constraint.index,), ()
    query.namespace = [row_item(target.row_ids, False)]
    keys: list[logical.Expression] = []
    collations: list[tuple[logical.Expression, int]] = []
    for element in wanted.elements:
        if element.opclass:
            raise unsupported("an operator class in ON CONFLICT", position=element.position)
        if element.descending or element.nulls_first is not None:
            what = "ASC/DESC" if element.descending else "NULLS FIRST/LAST"
            raise SqlError("42P10", f"{what} is not allowed in ON CONFLICT clause", position=position)
        expression = element.expression
        if expression is None:
            assert element.name is not None
            expression = ast.ColumnReference(names=[element.name], position=wanted.position or element.position)
        with query.clause("index expression"):
            keys.append(bind(query, expression))
        if element.collation:
            binding = query.binding
            named = require_collation(binding.catalog, binding.search_path, element.collation, element.position)
            collations.append((keys[-1], named.oid))
    predicate = bind_clause(query, wanted.where, "index predicate", "WHERE") if wanted.where else None
    fitting = [
        bound
        for bound in target.indexes
        if bound.index.unique
        and bound.index.valid
        and all(any(_is_same(key, other) for key in keys) for other in bound.keys)
        and all(any(_is_same(key, other) for other in bound.keys) for key in keys)
        and all(
            any(
                _is_same(key, other) and oid == (part.collation or derive(query.binding, other).oid)
                for other, part in zip(bound.keys, bound.index.key, strict=True)
            )
            for key, oid in collations
        )
    ]
    promising = [
        (bound.index.oid, promised)
        for bound in fitting
        if (promised := _implies(predicate, bound.predicate)) is not None
    ]
    query.binding.compare_as_written((tuple(keys), predicate))
    found = tuple([oid for oid, promised in promising if not promised])
    if found or not query.binding.row_security:  # A definition needs no index yet: a dump creates that later.
        return found, ()
    if not promising:
        raise no_arbiter()
    if len(promising) > 1:
        raise unsupported("a parameter in ON CONFLICT … WHERE that chooses among several indexes", position=position)
    return (promising[0][0],), promising[0][1]


def _unique_constraint(table: Table | View | Sequence | VirtualRelation, name: str) -> Constraint:
    for constraint in table.constraints if isinstance(table, Table) else ():
        if constraint.name == name:
            if constraint.kind in ("p", "u", "x"):
                return constraint
            raise SqlError("42809", "constraint in ON CONFLICT clause has no associated index")
    raise SqlError("42704", f'constraint "{name}" for table "{table.name}" does not exist')


def _implies(given: logical.Expression | None, needed: logical.Expression | None) -> RequiredEqualities | None:
    """Return the equalities under which `given` implies the index predicate `needed`.

    Every conjunct of `needed` must match a conjunct of `given`. Return None if no parameter values can achieve that.
    """
    if needed is None:
        return ()
    if given is None:
        return None
    promised: list[tuple[logical.Expression, logical.Expression]] = []
    have = conjuncts(given)
    for item in conjuncts(needed):
        for candidate in have:
            pairs: list[tuple[logical.Expression, logical.Expression]] = []
            if _agree(candidate, item, pairs):
                promised.extend(pairs)
                break
        else:
            return None
    return tuple(promised)


def _agree(given: Any, needed: Any, pairs: list[tuple[logical.Expression, logical.Expression]]) -> bool:
    """Check whether two expression fragments are equal, assuming suitable parameter values.

    Each assumption is appended to `pairs` as (parameter expression, constant).
    """
    if given == needed:
        return True
    if isinstance(given, tuple) and isinstance(needed, tuple):
        return len(given) == len(needed) and all(
            _agree(one, other, pairs) for one, other in zip(given, needed, strict=True)
        )
    if not isinstance(given, logical.Expression) or not isinstance(needed, logical.Expression):
        return False
    if isinstance(needed, logical.Constant) and _is_parameter(given):
        pairs.append((given, needed))
        return given.type == needed.type
    if isinstance(given, logical.InList) and isinstance(needed, logical.Quantified):
        # The catalog stores IN as = ANY (ARRAY[…]), and NOT IN as <> ALL (ARRAY[…]).
        return (
            isinstance(needed.array, logical.ArrayConstructor)
            and isinstance(needed.comparison, logical.Call)
            and (needed.comparison.operator, needed.all) == (("<>", True) if given.negated else ("=", False))
            and _agree((given.operand, given.items), (needed.operand, needed.array.elements), pairs)
        )
    return type(given) is type(needed) and all(
        _agree(getattr(given, field.name), getattr(needed, field.name), pairs)
        for field in fields(given)
        if field.compare
    )


def _is_same(given: logical.Expression, needed: logical.Expression) -> bool:
    pairs: list[tuple[logical.Expression, logical.Expression]] = []
    return _agree(without_collate(given), without_collate(needed), pairs) and not pairs


def _is_parameter(expression: logical.Expression) -> bool:
    while isinstance(expression, logical.Cast):
        expression = expression.operand
    return isinstance(expression, logical.ParameterRef)
