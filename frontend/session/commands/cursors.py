"""SQL cursors (DECLARE, FETCH, MOVE, CLOSE), implemented as named portals.

A cursor sees the data as of DECLARE, regardless of later writes by its transaction. A forward-only cursor is the plan's
generator, suspended after the last FETCH. A SCROLL cursor keeps the rows that it has produced. A WITH HOLD cursor
survives COMMIT, because it runs to completion: at COMMIT if it has side effects in a block, or else at DECLARE.

If neither SCROLL nor NO SCROLL is given, PostgreSQL allows backward fetches when the plan makes them cheap. Boreal
serves them from the kept rows, so it keeps rows for every cursor not declared NO SCROLL. A cursor that locks rows is
forward-only.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from frontend.errors import Interrupted, SqlError
from frontend.session.commands import routines
from frontend.session.state import as_of
from frontend.session.state.block_state import OPEN
from frontend.session.state.clock import postgres_now
from frontend.session.state.portals import Portal, Rows, warn_of_early_effects
from frontend.sql.executor.spilling import SpilledRows, count_of
from frontend.sql.parser import ast

if TYPE_CHECKING:
    from frontend.offload.tasks import Signal
    from frontend.services.plans.plan_cache import Arguments, PlannedStatement
    from frontend.session.state.client import Client


def find(client: Client, name: str) -> Portal:
    """Return the cursor with this name. Raise 34000 if it does not exist."""
    portal = client.portals.by_name.get(name)
    if portal is None:
        raise SqlError("34000", f'cursor "{name}" does not exist')
    return portal


def declare(client: Client, node: ast.DeclareCursor, arguments: Arguments) -> Generator[Signal]:
    """Run DECLARE name CURSOR FOR query.

    Raises:
        SqlError: 25P01 outside a transaction block without WITH HOLD; 42P03 if the name is in use.
    """
    if not node.hold and not client.block.has_several and client.block.transaction is None:
        raise SqlError("25P01", "DECLARE CURSOR can only be used in transaction blocks")
    if node.name in client.portals.by_name:
        raise SqlError("42P03", f'cursor "{node.name}" already exists')
    query = node.query
    if isinstance(query, ast.AsOfQuery):
        yield from as_of.begin(client.context, query.as_of)
        query = query.query
    client.block.current()
    portal = yield from client.runner.execute(lambda: _opened(client, node, query, arguments))
    client.portals.by_name[node.name] = portal


def _opened(
    client: Client, node: ast.DeclareCursor, query: ast.Statement, arguments: Arguments
) -> Generator[Signal, None, Portal]:
    """Plan and open a cursor. The caller registers its name once no more retries can occur."""
    if query is node.query and node.source:
        planned, values = client.services.planner.plan_cursor(client.context, query, node.source, arguments)
    else:
        planned, values = client.services.planner.plan_inner(client.context, query, arguments), arguments.values
    view = routines.of(client).view_for_cursor(planned)
    planned = routines.of(client).plan_for_view(planned, query, arguments)
    if planned.bound.writes:
        _check_locking(node, query)
    code = 1 if node.binary else 0
    portal = Portal(node.name, None, planned, values, (code,) * len(planned.columns), planned.columns)
    portal.sql = client.current_sql
    portal.created_us = postgres_now()
    portal.scroll = node.scroll is not False and not planned.bound.writes
    portal.level = len(client.block.savepoints)
    # At COMMIT, the query of a SECURITY DEFINER function would run with the privileges of that function's caller.
    completes = node.hold and (client.context.is_acting or not (planned.is_stepwise and client.block.state is OPEN))
    has_effects = planned.bound.writes or (planned.has_side_effects and planned.bound.volatile)
    if planned.has_early_effects or (has_effects and node.hold and client.context.is_acting):
        warn_of_early_effects(client.context, f'cursor "{node.name}"')
    yield from client.portals.start(portal, view, completes=completes)
    if portal.scroll or node.hold:
        portal.kept = SpilledRows(client.limits.files)
    if completes:
        yield from portal.keep(0)
    elif node.hold:
        client.portals.has_unfinished_hold = True
    portal.hold = node.hold
    return portal


def _check_locking(node: ast.DeclareCursor, query: ast.Statement) -> None:
    """Reject the options that PostgreSQL does not allow on a cursor that locks rows."""
    locking = query.locking if isinstance(query, ast.Select) else []
    clause = f"FOR {locking[0].strength.upper()}" if locking else "FOR UPDATE"
    for is_given, sqlstate, message, kind in (
        (node.hold, "0A000", f"DECLARE CURSOR WITH HOLD ... {clause} is not supported", "Holdable"),
        (node.scroll, "0A000", f"DECLARE SCROLL CURSOR ... {clause} is not supported", "Scrollable"),
        (node.insensitive, "42P11", f"DECLARE INSENSITIVE CURSOR ... {clause} is not valid", "Insensitive"),
    ):
        if is_given:
            raise SqlError(sqlstate, message, detail=f"{kind} cursors must be READ ONLY.")


def start_bound(client: Client, portal: Portal, row_count: int) -> Generator[Signal]:
    """Start the plan of a portal that Bind has created, for a first request of `row_count` rows (0 for all)."""

    def attempt() -> Generator[Signal]:
        client.block.current()  # The plan must be for the snapshot's schema.
        portal.planned = plan_of(client, portal)
        yield from client.portals.start(portal)

    try:
        yield from client.runner.execute(attempt)
    except Exception, Interrupted:
        portal.failed = True  # After ROLLBACK TO, the plan would continue without its first writes.
        portal.close()
        raise
    if 0 < row_count < count_of(portal.rows) and portal.planned and portal.planned.has_early_effects:
        warn_of_early_effects(client.context, f'portal "{portal.name}"')


def plan_of(client: Client, portal: Portal) -> PlannedStatement:
    """Return the plan made at Bind, or a new one if the schema, the privileges or the role have changed since.

    Bind takes no snapshot, and COMMIT detects only the schema changes that come after the snapshot.
    """
    assert portal.planned is not None
    if portal.prepared is not None and client.context.basis != portal.basis:
        planned = client.statements.plan(portal.prepared) or portal.planned
        if planned.parameters != portal.planned.parameters:  # They include the literals of a long VALUES list.
            raise SqlError("42804", "the types of the values of a portal have changed since Bind")
        return planned
    return portal.planned


def fetch(client: Client, node: ast.Fetch) -> Generator[Signal, None, tuple[Portal, Rows, int]]:
    """Run FETCH or MOVE, and return (cursor, rows, row count).

    Raises:
        SqlError: 34000 if the cursor does not exist; 55000 if it has failed or cannot scan backward.
    """
    portal = find(client, node.cursor)
    if portal.failed or portal.is_running:
        raise SqlError("55000", f'portal "{portal.name}" cannot be run')
    direction, count = node.direction, node.count
    if direction == "backward" and count is not None and count < 0:
        direction, count = "forward", -count
    if direction == "forward" and (count is None or count >= 0):
        rows = yield from forward(portal, count)
    elif not portal.scroll:
        rows = yield from _jump_forward(portal, direction, count)
    else:
        rows = yield from _scroll(portal, direction, count)
    return portal, rows, count_of(rows)


def _forward_only() -> SqlError:
    return SqlError(
        "55000", "cursor can only scan forward", hint="Declare it with SCROLL option to enable backward scan."
    )


def _jump_forward(portal: Portal, direction: str, count: int | None) -> Generator[Signal, None, Rows]:
    """Run an ABSOLUTE or RELATIVE fetch on a NO SCROLL cursor. Raise 55000 unless it moves forward."""
    steps = count or 0
    if direction == "absolute" and steps > 0 and not portal.at_end:
        steps -= portal.place
    elif direction != "relative":
        steps = 0
    if steps <= 0:
        raise _forward_only()
    passed = yield from forward(portal, steps)
    if count_of(passed) < steps:
        return []
    return passed.between(steps - 1, steps) if isinstance(passed, SpilledRows) else passed[-1:]


def forward(portal: Portal, count: int | None) -> Generator[Signal, None, Rows]:
    """Fetch the next `count` rows. None fetches all remaining rows, and 0 re-fetches the current row."""
    kept = portal.kept

    # A cursor that cannot scroll is not able to return its current row again. It may still have kept rows, from which
    # it then reads instead of from the plan.
    if kept is None or not portal.scroll:
        if count == 0:
            if portal.place > 0 and not portal.at_end:
                raise _forward_only()
            return []
        if kept is None:
            rows = yield from portal.take(count or 0)
        else:
            yield from portal.keep(0 if count is None else portal.place + count)
            rows = kept.between(portal.place, kept.total if count is None else portal.place + count)
        portal.place += count_of(rows)
        portal.at_end = count is None or count_of(rows) < count
        return rows

    # A scrollable cursor keeps every row. One that runs off the end stands after the last row, so that a backward fetch
    # returns that row first.
    if count == 0:
        return kept.between(portal.place - 1, portal.place) if portal.place else []
    wanted = 0 if count is None else portal.place + count
    yield from portal.keep(wanted)
    rows = kept.between(portal.place, wanted or kept.total)
    at_end = count is None or count_of(rows) < count
    portal.place += count_of(rows)
    if at_end:
        portal.place = kept.total + 1
    return rows


def _scroll(portal: Portal, direction: str, count: int | None) -> Generator[Signal, None, Rows]:
    """Run a BACKWARD, ABSOLUTE or RELATIVE fetch on the kept rows.

    `portal.place` is the 1-based number of the current row: 0 before the first row, and the row count + 1 after the
    last.
    """
    kept = portal.kept
    assert kept is not None
    if direction == "forward":
        direction, count = "backward", -(count or 0)
    if direction == "backward":
        if count == 0:
            return kept.between(portal.place - 1, portal.place) if portal.place else []
        here = min(portal.place, kept.total + 1)
        low = 0 if count is None else max(here - 1 - count, 0)
        rows = list(kept.between(low, max(here - 1, 0)))[::-1]
        portal.place = low + 1 if count is not None and here - 1 - count >= 0 else 0
        return rows
    target = count or 0
    if direction == "relative":
        target += portal.place
    elif target < 0:
        yield from portal.keep(0)
        target += kept.total + 1
    if target > 0:
        yield from portal.keep(target)
    portal.place = max(0, min(target, kept.total + 1))
    return kept.between(target - 1, target) if target > 0 else []


def close(client: Client, name: str | None) -> None:
    """Close the cursor with this name, or with None all that are not running.

    Raises:
        SqlError: 34000 if it does not exist; 24000 if it is in use.
    """
    idle = [each for each in client.portals.by_name.values() if not each.is_running]
    for portal in idle if name is None else [find(client, name)]:
        if portal.is_pinned or portal.is_running:
            raise SqlError("24000", f'cannot drop {"pinned" if portal.is_pinned else "active"} portal "{portal.name}"')
        client.portals.close(portal.name)
