"""Historical reads: evaluation of the AS OF clause, and transactions that read at its snapshot.

    … AS OF SYSTEM TIME <expression> ─┐
    … AS OF POSITION <expression> ────┴─▶ target ──▶ snapshot ──▶ read-only Transaction, with that snapshot's schema

The storage view keeps superseded row versions for the retention period, so an old snapshot is read like any other.
Nothing is rebuilt and a full node contacts no other node, so this works even if it is partitioned. The exception is a
position that this node has not applied yet: the node then runs a read barrier and waits for it. Outside a transaction
block, an AS OF statement is its own transaction. In a block that has no snapshot yet, it sets the snapshot for the
whole block, as `BEGIN … AS OF` does.

**Results are repeatable.** A target in the future is rejected with 22023. A target before the storage view's horizon,
where garbage collection has removed row versions, is rejected with 72000. If a timestamp is so recent that an earlier
event could still arrive, the statement waits, so that the same AS OF always returns the same rows. A node that cannot
know this (because it does not order events itself) reads the events that it has.

A time is also rejected with 22023 if commit timestamps are wrong there (`frontend.services.time_lookups`), or if it
depends on the clock of a host that disagrees with the journal's time.

The argument is an expression without columns, subqueries or volatile functions. Its type determines its meaning:

    SYSTEM TIME   timestamptz, timestamp, date                that point in time
                  interval, negative                          offset from the start of the statement
                  smallint, integer, bigint                   microseconds since the Unix epoch
                  a string                                    parsed as a timestamptz, or else as an interval
    POSITION      smallint, integer, bigint                   position of an event in the journal
"""

from __future__ import annotations

import copy
import re
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from frontend.errors import SqlError
from frontend.evaluation.large_values import SMALL_BYTES_MAX
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.services.time_lookups import objection, unknown_time, wrong_clock
from frontend.session.state.clock import POSTGRES_EPOCH_US, postgres_now
from frontend.sql.dsql.checks import check_syntax
from frontend.sql.executor.state import ExecutionState
from frontend.sql.functions.dates.datetime_arithmetic import timestamptz_plus_interval
from frontend.sql.parser import ast
from frontend.sql.plan.walk import SUBQUERIES, walk
from frontend.transaction.region_waits import READ_BARRIER, timed_as
from frontend.transaction.transaction import Transaction
from frontend.types import oids
from frontend.types.datetime_input import parse_timestamptz
from frontend.types.interval import interval_input
from journal.process_time import trusted_time

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.offload.tasks import Signal
    from frontend.session.state.context import SessionContext

WAIT_SECONDS_MAX = 5.0
"""Maximum time a statement waits until no more events can commit at or before its AS OF timestamp."""

_WAIT_SECONDS = 0.001
_PARAMETER_TYPES: Final = {"time": oids.TIMESTAMPTZ, "position": oids.INT8}
_INTEGERS = (oids.INT2, oids.INT4, oids.INT8)
_CONVERTED = (oids.TIMESTAMP, oids.DATE)
_STRINGS = (oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN)
_RELATIVE_WORDS = re.compile("now|today|yesterday|tomorrow", re.IGNORECASE)


# ── entering a snapshot ────────────────────────────────────────────────────────────────────────────────────────────


def begin(
    context: SessionContext,
    clause: ast.AsOf,
    parameters: Mapping[int, Any] | None = None,
    types: Mapping[int, int] | None = None,
) -> Generator[Signal]:
    """Start the session's transaction at the snapshot that an AS OF clause names.

    Args:
        parameters, types: Values and type OIDs of the clause's parameters, by parameter number.

    Raises:
        SqlError: 25001 if the transaction already has a different snapshot; 55000 if events could still commit at the
            timestamp after `WAIT_SECONDS_MAX`; any error of `resolve_target` or `_snapshot`.
    """
    if context.services.options.profile.is_strict:
        check_syntax(context, clause)
    if context.block.transaction is not None and context.block.modes.as_of is None:
        raise _has_snapshot()
    wanted = resolve_target(context, clause, parameters or {}, types or {})
    if clause.kind == "position":
        yield from _wait_for_position(context, wanted)
        _require_position(context, clause, wanted)
    else:
        waited = 0.0
        while not _closed(context, wanted):
            if not waited and context.services.view.store.is_remote:
                context.services.backend.reads.barrier(lambda _: None)  # its reply advances the closed timestamp
            if waited >= WAIT_SECONDS_MAX:
                raise SqlError("55000", "transactions may still commit at or before the AS OF timestamp")
            yield _WAIT_SECONDS
            waited += _WAIT_SECONDS
    enter(context, _snapshot(context, clause, wanted))


def begin_at_position(context: SessionContext, position: int, *, is_exported: bool) -> Generator[Signal]:
    """Import the snapshot at a journal position (SET TRANSACTION SNAPSHOT).

    Any client can make up a snapshot name, so this counts as a historical read, unless it `is_exported` by a
    transaction that is still open, or a slot that was just created, on this node and in this database.
    """
    clause = ast.AsOf(kind="position", argument=ast.Constant(kind="integer", value=str(position)))
    if is_exported:
        enter(context, _snapshot(context, clause, position), is_historical=False)
    else:
        yield from begin(context, clause)


def enter(context: SessionContext, snapshot: int, *, is_historical: bool = True) -> None:
    """Start a transaction at `snapshot` (a commit timestamp in microseconds).

    Args:
        is_historical: Whether the transaction is read-only, and its reads require the HISTORY privilege.

    Raises:
        SqlError: 25001 if the transaction already has a different snapshot, a savepoint, or a bound portal that has not
            started, or if a function is running.
    """
    if context.block.transaction is not None:
        if context.block.modes.as_of != snapshot:
            raise _has_snapshot()
        return
    # The names and privileges of a bound portal, or of a function's caller, were checked against the current catalog.
    if context.block.session.portals.has_unstarted_plan() or context.block.statement.is_nested:
        raise _has_snapshot()
    if context.block.savepoints:  # ending the savepoint would undo READ ONLY but keep the snapshot
        raise SqlError("25001", "AS OF and SET TRANSACTION SNAPSHOT must not be called in a subtransaction")
    if is_historical and context.block.state.in_block:
        context.set_setting("transaction_read_only", "on", True)
    context.block.begin_at_snapshot(snapshot, is_historical=is_historical)
    context.block.modes.as_of = snapshot


@contextmanager
def planning_at(context: SessionContext, clause: ast.AsOf) -> Iterator[None]:
    """Resolve names temporarily at the snapshot of an AS OF clause, for Parse and Describe.

    The current catalog is used instead if the target is not known yet (`is_unresolved`). No transaction is left open by
    this context manager.
    """
    if context.block.transaction is not None or context.block.savepoints or is_unresolved(context, clause):
        yield
        return
    wanted = resolve_target(context, clause, {}, {})
    if clause.kind == "position":
        _require_position(context, clause, wanted)
    if context.block.transaction is not None:  # The argument has called a function that ran a statement.
        raise _has_snapshot()
    context.block.begin_at_snapshot(_snapshot(context, clause, wanted))
    try:
        yield
    finally:
        is_forgotten = context.block.forget_unused_transaction()
    if not is_forgotten:
        raise _has_snapshot()


def is_unresolved(context: SessionContext, clause: ast.AsOf) -> bool:
    """Check whether the target of an AS OF clause can only be resolved at Bind or Execute.

    This is the case if the clause has parameters, or names a position that this node may still receive.
    """
    if parameter_numbers(clause):
        return True
    services = context.services
    on_its_way = clause.kind == "position" and services.backend.reads.waits
    return on_its_way and resolve_target(context, clause, {}, {}) > services.view.frontier.position


def _wait_for_position(context: SessionContext, position: int) -> Generator[Signal]:
    """Run a read barrier if this node has not applied `position` yet.

    The wait is as long as that of a strong read. A node that cannot reach the others continues with the events that it
    has.
    """
    reads = context.services.backend.reads
    if position > context.services.view.frontier.position and reads.waits:
        answers: list[SqlError | None] = []
        reads.barrier(answers.append)
        with timed_as(READ_BARRIER, context.block.meter.region_waits):
            while not answers:
                yield _WAIT_SECONDS


def _require_position(context: SessionContext, clause: ast.AsOf, position: int) -> None:
    newest = context.services.view.frontier.position
    if position > newest:
        raise SqlError(
            "22023",
            f"position {position} does not exist yet",
            detail=f"The last event that this node has is at position {newest}.",
            position=clause.position or None,
        )


def _has_snapshot() -> SqlError:
    return SqlError(
        "25001",
        "AS OF must be called before any query",
        hint="A transaction reads from a single snapshot. End this transaction, or begin it with AS OF.",
    )


def _closed(context: SessionContext, wanted_us: int) -> bool:
    """Check whether no new event can appear with a commit timestamp at or before `wanted_us`."""
    if wanted_us <= context.services.view.snapshot:
        return True
    closed_us = context.services.backend.history.closed_us()
    return closed_us is None or wanted_us <= closed_us


def commit_ts_of(context: SessionContext, position: int) -> int | None:
    """Return `History.commit_ts`. A forked worker asks the node, which may have to ask a journal member."""
    worker_side = context.services.workers.worker_side
    if worker_side is None:
        return context.services.backend.history.commit_ts(position)
    found: int | None = worker_side.ask("system", "commit_ts", position)
    return found


def _snapshot(context: SessionContext, clause: ast.AsOf, wanted: int) -> int:
    """Return the snapshot for a target timestamp or position. Raise 72000 if it is no longer retained."""
    view = context.services.view
    if clause.kind == "position":
        found = commit_ts_of(context, wanted) if wanted else 0
        if found is None:
            raise SqlError(
                "72000",
                "snapshot too old",
                detail=f"The journal no longer retains position {wanted}.",
                position=clause.position or None,
            )
        snapshot = found
    else:
        snapshot = min(wanted, view.snapshot)
    if snapshot < view.horizon:
        raise SqlError(
            "72000",
            "snapshot too old",
            detail=(
                "Row versions that the snapshot needs have been removed because they were superseded more than "
                "retention_hours ago, or have been erased."
            ),
            position=clause.position or None,
        )
    return snapshot


# ── evaluating the argument ───────────────────────────────────────────────────────────────────────────────────────────


def resolve_target(
    context: SessionContext, clause: ast.AsOf, parameters: Mapping[int, Any], types: Mapping[int, int]
) -> int:
    """Evaluate an AS OF clause to a timestamp or a journal position.

    A timestamp is in microseconds since the Unix epoch and is never in the future. A position may be one that this node
    has not applied yet.

    Raises:
        SqlError: 22023 for a future time, NULL or a negative position; 42804 for an argument of the wrong type; 0A000
            for a subquery or volatile function; 22023 for a time that cannot be looked up; any error from
            evaluating the argument.
    """
    value, type_oid = _argument(context, clause, parameters, types)
    if value is None:
        raise SqlError("22023", f"AS OF {_NAMES[clause.kind]} must not be null", position=clause.position or None)
    view = context.services.view
    if clause.kind == "position":
        if type_oid not in _INTEGERS:
            raise _wrong_type(clause)
        if value < 0:
            raise SqlError("22023", "AS OF POSITION must not be negative", position=clause.position or None)
        return int(value)
    wanted = _time(context, clause, value, type_oid)
    history = context.services.backend.history
    doubt = wrong_clock(history)
    now_us = round(trusted_time() * 1e6) if doubt else postgres_now() + POSTGRES_EPOCH_US
    if not doubt or (wanted <= now_us and not _reads_clock(context, clause, value, type_oid)):
        doubt = objection(view, history, wanted)
    if doubt:
        raise unknown_time(doubt, "AS OF POSITION", clause.position or None)
    if wanted > max(now_us, view.snapshot):
        raise SqlError(
            "22023",
            "AS OF SYSTEM TIME must not be in the future",
            hint="Use a negative interval, such as '-5s', to read at an earlier time."
            if type_oid in (*_STRINGS, oids.INTERVAL)
            else None,
            position=clause.position or None,
        )
    return max(wanted, 0)


_NAMES = {"time": "SYSTEM TIME", "position": "POSITION"}


def _wrong_type(clause: ast.AsOf) -> SqlError:
    wanted = "an event's position (bigint)" if clause.kind == "position" else "a time, an interval or a whole number"
    return SqlError(
        "42804", f"argument of AS OF {_NAMES[clause.kind]} must be {wanted}", position=clause.position or None
    )


def _time(context: Context, clause: ast.AsOf, value: Any, type_oid: int) -> int:
    """Convert an AS OF SYSTEM TIME value to microseconds since the Unix epoch."""
    if type_oid in _INTEGERS:
        return int(value)
    if type_oid == oids.INTERVAL:
        value = timestamptz_plus_interval(context, context.statement_timestamp, value)
    elif type_oid in _STRINGS:
        value = _time_of_text(context, clause, value)
    elif type_oid != oids.TIMESTAMPTZ:
        raise _wrong_type(clause)
    return int(value) + POSTGRES_EPOCH_US


def _reads_clock(context: Context, clause: ast.AsOf, value: Any, type_oid: int) -> bool:
    """Check whether a valid AS OF SYSTEM TIME argument with this value may depend on the host's clock."""
    nodes = list(ast.nodes(clause))
    if type_oid == oids.INTERVAL or any(isinstance(node, ast.FunctionCall | ast.SqlValue) for node in nodes):
        return True
    texts = [value, *[node.value for node in nodes if isinstance(node, ast.Constant)]]
    if any(isinstance(text, str) and _RELATIVE_WORDS.search(text) for text in texts):
        return True
    if type_oid in _STRINGS:
        try:
            parse_timestamptz(value, context)
        except SqlError:
            return True  # it is an interval
    return False


def _time_of_text(context: Context, clause: ast.AsOf, text: str) -> int:
    if len(text) > SMALL_BYTES_MAX:
        raise SqlError("22007", "the AS OF argument is too long for a timestamp or an interval")
    try:
        return parse_timestamptz(text, context)
    except SqlError as error:
        if error.sqlstate not in ("22007", "22009"):  # "-30" in "-30 seconds" is taken for a time zone
            raise
        try:
            span = interval_input(text, -1, context)
        except SqlError:
            error.position = clause.argument.position or None
            raise error from None
    return timestamptz_plus_interval(context, context.statement_timestamp, span)


def parameter_numbers(clause: ast.AsOf) -> list[int]:
    """Return the numbers of the parameters used in the clause, in ascending order."""
    return sorted({node.number for node in ast.nodes(clause) if isinstance(node, ast.Parameter)})


def parameter_types(context: SessionContext, clause: ast.AsOf, declared: Sequence[int]) -> dict[int, int]:
    """Return the type OID of each parameter in the clause, by parameter number.

    Undeclared types are inferred from context. A parameter that is the whole argument defaults to timestamptz, or to
    bigint for a position.

    Args:
        declared: Type OIDs of $1, $2, …, with 0 for unspecified. Trailing entries may be missing.
    """
    numbers = parameter_numbers(clause)
    if isinstance(clause.argument, ast.Parameter):
        number = numbers[0]
        known = declared[number - 1] if number <= len(declared) else 0
        return {number: known or _PARAMETER_TYPES[clause.kind]}
    if not numbers:
        return {}
    query, types = _query(clause, numbers, {n: oid for n, oid in enumerate(declared, 1) if oid})
    return dict(zip(numbers, context.services.planner.plan_node(context, query, types).parameters, strict=True))


def _query(clause: ast.AsOf, numbers: Sequence[int], types: Mapping[int, int]) -> tuple[ast.Select, list[int]]:
    """Build `SELECT argument` with parameters renumbered from 1; return it and their types (0: unknown)."""
    argument = copy.deepcopy(clause.argument)
    query = ast.Select(targets=[ast.Target(argument)])
    places = {number: place for place, number in enumerate(numbers, 1)}
    for node in ast.nodes(query):
        if isinstance(node, ast.Parameter):
            node.number = places[node.number]
    return query, [types.get(number, 0) for number in numbers]


def _argument(
    context: SessionContext, clause: ast.AsOf, parameters: Mapping[int, Any], types: Mapping[int, int]
) -> tuple[Any, int]:
    """Evaluate the clause's argument, and return its value and type OID."""
    # A string or a plain parameter needs no plan.
    argument = clause.argument
    if isinstance(argument, ast.Constant) and argument.kind == "string":
        return argument.value, oids.UNKNOWN
    numbers = parameter_numbers(clause)
    for number in numbers:
        if number not in parameters:
            raise SqlError("42P02", f"there is no parameter ${number}", position=clause.argument.position or None)
    if isinstance(argument, ast.Parameter) and types[numbers[0]] not in _CONVERTED:
        return parameters[numbers[0]], types[numbers[0]]

    # Any other argument is evaluated as a query. A date or a timestamp is cast, which applies the session's time zone.
    query, declared = _query(clause, numbers, types)
    planned = context.services.planner.plan_node(context, query, declared)
    if planned.columns[0].type in _CONVERTED:
        target = query.targets[0]
        target.expression = ast.Cast(target.expression, ast.TypeName(["pg_catalog", "timestamptz"]))
        planned = context.services.planner.plan_node(context, query, declared)

    # The argument chooses the snapshot, so it cannot read data itself, and must yield one repeatable value.
    for node in walk(planned.bound.plan):
        if isinstance(node, SUBQUERIES):
            raise SqlError("0A000", "cannot use subquery in AS OF", position=clause.position or None)
    if planned.bound.volatile:
        raise SqlError("0A000", "cannot use volatile functions in AS OF", position=clause.position or None)
    if not planned.compiled.inline:
        raise SqlError("0A000", "AS OF needs a single value", position=clause.position or None)

    rows = planned.compiled.run_inline(standalone_execution(context, [parameters[number] for number in numbers]))
    return rows[0][0], planned.columns[0].type


def standalone_execution(context: SessionContext, parameters: Sequence[Any]) -> ExecutionState:
    """Return an execution state at the latest snapshot that does not start the session's transaction.

    Use it for expressions that must be evaluated before the transaction's snapshot is chosen.
    """
    services = context.services
    reader = Transaction(
        services.view.store, services.view.snapshot, services.backend.next_transaction_id, read_only=True
    )
    return ExecutionState(reader, parameters, context)


SUSPENDABLE.add(resolve_target)
