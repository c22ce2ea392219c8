"""sys.undo_sql, and the two functions that its statements call. `frontend.stream.undo` writes the statements."""

from __future__ import annotations

from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context, plain_context
from frontend.evaluation.system_information import Steps
from frontend.sql.functions.text_output import output_text
from frontend.types import oids


@set_returning("sys.undo_sql(int8)", context=True, blocking=True)
def undo_sql(context: Context, txid: int) -> Steps[list[str]]:
    """Return the statements that reverse a committed transaction. Run them in order, in one transaction block.

    The function itself changes nothing. See [Undoing a transaction](history.md#undoing-a-transaction).
    """
    return context.system.undo_statements(txid)


@scalar("sys.row_text(record)", context=True)
def row_text(context: Context, row: tuple[Any, ...]) -> str:
    """Return the text of a row value in a form that is exact and does not depend on the session's settings."""
    return output_text(row, oids.RECORD, plain_context(context.catalog))


@scalar("sys.check_undo(int8,int8,text)", context=True)
def check_undo(context: Context, changed: int, expected: int, what: str) -> int:
    """Return `changed` if a statement from `sys.undo_sql` has changed the expected number of rows, or raise 55000.

    Raise 25P01 if the statement does not run in the same transaction as the first one.
    """
    if not context.system.suspends_referential_actions():
        hint = "Run all statements from sys.undo_sql, in order, between BEGIN and COMMIT."
        raise SqlError("25P01", "the statements of an undo must run in one transaction block", hint=hint)
    if changed != expected:
        hint = "Roll back, and call sys.undo_sql again to see which rows have changed."
        raise SqlError("55000", "cannot undo the transaction because its rows changed later", detail=what, hint=hint)
    return changed
