"""Audit log entries for a session: logins, DDL and privilege changes, and permission errors."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from frontend.access.audit import logger, note
from frontend.session.commands.ddl import DDL_STATEMENTS
from frontend.sql.parser import ast
from frontend.sql.parser.redaction import format_for_log

if TYPE_CHECKING:
    from frontend.errors import SqlError
    from frontend.session.state.client import Client
    from frontend.wire.session_contract import Startup

INSUFFICIENT_PRIVILEGE = "42501"


def note_login(startup: Startup, refusal: SqlError | None = None) -> None:
    """Log the login of an authenticated client, or its rejection if `refusal` is given."""
    note(
        "login" if refusal is None else "login refused",
        refused=refusal is not None,
        role=startup.user,
        database=startup.database,
        address=startup.client_address or "[local]",
        process=startup.process_id,
        method=startup.authentication,
        principal=startup.principal,
        reason=refusal.message if refusal is not None else None,
    )


def note_ddl(client: Client, node: ast.Statement, text: str) -> None:
    """Log a completed utility statement if it is DO, or DDL other than VACUUM."""
    if (
        logger.isEnabledFor(logging.INFO)
        and isinstance(node, (*DDL_STATEMENTS, ast.Do))
        and not isinstance(node, ast.Vacuum)
    ):
        client.context.audit("definition", statement=format_for_log(text))


def note_error(client: Client, error: SqlError) -> None:
    """Log a failed statement if the error is insufficient_privilege (42501)."""
    if error.sqlstate == INSUFFICIENT_PRIVILEGE and logger.isEnabledFor(logging.WARNING):
        client.context.audit("refused", reason=error.message, statement=format_for_log(client.current_sql))
