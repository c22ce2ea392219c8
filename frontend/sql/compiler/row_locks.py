"""Code generation for FOR UPDATE and the other locking clauses, in statements and in cursors."""

from __future__ import annotations

from dataclasses import field
from functools import partial
from typing import Any

from frontend.locks import table as locks
from frontend.sql.compiler.codegen import Scope, row_bindings
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.scans import row_emitter
from frontend.sql.executor.cursor_locks import CursorLocks, stored_row
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import NOT_EVALUATED, plan_node
from frontend.sql.plan.physical import AccessPath
from storage.encoding.keys import prefix

_ROW_LOCKS = {
    "key share": locks.KEY_SHARE,
    "share": locks.SHARE,
    "no key update": locks.NO_KEY_UPDATE,
    "update": locks.UPDATE,
}


@plan_node
class LockedRow(logical.Plan):
    """The one row of `scan` whose key is item `place` of the tuple in the frame's `slot`."""

    scan: logical.Scan = field(metadata=NOT_EVALUATED)
    slot: int
    place: int


def _produce_lock_rows(pipe: Pipeline, node: logical.LockRows, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit FOR UPDATE or another locking clause: lock each row, and drop rows skipped by SKIP LOCKED."""
    if pipe.plans.cursor_relations is not None:
        _produce_for_cursor(pipe, node, scope, needed, consume)
        return
    function = pipe.function

    def lock(inner: Scope) -> None:
        locked: list[str] = []
        for target in node.targets:
            binding = inner[target.id]
            call = (
                f"{function.need('transaction')}.lock_row({binding.code}, {_ROW_LOCKS[target.strength]}, "
                f"{target.wait!r}, {target.relation!r})"
            )
            if pipe.plans.calls_routines:  # As in PostgreSQL, a row is left out if one of them has changed it.
                call = f"not {pipe.reader()}.is_outdated({binding.code}) and {call}"
            locked.append(f"({binding.code} is None or {call})" if binding.nullable else call)
        with function.block(f"if {' and '.join(locked)}:"):
            consume(inner)

    if pipe.row_goal is not None and any(target.wait == "skip locked" for target in node.targets):
        pipe.row_goal = SOME
    pipe.produce(node.input, scope, needed | {target.id for target in node.targets}, lock)


def _produce_for_cursor(pipe: Pipeline, node: logical.LockRows, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit the input twice, as it is and for single rows, and a loop over `CursorLocks.batches`."""
    module, keys = pipe.module, [target.id for target in node.targets]
    ids, row = [*keys, *sorted(needed & walk.produced_columns(node))], module.fresh("r")
    pipe.row_goal = SOME
    source, slot = pipe.input_function("unlocked", node.input, scope, ids), module.slot()
    single = walk.rewrite_plans(node.input, partial(_for_locked_row, keys, slot))

    def build(inner: Pipeline, given: Scope) -> None:
        inner.push_rows(single, given, ids)
        # The later slots cache the subqueries and hash tables of this function, which another row must not reuse.
        initial = ", ".join(["keys", *module.frame[slot + 1 :]])
        inner.function.preamble.insert(0, f"state.frame[{slot}:{len(module.frame)}] = [{initial}]")

    name, outer = pipe.sub_function("recheck", "rows", single, scope, build, ("keys",))
    requests = tuple([(_ROW_LOCKS[target.strength], target.wait, target.relation) for target in node.targets])
    clause = module.bind(CursorLocks(requests, pipe.plans.cursor_relations or ()), "locks")
    call = f"{clause}.batches(state, {source}, lambda state, keys: {name}({', '.join(['state', 'keys', *outer])}))"
    pipe.reader()
    pipe.consume_batches(call, row, lambda: consume(scope | row_bindings(row, ids)))


def _for_locked_row(keys: list[int], slot: int, plan: logical.Plan) -> logical.Plan:
    """Restrict a scan that produces one of the columns `keys` to the locked row, and leave other nodes as they are."""
    if not isinstance(plan, logical.Scan) or not (own := walk.produced_columns(plan).intersection(keys)):
        return plan
    found = LockedRow(columns=plan.columns, scan=plan, slot=slot, place=keys.index(min(own)))
    condition = walk.conjunction(plan.path.answered) if isinstance(plan.path, AccessPath) else None
    return found if condition is None else logical.Filter(columns=plan.columns, input=found, condition=condition)


def _produce_locked_row(pipe: Pipeline, node: LockedRow, scope: Scope, needed: Needed, consume: Consume) -> None:
    key = f"{pipe.function.need('frame')}[{node.slot}][{node.place}]"
    arguments = f"{pipe.reader()}, {prefix(node.scan.table.storage, 0)!r}, {key}"
    row_emitter(pipe, node.scan, needed, consume)(f"{pipe.module.bind(stored_row, 'stored_row')}({arguments})", scope)


PRODUCERS: dict[type, Any] = {logical.LockRows: _produce_lock_rows, LockedRow: _produce_locked_row}
