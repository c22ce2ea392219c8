"""Checks and actions of foreign keys, and checks of deferrable unique and exclusion constraints.

They run at the end of the statement, or at COMMIT if the constraint is deferred.

    INSERT, UPDATE of the child     the parent must exist           reads its key, registers a KEY SHARE check
    INSERT, UPDATE of a unique key  no other row has the key        scans its entries, registers an EXCLUSIVE check
    DELETE, UPDATE of the parent    no child may reference it       NO ACTION, RESTRICT: 23503
                                    or the children are changed     CASCADE, SET NULL, SET DEFAULT, recursively

The statement queues (links, key, old row, new row) for each row that it writes. `finish_statement` processes the queue
in the order of PostgreSQL's triggers: row by row, first as a parent and then as a child. Rows written by actions are
appended to the queue. A check is skipped if its row has been deleted in the meantime. Adjudication handles concurrent
transactions: deleting the parent conflicts with the KEY SHARE check.

The calls of AFTER triggers are in the same queue (`triggers.py`). Without triggers or other routines, the queue of an
UPDATE or DELETE spills to disk beyond `work_mem`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cached_property, partial
from operator import is_
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from msgspec import Struct
from msgspec.structs import replace

from frontend.access.privileges import is_secured, may_reveal_values, restricted
from frontend.errors import SqlError
from frontend.evaluation.context import steps_as
from frontend.evaluation.safepoints import STATEMENT_METHODS
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import assign
from frontend.sql.binder.triggers import bind_target
from frontend.sql.binder.write_targets import default_value, new_row_ids
from frontend.sql.compiler.periods import PeriodFinder, without_period
from frontend.sql.compiler.row_writer import expression_function, row_writer, value_text, with_generated
from frontend.sql.compiler.triggers import NO_ACTION, Event, EventQueue, Firing, Triggers
from frontend.sql.executor import dml_errors, key_ranges, key_types
from frontend.sql.executor.foreign_key_context import action_context
from frontend.sql.executor.prefetching import BATCH_ITEMS, prefetch_keys, prefetch_ranges
from frontend.sql.executor.spilled_queue import SpilledQueue
from frontend.sql.partition_bounds import bounds_of
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.plan.value_identity import identity
from frontend.sql.plan.virtual_relations import NoSystemRelations
from frontend.transaction.lock_requests import blocking_lock_for
from frontend.transaction.transaction import EXCLUSIVE, KEY_SHARE
from frontend.types import oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Constraint, Index, Locale, Table
from storage.catalog.partitions import ancestors, column_numbers, leaves, references_to, row_converter, subtree
from storage.catalog.type_oids import is_user_type
from storage.encoding.keys import KeyColumn, prefix, successor
from storage.encoding.rows import table_decoder

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.compiler.partition_writer import Leaf, PartitionWriter
    from frontend.sql.compiler.row_writer import RowWriter
    from frontend.sql.executor.state import ExecutionState
    from frontend.transaction.transaction import Transaction

Row = list[Any]
Yields = Generator[list[Any]]
EMPTY: list[Any] = []
CHUNK = 128
DEPTH_MAX = 1_000_000


class AffectedConstraints:
    """The constraints that a write to a table can affect and that are checked after the row is written.

    Args:
        changed: Attribute numbers that an UPDATE assigns; None for INSERT and DELETE.
        was_written: Whether the transaction wrote the old row, so that checks of it may still be pending.
        role: For the rows of a referential action, the OID of the role that it ran as; otherwise 0. The table's
            partition key and exclusion constraints are evaluated as that role afterwards too.
    """

    def __init__(
        self,
        target: logical.WriteTarget,
        writer: RowWriter,
        changed: frozenset[int] | None,
        *,
        was_written: bool = False,
        role: int = 0,
    ) -> None:
        self.table, self.role = target.table, role
        self.key_columns = target.key_columns if was_written else ()
        self.writer = writer
        if changed is not None and not target.keys:  # Each partition can have its own generation expressions.
            changed = with_generated(target, changed)
        # Pending checks find their row by key, so a row whose key changes needs new checks.
        self.follows_moves = was_written and changed is not None and bool(changed & set(self.key_columns))
        self.own = [
            constraint
            for constraint in target.checked_later
            if changed is None or changed & set(constraint.columns) or self.follows_moves
        ]
        self.referencing = [
            (table, constraint)
            for table, constraint in target.referencing
            if changed is None or changed & set(constraint.foreign_columns)
        ]
        self.concerned = bool(self.referencing or (self.own and changed is not None))
        self.routed: RoutedConstraints | None = None
        if target.keys:
            self.routed = RoutedConstraints(cast("PartitionWriter", writer), changed, was_written, role)
            self.concerned = bool(target.referencing or (target.checked_later and changed is not None))
            self.follows_moves, self.own, self.referencing = was_written and changed is not None, [], []

    @cached_property
    def immediate_foreign_keys(self) -> list[Constraint]:
        """Return the table's own foreign keys that are usually checked at the end of the statement."""
        return [each for each in self.own if each.kind == "f" and not each.initially_deferred]

    def prefetch_inserts(
        self, transaction: Transaction, rows: Sequence[Row], context: Context, changed: None, *, with_rows: bool
    ) -> None:
        """Do the same as `RowWriter.prefetch`, and fetch the parents of the new rows in the same round trip."""
        if transaction.store.storage_nodes is None:
            return
        wanted: list[bytes | None] = [*self.writer.unique_keys(rows, context, changed)]
        for constraint in self.immediate_foreign_keys:
            for row in rows:
                if None not in (values := _take(row, constraint.columns)):
                    with suppress(SqlError):  # The check raises it, unless an earlier one fails.
                        wanted.append(_parent_key(context, context.catalog, self.table, constraint, values))
        prefetch_keys(transaction, wanted)
        if with_rows:
            self.writer.prefetch(transaction, rows, context, with_rows=True)


class RoutedConstraints:
    """Translates the queued writes to a partitioned table into writes to its leaves, which have the constraints."""

    def __init__(self, writer: PartitionWriter, changed: frozenset[int] | None, was_written: bool, role: int) -> None:
        self._writer, self._changed, self._was_written, self._role = writer, changed, was_written, role
        self._links: dict[Leaf, AffectedConstraints] = {}

    def work(self, context: Context, key: bytes, old: Row | None, new: Row | None) -> list[Work]:
        """Return the queue entries for the write of one row, whose key is now `key`."""
        leaf = self._writer.leaf_at(key)
        if old is not None and new is not None:
            with _acting_as(context, self._role):
                source = self._writer.leaf_for(old, context)
            if source is not leaf:
                self._check_move(context, source.target.table)
                return self._moved(source, leaf, key, old, new)
        links = self._links.get(leaf)
        if links is None:
            changed = None if self._changed is None else leaf.changed(self._changed)
            links = AffectedConstraints(
                leaf.target, leaf.writer, changed, was_written=self._was_written, role=self._role
            )
            self._links[leaf] = links
        return [(links, key, None if old is None else leaf.own(old), None if new is None else leaf.own(new))]

    def _check_move(self, context: Context, source: Table) -> None:
        """Raise 0A000 if a foreign key references a level between the statement's table and the leaf `source`.

        Such a key would take the move for a deletion, and run its ON DELETE action.
        """
        root = self._writer.table
        for ancestor in ancestors(context.catalog, source):
            if ancestor.oid == root.oid:
                return
            if ancestor.referenced_by:
                raise SqlError(
                    "0A000",
                    "cannot move tuple across partitions when a non-root ancestor of the source partition is directly "
                    "referenced in a foreign key",
                    detail=f'A foreign key points to ancestor "{ancestor.name}" but not the root ancestor '
                    f'"{root.name}".',
                    hint=f'Consider defining the foreign key on table "{root.name}".',
                )

    def _moved(self, source: Leaf, leaf: Leaf, key: bytes, old: Row, new: Row) -> list[Work]:
        """Treat a row that changed partitions as deleted and inserted, but as updated for keys that reference both."""
        shared = {constraint.oid for _, constraint in leaf.target.referencing}
        deleted, updated = (AffectedConstraints(source.target, source.writer, None) for _ in range(2))
        deleted.referencing = [pair for pair in deleted.referencing if pair[1].oid not in shared]
        updated.referencing, updated.own = [pair for pair in updated.referencing if pair[1].oid in shared], []
        return [
            (deleted, key, source.own(old), None),
            (updated, key, source.own(old), source.own(new)),
            (AffectedConstraints(leaf.target, leaf.writer, None, role=self._role), key, None, leaf.own(new)),
        ]


Work = tuple[AffectedConstraints, bytes, Row | None, Row | None] | Event


class PendingCheck(Struct, eq=False):
    """A constraint check that is pending until the end of the statement or until COMMIT.

    `restricts` is True for the check of a RESTRICT action. `role` is the OID of the role as which an exclusion
    constraint's functions must run, or 0 for the role that is current then.
    """

    table: Table
    constraint: Constraint
    key: bytes
    values: tuple[Any, ...]
    parent_side: bool
    restricts: bool = False
    role: int = 0


@contextmanager
def _restricted_to(context: Context, role: int) -> Iterator[None]:
    with context.settings_undone(), context.acting_as(role, restricted=True):
        yield


def _acting_as(context: Context, role: int) -> AbstractContextManager[None]:
    return _restricted_to(context, role) if role else nullcontext()


def _take(row: Sequence[Any], numbers: Sequence[int]) -> tuple[Any, ...]:
    return tuple([row[number - 1] for number in numbers])


def _is_same(old: tuple[Any, ...], new: tuple[Any, ...]) -> bool:
    """Check whether a key value is identical, not merely equal: 1.0 to 1.00 is a change, NaN to NaN is not."""
    return identity(old) == identity(new)


def is_deferred(constraint: Constraint, overrides: dict[int | None, bool] | None) -> bool:
    """Check whether the constraint is deferred until COMMIT, by SET CONSTRAINTS or else by its definition.

    Args:
        overrides: For each constraint OID named in SET CONSTRAINTS, whether it is deferred. The key None means ALL.
    """
    if not constraint.deferrable:
        return overrides is not None and NO_ACTION in overrides and overrides.get(constraint.oid, True)
    overrides = overrides or {}
    return overrides.get(constraint.oid, overrides.get(None, constraint.initially_deferred))


class _Rounds:
    """Walks a queue, and puts what it defers ahead of what the statements in its triggers defer.

    PostgreSQL sets aside all deferred events of a statement before it fires the first of the others. Events that
    referential actions add meanwhile form the next round.
    """

    def __init__(self, queue: list[Work], deferred: list[Any]) -> None:
        self._queue, self._deferred = queue, deferred
        self._own: list[Any] = []

    def defer(self, check: PendingCheck | Event) -> None:
        """Save a check or event of the queue itself for COMMIT."""
        self._deferred.append(check)
        self._own.append(check)

    def __iter__(self) -> Iterator[Work]:
        done = 0
        while items := self._queue[done:]:
            done, start = len(self._queue), len(self._deferred)
            yield from items
            if self._own:
                own = set(map(id, self._own))
                self._deferred[start:] = sorted(self._deferred[start:], key=lambda check: id(check) not in own)
                self._own.clear()


def finish_statement(state: ExecutionState, queue: list[Work]) -> Yields:
    """Run the referential actions and checks for the queued rows, and save deferred checks for COMMIT.

    Raises:
        SqlError: 23503 or 23505 for a violation, 54001 if the queue exceeds `DEPTH_MAX` rows, 42501 if the role may not
            suspend an action.
    """
    transaction, context = state.transaction, state.context
    acted_on: dict[int, ChildTable] = {}
    bound_in = None
    is_as_written = False
    items: Iterable[Work] = queue
    defer: Callable[[Any], None] = state.deferred.append
    prefetched = 0 if transaction.store.is_remote else DEPTH_MAX
    first = 1
    if type(queue) is list:  # No routine has run.
        is_as_written = len(queue) == 1 and queue[0][2] is None  # type: ignore[index]  # one inserted row
    elif isinstance(queue, SpilledQueue):  # Its rows do not count toward the limit, nor do those routed from them.
        items, prefetched, first = _spilled_work(state, queue), DEPTH_MAX, -2 * queue.stored_count
    else:
        assert isinstance(queue, EventQueue)
        if queue.is_shared:
            return
        items = rounds = _Rounds(queue, state.deferred)
        defer = rounds.defer
    parents = None if is_as_written else LockedParentCache()
    for place, work in enumerate(items, first):  # Actions append to the queue.
        if place > DEPTH_MAX:
            raise SqlError("54001", "foreign-key actions affect too many rows in one statement")
        if not isinstance(work, Event) and (routed := work[0].routed) is not None:
            queue += routed.work(context, *work[1:])
            prefetched = max(prefetched, place)
        elif place > prefetched:
            ahead = queue[prefetched : prefetched + BATCH_ITEMS]
            prefetched += len(ahead)
            prefetch_checks(transaction, context, _likely_checks(ahead, state.constraints_deferred), context.catalog)
        if not place % CHUNK:
            yield EMPTY
        if isinstance(work, Event):
            if work.constraint and _defers_trigger(state, work.constraint):
                defer(work)
            else:
                work.fire(state)
                parents = LockedParentCache()
            continue
        links, key, old, new = work
        if old is not None:
            for table, constraint in links.referencing:
                values = _take(old, constraint.foreign_columns)
                if None in values or (new is not None and _is_same(values, _take(new, constraint.foreign_columns))):
                    continue
                action = constraint.on_delete if new is None else constraint.on_update
                if action != "a" and state.constraints_deferred and NO_ACTION in state.constraints_deferred:
                    yield from _require_may_suspend(transaction, context, table, constraint, values)
                    action = "a"
                if action not in "ar":
                    if transaction.catalog_changes:  # A routine of this statement may have run DDL.
                        if context.catalog is not bound_in:
                            acted_on, bound_in = {}, context.catalog
                        if (current := _current_child(context.catalog, links.table, constraint)) is None:
                            continue
                        table = current
                    yield from _act(state, queue, acted_on, table, constraint, action, values, new)
                    parents = LockedParentCache()  # The action may have deleted cached parents.
                if action not in "ard":  # The default may be the very key that is being removed.
                    continue
                check = PendingCheck(links.table, constraint, key, values, True, action == "r")
                if action == "a" and is_deferred(constraint, state.constraints_deferred):
                    defer(check)
                else:
                    yield from _check_parent_side(transaction, context, check)
        if new is not None:
            for constraint in links.own:
                values = _take(new, constraint.columns)
                if old is not None and _is_unaffected(links, constraint, values, old, new):
                    continue
                check = PendingCheck(links.table, constraint, key, values, False)
                if constraint.kind == "x":
                    check.role = links.role or (context.role_oid if context.is_restricted else 0)
                if is_deferred(constraint, state.constraints_deferred):
                    # As in PostgreSQL, an update to NULL leaves nothing pending that would block ALTER TABLE.
                    if old is None or constraint.kind != "f" or any(value is not None for value in values):
                        defer(check)
                elif constraint.kind != "f":
                    _check_index(transaction, context, check)
                elif parents is None:
                    _check_child_side(transaction, context, check, is_as_written)  # Hot path: no need to yield.
                else:
                    parents.check(transaction, context, check)


def _is_unaffected(
    links: AffectedConstraints, constraint: Constraint, values: tuple[Any, ...], old: Row, new: Row
) -> bool:
    """Check whether an updated row, which now has `values` in a constraint's columns, needs no new check of it."""
    return (
        values == _take(old, constraint.columns)
        and (constraint.kind != "x" or _is_same(values, _take(old, constraint.columns)))
        and not (links.follows_moves and _take(new, links.key_columns) != _take(old, links.key_columns))
    )


def _spilled_work(state: ExecutionState, queue: SpilledQueue) -> Iterator[Work]:
    """Yield the entries of a spilled queue, after fetching from a remote store what their checks will read."""
    transaction, context = state.transaction, state.context
    for batch in queue.batches():
        if transaction.store.is_remote:
            prefetch_checks(transaction, context, _likely_checks(batch, state.constraints_deferred), context.catalog)
        yield from batch


def _defers_trigger(state: ExecutionState, constraint: Constraint) -> bool:
    """Check whether a constraint trigger fires at COMMIT. Raise 42501 if so, in a security-restricted operation."""
    defers = constraint.deferrable and is_deferred(constraint, state.constraints_deferred)
    if defers and state.context.is_restricted:
        raise restricted("fire deferred trigger")
    return defers


def _current_child(catalog: Catalog, parent: Table, constraint: Constraint) -> Table | None:
    """Return the table that has a foreign key now, if any. Raise 55006 if the parent's queued rows have other types."""
    now = catalog.objects.get(parent.oid)
    if not isinstance(now, Table) or [each.type for each in now.columns] != [each.type for each in parent.columns]:
        raise SqlError("55006", f'table "{parent.name}" was changed by a statement whose foreign key action uses it')
    return _owner(catalog, now, constraint)


def _likely_checks(queued: list[Work], overrides: dict[int | None, bool] | None) -> Iterator[PendingCheck]:
    """Yield the checks that `finish_statement` will probably run for these rows. An action reads what a check does."""
    for links, key, old, new in [work for work in queued if not isinstance(work, Event)]:
        for _, constraint in links.referencing if old is not None else ():
            values = _take(old or (), constraint.foreign_columns)
            if new is None or values != _take(new, constraint.foreign_columns):
                yield PendingCheck(links.table, constraint, key, values, True)
        for constraint in links.own if new is not None else ():
            values = _take(new or (), constraint.columns)
            if (old is None or values != _take(old, constraint.columns)) and not is_deferred(constraint, overrides):
                yield PendingCheck(links.table, constraint, key, values, False)


def prefetch_checks(
    transaction: Transaction, context: Context, checks: Iterable[PendingCheck], catalog: Catalog
) -> None:
    """Fetch from a remote store what these checks will read: parents, children and entries with the same key."""
    parents: list[bytes | None] = []
    children_at: list[bytes] = []
    entries_at: list[bytes] = []
    for check in checks:
        table, constraint, values = check.table, check.constraint, check.values
        if None in values or constraint.kind == "x" or constraint.has_period:
            continue
        if constraint.kind == "u":
            entries_at.append(_entries_maker(table, catalog.index(constraint.index))(*values))
        elif not check.parent_side:
            parents.append(_parent_key(context, catalog, table, constraint, values))
        elif (child := _owner(catalog, table, constraint)) is not None:
            way = _child_access_path(catalog, child, constraint)
            if way is not None and (start := way.start(values)) is not None:
                children_at.append(start)
    prefetch_keys(transaction, parents)
    prefetch_ranges(transaction, [(start, successor(start)) for start in entries_at])
    prefetch_ranges(transaction, [(start, successor(start)) for start in children_at], with_rows=True, takes_all=True)


def _parent_key(
    context: Context, catalog: Catalog, child: Table, constraint: Constraint, values: tuple[Any, ...]
) -> bytes | None:
    """Return the key that the check of a foreign key reads for values that are not NULL, or None if it reads none."""
    parent = catalog.table(constraint.foreign_table)
    wanted = key_types.in_parent_types(child, parent, constraint, values, context)
    return None if wanted is None else parent_finder(catalog, parent, constraint).key(wanted)


def _require_may_suspend(
    transaction: Transaction, context: Context, child: Table, constraint: Constraint, values: tuple[Any, ...]
) -> Yields:
    """Raise 42501 if rows reference the parent key `values`, unless the role may make them reference any key.

    Without the declared action or RESTRICT, these rows pass to whichever parent has the key at COMMIT.
    """
    if (protected := _protected_table(context, child, constraint)) is None:
        return
    for row in children(transaction, context, child, constraint, values):
        if row is not None:
            raise SqlError(
                "42501",
                f'permission denied to suspend the action of foreign key constraint "{constraint.name}"',
                hint=f'The role needs UPDATE, or INSERT and DELETE, on all rows of table "{protected.name}", and must '
                "own it if it has triggers.",
                **_names(context, child, constraint),
            )
        yield EMPTY


def _protected_table(context: Context, child: Table, constraint: Constraint) -> Table | None:
    """Return a table whose privileges, policies or triggers could keep the role from changing a foreign key."""
    principal, waiting, seen = context.principal, [(child, constraint)], {constraint.oid}
    for then, key in waiting:
        table, held = principal.catalog.objects.get(then.oid), principal.relation_privileges(then)
        if not isinstance(table, Table) or not ("w" in held or held >= {"a", "d"}) or is_secured(table, principal):
            return then
        for part in subtree(principal.catalog, table):
            if part.triggers and not principal.owns(part):
                return part
            names = {each.name for each in table.columns if each.number in key.columns or each.generated}
            changed = {each.number for each in part.columns if "w" not in held or each.name in names}
            for other, further in references_to(principal.catalog, part):
                if further.oid not in seen and changed.intersection(further.foreign_columns):
                    seen.add(further.oid)
                    waiting.append((other, further))
    return None


class _Completed(NamedTuple):
    """An entry among the deferred checks that marks earlier ones as done. ROLLBACK TO removes it like any other."""

    checks: list[Any]


def pending_checks(deferred: list[Any]) -> list[Any]:
    """Return the entries of a transaction's deferred checks that have yet to run."""
    done = {id(check) for each in deferred if type(each) is _Completed for check in (each, *each.checks)}
    return [check for check in deferred if id(check) not in done] if done else deferred[:]


def check_no_longer_deferred(
    transaction: Transaction, context: Context, deferred: list[Any], overrides: dict[int | None, bool], *, keep: bool
) -> Yields:
    """Run the pending checks that SET CONSTRAINTS has made immediate, and leave the others pending.

    Args:
        overrides: For each constraint OID named in SET CONSTRAINTS, whether it is deferred. The key None means ALL.
        keep: Only mark these checks as done, because rolling back to a savepoint can make them pending again.

    Raises:
        SqlError: 23503 or 23505 for a violation.
    """
    pending = pending_checks(deferred)
    due = [check for check in pending if not is_deferred(check.constraint, overrides)]
    if keep:
        deferred.append(_Completed(due[:]))
    else:
        deferred[:] = [check for check in pending if is_deferred(check.constraint, overrides)]
    yield from check_deferred(transaction, context, due)


def check_deferred(transaction: Transaction, context: Context, deferred: list[Any]) -> Yields:
    """Run and clear the transaction's deferred checks, before its proposal is submitted.

    Raises:
        SqlError: 23503 or 23505 for a violation.
    """
    pending = pending_checks(deferred)
    deferred.clear()
    with transaction.using(frozenset([check.table.oid for check in pending])):
        yield from _run_deferred(transaction, context, pending)


def _run_deferred(transaction: Transaction, context: Context, pending: list[Any]) -> Yields:
    """Run deferred constraint checks and constraint triggers in the order in which they were queued."""
    parents = LockedParentCache()
    for count, check in enumerate(pending):
        # Before each chunk, let other sessions run, and fetch the chunk's keys together if storage is remote.
        if not count % CHUNK:
            yield EMPTY
            if transaction.store.is_remote:
                ahead = [each for each in pending[count : count + CHUNK] if isinstance(each, PendingCheck)]
                catalog = context.catalog
                prefetch_checks(
                    transaction, context, [each for each in ahead if _constraint_exists(catalog, each)], catalog
                )

        if isinstance(check, Event):
            check.fire_deferred(transaction, context)
            parents = LockedParentCache()  # The trigger may have changed or deleted a parent row.
        elif not _constraint_exists(context.catalog, check):
            continue  # It was dropped after the check was queued.
        elif not isinstance(check, PendingCheck):
            yield from check.check(transaction, context)
        elif check.constraint.kind != "f":  # A deferrable unique or exclusion constraint.
            _check_index(transaction, context, check)
        elif check.parent_side:
            yield from _check_parent_side(transaction, context, check)
        else:
            parents.check(transaction, context, check)


class LockedParentCache:
    """Cache of the parent rows that one run of checks has found and locked. Many child rows share a parent."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: set[tuple[int, tuple[Any, ...]]] = set()

    def check(self, transaction: Transaction, context: Context, check: PendingCheck) -> None:
        """Find and lock the parent that a child row references, unless an earlier check already has.

        Raises 23503 if the parent is missing or MATCH FULL is violated.
        """
        what = check.constraint.oid, check.values
        try:
            is_known = what in self._known
        except TypeError:  # Arrays are unhashable.
            _check_child_side(transaction, context, check)
            return
        if not is_known and _check_child_side(transaction, context, check):
            self._known.add(what)


def _constraint_exists(catalog: Catalog, check: PendingCheck) -> bool:
    """Check whether the constraint still exists; the transaction may have dropped it or its table."""
    table = catalog.objects.get(check.table.oid)
    if not isinstance(table, Table):
        return False
    owner = _owner(catalog, table, check.constraint) if check.parent_side else table
    return owner is not None and any(item.oid == check.constraint.oid for item in owner.constraints)


def _is_as_checked(transaction: Transaction, check: PendingCheck) -> bool:
    """Check whether the row still exists with the values to check, and was not deleted or changed since."""
    data = transaction.get(check.key)
    if data is None:
        return False
    numbers = check.constraint.columns
    now = _take(_decoder(check.table)(data), numbers)
    if now == check.values:
        return True
    if any(type(one) is str and one != other for one, other in zip(now, check.values, strict=True)):
        return False  # The update has its own check, and the referenced key may tell 'a' from 'A' or 'a '.
    return key_types.comparable(check.table, numbers, now) == key_types.comparable(check.table, numbers, check.values)


def _entries_maker(table: Table, index: Index) -> Callable[..., bytes]:
    """Return a cached function from a unique key's values to the common prefix of its index entries."""
    storage, made_for, make = _entries_makers.get(index.oid, (0, None, None))
    if make is None or made_for is not index or storage != table.storage:
        columns = [key_types.part_column(part.type, part) for part in index.key]
        make = key_ranges.key_maker(prefix(table.storage, index.index_id), columns)
        _remember(_entries_makers, index.oid, (table.storage, index, make))
    return make


def _check_index(transaction: Transaction, context: Context, check: PendingCheck) -> None:
    """Check a deferrable unique or exclusion constraint for one row."""
    if check.constraint.kind == "u":
        _check_unique(transaction, context, check)
    elif _is_as_checked(transaction, check):
        catalog = context.catalog
        made_for, writer = _exclusion_writers.get(check.table.oid, (None, None))
        if writer is None or made_for is not catalog:
            writer = ChildTable(catalog, catalog.table(check.table.oid), context).writer
            _remember(_exclusion_writers, check.table.oid, (catalog, writer))
        row = writer.read(transaction, check.key)
        with _acting_as(context, check.role):
            writer.exclusions[check.constraint.index].check(transaction, row, context, check.key)


def _check_unique(transaction: Transaction, context: Context, check: PendingCheck) -> None:
    constraint, values, table = check.constraint, check.values, check.table
    index = context.catalog.index(constraint.index)
    if None in values and not index.nulls_not_distinct:
        return
    if not _is_as_checked(transaction, check):
        return
    entries_at = _entries_maker(table, index)(*values)
    transaction.lock(entries_at, EXCLUSIVE)  # Another transaction with this key takes the same lock.
    scan = transaction.scan(entries_at, successor(entries_at))
    found: list[tuple[bytes, bytes]] = []
    while not scan.done and len(found) < 2:
        found += scan.fetch(2 - len(found))
    if len(found) > 1:
        others = [(key, suffix) for key, suffix in found if key not in transaction.writes]
        for _, suffix in others:
            transaction.find(prefix(table.storage, 0) + suffix)  # Wait for a transaction that is changing the row.
        error = SqlError(
            "23505",
            f'duplicate key value violates unique constraint "{constraint.name}"',
            detail=_key_detail(context, table, constraint.columns, values, "already exists", required=False),
            **_names(context, table, constraint),
        )
        error.violating_key = others[0][0] if others else None
        raise error


# ── child side ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _check_child_side(
    transaction: Transaction, context: Context, check: PendingCheck, is_as_written: bool = False
) -> bool:
    """Find and lock the row's parent; return False if the row needs no parent.

    Args:
        is_as_written: Whether the row is known to still have the values to check.

    Raises:
        SqlError: 23503 if the parent is missing or MATCH FULL is violated.
    """
    constraint, values, table = check.constraint, check.values, check.table
    if None in values and not (constraint.match_full and any(value is not None for value in values)):
        return False
    if not is_as_written and not _is_as_checked(transaction, check):
        return False
    if None in values:
        raise SqlError(
            "23503",
            f'insert or update on table "{table.name}" violates foreign key constraint "{constraint.name}"',
            detail="MATCH FULL does not allow mixing of null and nonnull key values.",
            **_names(context, table, constraint),
        )
    catalog = context.catalog
    parent = catalog.table(constraint.foreign_table)
    wanted = key_types.in_parent_types(table, parent, constraint, values, context)
    found = [] if wanted is None else parent_finder(catalog, parent, constraint).find_all(transaction, wanted)
    if not found:
        raise no_parent(context, table, constraint, values)
    for key in found:
        transaction.lock(key, KEY_SHARE)
    return True


def no_parent(context: Context, table: Table, constraint: Constraint, values: tuple[Any, ...]) -> SqlError:
    """Build the 23503 error for a child row whose parent does not exist."""
    catalog = context.catalog
    parent = catalog.table(constraint.foreign_table)
    error = SqlError(
        "23503",
        f'insert or update on table "{table.name}" violates foreign key constraint "{constraint.name}"',
        detail=_key_detail(context, table, constraint.columns, values, f'is not present in table "{parent.name}"'),
        **_names(context, table, constraint),
    )
    wanted = key_types.in_parent_types(table, parent, constraint, values, context)
    error.violating_key = None if wanted is None else parent_finder(catalog, parent, constraint).key(wanted)
    return error


class ParentFinder:
    """Looks up the parent row of a foreign key by the referenced key.

    Attributes:
        parent: The version of the parent table that this finder was built for.
        index: The unique index to search; None if the rows are stored under the referenced key.
    """

    __slots__ = ("_limits", "_make_key", "_places", "_rows_at", "index", "parent")

    def __init__(self, catalog: Catalog, parent: Table, constraint: Constraint) -> None:
        numbers = constraint.foreign_columns
        types = [parent.columns[number - 1].type for number in numbers]
        self.parent = parent
        self.index: Index | None = None
        self._limits = [
            (place, *key_ranges.INTEGER_RANGES[kind])
            for place, kind in enumerate(types)
            if kind in key_ranges.INTEGER_RANGES
        ]
        self._rows_at = prefix(parent.storage, 0)
        if set(parent.row_key) == set(numbers):
            parts = parent.row_key
            columns = key_types.row_key_columns(parent)
            self._make_key = key_ranges.key_maker(self._rows_at, columns)
        else:
            self.index = index = _unique_index(catalog, parent, constraint)
            parts = tuple([part.number for part in index.key])
            columns = [key_types.part_column(parent.columns[part.number - 1].type, part) for part in index.key]
            self._make_key = key_ranges.key_maker(prefix(parent.storage, index.index_id), columns)
        self._places = [numbers.index(number) for number in parts]

    def find_each(self, transaction: Transaction, wanted: Sequence[Sequence[Any]]) -> list[bytes | None]:
        """Return the parent row's storage key, or None if there is no parent, for each value list in `wanted`.

        All lookups are done in one batched read.
        """
        keys = [self.key(values) for values in wanted]
        some = iter(transaction.get_each([key for key in keys if key is not None]))
        found = [None if key is None else next(some) for key in keys]
        if self.index is None:
            return [None if row is None else key for key, row in zip(keys, found, strict=True)]
        return [None if suffix is None else self._rows_at + suffix for suffix in found]

    def key(self, values: Sequence[Any]) -> bytes | None:
        """Return the storage key of the parent row or unique index entry that has the key `values`.

        Return None if a value is out of its column's range, so that no parent can exist.
        """
        for place, low, high in self._limits:
            if not low <= values[place] <= high:
                return None
        key: bytes = self._make_key(*[values[place] for place in self._places])
        return key

    def find_all(self, transaction: Transaction, values: Sequence[Any]) -> list[bytes]:
        """Return the key of the parent row with `values` (in the parent's types) in a list, which may be empty."""
        key = self.key(values)
        if key is None:
            return []
        found = transaction.get(key)
        if found is None:
            return []
        return [key if self.index is None else self._rows_at + found]


class PartitionedFinder:
    """The `ParentFinder` of a partitioned table. A unique key includes the partition keys, and so selects the leaf."""

    def __init__(self, catalog: Catalog, parent: Table, constraint: Constraint) -> None:
        self._catalog, self._constraint, self._parent = catalog, constraint, parent
        self._names = [parent.columns[number - 1].name for number in constraint.foreign_columns]

    def _finder(self, values: Sequence[Any]) -> ParentFinder | None:
        table, by_name = self._parent, dict(zip(self._names, values, strict=True))
        while table.partition_key is not None:
            key = [by_name[table.columns[part.number - 1].name] for part in table.partition_key.parts]
            if not (oid := bounds_of(table).find(*key)):
                return None
            table = self._catalog.table(oid)
        numbers = column_numbers(self._parent, table)
        columns = tuple([numbers[number] for number in self._constraint.foreign_columns])
        return _table_finder(self._catalog, table, replace(self._constraint, foreign_columns=columns))

    def key(self, values: Sequence[Any]) -> bytes | None:
        finder = self._finder(values)
        return None if finder is None else finder.key(values)

    def find_all(self, transaction: Transaction, values: Sequence[Any]) -> list[bytes]:
        finder = self._finder(values)
        return [] if finder is None else finder.find_all(transaction, values)

    def find_each(self, transaction: Transaction, wanted: Sequence[Sequence[Any]]) -> list[bytes | None]:
        if transaction.store.is_remote:
            prefetch_keys(transaction, [self.key(values) for values in wanted])
        return [next(iter(self.find_all(transaction, values)), None) for values in wanted]


EMPTY_SCANS_PER_YIELD = 16
"""A yield costs as much as the search for the children of a parent that has none."""

CACHED_MAX = 1000

_finders: dict[int | tuple[int, int], ParentFinder] = {}
"""Cache by constraint OID, together with the table's OID for a partition. Catalog objects are immutable, so an entry is
valid as long as the objects that it was built for are current.
"""

_entries_makers: dict[int, tuple[int, Index, Callable[..., bytes]]] = {}
"""Cache by index OID, validated like `_finders`."""

_exclusion_writers: dict[int, tuple[Catalog, RowWriter]] = {}
"""Cache by table OID, valid for one version of the catalog."""

_period_finders: dict[tuple[int, int], tuple[Catalog, PeriodFinder]] = {}
"""Cache by the OIDs of the constraint and the parent, valid for one version of the catalog."""

_decoders: dict[int, tuple[Table, Callable[[bytes], Row]]] = {}
"""Cache by table OID, validated like `_finders`."""


def _remember(cache: dict[Any, Any], key: object, value: object) -> None:
    if len(cache) >= CACHED_MAX:
        cache.clear()
    cache[key] = value


def parent_finder(
    catalog: Catalog, parent: Table, constraint: Constraint
) -> ParentFinder | PartitionedFinder | PeriodFinder:
    """Return the object that looks up the rows which a foreign key references."""
    if constraint.has_period:
        made_for, finder = _period_finders.get(cached_as := (constraint.oid, parent.oid), (None, None))
        if finder is None or made_for is not catalog:
            _remember(_period_finders, cached_as, (catalog, finder := PeriodFinder(catalog, parent, constraint)))
        return finder
    return (_table_finder if parent.partition_key is None else PartitionedFinder)(catalog, parent, constraint)


def _table_finder(catalog: Catalog, parent: Table, constraint: Constraint) -> ParentFinder:
    """Return the cached `ParentFinder` of a foreign key, rebuilding it if the parent or index changed."""
    cached_as = (constraint.oid, parent.oid) if parent.parent else constraint.oid
    found = _finders.get(cached_as)
    if (
        found is None
        or found.parent is not parent
        or (found.index is not None and catalog.objects.get(found.index.oid) is not found.index)
    ):
        found = ParentFinder(catalog, parent, constraint)
        _remember(_finders, cached_as, found)
    return found


def _decoder(table: Table) -> Callable[[bytes], Row]:
    made_for, decode = _decoders.get(table.oid, (None, None))
    if decode is None or made_for is not table:
        decode = table_decoder(table.columns)
        _remember(_decoders, table.oid, (table, decode))
    return decode


def _unique_index(catalog: Catalog, parent: Table, constraint: Constraint) -> Index:
    for index in catalog.indexes_of(parent):
        if index.oid == constraint.index and not index.holds_rows:
            return index
    wanted = set(constraint.foreign_columns)
    for index in catalog.indexes_of(parent):
        is_complete = index.valid and index.predicate is None and not index.has_own_equality
        if index.exclusive and is_complete and not index.holds_rows and {part.number for part in index.key} == wanted:
            return index
    raise SqlError("42830", f'there is no unique constraint matching given keys for referenced table "{parent.name}"')


# ── parent side ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _check_parent_side(transaction: Transaction, context: Context, check: PendingCheck) -> Yields:
    constraint, values, parent = check.constraint, check.values, check.table
    catalog = context.catalog
    if not check.restricts and parent_finder(catalog, parent, constraint).find_all(transaction, values):
        return  # Another row now has the key.
    child = _owner(catalog, parent, constraint)
    if child is None:
        return
    find = _uncovered_children if constraint.has_period else children
    for row in find(transaction, context, child, constraint, values):
        if row is None:
            yield EMPTY
            continue
        busy = blocking_lock_for(transaction, row[0])
        if busy is not None:
            raise busy
        error = SqlError(
            "23503",
            f'update or delete on table "{parent.name}" violates foreign key constraint "{constraint.name}" '
            f'on table "{child.name}"',
            detail=_key_detail(
                context, parent, constraint.foreign_columns, values, f'is still referenced from table "{child.name}"'
            ),
            **_names(context, child, constraint),
        )
        error.violating_key = row[0]
        raise error


def _uncovered_children(
    transaction: Transaction, context: Context, child: Table, constraint: Constraint, values: tuple[Any, ...]
) -> Iterator[tuple[bytes, Row] | None]:
    """Yield like `children` the rows that referenced a parent with `values`, and whose periods are not covered now.

    The parents that still cover a row are locked, so that no concurrent transaction can rely on this parent instead.
    """
    parent = context.catalog.table(constraint.foreign_table)
    finder = parent_finder(context.catalog, parent, constraint)
    assert isinstance(finder, PeriodFinder)
    for item in children(transaction, context, child, without_period(constraint), values[:-1]):
        period = None if item is None else item[1][constraint.columns[-1] - 1]
        if period is not None and finder.overlap(period, values[-1]):
            found = finder.find_all(transaction, (*values[:-1], period))
            for key in found:
                transaction.lock(key, KEY_SHARE)
            yield None if found else item
        elif item is None:
            yield None


def _owner(catalog: Catalog, parent: Table, constraint: Constraint) -> Table | None:
    above = [oid for table in ancestors(catalog, parent) for oid in table.referenced_by]
    for oid in {parent.oid, *parent.referenced_by, *above}:
        table = catalog.objects.get(oid)  # The table may have been dropped since.
        if isinstance(table, Table) and any(item.oid == constraint.oid for item in table.constraints):
            return table
    return None


def children(
    transaction: Transaction, context: Context, child: Table, constraint: Constraint, values: tuple[Any, ...]
) -> Iterator[tuple[bytes, Row] | None]:
    """Yield (key, row) for each child row that references the parent key `values`.

    Also yield None periodically, so that the caller can yield to other sessions. The search uses an index that starts
    with the foreign key's columns if there is one, and a full scan otherwise.
    """
    catalog = context.catalog
    if child.partition_key is not None:
        for leaf in leaves(catalog, child):
            numbers, convert = column_numbers(child, leaf), row_converter(leaf, child)
            own = replace(constraint, columns=tuple([numbers[number] for number in constraint.columns]))
            for item in children(transaction, context, leaf, own, values):
                yield item if item is None or convert is None else (item[0], convert(item[1]))
        return
    parent = catalog.table(constraint.foreign_table)
    decode = _decoder(child)
    rows_at = prefix(child.storage, 0)
    way = _child_access_path(catalog, child, constraint)
    if way is None:
        wanted = key_types.comparable(parent, constraint.foreign_columns, values)
        scan = transaction.scan(rows_at, successor(rows_at))
        while not scan.done:
            for key, data in scan.each(CHUNK):
                row = decode(data)
                found = _take(row, constraint.columns)
                if None in found:
                    continue
                same = key_types.in_parent_types(child, parent, constraint, found, context)
                if same is not None and key_types.comparable(parent, constraint.foreign_columns, same) == wanted:
                    yield key, row
            yield None
        return
    start = way.start(values)
    if start is None:
        return
    scan = transaction.scan(start, successor(start))
    while not scan.done:
        pairs: Iterable[tuple[bytes, bytes]] = scan.each(CHUNK)
        if way.through is not None and transaction.store.is_remote:
            pairs = [*pairs]
            prefetch_keys(transaction, [rows_at + suffix for _, suffix in pairs])
        key = b""
        for key, data in pairs:
            if way.through is None:
                yield key, decode(data)
                continue
            row_data = transaction.get(rows_at + data)
            if row_data is not None:
                yield rows_at + data, decode(row_data)
        way.scans_count += 1
        if key or not scan.done or not way.scans_count % EMPTY_SCANS_PER_YIELD:
            yield None


class _ChildPath:
    """An index, or None for the rows' own key, whose leading columns `numbers` are those of a foreign key."""

    def __init__(
        self,
        parent: Table,
        child: Table,
        constraint: Constraint,
        through: Index | None,
        numbers: list[int],
        columns: list[KeyColumn],
    ) -> None:
        self.through = through
        self.scans_count = 0
        self._make_key = key_ranges.key_maker(prefix(child.storage, through.index_id if through else 0), columns)
        parent_types = key_types.types_of(parent, constraint.foreign_columns)
        child_types = key_types.types_of(child, constraint.columns)
        places = map(constraint.columns.index, numbers)
        self._parts = [(place, parent_types[place], child_types[place]) for place in places]

    def start(self, values: tuple[Any, ...]) -> bytes | None:
        """Return the common prefix of the keys that reference the parent key `values`, or None if none can."""
        wanted = []
        for place, parent_type, child_type in self._parts:
            value = key_types.in_child_type(parent_type, child_type, values[place])
            limits = key_ranges.INTEGER_RANGES.get(child_type)
            if value is None or (limits is not None and not limits[0] <= value <= limits[1]):
                return None
            wanted.append(value)
        return self._make_key(*wanted)


_child_paths: dict[object, tuple[tuple[object, ...], _ChildPath | None]] = {}
"""Cache by the tables and columns of a foreign key, validated like `_finders`."""


def _child_access_path(catalog: Catalog, child: Table, constraint: Constraint) -> _ChildPath | None:
    """Return how to find the rows that reference a parent key, or None if that takes a full scan."""
    current = child, catalog.table(constraint.foreign_table), *map(catalog.objects.get, child.indexes)
    cached_as = child.oid, constraint.columns, constraint.foreign_table, constraint.foreign_columns
    made_for, way = _child_paths.get(cached_as, ((), None))
    if not made_for or not all(map(is_, made_for, current, strict=False)):
        way = _find_child_path(catalog, child, constraint)
        _remember(_child_paths, cached_as, (current, way))
    return way


def _find_child_path(catalog: Catalog, child: Table, constraint: Constraint) -> _ChildPath | None:
    """Return an index in which the child rows of a parent key can be looked up, or None if a scan is needed."""
    # A lookup converts the parent's key to the child's types, which must give at most one value.
    parent_types = key_types.types_of(catalog.table(constraint.foreign_table), constraint.foreign_columns)
    if not all(map(key_types.is_invertible, parent_types, key_types.types_of(child, constraint.columns), strict=False)):
        return None
    wanted = set(constraint.columns)
    parent = catalog.table(constraint.foreign_table)
    referenced = dict(zip(constraint.columns, constraint.foreign_columns, strict=True))

    def compares_like_parent(number: int, locale: Locale | None) -> bool:
        return key_types.has_same_equality(locale, parent.columns[referenced[number] - 1].locale)

    # The foreign key's columns must lead the key, in any order, with the parent's notion of equality. The primary key
    # is tried first, because it holds the rows.
    numbers = list(child.row_key[: len(wanted)])
    if set(numbers) == wanted and all(compares_like_parent(each, child.columns[each - 1].locale) for each in numbers):
        return _ChildPath(parent, child, constraint, None, numbers, key_types.row_key_columns(child, len(wanted)))

    # A secondary index must also have an entry for every row.
    for index in catalog.indexes_of(child):
        parts = index.key[: len(wanted)]
        is_complete = index.valid and index.predicate is None and not index.has_own_equality
        if index.holds_rows or not is_complete or {part.number for part in parts} != wanted:
            continue
        if not index.is_searchable or not all(compares_like_parent(part.number, part.locale) for part in parts):
            continue
        columns = [key_types.part_column(child.columns[part.number - 1].type, part) for part in parts]
        return _ChildPath(parent, child, constraint, index, [part.number for part in parts], columns)
    return None


# ── actions ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class ChildTable:
    """The writer, write target and defaults that referential actions need for a child table, bound on first use."""

    def __init__(self, catalog: Catalog, table: Table, context: Context) -> None:
        self.table = table
        self._assignments: dict[tuple[int, int], Callable[..., Any]] = {}
        self._binding = StatementBinding(catalog, ("pg_catalog", "public"), NoSystemRelations(), context)
        self.target = bind_target(self._binding, table, new_row_ids(Query(self._binding), table), ("UPDATE", "DELETE"))
        self._triggers: dict[frozenset[int] | None, Triggers] = {}

    def triggers(self, assigned: frozenset[int] | None) -> Triggers:
        """Return the triggers for an update of these attributes, or for a delete if `assigned` is None."""
        if assigned not in self._triggers:
            operation: Any = "DELETE" if assigned is None else "UPDATE"
            self._triggers[assigned] = Triggers(self.target, operation, assigned or frozenset())
        return self._triggers[assigned]

    @cached_property
    def writer(self) -> RowWriter:
        return row_writer(self.target)

    def default_of(self, number: int) -> Callable[[Context], Any]:
        """Return a function of the context that computes the default of column `number`."""
        return expression_function(default_value(self._binding, self.table.columns[number - 1]))

    def check_functions(self, context: Context) -> None:
        """Raise 42501 unless the table's owner may call the functions of its constraints and of the defaults in use."""
        check_functions(context, self._binding.functions, self.table.owner)

    def assigned(self, number: int, value_type: int, value: Any, context: Context) -> Any:
        """Return `value` converted for column `number` by an assignment cast. Type UNKNOWN means NULL.

        Raises:
            SqlError: 22003 or 22001 if the value does not fit, or the error of a violated domain constraint.
        """
        convert = self._assignments.get((number, value_type))
        if convert is None:
            column, given = self.table.columns[number - 1], logical.ColumnRef(type=value_type, id=0)
            source = logical.Constant(type=value_type, value=None) if value_type == oids.UNKNOWN else given
            stored = assign(self._binding, source, column.name, column.type, column.typmod)
            convert = self._assignments[number, value_type] = expression_function(stored, given)
        return convert(context, value)


def _act(
    state: ExecutionState,
    queue: list[Work],
    acted_on: dict[int, ChildTable],
    table: Table,
    constraint: Constraint,
    action: str,
    values: tuple[Any, ...],
    new_parent: Row | None,
) -> Yields:
    """Apply CASCADE, SET NULL or SET DEFAULT to the rows that reference `values`, and queue those rows.

    Args:
        acted_on: Cache of the child tables that are already bound, by OID.
    """
    transaction, context = state.transaction, state.context
    found: list[tuple[bytes, Row]] = []
    for item in children(transaction, context, table, constraint, values):
        if item is None:
            yield EMPTY
        else:
            found.append(item)
    if not (found or table.triggers):
        return
    child = acted_on.get(table.oid)
    if child is None:
        child = acted_on[table.oid] = ChildTable(context.catalog, table, context)
    columns = constraint.columns
    if action != "c" and new_parent is None and constraint.on_delete_columns:
        columns = constraint.on_delete_columns
    written = None if action == "c" and new_parent is None else columns
    describe = partial(action_context, context.catalog, table, constraint, action, written)

    def act() -> Yields:
        used = frozenset([constraint.foreign_table, *[each.oid for each in subtree(context.catalog, table)]])
        with transaction.using(used), _ActionTriggers(state, queue, child, written, describe) as triggers:
            if written is None:
                yield from _delete_children(state, queue, child, found, triggers)
            elif found:
                yield from _update_children(
                    state, queue, child, found, triggers, constraint, columns, action, new_parent
                )

    try:  # As in PostgreSQL, the functions in the child's checks, indexes and BEFORE triggers run as its owner.
        yield from steps_as(context, table.owner, act())
    except SqlError as error:
        if error.context is None:
            error.context = describe()
        raise


class _ActionTriggers:
    """A context manager that fires a child table's triggers for one action. It does nothing if there are none.

    Attributes:
        changed: The attributes that an update may change.
    """

    def __init__(
        self,
        state: ExecutionState,
        queue: list[Work],
        child: ChildTable,
        columns: Sequence[int] | None,
        describe: Callable[[], str],
    ) -> None:
        self._describe = describe
        self._state, self._queue, self._child = state, queue, child
        self.changed = frozenset(columns or ())
        changed = None if columns is None else self.changed
        self._triggers = child.triggers(changed) if child.target.has_triggers else None
        self._firing: Firing | None = None

    def __enter__(self) -> _ActionTriggers:
        if self._triggers is not None:
            assert isinstance(self._queue, EventQueue)
            self._view = self._state.transaction.view()
            self.changed = self._triggers.changed
            self._firing = self._in_action(self._triggers.begin, self._state, self._queue)
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if self._firing is not None and error is None:
            self._in_action(self._firing.end)

    def before_row(self, key: bytes, old: Row, new: Row | None) -> Row | None:
        """Return the row to write (`old` for a delete), or None to skip it. Raise 27000 if a trigger has changed it."""
        if self._firing is None:
            return new or old
        assert self._triggers is not None
        if self._triggers.has_before_row:
            if self._view.is_outdated(key):
                raise dml_errors.changed_by_routine("updated")
            if (result := self._in_action(self._firing.before_row, key, old, new)) is None:
                return None
            new = new and result
        if self._view.is_outdated(key):
            if new is not None:
                self._child.writer.check_outdated_update(key, new, self._state.context)
            raise dml_errors.changed_by_routine("deleted" if new is None else "updated")
        return new or old

    def after_row(self, old: Row, new: Row | None) -> None:
        """Queue the AFTER triggers of a row whose foreign key work has just been queued."""
        if self._firing is not None:
            self._in_action(self._firing.after_row, old, new, True)

    def _in_action(self, call: Callable[..., Any], *arguments: object) -> Any:
        """Make a call as if inside PostgreSQL's trigger for the action, which counts for pg_trigger_depth."""
        context = self._state.context
        depth = len(context.firing)
        try:
            context.firing.append(None)
            return call(*arguments)
        finally:
            del context.firing[depth:]

    def context_line(self, error: SqlError) -> str:
        """Return the line of CONTEXT for the action."""
        return self._describe()


STATEMENT_METHODS.add(_ActionTriggers._in_action)


def _delete_children(
    state: ExecutionState,
    queue: list[Work],
    child: ChildTable,
    found: list[tuple[bytes, Row]],
    triggers: _ActionTriggers,
) -> Yields:
    transaction, writer = state.transaction, child.writer
    links = AffectedConstraints(child.target, writer, None)
    for count, (key, row) in enumerate(found):
        if triggers.before_row(key, row, None) is None or transaction.get(key) is None:
            continue
        writer.delete(transaction, key, row, state.context)
        queue.append((links, key, row, None))
        triggers.after_row(row, None)
        if not count % CHUNK:
            yield EMPTY


def _update_children(
    state: ExecutionState,
    queue: list[Work],
    child: ChildTable,
    found: list[tuple[bytes, Row]],
    triggers: _ActionTriggers,
    constraint: Constraint,
    columns: Sequence[int],
    action: str,
    new_parent: Row | None,
) -> Yields:
    transaction, context, table = state.transaction, state.context, child.table
    assigned: dict[int, Any] = dict.fromkeys(columns)
    defaults: dict[int, Callable[[Context], Any]] = {}
    if action == "c":
        assert new_parent is not None
        parent = context.catalog.table(constraint.foreign_table)
        for number, foreign in zip(constraint.columns, constraint.foreign_columns, strict=True):
            parent_type, value = parent.columns[foreign - 1].type, new_parent[foreign - 1]
            assigned[number] = child.assigned(number, parent_type, value, context)
    elif action == "d":
        defaults = {number: child.default_of(number) for number in columns}
    else:
        for number in columns:
            if is_user_type(table.columns[number - 1].type):
                child.assigned(number, oids.UNKNOWN, None, context)  # A domain may reject NULL.
    child.check_functions(context)
    changed = triggers.changed
    links_of = {
        flag: AffectedConstraints(child.target, child.writer, changed, was_written=flag, role=table.owner)
        for flag in (False, True)
    }
    update = child.writer.updater(changed)
    for count, (key, row) in enumerate(found):
        new = row.copy()
        for number, value in assigned.items():
            new[number - 1] = value
        for number, default in defaults.items():
            new[number - 1] = default(context)
        if (result := triggers.before_row(key, row, new)) is None:
            continue
        links = links_of[transaction.written(key) is not None]
        queue.append((links, update(transaction, key, row, result, context), row, result))
        triggers.after_row(row, result)
        if not count % CHUNK:
            yield EMPTY


# ── error details ───────────────────────────────────────────────────────────────────────────────────────────────────


def _key_detail(
    context: Context,
    table: Table,
    numbers: Sequence[int],
    values: Sequence[Any],
    what: str,
    *,
    required: bool = True,
) -> str | None:
    """Return the DETAIL text that describes a key.

    If the role lacks the privilege to see the key's values, omit them, or return None if `required` is False.
    """
    if not may_reveal_values(context.principal, table, numbers):
        return f"Key {what}." if required else None
    names = ", ".join([table.columns[number - 1].name for number in numbers])
    texts = [
        value_text(table.columns[number - 1].type, value, context)
        for number, value in zip(numbers, values, strict=True)
    ]
    return f"Key ({names})=({', '.join(texts)}) {what}."


def _names(context: Context, table: Table, constraint: Constraint) -> dict[str, Any]:
    found = context.catalog.objects.get(table.schema)
    return {
        "schema": found.name if found is not None else None,
        "table": table.name,
        "constraint": constraint.name,
    }
