"""Code generation for a search for the nearest vectors (`frontend.sql.plan.vector_search`)."""

from __future__ import annotations

from typing import Any

from frontend.sql.compiler.codegen import WORK_MAX, Scope
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.scans import row_emitter
from frontend.sql.executor.vector_search import Search
from frontend.sql.plan import walk
from frontend.sql.plan.vector_search import VectorScan, VectorSearch


def _slot_of(pipe: Pipeline, scan: VectorScan) -> str:
    """Return the source of the variable that holds a scan's `Search`. A join may put the scan in another function."""
    module = pipe.module
    name = f"slot_of_{module.bind(scan.path, 'path')}"  # A copy of the scan has the same path.
    if name not in module.names:
        module.names[name] = module.slot()
    return f"{pipe.function.need('frame')}[{name}]"


def _produce_search(pipe: Pipeline, node: VectorSearch, scope: Scope, needed: Needed, consume: Consume) -> None:
    assert node.count is not None
    scan = next(item for item in walk.walk(node.input, (VectorSearch, *walk.SUBQUERIES)) if type(item) is VectorScan)
    arguments = f"{pipe.code(node.count, scope)}, {node.needs_ties}"
    search = pipe.function.local(f"{pipe.module.bind(Search, 'Search')}({arguments})", "search")
    pipe.function.line(f"{_slot_of(pipe, scan)} = {search}")

    def counted(row: Scope) -> None:
        pipe.function.line(f"{search}.missing_count -= 1")
        consume(row)

    pipe.row_goal = SOME
    pipe.produce(node.input, scope, needed, counted)
    pipe.row_goal = None


def _produce_scan(pipe: Pipeline, node: VectorScan, scope: Scope, needed: Needed, consume: Consume) -> None:
    function, plans = pipe.function, pipe.plans
    pipe.row_goal = None
    emit = row_emitter(pipe, node, needed, consume)
    # A plain function cannot wait for the index. The counts of EXPLAIN ANALYZE would show how near hidden rows are.
    is_exact = function.kind == "plain" or (plans.hides_rows and plans.instrument)
    vector, chunk = "None" if is_exact else pipe.code(node.vector, scope), pipe.module.fresh("c")
    pipe.reader()
    arguments = f"state, {pipe.module.bind(node, 'scan')}, {vector}, {plans.hides_rows}"
    with function.block(f"for {chunk} in {_slot_of(pipe, node)}.chunks({arguments}):"):
        if not is_exact:
            with function.block(f"if type({chunk}) is float:"):
                function.line(f"yield {chunk}")
                function.line("continue")
        emit(chunk, scope)
        function.counted_yield_point(str(WORK_MAX))  # every second chunk, since most searches have only one


PRODUCERS: dict[type, Any] = {VectorSearch: _produce_search, VectorScan: _produce_scan}
