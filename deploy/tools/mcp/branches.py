"""The tool `try_migration`, which commits statements on a branch that exists only during the call.

The agent gains no privilege. It must first log in to the source, and gets one session on the branch, with the same role
and database. That session has the restrictions of a rollback-only one, except that it commits (the setting
`disposable`). It can therefore neither change its role nor create or resume a webhook.
"""

from __future__ import annotations

import dataclasses
import threading
import time
from typing import Annotated

from pydantic import Field

from deploy.tools.mcp.changes import RETURNED_ROWS_MAX
from deploy.tools.mcp.database import MESSAGE_BYTES_MAX, Call, Failure, Session, StatementError
from deploy.tools.mcp.queries import Sql, shown
from deploy.tools.sql_scripts import statements

_one_branch = threading.Lock()


def try_migration(
    call: Call, sql: Annotated[Sql, Field(description="SQL statements separated by semicolons, as for psql.")]
) -> dict[str, object]:
    """Run a migration on a private branch of the real data, which is deleted afterward. The database is not changed.

    Unlike in `try_change`, the statements commit, so they can use BEGIN, COMMIT and CREATE INDEX CONCURRENTLY, and can
    rewrite large tables. Reports the first error, or each statement's result and duration. Add a SELECT to see the data
    afterward. Starting the branch takes a few seconds.
    """
    source = call.database
    assert source.branch is not None
    with call.session() as session:
        names = ("session_user", "pg_catalog.current_database()", "pg_catalog.current_setting('boreal.profile')")
        role, database, profile = (str(session.value(f"SELECT {name}")) for name in names)
    if not _one_branch.acquire(timeout=max(call.seconds_left, 0)):
        raise Failure("Another migration is being tried. Call again when it has ended.")
    try:
        with source.branch(role, database, profile) as connect:
            call.database = dataclasses.replace(source, connect=connect)
            call.notes.append("The statements ran on a branch, which has been deleted.")
            with call.session("rollback") as session:
                return {"statements": _run(call, session, list(statements([sql])))}
    finally:
        _one_branch.release()


def _run(call: Call, session: Session, texts: list[str]) -> list[dict[str, object]]:
    results: list[dict[str, object]] = []
    for number, text in enumerate(texts, 1):
        began, bytes_max = time.monotonic(), MESSAGE_BYTES_MAX // len(texts)
        try:
            result = session.run(text, rows_max=RETURNED_ROWS_MAX, bytes_max=bytes_max)
        except StatementError as error:
            error.facts["statement"] = number
            raise
        results.append(shown(call, result) | {"duration_ms": round(1000 * (time.monotonic() - began))})
    if session.in_block:
        raise Failure("The last transaction was left open. End it with COMMIT, which runs the deferred checks.")
    return results
