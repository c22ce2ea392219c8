"""The tools `query` and `explain`, and the measurement of a statement that other tools share."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, NamedTuple

from pydantic import Field, JsonValue, StrictInt

from deploy.tools.mcp.database import OWN_MARK, ROWS_MAX, Call, Failure, Result, Session

Sql = Annotated[str, Field(min_length=1, max_length=200_000)]
Statement = Annotated[Sql, Field(description="One SQL statement.")]
Parameters = Annotated[
    Sequence[str | bool | int | float | None],
    Field(max_length=1000, description="Values for $1, $2, …. Write arrays as '{1,2}' and JSON as a string."),
]
Limit = Annotated[int, Field(ge=1, le=ROWS_MAX, description="The most entries to return.")]

_DPU_HEADING = "Statement DPU Estimate:"
_DPU_LINE = re.compile(r"  ([\w -]+): ([\d.]+) DPU")


class Measurement(NamedTuple):
    """The plan of a statement, and its cost in DPUs by kind: `compute`, `read`, `write` and `total`."""

    plan: list[str]
    dpu: dict[str, float]


def query(
    call: Call,
    sql: Statement,
    parameters: Parameters = (),
    as_of: Annotated[
        str | StrictInt,
        Field(
            description="Read the database as it was: a timestamp with time zone, a negative interval such as "
            "'-10 min', or a journal position from `history`. Position N-1 is the state before transaction N."
        ),
    ] = "",
    limit: Limit = 50,
) -> dict[str, object]:
    """Run one read-only SQL statement and return its rows, with values in PostgreSQL's text format.

    The database refuses anything that writes or has side effects. To see what a write would do, use `try_change`.
    """
    with call.session() as session:
        if as_of := str(as_of):
            if session.is_strict:
                raise Failure("The profile dsql-strict has no AS OF. `history` shows the earlier versions of rows.")
            literal = "'" + as_of.replace("'", "''") + "'"  # BEGIN takes no parameters
            session.value(f"BEGIN AS OF {f'POSITION {as_of}' if as_of.isdecimal() else f'SYSTEM TIME {literal}'}")
        return shown(call, session.run(sql, parameters, rows_max=limit, stops_early=True))


def explain(
    call: Call,
    sql: Statement,
    parameters: Parameters = (),
    analyze: Annotated[bool, Field(description="Run the statement and measure it, instead of estimating.")] = True,
) -> dict[str, object]:
    """Show the plan of a SELECT, INSERT, UPDATE or DELETE, and its cost in DPUs.

    Writes are rolled back and block no other session. Read DPUs are proportional to the bytes read and do not vary
    between runs, so compare those. Compute DPUs are seconds of CPU time.
    """
    with call.session("rollback") as session, session.rolled_back():
        return measure(session, sql, parameters, analyze=analyze)._asdict()


def measure(session: Session, sql: str, parameters: Sequence[JsonValue] = (), *, analyze: bool = True) -> Measurement:
    """Explain a statement in the session's current transaction. With `analyze`, the statement runs."""
    result = session.run(f"{OWN_MARK}EXPLAIN (ANALYZE {analyze}, VERBOSE) {sql}", parameters, rows_max=100_000)
    lines = [row[0] or "" for row in result.rows]
    end = len(lines) - 1 - lines[::-1].index(_DPU_HEADING)
    amounts = filter(None, map(_DPU_LINE.match, lines[end:]))
    plan = [line for line in lines[:end] if not line.lstrip().startswith("Output: ")]
    return Measurement(plan, {found[1].lower(): float(found[2]) for found in amounts})


def shown(call: Call, result: Result) -> dict[str, object]:
    """Return the parts of a result that an agent needs, and note in `call` if rows are missing."""
    if result.is_cut:
        call.cut(f"Only the first {len(result.rows)} rows are shown.")
    parts: dict[str, object] = {"columns": result.columns, "rows": result.rows} if result.columns else {}
    if result.tag and not (result.columns and result.tag.startswith("SELECT")):
        parts["result"] = result.tag
    return parts | ({"notices": result.notices} if result.notices else {})
