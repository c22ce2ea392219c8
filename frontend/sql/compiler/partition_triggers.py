"""Firing of triggers for a write to a partitioned table, or to an inheritance parent and its children.

The table that the statement names fires its statement triggers and collects the transition tables. Each row fires the
row triggers of its leaf. A row that an UPDATE moves fires BEFORE UPDATE, and then the DELETE triggers of the leaf that
it leaves and the INSERT triggers of the one that it enters.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, cast

from frontend.errors import SqlError
from frontend.sql.compiler.foreign_keys import AffectedConstraints
from frontend.sql.compiler.row_writer import row_writer
from frontend.sql.compiler.triggers import Changes, EventQueue, Firing, Triggers
from frontend.sql.executor import dml_errors

if TYPE_CHECKING:
    from frontend.evaluation.trigger_data import Operation, Row
    from frontend.sql.compiler.partition_writer import Leaf, PartitionWriter
    from frontend.sql.executor.state import ExecutionState
    from frontend.sql.plan import logical
    from storage.catalog.objects import Trigger


class PartitionFiring(Firing):
    """One execution of an INSERT, UPDATE or DELETE on a partitioned table. See `Firing` for the methods."""

    __slots__ = ("_writer",)

    def __init__(
        self,
        target: logical.WriteTarget,
        triggers: Triggers,
        state: ExecutionState,
        queue: EventQueue,
        changes: Changes,
    ) -> None:
        super().__init__(triggers, state, queue, changes)
        self._writer = cast("PartitionWriter", row_writer(target))

    def _of(self, leaf: Leaf, operation: Operation) -> Firing:
        return Firing(self._triggers.of_leaf(leaf, operation), self._state, self._queue, self._changes)

    def before_row(self, key: bytes | None, old: Row | None, new: Row | None) -> Row | None:
        state = self._state
        if key is None or old is None:
            assert new is not None
            return self._before_insert(self._writer.leaf_for(new, state.context), new)
        source, stored = self._writer.leaf_at(key), state.transaction.get(key)
        own = source.own(old)
        if new is None:
            return self._of(source, "DELETE").before_row(key, own, None) and old
        if (result := self._of(source, "UPDATE").before_row(key, own, source.own(new))) is None:
            return None
        new = source.as_parent(result)
        if (destination := self._writer.leaf_for(new, state.context)) is source:
            return new
        if self._of(source, "DELETE").before_row(key, own, None) is None:
            return None
        if (result := self._before_insert(destination, new)) is None:  # PostgreSQL has already deleted the row.
            if state.transaction.get(key) != stored:
                raise dml_errors.changed_by_routine("updated")
            source.writer.delete(state.transaction, key, own, state.context)
            self._queue.append((AffectedConstraints(source.target, source.writer, None), key, own, None))
            self._of(source, "DELETE").after_row(own, None, True)
        return result

    def _before_insert(self, leaf: Leaf, new: Row) -> Row | None:
        """Fire a leaf's BEFORE INSERT triggers. Raise 0A000 or 23514 if they make the row belong elsewhere."""
        context, firing = self._state.context, self._of(leaf, "INSERT")

        def belongs(own: Row) -> bool:
            with suppress(SqlError):  # no partition accepts the row
                return self._writer.leaf_for(leaf.as_parent(own), context) is leaf
            return False

        def check(trigger: Trigger, own: Row) -> None:
            if trigger.parent and not belongs(own):
                raise SqlError(
                    "0A000",
                    "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported",
                    detail=f'Before executing trigger "{trigger.name}", the row was to be in partition '
                    f'"{leaf.target.schema}.{leaf.target.table.name}".',
                )

        firing.check = check
        if (result := firing.before_row(None, None, leaf.own(new))) is None:
            return None
        if not belongs(result):
            raise leaf.writer.partition_violation(result, context)
        return leaf.as_parent(result)

    def _routed(self, row: Row | None) -> tuple[Leaf | None, Row | None]:
        if row is None:
            return None, None
        leaf = self._writer.leaf_for(row, self._state.context)
        return leaf, leaf.own(row)

    def after_row(self, old: Row | None, new: Row | None, is_checked: bool) -> None:
        queue, context = self._queue, self._state.context
        work = []
        if is_checked:  # Translate the foreign key work now, so that it keeps its place among the triggers.
            links, *written = queue.pop()
            work = links.routed.work(context, *written)
        (source, own_old), (destination, own_new) = self._routed(old), self._routed(new)
        if source and destination and source is not destination:
            queue += work[:-1]
            self._of(source, "DELETE").after_row(own_old, None, is_checked)
            queue += work[-1:]
            self._of(destination, "INSERT").after_row(None, own_new, is_checked)
        elif leaf := source or destination:
            queue += work
            self._of(leaf, self._triggers.operation).after_row(own_old, own_new, is_checked)
        super().after_row(old, new, False)
