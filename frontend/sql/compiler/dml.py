"""Code generation for INSERT, UPDATE, DELETE and MERGE: a pipeline whose consumer writes rows.

Rows are written as they are found. Scans read a `StatementView`, so the statement's own writes cannot change what they
find. The `StatementView` also reports whether the statement has already written a row, through another join match or in
another WITH query; as in PostgreSQL, only the first change takes effect. An UPDATE or DELETE of one row by its key
has read everything before it writes, and needs no view. Foreign keys are checked at the end of the statement: their
work is queued for `finish_statement`.

In a statement that calls routines, nested statements write too. It therefore keeps a set of the rows that it has itself
written, and raises 27000 for any other row that has changed since it began.

Hot path: `UPDATE t SET a = a + $1 WHERE id = $2` compiles to one plain function: get, decode, copy, encode, put.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any

from frontend.evaluation.trigger_data import Operation
from frontend.locks import table as locks
from frontend.sql.compiler import bulk_foreign_keys, foreign_keys
from frontend.sql.compiler.codegen import Binding, Function, Scope, row_bindings
from frontend.sql.compiler.expressions import is_none
from frontend.sql.compiler.pipeline import Consume, Derived, Needed, Pipeline
from frontend.sql.compiler.row_writer import RowWriter, check_option_violation, row_writer, with_generated
from frontend.sql.compiler.subquery_lookups import with_lookups
from frontend.sql.compiler.triggers import EventQueue, Triggers
from frontend.sql.executor import dml_errors
from frontend.sql.executor.row_tids import UpdatedTids
from frontend.sql.executor.spilled_queue import spill_queue
from frontend.sql.plan import logical
from frontend.sql.plan.walk import is_repeatable, produced_columns, references, walk
from storage.optimizations import ENABLED

BATCH_ROWS = 256


def finish_statement(pipe: Pipeline) -> None:
    """Emit the foreign key checks and actions that run after the statement's last row."""
    plans = pipe.plans
    if plans.queue >= 0:
        finish = pipe.module.bind(foreign_keys.finish_statement, "finish")
        pipe.function.line(pipe.call(f"{finish}(state, {pipe.function.need('frame')}[{plans.queue}])"))
    if plans.gathered >= 0:
        finish = pipe.module.bind(bulk_foreign_keys.finish_statement, "finish")
        pipe.function.line(pipe.call(f"{finish}(state, {pipe.function.need('frame')}[{plans.gathered}])"))


def _queue(pipe: Pipeline) -> str:
    """Return the source of the statement's queue of foreign key work and trigger events."""
    if pipe.plans.queue < 0:
        shared = f"{pipe.module.bind(EventQueue, 'EventQueue')}() if state.events is None else state.events"
        pipe.plans.queue = pipe.module.slot(shared if pipe.plans.calls_routines else "[]")
    return f"{pipe.function.need('frame')}[{pipe.plans.queue}]"


def _report_count(function: Function) -> None:
    """Emit the row count for the command tag, to which the rows of a WITH query do not contribute."""
    if function.name == "run":
        function.line("state.processed = processed")


def _own_rows(pipe: Pipeline, node: Any) -> str:
    """Return the source of the set of keys that a statement which calls routines has written.

    Return "" for an UPDATE or DELETE that cannot meet a row twice, and so needs no such set.
    """
    plans = pipe.plans
    if plans.modifies_once and isinstance(node, logical.Update | logical.Delete):
        inputs = [item for item in walk(node.source, logical.Expression) if isinstance(item, logical.Plan)]
        if all(isinstance(item, logical.Scan | logical.Filter | logical.Project) for item in inputs):
            return ""
    if plans.written < 0:
        plans.written = pipe.module.slot("set()")
    return f"{pipe.function.need('frame')}[{plans.written}]"


def _is_written(pipe: Pipeline, node: Any, key: str) -> str:
    """Return the source of the test whether the statement itself has already changed the row under `key`."""
    if pipe.plans.writes_after_reading:
        return "False"
    if not pipe.plans.calls_routines:
        return f"{pipe.reader()}.is_changed({key})"
    own = _own_rows(pipe, node)
    return f"({key} in {own})" if own else "False"


def _require_current(pipe: Pipeline, key: str, action: str, first: str = "pass") -> None:
    """Emit code that raises 27000 if a nested statement has changed the row, whose old values are then stale.

    Args:
        first: The source of a check whose error takes precedence.
    """
    if pipe.plans.calls_routines:
        error = pipe.module.bind(dml_errors.changed_by_routine, "changed_by_routine")
        pipe.function.line(f"if {pipe.reader()}.is_outdated({key}): {first}; raise {error}({action!r})")


def _before_write(pipe: Pipeline, node: Any, key: str, new: str, action: str) -> None:
    """Emit what a statement that calls routines does immediately before it changes a row. A delete has `new` "None"."""
    if not pipe.plans.calls_routines:
        return
    if new == "None":
        _require_current(pipe, key, action)
    else:  # PostgreSQL checks the new row's constraints before it looks at the old row.
        check = pipe.module.bind(row_writer(node.target).check_outdated_update, "check_outdated_update")
        _require_current(pipe, key, action, f"{check}({key}, {new}, {pipe.function.need('context')})")
    if own := _own_rows(pipe, node):
        pipe.function.line(f"{own}.add({key})")


class _TriggerCode:
    """Emits the firing of a table's triggers for one operation. It emits nothing if there are none.

    Creating the object emits the BEFORE STATEMENT triggers.

    Attributes:
        changed: The attributes that an update may change. A BEFORE trigger can change any.
    """

    def __init__(
        self, pipe: Pipeline, target: logical.WriteTarget, operation: Operation, assigned: frozenset[int] = frozenset()
    ) -> None:
        self._pipe, self._function = pipe, pipe.function
        self._firing, self._has_before = "", False
        self.changed = assigned
        if target.has_triggers:
            triggers = Triggers(target, operation, assigned)
            self._firing, self._has_before = pipe.module.fresh("firing"), triggers.has_before_row
            self.changed = triggers.changed
            pipe.function.line(
                f"{self._firing} = {pipe.module.bind(triggers, 'triggers')}.begin(state, {_queue(pipe)})"
            )

    @contextmanager
    def before_row(self, key: str, old: str, new: str) -> Iterator[None]:
        """Make the code emitted in this context run unless a trigger skips the row. Each argument may be "None"."""
        if not self._has_before:
            yield
            return
        if key != "None":
            _require_current(self._pipe, key, "updated")
        call = f"{self._firing}.before_row({key}, {old}, {new})"
        with self._function.block(f"if ({call if new == 'None' else f'{new} := {call}'}) is not None:"):
            yield

    def after_row(self, old: str, new: str, is_checked: object) -> None:
        """Emit the queueing of AFTER ROW triggers. `is_checked` is true if foreign key work has just been queued."""
        if self._firing:
            self._function.line(f"{self._firing}.after_row({old}, {new}, {bool(is_checked)})")

    def end(self) -> None:
        """Emit the queueing of AFTER STATEMENT triggers."""
        if self._firing:
            self._function.line(f"{self._firing}.end()")


def _assigned(assignments: Sequence[tuple[int, logical.Expression]]) -> frozenset[int]:
    return frozenset([number for number, _ in assignments])


def _assign(
    pipe: Pipeline, assignments: Sequence[tuple[int, logical.Expression]], scope: Scope, old: str, new: str
) -> None:
    """Emit SET, which computes the row `new` from `old`. PostgreSQL evaluates the assignments in column order."""
    pipe.function.line(f"{new} = {old}.copy()")
    for number, expression in sorted(assignments, key=itemgetter(0)):
        pipe.function.line(f"{new}[{number - 1}] = {pipe.code(expression, scope)}")


def _new_rows(
    pipe: Pipeline,
    writer: RowWriter,
    expressions: object,
    compute: Callable[[Pipeline, Scope], str],
    changed: frozenset[int] | None = None,
    *,
    with_rows: bool = False,
    parents: foreign_keys.AffectedConstraints | None = None,
) -> Derived:
    """Return how to prefetch for the duplicate checks of the rows, or None values, that `compute` emits.

    Args:
        parents: For an INSERT, the constraints whose parent rows are fetched together with those keys.
    """
    prefetch = pipe.module.bind(writer.prefetch if parents is None else parents.prefetch_inserts, "prefetch")
    transaction, context = pipe.function.need("transaction"), pipe.function.need("context")
    assigned = pipe.module.bind(changed, "changed")
    return Derived(
        expressions,
        compute,
        lambda rows: f"{prefetch}({transaction}, {rows}, {context}, {assigned}, with_rows={with_rows})",
        takes_all=True,
    )


def new_row_code(pipe: Pipeline, values: Sequence[logical.Expression | None], scope: Scope) -> str:
    """Return the source of a new row with these values, where None stands for NULL."""
    return f"[{', '.join(['None' if value is None else pipe.code(value, scope) for value in values])}]"


def _with_written_row(pipe: Pipeline, target: logical.WriteTarget, scope: Scope, row: str) -> Scope:
    """Return `scope` with the target's columns and tableoid bound to a row that has been written."""
    never = () if target.table.children else {*target.not_null, *target.table.row_key}  # A child may allow NULL.
    inner = dict(scope)
    for place, identity in enumerate(target.row_ids):
        if identity:
            inner[identity] = Binding(f"{row}[{place}]", place + 1 not in never, row, place)
    if target.partition_id:
        writer = pipe.module.bind(row_writer(target), "writer")
        inner[target.partition_id] = Binding(f"{writer}.partition_oid({row}, context)", False)
    return inner


def _version_bindings(pipe: Pipeline, target: logical.WriteTarget, version: logical.RowVersion, row: str) -> Scope:
    """Return the columns of a version of the row. `row` is "None", or a local that may be None."""
    values = {identity: f"{row}[{place}]" for place, identity in enumerate(version.ids) if identity}
    values[version.marker_id], values[version.table_id] = "True", str(target.table.oid)
    if target.keys:
        values[version.table_id] = f"{pipe.module.bind(row_writer(target), 'writer')}.partition_oid({row}, context)"
    return {
        identity: Binding("None" if row == "None" else f"(None if {row} is None else {code})", True)
        for identity, code in values.items()
    }


def _returned(pipe: Pipeline, node: Any, scope: Scope, old: str, new: str, consume: Consume) -> None:
    """Emit the RETURNING expressions for a change from the row `old` to `new`, followed by the consumer's code."""
    row = old if new == "None" else new
    if isinstance(node, logical.Merge):  # Only the action that has run tells which rows exist.
        row, inner = pipe.function.local(f"{old} if {new} is None else {new}", "written"), dict(scope)
    else:
        inner = _with_written_row(pipe, node.target, scope, row)
    for version in node.target.versions:
        rows = {"old": old, "new": new, "written": row}
        inner |= _version_bindings(pipe, node.target, version, rows[version.kind])

    found = dict(scope)
    for column, expression in zip(node.columns, node.returning, strict=True):
        binding = pipe.value(expression, inner)
        if not (binding.base or binding.code.isidentifier()):
            binding = Binding(pipe.function.local(binding.code), binding.nullable)
        found[column.id] = binding
    consume(found)


def _check_policies(
    pipe: Pipeline,
    target: logical.WriteTarget,
    checks: tuple[logical.PolicyCheck, ...],
    scope: Scope,
    row: str,
    ids: tuple[int, ...],
    subject: str = "new row",
    changed: frozenset[int] | None = None,
    key: str = "None",
) -> None:
    """Emit the row-level security checks for a row.

    They run before constraints are checked, and they see the values of generated columns.

    Args:
        ids: The column ids by which the checks refer to the row's columns.
        subject: What error messages call the row.
        changed: The attributes that an UPDATE assigns, or None for an INSERT.
        key: The source of the key of the row that an UPDATE replaces.
    """
    if not checks:
        return
    function = pipe.function
    inner = scope | row_bindings(row, ids)
    if target.generated and not checks[0].exists:  # Only the writer knows the expressions of the row's partition.
        generate = pipe.module.bind(partial(row_writer(target).generate, changed=changed), "generate")
        function.line(f"{generate}({key}, {row}, {function.need('context')})")
    for check in checks:
        violation = partial(dml_errors.policy_violation, target.table.name, check.policy, check.exists, subject)
        with function.block(f"if not ({pipe.test(check.condition, inner)}):"):
            function.line(f"raise {pipe.module.bind(violation, 'violation')}()")


def _check_views(pipe: Pipeline, target: logical.WriteTarget, scope: Scope, row: str) -> None:
    """Emit the checks of CHECK OPTION for a row that has been written."""
    for check in target.view_checks:
        violation = pipe.module.bind(partial(check_option_violation, check.view, target.table), "violation")
        holds = pipe.test(check.condition, _with_written_row(pipe, target, scope, row))
        with pipe.function.block(f"if not ({holds}):"):
            pipe.function.line(f"raise {violation}({row}, {pipe.function.need('context')})")


# ── insert ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def produce_insert(pipe: Pipeline, node: logical.Insert, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit an INSERT, which completes and stores each source row and applies ON CONFLICT."""
    if isinstance(node.target.table, logical.ViewTarget):
        _produce_instead(pipe, node, scope, consume)
        return
    function, module = pipe.function, pipe.module
    writer = row_writer(node.target)
    transaction, context = function.need("transaction"), function.need("context")
    function.line("processed = 0")
    triggers = updating = _TriggerCode(pipe, node.target, "INSERT")
    has_later_checks = bool(node.target.checked_later)
    constraints = foreign_keys.AffectedConstraints(node.target, writer, None) if has_later_checks else None
    links = "" if constraints is None else module.bind(constraints, "links")
    row = module.fresh("row")
    # PostgreSQL evaluates all of VALUES before writing the first row, so an error there precedes a constraint
    # violation. A routine, however, sees the rows that have been written so far.
    gathers = isinstance(node.source, logical.Values) and node.source.repeated and not pipe.plans.calls_routines
    conflict = node.on_conflict
    conflict_links = ""
    updates = conflict is not None and conflict.assignments is not None
    if conflict is not None:
        for parameter, constant in conflict.assumed_parameters:
            with function.block(f"if {pipe.code(parameter, scope)} != {pipe.code(constant, scope)}:"):
                function.line(f"raise {module.bind(dml_errors.no_arbiter, 'no_arbiter')}()")
        if conflict.assignments is not None:
            updating = _TriggerCode(pipe, node.target, "UPDATE", _assigned(conflict.assignments))
            conflict_links = _links(pipe, node.target, writer, updating.changed, "key")

    def built(inner: Scope, pipe: Pipeline = pipe) -> str:
        values = new_row_code(pipe, node.values, inner)
        if not node.target.policies or node.target.has_triggers:
            return values
        pipe.function.line(f"{row} = {values}")
        _check_policies(pipe, node.target, node.target.policies, inner, row, node.target.row_ids)
        return row

    def store(inner: Scope) -> None:
        with triggers.before_row("None", "None", row):
            if node.target.has_triggers:
                _check_policies(pipe, node.target, node.target.policies, inner, row, node.target.row_ids)
            write(inner)

    def write(inner: Scope) -> None:
        if conflict is not None:
            _insert_on_conflict(pipe, node, inner, row, conflict_links, links, (triggers, updating), consume)
            return
        if has_later_checks:
            function.line(f"key = {module.bind(writer.insert, 'insert')}({transaction}, {row}, {context})")
            function.line(f"{_queue(pipe)}.append(({links}, key, None, {row}))")
        else:
            function.line(f"{module.bind(writer.insert, 'insert')}({transaction}, {row}, {context})")
        triggers.after_row("None", row, links)
        _check_views(pipe, node.target, scope, row)
        function.line("processed += 1")
        if node.columns:
            _returned(pipe, node, {**scope, node.xmax_id: Binding("0", False)}, "None", row, consume)

    many = _may_store_batches(pipe, node)
    # Bulk checks assume that the new rows remain, but foreign key actions of another modification could delete them.
    gatherer = (
        bulk_foreign_keys.referenced_keys_factory(node.target)
        if many and has_later_checks and pipe.plans.modifies_once
        else None
    )
    new_rows = None
    expressions = node.values, node.target.policies
    later = conflict, node.returning, node.target.checks, node.target.view_checks
    is_ahead = pipe.may_compute_ahead((node.source, expressions), later)
    if is_ahead and (key_count := len(writer.checked_keys())):
        parents = constraints if constraints is not None and constraints.immediate_foreign_keys else None
        if key_count > 1 or parents is not None or not isinstance(node.source, logical.OneRow):
            new_rows = _new_rows(
                pipe, writer, expressions, lambda ahead, inner: built(inner, ahead), with_rows=updates, parents=parents
            )
    if many and (gatherer is not None or not has_later_checks):
        _insert_in_batches(pipe, node, scope, references(node.values), built, gathers, gatherer)
    else:
        _insert_row_by_row(pipe, node, scope, row, built, store, gathers, new_rows)
    if updates:
        updating.end()
    triggers.end()
    _report_count(function)


def _may_store_batches(pipe: Pipeline, node: logical.Insert) -> bool:
    """Check whether nothing needs the rows of an INSERT one at a time."""
    needs_single_rows = node.on_conflict or node.columns or node.target.view_checks or pipe.plans.calls_routines
    if pipe.module.is_remote and isinstance(node.source, logical.OneRow):
        return False  # The checks of a batch take a round trip each, and those of a single row share one.
    is_possible = pipe.function.kind != "plain" and row_writer(node.target).stores_batches
    return ENABLED.bulk_inserts and is_possible and not needs_single_rows


def _insert_row_by_row(
    pipe: Pipeline,
    node: logical.Insert,
    scope: Scope,
    row: str,
    built: Callable[[Scope], str],
    store: Consume,
    gathers: bool,
    new_rows: Derived | None,
) -> None:
    """Emit a loop that assigns each new row to the variable `row` and runs the code of `store`.

    Args:
        gathers: Build all rows before the first is stored.
        new_rows: Prefetches the keys that the rows will be checked against.
    """
    function, used = pipe.function, references(node.values)
    if gathers:
        rows = function.local("[]", "rows")
        with pipe.spilling_rows(rows):
            pipe.produce(node.source, scope, used, lambda inner: function.line(f"{rows}.append({built(inner)})"))
        if new_rows is not None:
            rows = pipe.prefetching(rows, new_rows.prefetch("batch"))
        with function.loop(row, rows):
            store(scope)
    elif new_rows is not None:

        def store_built(_: Scope, made: str) -> None:
            function.line(f"{row} = {made}")
            store(scope)

        pipe.produce_prefetching(node.source, scope, used, new_rows, store_built)
    else:

        def each(inner: Scope) -> None:
            function.line(f"{row} = {built(inner)}")
            store(inner)

        pipe.produce(node.source, scope, used, each)


def _insert_in_batches(
    pipe: Pipeline,
    node: logical.Insert,
    scope: Scope,
    used: frozenset[int],
    built: Callable[[Scope], str],
    gathers: bool,
    gatherer: Callable[[], bulk_foreign_keys.ReferencedKeys] | None,
) -> None:
    """Emit an INSERT without RETURNING or ON CONFLICT, which stores `BATCH_ROWS` rows at a time."""
    function, module = pipe.function, pipe.module
    insert = module.bind(row_writer(node.target).insert_many, "insert_many")
    rows, batch, walker = module.fresh("rows"), module.fresh("batch"), module.fresh("w")
    store = f"processed += {insert}(transaction, {batch}, context)"
    if gatherer is not None:
        if pipe.plans.gathered < 0:
            pipe.plans.gathered = module.slot("[]")
        gathered = function.local(f"{module.bind(gatherer, 'gatherer')}()", "gathered")
        function.line(f"{function.need('frame')}[{pipe.plans.gathered}].append({gathered})")
        store += f"; {gathered}.add({batch})"

    def each(inner: Scope) -> None:
        function.line(f"{rows}.append({built(inner)})")
        if not gathers:
            with function.block(f"if len({rows}) >= {BATCH_ROWS}:"):
                function.line(f"{batch} = {rows}; {rows} = []")
                function.line(store)

    function.line(f"{rows} = []")
    with pipe.spilling_rows(rows) if gathers else nullcontext():
        pipe.produce(node.source, scope, used, each)
    function.line(f"{walker} = iter({rows})")
    with function.block(f"while {batch} := list({module.bind(islice, 'islice')}({walker}, {BATCH_ROWS})):"):
        function.line(store)
        function.yield_point()


def _insert_on_conflict(
    pipe: Pipeline,
    node: logical.Insert,
    scope: Scope,
    row: str,
    conflict_links: str,
    links: str,
    triggers: tuple[_TriggerCode, _TriggerCode],
    consume: Consume,
) -> None:
    """Emit INSERT ... ON CONFLICT for one row: look for a conflicting row, then insert or update."""
    function, module = pipe.function, pipe.module
    writer, conflict = row_writer(node.target), node.on_conflict
    assert conflict is not None
    inserting, updating = triggers
    find = module.bind(writer.conflict_finder(conflict.arbiters, conflict.assignments is None), "find")
    function.line(f"{module.bind(writer.prepare, 'prepare')}({row}, context)")
    function.line(f"key = {find}(transaction, {row}, context)")
    written = function.local("None", "written")
    with function.block("if key is None:"):
        function.line(f"key = {module.bind(writer.store, 'store')}(transaction, {row}, context)")
        function.line(f"{written} = {row}")
        if links:
            function.line(f"{_queue(pipe)}.append(({links}, key, None, {row}))")
        inserting.after_row("None", row, links)
    old = "None"
    if conflict.assignments is not None:
        with function.block("else:"):
            old, new = module.fresh("old"), module.fresh("new")
            second_time = module.bind(dml_errors.row_affected_twice, "row_affected_twice")
            is_outdated = f" or {pipe.reader()}.is_outdated(key)" if pipe.plans.calls_routines else ""
            function.line(f"if {_is_written(pipe, node, 'key')}{is_outdated}: raise {second_time}()")
            changed = _assigned(conflict.assignments)
            if conflict.where is not None:  # The row is locked even if the condition is false.
                strength = (
                    locks.UPDATE if with_generated(node.target, changed) & writer.referable else locks.NO_KEY_UPDATE
                )
                function.line(f"transaction.lock_row(key, {strength}, 'block', {node.target.table.name!r}, False)")
            function.line(f"{old} = {module.bind(writer.read, 'read')}(transaction, key)")
            inner = row_bindings(old, node.target.row_ids) | scope
            inner |= row_bindings(old, conflict.existing_ids) | row_bindings(row, conflict.excluded_ids)
            # Each condition may reveal the row, so it runs only after those that may hide it.
            _check_policies(pipe, node.target, conflict.existing_policies, scope, old, conflict.existing_ids)
            for check in conflict.view_filters:
                with function.block(f"if not ({pipe.test(check.condition, inner)}):"):
                    function.line(f"raise {module.bind(partial(dml_errors.hidden_conflict, check.view), 'hidden')}()")
            condition = pipe.test(conflict.where, inner) if conflict.where is not None else "True"
            with function.block(f"if {condition}:"):
                _assign(pipe, conflict.assignments, inner, old, new)
                with updating.before_row("key", old, new):
                    checks, ids = conflict.updated_policies, node.target.row_ids
                    update = module.bind(writer.updater(updating.changed), "update")
                    if node.target.keys:
                        function.line(f"{module.bind(writer, 'writer')}.require_same_leaf(key, {new}, context)")
                    _check_policies(pipe, node.target, checks, scope, new, ids, changed=updating.changed, key="key")
                    _before_write(pipe, node, "key", new, "updated")
                    function.line(f"new_key = {update}(transaction, key, {old}, {new}, context)")
                    function.line(f"{written} = {new}")
                    if conflict_links:
                        function.line(f"{_queue(pipe)}.append(({conflict_links}, new_key, {old}, {new}))")
                    updating.after_row(old, new, conflict_links)
    with function.block(f"if {written} is not None:"):
        _check_views(pipe, node.target, scope, written)
        function.line("processed += 1")
        if node.columns:
            # An inserted row is the proposed row object itself; an updated row is a different object.
            xmax = Binding(f"(0 if {written} is {row} else transaction.txid & 0xFFFFFFFF or 1)", False)
            if node.target.versions:
                old = function.local(f"None if {written} is {row} else {old}", "old")
            _returned(pipe, node, {**scope, node.xmax_id: xmax}, old, written, consume)


def _links(
    pipe: Pipeline, target: logical.WriteTarget, writer: Any, changed: frozenset[int] | None, old_key: str
) -> str:
    """Return the source of the `AffectedConstraints` for an update of `changed`, or "" if no constraint is affected.

    `changed` is None for a delete. The caller queues the rows, so the code that follows spills a long queue.
    """
    links, again = (
        foreign_keys.AffectedConstraints(target, writer, changed, was_written=flag) for flag in (False, True)
    )
    if not again.concerned:
        return ""
    if not pipe.plans.calls_routines:  # Trigger events cannot be stored.
        queue = _queue(pipe)
        pipe.function.spill_from_here_on(queue, pipe.spilled(spill_queue, queue))

    bind = partial(pipe.module.bind, hint="links")
    if not again.follows_moves:
        return bind(links)
    return f"({bind(again)} if {pipe.reader()}.written({old_key}) else {bind(links)})"


# ── update and delete ───────────────────────────────────────────────────────────────────────────────────────────────


def produce_update(pipe: Pipeline, node: logical.Update, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit an UPDATE. A row that matches several source rows is updated once, by the first match."""
    if isinstance(node.target.table, logical.ViewTarget):
        _produce_instead(pipe, node, scope, consume)
        return
    function, module = pipe.function, pipe.module
    writer = row_writer(node.target)
    triggers = _TriggerCode(pipe, node.target, "UPDATE", _assigned(node.assignments))
    changed = triggers.changed
    update = module.bind(writer.updater(changed), "update")
    transaction, context = function.need("transaction"), function.need("context")
    key, old, new = module.fresh("key"), module.fresh("old"), module.fresh("new")
    links = _links(pipe, node.target, writer, changed, key)
    function.line("processed = 0")

    def store(inner: Scope) -> None:
        with triggers.before_row(key, old, new):
            write(inner)

    def write(inner: Scope) -> None:
        _check_policies(
            pipe, node.target, node.target.policies, scope, new, node.target.row_ids, changed=changed, key=key
        )
        _before_write(pipe, node, key, new, "updated")
        stored = f"{update}({transaction}, {key}, {old}, {new}, {context})"
        if node.ctid_id:
            renew = UpdatedTids([each.table for each in node.target.leaves or [node.target]]).renew
            tid, stored = function.local(inner[node.ctid_id].code, "tid"), function.local(stored, "key")
            renewed = function.local(f"{module.bind(renew, 'renew')}({transaction}, {stored}, {tid})", "tid")
            inner = {**inner, node.ctid_id: Binding(renewed, False)}
        function.line(f"{_queue(pipe)}.append(({links}, {stored}, {old}, {new}))" if links else stored)
        triggers.after_row(old, new, links)
        _check_views(pipe, node.target, inner, new)
        function.line("processed += 1")
        if node.columns:
            _returned(pipe, node, inner, old, new, consume)

    used = frozenset(
        {node.key_id, node.row_id, *references((node.assignments, node.returning, node.target.view_checks))}
    )
    if node.ctid_id:
        used |= {node.ctid_id}
    source = with_lookups(pipe, node.source, node.assignments) if pipe.module.is_remote else node.source
    is_ahead = pipe.may_compute_ahead((node.source, node.assignments), (node.returning, node.target))
    if is_ahead and function.kind != "plain" and writer.checked_keys(changed):

        def assign_ahead(ahead: Pipeline, inner: Scope) -> str:
            ahead.function.line(f"{new} = None")
            with _unless_written(ahead, node, inner, key, old):
                _assign(ahead, node.assignments, inner, old, new)
            return new

        def store_assigned(inner: Scope, assigned: str) -> None:
            with _unless_written(pipe, node, inner, key, old):
                function.line(f"{new} = {assigned}")
                store(inner)

        new_rows = _new_rows(pipe, writer, node.assignments, assign_ahead, changed)
        pipe.produce_prefetching(source, scope, used, new_rows, store_assigned)
    else:

        def each(inner: Scope) -> None:
            with _unless_written(pipe, node, inner, key, old):
                _assign(pipe, node.assignments, inner, old, new)
                store(inner)

        pipe.produce(source, scope, used, each)
    triggers.end()
    _report_count(function)


def produce_delete(pipe: Pipeline, node: logical.Delete, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a DELETE, which writes tombstones for rows and their index entries."""
    if isinstance(node.target.table, logical.ViewTarget):
        _produce_instead(pipe, node, scope, consume)
        return
    function, module = pipe.function, pipe.module
    writer = row_writer(node.target)
    triggers = _TriggerCode(pipe, node.target, "DELETE")
    delete = module.bind(writer.delete, "delete")
    transaction, context = function.need("transaction"), function.need("context")
    key, old = module.fresh("key"), module.fresh("old")
    links = _links(pipe, node.target, writer, None, key)
    function.line("processed = 0")

    def each(inner: Scope) -> None:
        with _unless_written(pipe, node, inner, key, old), triggers.before_row(key, old, "None"):
            _before_write(pipe, node, key, "None", "deleted")
            function.line(f"{delete}({transaction}, {key}, {old}, {context})")
            if links:
                function.line(f"{_queue(pipe)}.append(({links}, {key}, {old}, None))")
            triggers.after_row(old, "None", links)
            function.line("processed += 1")
            if node.columns:
                _returned(pipe, node, inner, old, "None", consume)

    pipe.produce(node.source, scope, {node.key_id, node.row_id, *references(node.returning)}, each)
    triggers.end()
    _report_count(function)


def _produce_instead(
    pipe: Pipeline, node: logical.Insert | logical.Update | logical.Delete, scope: Scope, consume: Consume
) -> None:
    """Emit an INSERT, UPDATE or DELETE on a view, whose INSTEAD OF triggers take the place of the write."""
    function, module = pipe.function, pipe.module
    operation: Any = type(node).__name__.upper()
    assignments = node.assignments if isinstance(node, logical.Update) else ()
    triggers = _TriggerCode(pipe, node.target, operation, _assigned(assignments))
    old = "None" if isinstance(node, logical.Insert) else module.fresh("old")
    new = "None" if isinstance(node, logical.Delete) else module.fresh("new")

    def each(inner: Scope) -> None:
        if isinstance(node, logical.Insert):
            function.line(f"{new} = {new_row_code(pipe, node.values, inner)}")
        else:
            function.line(f"{old} = [*{inner[node.row_id].code}]")
        if assignments:
            _assign(pipe, assignments, inner, old, new)
        with triggers.before_row("None", old, new):
            _check_views(pipe, node.target, inner, new)
            function.line("processed += 1")
            if node.columns:
                _returned(pipe, node, inner, old, new, consume)

    function.line("processed = 0")
    if isinstance(node, logical.Insert):
        used = references(node.values)
    else:
        used = references((assignments, node.returning)) | {node.row_id}
    pipe.produce(node.source, scope, used, each)
    triggers.end()
    _report_count(function)


@contextmanager
def _unless_written(
    pipe: Pipeline, node: logical.Update | logical.Delete, row: Scope, key: str, old: str
) -> Iterator[None]:
    """Make the code emitted in this context run only for a source row that the statement has not yet written.

    Args:
        key, old: Names of the locals that receive the row's key and its old values.
    """
    function = pipe.function
    function.line(f"{key} = {row[node.key_id].code}")
    tests = [f"{key} is not None"] if row[node.key_id].nullable else []
    if (is_written := _is_written(pipe, node, key)) != "False":
        tests.append(f"not {is_written}")
    with function.only_if(" and ".join(tests)):
        function.line(f"{old} = {row[node.row_id].code}")
        yield


# ── merge ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def produce_merge(pipe: Pipeline, node: logical.Merge, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a MERGE, which applies to each source row the first WHEN clause whose condition holds."""
    function = pipe.function
    function.need("transaction")
    function.need("context")
    row_ids = frozenset([identity for identity in node.target.row_ids if identity])
    used = (references((node.actions, node.returning, node.target.view_checks)) - row_ids) & produced_columns(
        node.source
    )

    assigned = _assigned([pair for action in node.actions for pair in action.assignments])
    operations: tuple[Operation, ...] = ("INSERT", "UPDATE", "DELETE")
    triggers = {
        operation.lower(): _TriggerCode(pipe, node.target, operation, assigned)
        for operation in operations
        if any(action.kind == operation.lower() for action in node.actions)
    }
    is_view = isinstance(node.target.table, logical.ViewTarget)
    if "insert" in triggers and not is_view:
        function.line("transaction.guard_inserts()")

    def each(inner: Scope) -> None:
        actions = _MergeActions(pipe, node, inner, triggers)
        # The source is already joined to the target. A row without a target key is NOT MATCHED.
        function.line(f"{actions.key} = {inner[node.key_id].code}; {actions.old} = {inner[node.row_id].code}")
        if node.columns:
            function.line(f"{actions.done} = {actions.new} = None")
        with function.block(f"if {actions.key} is None:"):
            if node.columns:
                function.line(f"{actions.old} = None")
            actions.write([action for action in node.actions if not (action.matched or action.by_source)])
        if node.marker_id:
            with function.block(f"elif {is_none(inner[node.marker_id].code)}:"):
                actions.write([action for action in node.actions if action.by_source])
        with function.block("else:"):
            actions.write([action for action in node.actions if action.matched])

        if node.columns:
            with function.block(f"if {actions.done} is not None:"):
                done = {node.target.versions[0].action_id: Binding(actions.done, False)}
                _returned(pipe, node, inner | done, actions.old, actions.new, consume)

    function.line("processed = 0")
    used |= {node.key_id, node.row_id, node.marker_id} - {0}

    # With remote storage, the key checks of the rows to insert are fetched in batches. That takes a guess of each new
    # row, from the values that are safe to compute twice. A matched row inserts nothing.
    insert = next((action for action in node.actions if action.kind == "insert"), None)
    later = node.actions, node.returning, node.target.view_checks
    is_ahead = not is_view and pipe.may_compute_ahead(node.source, later)
    if is_ahead and insert is not None and (writer := row_writer(node.target)).checked_keys():
        values = tuple([value if is_repeatable(value) else None for value in insert.values])

        def guess(ahead: Pipeline, inner: Scope) -> str:
            return ahead.attempted(
                lambda: f"None if {inner[node.key_id].code} else {new_row_code(ahead, values, inner)}"
            )

        pipe.produce_prefetching(
            node.source, scope, used, _new_rows(pipe, writer, values, guess), lambda row, _: each(row)
        )
    else:
        pipe.produce(node.source, scope, used, each)

    # As in PostgreSQL, AFTER STATEMENT triggers fire in the reverse order of the BEFORE STATEMENT triggers.
    for code in reversed(triggers.values()):
        code.end()
    _report_count(function)


class _MergeActions:
    """Code generator for the WHEN clauses applied to one row. `scope` holds the source's columns.

    For RETURNING, an action that has changed a row leaves its name in the local `done`.
    """

    def __init__(self, pipe: Pipeline, node: logical.Merge, scope: Scope, triggers: dict[str, _TriggerCode]) -> None:
        self.pipe = pipe
        self.triggers = triggers
        self.function = pipe.function
        self.node = node
        self.target = node.target
        self.scope = scope
        self.key, self.old, self.new, self.done = [pipe.module.fresh(name) for name in ("key", "old", "new", "done")]
        self.matched = scope | row_bindings(self.old, node.target.row_ids)

    @property
    def writer(self) -> RowWriter:
        """Return the writer of the target, which must be a table."""
        return row_writer(self.target)

    def write(self, actions: Sequence[logical.MergeAction]) -> None:
        """Emit nested conditionals that run the first of `actions` whose condition holds."""
        if not actions:
            self.function.line("pass")
            return
        action, rest = actions[0], actions[1:]
        if action.condition is None:
            self._act(action)
            return
        scope = self.matched if action.matched or action.by_source else self.scope
        with self.function.block(f"if {self.pipe.test(action.condition, scope)}:"):
            self._act(action)
        with self.function.block("else:"):
            self.write(rest)

    def _act(self, action: logical.MergeAction) -> None:
        if action.kind == "nothing":
            self.function.line("pass")
        elif isinstance(self.target.table, logical.ViewTarget):
            self._instead(action)
        elif action.kind == "insert":
            self._insert(action)
        else:
            self._change(action)

    def _finish(self, action: logical.MergeAction) -> None:
        """Emit what follows the change of a row."""
        if action.kind != "delete":
            _check_views(self.pipe, self.target, self.scope, self.new)
        self.function.line("processed += 1")
        if self.node.columns:
            self.function.line(f"{self.done} = {action.kind.upper()!r}")

    def _assign(self, action: logical.MergeAction) -> None:
        scope = dict(self.matched)
        for column, record in action.records:
            scope[column.id] = Binding(self.function.local(self.pipe.code(record, scope), "record"))
        _assign(self.pipe, action.assignments, scope, self.old, self.new)

    def _instead(self, action: logical.MergeAction) -> None:
        """Emit an action on a view, whose INSTEAD OF triggers take the place of the write."""
        old = "None" if action.kind == "insert" else self.old
        new = "None" if action.kind == "delete" else self.new
        if action.kind == "insert":
            self.function.line(f"{new} = {new_row_code(self.pipe, action.values, self.scope)}")
        else:
            self.function.line(f"{old} = [*{old}]")
        if action.kind == "update":
            self._assign(action)
        with self.triggers[action.kind].before_row("None", old, new):
            self._finish(action)

    def _insert(self, action: logical.MergeAction) -> None:
        function, module, new = self.function, self.pipe.module, self.new
        function.line(f"{new} = {new_row_code(self.pipe, action.values, self.scope)}")
        with self.triggers["insert"].before_row("None", "None", new):
            _check_policies(self.pipe, self.target, action.policies, self.scope, new, self.target.row_ids)
            stored = f"{module.bind(self.writer.insert, 'insert')}(transaction, {new}, context)"
            if self.target.checked_later:
                links = module.bind(foreign_keys.AffectedConstraints(self.target, self.writer, None), "links")
                stored = f"{_queue(self.pipe)}.append(({links}, {stored}, None, {new}))"
            function.line(stored)
            self.triggers["insert"].after_row("None", new, self.target.checked_later)
            self._finish(action)

    def _change(self, action: logical.MergeAction) -> None:
        """Emit the UPDATE or DELETE of the matched row."""
        function, module, pipe = self.function, self.pipe.module, self.pipe
        key, old, new, ids = self.key, self.old, self.new, self.target.row_ids
        again = module.bind(dml_errors.merged_twice, "merged_twice")
        function.line(f"if {_is_written(pipe, self.node, key)}: raise {again}()")
        _check_policies(pipe, self.target, action.existing_policies, self.scope, old, ids, "target row")
        triggers = self.triggers[action.kind]
        if action.kind == "delete":
            changed, new = None, "None"
            stored = f"{module.bind(self.writer.delete, 'delete')}(transaction, {key}, {old}, context)"
            queued = f"{key}, {old}, None"
        else:
            self._assign(action)
            changed = triggers.changed if self.target.has_triggers else _assigned(action.assignments)
            update = module.bind(self.writer.updater(changed), "update")
            stored = f"new_key = {update}(transaction, {key}, {old}, {new}, context)"
            queued = f"new_key, {old}, {new}"
        with triggers.before_row(key, old, new):
            _check_policies(pipe, self.target, action.policies, self.scope, new, ids, changed=changed, key=key)
            _before_write(pipe, self.node, key, new, "updated or deleted")
            function.line(stored)
            links = _links(pipe, self.target, self.writer, changed, key)
            if links:
                function.line(f"{_queue(pipe)}.append(({links}, {queued}))")
            triggers.after_row(old, new, links)
            self._finish(action)


PRODUCERS: dict[type, Any] = {
    logical.Insert: produce_insert,
    logical.Update: produce_update,
    logical.Delete: produce_delete,
    logical.Merge: produce_merge,
}
