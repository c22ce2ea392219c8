"""Prepared statements longer than `TEXT_KEPT_MAX`.

The plan of such a statement takes hundreds of megabytes, and single planning steps take seconds. A forked worker
therefore plans it and returns only what Bind and Describe need (`Outline`). Each Execute plans it again in a new
worker.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.offload.offloadable import run_offloadable
from frontend.offload.tasks import TICK, Signal
from frontend.services.plans.plan_cache import PLANNABLE, PlannedStatement
from frontend.session.state.clock import postgres_now
from frontend.session.state.prepared import LONG, PreparedStatement, require_same_columns
from frontend.sql.compiler.plan import CompiledPlan
from frontend.sql.plan.logical import BoundStatement, OneRow

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.sql.executor.state import ExecutionState

TEXT_KEPT_MAX = 1 << 20
"""Maximum SQL length, in characters, whose plan is kept. A driver's list of 65,535 parameters fits within it."""

Outline = tuple[BoundStatement, str | None]
"""A bound statement without its plan, and the permission error if the role may not run it."""


def prepare(client: Client, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal, None, bool]:
    """Handle Parse for a long statement. Return False, with nothing prepared, for a utility statement.

    A utility statement has no plan, so the caller prepares it normally.
    """
    client.limits.begin_statement()
    statement = PreparedStatement(name, sql, LONG, tuple(parameter_types), 0 if not name else postgres_now())

    def make() -> PlannedStatement | None:
        made = client.statements.prepare(name, sql, parameter_types, in_worker=True)
        return made.planned if isinstance(made.node, PLANNABLE) else None

    is_query = yield from plan(client, statement, make)
    if is_query:
        client.statements.by_name[name] = statement
    return is_query


def plan(
    client: Client, statement: PreparedStatement, make: Callable[[], PlannedStatement | None]
) -> Generator[Signal, None, bool]:
    """Plan a very long statement in a forked worker, and keep only what Bind and Describe need.

    Each Execute plans the statement again. Return False if `make`, which builds the plan, returns None.
    """
    block, context, services = client.block, client.context, client.services
    began = block.transaction is None
    block.current().stays_in_node = False
    validity = context.scope()

    def outline() -> Generator[Signal, None, Outline | None]:
        planned = make()
        yield TICK
        return (
            (replace(planned.bound, plan=OneRow(columns=()), notices=()), planned.refusal)
            if planned is not None
            else None
        )

    found: Outline | None = yield from run_offloadable(client, outline(), immediately=True)
    if began:
        block.forget_unused_transaction()
    if found is None:
        return False
    bound, refusal = found

    def run(state: ExecutionState) -> Iterator[Any]:
        node = services.planner.parse(statement.sql)[0].statement
        planned = services.planner.plan_node(context, node, bound.parameters)
        require_same_columns(bound.columns, planned.columns)
        client.runner.transaction_for(planned)
        yield from planned.compiled.run(state)

    def run_inline(state: ExecutionState) -> list[Any]:
        return [row for batch in run(state) if isinstance(batch, list) for row in batch]

    compiled = CompiledPlan(
        inline=False,
        run_inline=run_inline,
        run=run,
        columns=bound.columns,
        source="",
        statement=bound,
        instruments={},
    )
    statement.planned = PlannedStatement(bound, compiled, refusal)
    statement.parameters = bound.parameters
    statement.validity = validity
    return True
