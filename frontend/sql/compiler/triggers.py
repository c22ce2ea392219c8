"""Firing of triggers, in PostgreSQL's order.

    Triggers.begin       BEFORE STATEMENT                     once per table and operation
    Firing.before_row    BEFORE ROW or INSTEAD OF             may replace or skip the row
    Firing.after_row     queues AFTER ROW; keeps the row for transition tables
    Firing.end           queues AFTER STATEMENT, in place of an earlier one for the same table and operation
    `foreign_keys.finish_statement` runs the queue. Foreign key actions add to it, and so share its transition tables.

PostgreSQL checks foreign keys with triggers named RI_ConstraintTrigger_…, and fires a row's triggers in name order.
Events and checks are therefore in one queue. A deferred event moves from there to the transaction's deferred checks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Struct

from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS, Operation, Row, TriggerData
from frontend.locks import table as locks
from frontend.sql.compiler.codegen import row_bindings
from frontend.sql.compiler.expressions import plain_function
from frontend.sql.compiler.row_writer import row_writer, with_generated
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import check_functions
from storage.catalog.objects import FIRST_USER_OID, Table, Trigger, View, is_temporary

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.compiler.partition_writer import Leaf
    from frontend.transaction.transaction import Transaction

NO_ACTION = 0
"""The key in the SET CONSTRAINTS state that defers foreign keys, as NO ACTION, and suspends triggers."""

EVENTS_MAX = 1_000_000
"""The limit on a statement's queue, and on the rows of each of its transition tables. Both are kept in memory."""

_FOREIGN_KEY_TRIGGERS = "RI_ConstraintTrigger"


class _Compiled(NamedTuple):
    """A trigger for one operation. `applies` is its WHEN condition, if any: a function of (context, OLD, NEW)."""

    trigger: Trigger
    data: TriggerData
    applies: Callable[[Any, Row | None, Row | None], bool] | None


def _call(state: ExecutionState, trigger: Trigger, data: TriggerData, old: Row | None, new: Row | None) -> Row | None:
    context = state.context
    depth = len(context.firing)
    try:
        context.firing.append(data)
        if trigger.function < FIRST_USER_OID:
            return BUILTIN_TRIGGERS[proc_by_oid(trigger.function).name](context, data, old, new)
        return context.routines.trigger_function(trigger.function, data.relation)(state, data, old, new)
    finally:
        del context.firing[depth:]


class Changes(Struct, eq=False):
    """What one statement, with its WITH queries and foreign key actions, has done to a table with one operation.

    Attributes:
        old, new: The rows of the transition tables.
        is_closed: A trigger has been given those rows. Later changes count as another statement.
        last: The queued AFTER STATEMENT events that have not been superseded.
    """

    old: list[Row] = []
    new: list[Row] = []
    is_closed: bool = False
    last: Sequence[Event] = ()


class Event:
    """A queued call of an AFTER trigger. `table` and `constraint` make it usable as a deferred check."""

    __slots__ = ("_changes", "_data", "_new", "_old", "constraint", "table", "trigger")

    def __init__(self, compiled: _Compiled, changes: Changes | None, old: Row | None, new: Row | None) -> None:
        self.trigger, self._data, _ = compiled
        self.table = self._data.relation
        self.constraint = self.trigger.constraint
        self._changes, self._old, self._new = changes, old, new

    def fire(self, state: ExecutionState) -> None:
        """Call the trigger's function, unless the event has been superseded or the trigger dropped."""
        trigger, data, changes = self.trigger, self._data, self._changes
        relation = state.context.catalog.objects.get(self.table.oid)
        if relation is not self.table and not (
            isinstance(relation, Table | View) and any(each.oid == trigger.oid for each in relation.triggers)
        ):
            return
        if changes is not None:
            if not trigger.per_row and self not in changes.last:
                return
            tables = (trigger.old_table, changes.old), (trigger.new_table, changes.new)
            if named := tuple([(name, rows) for name, rows in tables if name]):
                changes.is_closed = True
                data = data._replace(transition_tables=named)
        _call(state, trigger, data, self._old, self._new)

    def fire_deferred(self, transaction: Transaction, context: Context) -> None:
        """Fire the event outside the statement that queued it."""
        self.fire(ExecutionState(transaction, (), context))


class EventQueue(list[Any]):
    """The events and foreign key work of a statement that calls routines.

    Attributes:
        is_shared: The queue belongs to a COPY, which runs its plan once for each row and finishes the queue itself.
    """

    __slots__ = ("changes", "is_shared")

    def __init__(self) -> None:
        self.changes: dict[tuple[int, str], Changes] = {}
        self.is_shared = False

    def restorer(self) -> Callable[[], None]:
        """Return a function that restores the queue to its present state, for a retry."""
        count, changes = len(self), dict(self.changes)
        saved = [(each, len(each.old), len(each.new), each.is_closed, each.last) for each in changes.values()]

        def restore() -> None:
            del self[count:]
            self.changes = dict(changes)
            for each, old_count, new_count, is_closed, last in saved:
                each.is_closed, each.last = is_closed, last
                del each.old[old_count:], each.new[new_count:]

        return restore


class Triggers:
    """The compiled triggers of a table or view for one operation. They are shared like the plan that uses them.

    Attributes:
        changed: The attribute numbers that an UPDATE may change. A BEFORE trigger can change any.
        has_before_row: The table or one of its leaves has a BEFORE ROW or INSTEAD OF trigger.

    Args:
        assigned: The attribute numbers in the SET list of an UPDATE.
        modes: The values of `Trigger.enabled` to keep.
    """

    def __init__(
        self,
        target: logical.WriteTarget,
        operation: Operation,
        assigned: frozenset[int] = frozenset(),
        modes: str = "AOR",
    ) -> None:
        self._arguments = target, operation, assigned
        self.table, self.operation = target.table, operation
        self.relation = self.table.view if isinstance(self.table, logical.ViewTarget) else self.table
        self.generated = [number - 1 for number, _ in target.generated]
        updated = with_generated(target, assigned)

        own = [
            each for each in target.triggers if operation in each.trigger.operations and each.trigger.enabled in modes
        ]
        if any(each.trigger.timing == "BEFORE" and each.trigger.per_row for each in own):
            updated |= {number for number, _ in target.generated}  # The trigger may change what they depend on.
        of_leaves = [each for leaf in target.leaves for each in leaf.triggers if each.trigger.enabled in modes]
        # The table that the statement names collects the transition tables, also for an inheritance parent's own leaf.
        readers = [each.trigger for each in (*own, *of_leaves) if operation in each.trigger.operations]
        self.keeps_old = target.routed_from is None and any(each.old_table for each in readers)
        self.keeps_new = target.routed_from is None and any(each.new_table for each in readers)

        # Sort the triggers by when they fire. One with UPDATE OF fires only if one of its columns is assigned.
        self.before_statement: list[_Compiled] = []
        self.before_row: list[_Compiled] = []
        self.before_checks: list[_Compiled] = []
        self.after_checks: list[_Compiled] = []
        self.after_statement: list[_Compiled] = []
        for bound in own:
            trigger = bound.trigger
            if operation != "UPDATE" or not trigger.columns or updated.intersection(trigger.columns):
                level: Any = "ROW" if trigger.per_row else "STATEMENT"
                data = TriggerData(
                    trigger.name, trigger.timing, level, operation, self.relation, target.schema, trigger.arguments,
                    updated,
                )  # fmt: skip
                self._list_for(trigger).append(_Compiled(trigger, data, _compile_condition(bound)))

        self._functions = {oid for each in (*own, *of_leaves) for oid in each.functions}
        self.is_empty = not (own or of_leaves)
        self._tables = [] if self.is_empty else [self.table, *[leaf.table for leaf in target.leaves if leaf.triggers]]
        self.has_before_row = bool(self.before_row) or any(each.trigger.timing == "BEFORE" for each in of_leaves)
        self._modes = modes
        self._of_leaves: dict[tuple[Leaf, Operation], Triggers] = {}

        # A BEFORE ROW trigger can change any column. It must also see the row's final version, so the row is locked
        # before it runs. Only one session can reach a temporary table.
        live = [column.number for column in self.table.columns if not column.dropped]
        self.changed = frozenset(live) if self.has_before_row else assigned
        self.lock_strength = 0
        if (
            self.before_row
            and self.relation is self.table
            and operation != "INSERT"
            and not is_temporary(self.table.oid)
        ):
            is_key = operation == "DELETE" or updated & row_writer(target).referable
            self.lock_strength = locks.UPDATE if is_key else locks.NO_KEY_UPDATE

    def _list_for(self, trigger: Trigger) -> list[_Compiled]:
        if trigger.timing != "AFTER":
            return self.before_row if trigger.per_row else self.before_statement
        if not trigger.per_row:
            return self.after_statement
        return self.before_checks if trigger.name < _FOREIGN_KEY_TRIGGERS else self.after_checks

    @cached_property
    def _suspended(self) -> Triggers:
        return Triggers(*self._arguments, modes="A")

    def of_leaf(self, leaf: Leaf, operation: Operation) -> Triggers:
        """Return the row triggers of one leaf of a partitioned table."""
        found = self._of_leaves.get((leaf, operation))
        if found is None:
            assigned = leaf.numbers(self._arguments[2])
            found = self._of_leaves[leaf, operation] = Triggers(leaf.target, operation, assigned, self._modes)
        return found

    def begin(self, state: ExecutionState, queue: EventQueue) -> Firing:
        """Start one execution, and fire the BEFORE STATEMENT triggers unless they have fired for this queue.

        Raises:
            SqlError: 42501 under SET CONSTRAINTS … NO ACTION, unless the role could also disable the triggers; or if
                it may not call a function of a WHEN condition.
        """
        triggers = self
        if state.constraints_deferred and NO_ACTION in state.constraints_deferred and self.relation is self.table:
            for table in self._tables:
                if not state.context.principal.owns(table):
                    message = f'permission denied to suspend the triggers of table "{table.name}"'
                    raise SqlError("42501", message, hint="The role must own the table.")
            triggers = self._suspended
        if triggers._functions:  # TRUNCATE and referential actions have no plan whose privileges would include these.
            check_functions(state.context, triggers._functions)
        key = self.table.oid, self.operation
        changes = queue.changes.get(key)
        if changes is None or changes.is_closed:
            changes = queue.changes[key] = Changes()
            for trigger, data, applies in triggers.before_statement:
                is_due = applies is None or applies(state.context, None, None)
                if is_due and _call(state, trigger, data, None, None) is not None:
                    raise SqlError("39P01", "BEFORE STATEMENT trigger cannot return a value")
        if (target := self._arguments[0]).keys and self.operation != "TRUNCATE":
            from frontend.sql.compiler.partition_triggers import PartitionFiring

            return PartitionFiring(target, triggers, state, queue, changes)
        return Firing(triggers, state, queue, changes)


class Firing:
    """One execution of an INSERT, UPDATE, DELETE or TRUNCATE on a table with triggers.

    Attributes:
        check: Is called with each BEFORE ROW trigger and the new row that it has returned.
    """

    __slots__ = ("_changes", "_queue", "_state", "_triggers", "check")

    def __init__(self, triggers: Triggers, state: ExecutionState, queue: EventQueue, changes: Changes) -> None:
        self._triggers, self._state, self._queue, self._changes = triggers, state, queue, changes
        self.check: Callable[[Trigger, Row], None] | None = None

    def before_row(self, key: bytes | None, old: Row | None, new: Row | None) -> Row | None:
        """Lock the row under `key`, and fire the BEFORE ROW or INSTEAD OF triggers.

        Return the row to write (`old` for a DELETE), or None to skip it.
        """
        triggers, state = self._triggers, self._state
        if triggers.before_row and triggers.lock_strength:
            assert key is not None
            state.transaction.lock_row(key, triggers.lock_strength, "block", triggers.table.name, is_clause=False)
        if new is not None and triggers.before_row:
            for place in triggers.generated:
                new[place] = None
        for trigger, data, applies in triggers.before_row:
            if applies is None or applies(state.context, old, new):
                result = _call(state, trigger, data, old, new)
                if result is None:
                    return None
                if new is not None:
                    new = result.copy() if result is old else result  # The writer computes generated columns in place.
                    if self.check is not None:
                        self.check(trigger, new)
        return old if new is None else new

    def after_row(self, old: Row | None, new: Row | None, is_checked: bool) -> None:
        """Queue the AFTER ROW triggers for a row that has been written. Raise 54000 if the queue is full.

        Args:
            is_checked: The last item in the queue is the foreign key work for this row.
        """
        triggers, queue, changes, context = self._triggers, self._queue, self._changes, self._state.context
        if triggers.keeps_old and old is not None:
            changes.old.append(old)
        if triggers.keeps_new and new is not None:
            changes.new.append(new)
        for group, back in (triggers.before_checks, is_checked), (triggers.after_checks, 0):
            for each in group:
                if each.applies is None or each.applies(context, old, new):
                    is_given_rows = each.trigger.old_table or each.trigger.new_table
                    queue.insert(len(queue) - back, Event(each, changes if is_given_rows else None, old, new))
        if len(queue) > EVENTS_MAX or len(changes.old) > EVENTS_MAX or len(changes.new) > EVENTS_MAX:
            raise SqlError(
                "54000",
                f'too many trigger events for table "{triggers.table.name}" in one statement',
                detail=f"The limit is {EVENTS_MAX}.",
                hint="Change fewer rows in each statement, or disable the AFTER triggers.",
            )

    def end(self) -> None:
        """Queue the AFTER STATEMENT triggers."""
        triggers, changes, context = self._triggers, self._changes, self._state.context
        if triggers.after_statement and not self._queue.is_shared:
            due = [
                each for each in triggers.after_statement if each.applies is None or each.applies(context, None, None)
            ]
            changes.last = [Event(each, changes, None, None) for each in due]
            self._queue += changes.last


def _compile_condition(bound: logical.BoundTrigger) -> Callable[[Any, Row | None, Row | None], bool] | None:
    if bound.condition is None:
        return None
    function, expressions = plain_function("applies", ["context", "old", "new"])
    scope = row_bindings("old", bound.old_ids) | row_bindings("new", bound.new_ids)
    return function.compile("trigger condition", expressions.test(bound.condition, scope))
