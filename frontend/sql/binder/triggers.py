"""Binding of triggers: which ones fire, their WHEN conditions, and the foreign keys that they stand for.

`session_replication_role` is part of the plan cache's scope, so a plan contains only the triggers and foreign key
checks that are enabled for it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from frontend.sql.binder.expressions import bind_clause
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import assign, row_namespace
from frontend.sql.binder.write_targets import (
    any_constraints,
    bind_write_target,
    by_number,
    default_value,
    new_row_ids,
    with_leaves,
)
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from storage.catalog.objects import Routine, Table, Trigger
from storage.catalog.partitions import references_to, subtree


def bind_target(
    binding: StatementBinding, table: Table, row_ids: tuple[int, ...], operations: Collection[str], is_only: bool = True
) -> logical.WriteTarget:
    """Bind the target of a statement that performs `operations`, with the triggers and foreign keys that apply.

    Args:
        is_only: The statement changes no rows of inheritance children.
    """
    target = bind_write_target(binding, table, row_ids)
    if table.children and not is_only:
        target = with_leaves(binding, target)
    if target.keys:
        can_move = "UPDATE" in operations and table.partition_key is not None
        of_rows = {*operations, "INSERT", "DELETE"} if can_move else operations
        leaves = tuple([_with_enabled(binding, leaf, of_rows, (True,)) for leaf in target.leaves])
        return replace(_with_enabled(binding, target, operations, (False,)), leaves=leaves, **any_constraints(leaves))
    return _with_enabled(binding, target, operations, (False, True))


def _with_enabled(
    binding: StatementBinding, target: logical.WriteTarget, operations: Collection[str], per_row: tuple[bool, ...]
) -> logical.WriteTarget:
    """Return the target without disabled foreign keys, and with the enabled triggers of these levels."""
    table = target.table
    if not (table.triggers or target.checked_later or target.referencing):
        return target

    # PostgreSQL enforces foreign keys with triggers, so replica mode and DISABLE TRIGGER turn them off too.
    is_replica = binding.context.get_setting("session_replication_role") == "replica"
    if is_replica or table.disabled_constraints:
        off = table.disabled_constraints
        target = replace(
            target,
            checked_later=tuple(
                [each for each in target.checked_later if each.kind != "f" or not (is_replica or each.oid in off)]
            ),
            referencing=tuple([pair for pair in target.referencing if not (is_replica or pair[1].oid in off)]),
        )

    # The modes are those of pg_trigger.tgenabled: A fires always, R only in replica mode, and O only outside it.
    modes = "AR" if is_replica else "AO"
    enabled = [each for each in table.triggers if each.enabled in modes and set(each.operations) & set(operations)]
    enabled = [each for each in enabled if each.per_row in per_row]
    if enabled or isinstance(table, logical.ViewTarget):
        binding.calls_routines = binding.volatile = True
        bound = tuple([_bind_trigger(binding, table, trigger) for trigger in enabled])
        target = replace(target, triggers=bound, schema=binding.catalog.objects[table.schema].name)

    # A referential action writes to other tables, and can run routines there even if this table has no trigger.
    if target.referencing and {"UPDATE", "DELETE"} & set(operations) and _actions_call_routines(binding, table):
        binding.calls_routines = binding.volatile = True
    return target


def _bind_trigger(binding: StatementBinding, table: Table, trigger: Trigger) -> logical.BoundTrigger:
    if trigger.condition is None:
        return logical.BoundTrigger(trigger=trigger)
    others, binding.functions = binding.functions, set()
    with binding.inside_view(table.name):
        condition, old_ids, new_ids = bind_condition(binding, table, binding.stored_expression(trigger.condition))
    functions, binding.functions = tuple(binding.functions), others | binding.functions
    return logical.BoundTrigger(
        trigger=trigger, condition=condition, old_ids=old_ids, new_ids=new_ids, functions=functions
    )


def bind_condition(
    binding: StatementBinding, table: Table, node: ast.Expression
) -> tuple[logical.Expression, tuple[int, ...], tuple[int, ...]]:
    """Bind a WHEN condition, and return (condition, column ids of OLD, column ids of NEW)."""
    query = Query(binding)
    old_ids, new_ids = new_row_ids(query, table), new_row_ids(query, table)
    for name, ids in (("old", old_ids), ("new", new_ids)):
        query.namespace.append(row_namespace(query, name, table.columns, by_number(table, ids), None, table))
    return bind_clause(query, node, "trigger WHEN", "WHEN"), old_ids, new_ids


def _actions_call_routines(binding: StatementBinding, parent: Table) -> bool:
    """Check whether foreign key actions can reach a table whose triggers, checks, indexes or defaults call routines."""
    has_routines = binding.catalog.has_members(Routine)
    for table in _reached_by_actions(binding, parent):
        if table.triggers:
            return True
        if has_routines:
            trial = StatementBinding(binding.catalog, (), binding.system, binding.context)
            bind_write_target(trial, table, new_row_ids(Query(trial), table))
            for constraint in table.constraints:
                for number in constraint.columns if "d" in (constraint.on_delete, constraint.on_update) else ():
                    default_value(trial, table.columns[number - 1])
                for column in [table.columns[number - 1] for number in constraint.columns if constraint.kind == "f"]:
                    assign(trial, logical.Constant(type=oids.UNKNOWN, value=None), column.name, column.type, -1)
            if trial.calls_routines:
                return True
    return False


def _reached_by_actions(binding: StatementBinding, parent: Table) -> Iterator[Table]:
    seen: set[int] = set()
    waiting = [parent]
    while waiting:
        parent = waiting.pop()
        for child, constraint in references_to(binding.catalog, parent):
            if child.oid not in seen and (constraint.on_delete + constraint.on_update).strip("ar"):
                seen.add(child.oid)
                for table in subtree(binding.catalog, child):
                    waiting.append(table)
                    binding.use_relation(table.oid, table.version)  # A concurrent CREATE TRIGGER must conflict.
                    yield table
