"""Texts above `TEXT_KEPT_MAX`: a plan takes hundreds of megabytes, and single steps of making it take seconds.

So a copy of the node makes it, and tells what Bind and Describe need (`Outline`); each Execute makes it again, in another copy.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.gateway.plan_cache import PLANNABLE, PlannedStatement
from frontend.offload.offloadable import carried
from frontend.offload.tasks import TICK, Signal
from frontend.session.state.clock import postgres_now
from frontend.session.state.prepared import LONG, PreparedStatement, require_same_columns
from frontend.sql.compiler.plan import CompiledPlan
from frontend.sql.plan.logical import BoundStatement, OneRow

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.sql.executor.state import ExecutionState

TEXT_KEPT_MAX = 1 << 20
"""Characters of SQL whose plan is kept. Drivers that write a list of 65,535 parameters need less."""

Outline = tuple[BoundStatement, str | None]
"""A planned statement without its plan, and why the role may not run it."""


def prepare(client: Client, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal, None, bool]:
    """Parse of a long text. False, with nothing done, for a command: its text is all that there is to it."""
    client.limits.begin_statement()
    statement = PreparedStatement(name, sql, LONG, parameter_types, 0 if not name else postgres_now(), False)

    def make() -> PlannedStatement | None:
        made = client.statements.prepare(name, sql, parameter_types, in_copy=True)
        return made.planned if isinstance(made.node, PLANNABLE) else None

    is_query = yield from plan(client, statement, make)
    if is_query:
        client.statements.by_name[name] = statement
    return is_query


def plan(
    client: Client, statement: PreparedStatement, make: Callable[[], PlannedStatement | None]
) -> Generator[Signal, None, bool]:
    """Have a copy of the node plan a statement; False where there is nothing to plan."""
    block, context, gateway = client.block, client.context, client.gateway
    began = block.transaction is None
    block.current()
    validity = context.scope()

    def outline() -> Generator[Signal, None, Outline | None]:
        planned = make()
        yield TICK
        return (
            (replace(planned.bound, plan=OneRow(columns=()), notices=()), planned.refusal)
            if planned is not None
            else None
        )

    found: Outline | None = yield from carried(client, outline(), at_once=True)
    if began:
        block.transaction = None  # nothing has been read yet
    if found is None:
        return False
    bound, refusal = found

    def run(state: ExecutionState) -> Iterator[Any]:
        node = gateway.parse(statement.sql)[0].statement
        planned = gateway.plan_node(context, node, bound.parameters)
        require_same_columns(bound.columns, planned.columns)
        block.current().depend(planned.relations)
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
