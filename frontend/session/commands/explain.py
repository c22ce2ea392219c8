"""EXPLAIN: shows the physical plan in PostgreSQL's terminology.

    EXPLAIN (ANALYZE, VERBOSE, COSTS, TIMING, SUMMARY, BUFFERS, SETTINGS, WAL, GENERIC_PLAN,
             FORMAT TEXT | JSON | YAML | XML)

With ANALYZE, the statement is executed, including its writes. It is compiled with instrumentation that records row
counts and times for each node (`frontend.sql.executor.instrumentation`). `frontend.sql.explain.plans` builds the tree,
and `frontend.sql.explain.formats` renders it. VERBOSE adds the statement's DPUs, which are measured with ANALYZE and
estimated without it (`frontend.sql.explain.work`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import unsupported
from frontend.offload.offloadable import run_offloadable
from frontend.offload.tasks import Signal
from frontend.services.plans.plan_cache import PLANNABLE
from frontend.session.state import as_of
from frontend.session.state.runner import drain
from frontend.settings.settings import definitions
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.explain.formats import FORMATS, Options, render, structured_node
from frontend.sql.explain.plans import PlanDescriber
from frontend.sql.explain.work import EstimatedWork
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.planner.cost import Estimates
from frontend.transaction import dpu
from frontend.transaction.lock_requests import confirm_locks
from frontend.transaction.region_waits import CAUSES
from frontend.types import oids
from storage.mvcc.logical_sizes import finish
from storage.waiting import own_waits_count

if TYPE_CHECKING:
    from frontend.services.plans.plan_cache import Arguments, PlannedStatement
    from frontend.session.state.client import Client
    from frontend.sql.executor.state import ExecutionState

_SETTINGS = ("hash_mem_multiplier", "search_path", "work_mem")
"""Settings that affect planning or execution, shown by the SETTINGS option."""


def explain_columns(node: ast.Explain) -> tuple[logical.Column, ...]:
    """Return the single result column: json for FORMAT JSON, otherwise text."""
    kind = oids.JSON if Options(node).format == "json" else oids.TEXT
    return (logical.Column(id=1, name="QUERY PLAN", type=kind),)


def explain_statement(
    client: Client, node: ast.Explain, arguments: Arguments, earlier_seconds: float
) -> Generator[Signal, None, list[tuple[Any, ...]]]:
    """Plan the statement, run it if ANALYZE is given, and return the rows of EXPLAIN.

    Args:
        earlier_seconds: The duration of earlier attempts and their lock waits, which is part of the execution time.
    """
    options = Options(node)
    statement = node.statement
    if isinstance(statement, ast.AsOfQuery):
        yield from as_of.begin(client.context, statement.as_of)
        statement = statement.query
    if not isinstance(statement, PLANNABLE):
        kind = {"DeclareCursor": "DECLARE", "CreateTable": "CREATE TABLE AS"}
        raise unsupported(f"EXPLAIN {kind.get(type(statement).__name__, 'of this statement')}")
    client.block.current()
    work = _explain(client, statement, options, arguments, earlier_seconds)
    rows: list[tuple[Any, ...]] = yield from run_offloadable(client, work)
    return rows


def _explain(
    client: Client, statement: ast.Statement, options: Options, arguments: Arguments, earlier_seconds: float
) -> Generator[Signal, None, list[tuple[Any, ...]]]:
    """Plan a statement, run it if the options include ANALYZE, and return the rows of EXPLAIN's result."""
    started, reading = perf_counter(), client.meter.reading()
    if options.generic_plan:
        planned = client.services.planner.plan_node(client.context, statement, arguments.types, runs=options.analyze)
    else:
        planned = client.services.planner.plan_inner(client.context, statement, arguments, runs=options.analyze)
    planning = perf_counter() - started
    planned.check_privileges()

    # Show the plan that these arguments would get: its variant, and then perhaps its form for the column files.
    # GENERIC_PLAN has no arguments, and ANALYZE finds out about the column files by running.
    compiled = planned.compiled
    if planned.choose is not None and not options.generic_plan:
        compiled = planned.choose(client.runner.execution(arguments.values))
    by_rows = compiled.statement.plan
    if planned.columnar is not None and not options.generic_plan and not options.analyze:
        compiled = planned.columnar.preview(client.runner.execution(arguments.values), compiled)

    # ANALYZE runs an instrumented version and discards its rows. The transaction may have written before, so the
    # statement's writes are a difference.
    state: ExecutionState | None = None
    started = perf_counter()
    written, waits = (0, 0), [0]
    if options.analyze:
        compiled = compile_plan(compiled.statement, instrument=True, is_remote=client.view.store.is_remote)
        state = client.runner.start(planned, arguments.values)
        transaction = state.transaction
        written = len(transaction.writes), transaction.buffer.bytes
        started = perf_counter()
        finished = [compiled]
        yield from drain(_counting_waits(_steps(planned, state, finished), waits), lambda rows: None)
        compiled = finished[0]
        written = len(transaction.writes) - written[0], transaction.buffer.bytes - written[1]
        confirm_locks(transaction)  # Otherwise this wait would come after the report.
    execution, used = earlier_seconds + perf_counter() - started, client.meter.since(reading)

    described = PlanDescriber(
        compiled,
        client.block.catalog,
        client.services.statistics,
        context=client.context,
        is_verbose=options.verbose,
        state=state,
    ).root

    # The sections are added in PostgreSQL's order. WAL stands for the writes that the journal will get.
    if options.wal:
        described["WAL Records"], described["WAL Bytes"] = written
    document: dict[str, Any] = {"Plan": described}
    if options.settings:
        changed = {name: client.settings.get(name) for name in _SETTINGS}
        document["Settings"] = {name: value for name, value in changed.items() if value != definitions()[name].default}
    if options.summary:
        document["Planning Time"] = round(planning * 1000, 3)
    if options.analyze:
        document["Triggers"] = []
        if options.summary:
            document["Execution Time"] = round(execution * 1000, 3)
            document |= _remote_waits(client, waits[0])
    if options.verbose and (options.analyze or options.costs):
        work = used if options.analyze else _estimate_work(client, by_rows, used[0])
        document[dpu.ESTIMATE_KEY] = dpu.estimate(*work, is_multi_region=client.services.usage.is_multi_region())

    write = FORMATS.get(options.format)
    if write is not None:
        return [(write({**document, "Plan": structured_node(described, options)}),)]
    return [(line,) for line in render(document, options)]


def _remote_waits(client: Client, round_trips_count: int) -> dict[str, Any]:
    """Return the summary entries about waits for storage nodes and other regions, where the cluster has such."""
    entries: dict[str, Any] = {}
    if client.view.store.is_remote:
        entries["Storage Round Trips"] = round_trips_count
    if client.meter.region_waits is not None and not client.services.options.profile.is_strict:
        worker_side = client.replies.worker_side
        seconds = client.meter.region_waits.current if worker_side is None else worker_side.region_waits()
        entries["Region Waits"] = {cause: round(each * 1000, 3) for cause, each in zip(CAUSES, seconds, strict=True)}
    return entries


def _steps(planned: PlannedStatement, state: ExecutionState, plans: list[CompiledPlan]) -> Generator[Any]:
    """Run `plans[0]`, and replace it if the rows come from another plan, which uses columns."""
    if planned.columnar is None:
        yield from plans[0].run(state)
    else:
        plans[0] = yield from planned.columnar.steps(state, plans[0])


def _counting_waits(steps: Generator[Any], waits: list[int]) -> Iterator[Any]:
    """Yield the steps, and add their waits for storage nodes to `waits[0]`. Each step may run on another greenlet."""
    with closing(steps):
        before = own_waits_count()
        for step in steps:
            waits[0] += own_waits_count() - before
            yield step
            before = own_waits_count()
        waits[0] += own_waits_count() - before


def _estimate_work(client: Client, plan: logical.Plan, planning_seconds: float) -> tuple[float, float, float]:
    """Return the estimated (CPU seconds, bytes read, bytes written) of a plan whose privileges have been checked.

    The CPU time includes `planning_seconds`, as the measurement of ANALYZE does.
    """
    estimates = Estimates(client.block.catalog, client.services.statistics)
    work = EstimatedWork(plan, estimates, lambda table: finish(client.context.system.measure_sizes(table)))
    return planning_seconds + work.cpu_seconds, work.bytes_read, work.bytes_written
