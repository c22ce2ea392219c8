"""A node's sessions and costliest statements, for a support bundle. Statements have no literals or comments."""

from __future__ import annotations

import re
from heapq import nlargest
from typing import TYPE_CHECKING

from frontend.session.state.client import clients_of
from frontend.session.state.clock import postgres_now
from frontend.session.system.activity import session_row
from frontend.sql.parser.redaction import without_values

if TYPE_CHECKING:
    from frontend.evaluation.system_information import SessionRow
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client

ROWS_MAX = 30
TEXT_CHARACTERS_MAX = 500
"""Together these bound the time for which the event loop scans statements."""
_TAKES_WORDS = re.compile(r"(?is)((?:\A|;)\s*(?:set|copy|(?:alter|create)\s+(?!table\b|index\b|unique\b)\w+)\b).*")
"""Matches from the first statement on in which a value may be a plain or quoted word, as in SET app.user TO mona."""


def describe_workload(services: Services) -> str:
    """Return two tables as text. Sessions in a transaction come first, oldest first. Call it in the event loop."""
    now_us = postgres_now()

    def age_seconds(session: SessionRow) -> float:
        return (now_us - (session.transaction_start or now_us)) / 1e6

    sessions = [*map(_session, clients_of(services))]
    lines = [f"──── {len(sessions)} session(s): process ID, seconds in transaction, state, latest statement"]
    for each in nlargest(ROWS_MAX, sessions, key=age_seconds):
        state = f"waiting for a lock ({each.lock_awaited})" if each.lock_awaited else each.state
        lines.append(f"{each.process_id:10} {age_seconds(each):8.1f}  {state:32}  {_shown(each.query)}")

    lines.append("──── statements: calls, total ms, longest ms, ms of waiting for other regions, statement")
    for row in nlargest(ROWS_MAX, services.statement_statistics.rows(), key=lambda row: row.total_ms):
        times = f"{row.total_ms:12.1f} {row.max_ms:10.1f} {sum(row.region_waits_ms):10.1f}"
        lines.append(f"{row.calls:10} {times}  {_shown(row.text)}")
    return "\n".join(lines)


def _session(client: Client) -> SessionRow:
    """Describe a session. In an invalid statement a value may look like a name, as after an unescaped quote."""
    row = session_row(client, is_asking=False)
    if client.invalid_sql_hash is not None and client.invalid_sql_hash == hash(row.query):
        row.query = "(an invalid statement)"
    return row


def _shown(sql: str) -> str:
    # A literal that is cut short still counts as one. A client's text need not be valid UTF-8.
    text = _TAKES_WORDS.sub(r"\1 …", without_values(sql[:TEXT_CHARACTERS_MAX]))
    return text.encode(errors="replace").decode()
