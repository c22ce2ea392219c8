"""The audit log: successful and failed logins, DDL, privilege changes, and denied operations.

    note("login", role="app", address="10.0.0.3") ──▶ logger `boreal.audit` ──▶ node log, if audit_log is on

Auditing is off by default, and then costs one log level check per call. It is not on the execution path of statements
that read or write rows.
"""

from __future__ import annotations

import logging

from frontend.errors import truncated

FACT_CHARACTERS_MAX = 5000
"""The length at which a detail of an event is truncated. A statement from `format_for_log` is shorter."""

logger = logging.getLogger("boreal.audit")
"""The audit logger, which `deploy.server.logs` enables or disables."""

_CONTROLS = {code: f"\\x{code:02x}" for code in (*range(32), 127)} | {9: "\\t", 10: "\\n", 13: "\\r"}


def one_line(text: str) -> str:
    """Escape control characters, so that client-supplied text cannot forge log lines."""
    return text.translate(_CONTROLS)


def note(event: str, *, refused: bool = False, **facts: str | int | None) -> None:
    """Write an event to the audit log.

    Args:
        refused: The operation was denied. The event is logged at WARNING instead of INFO.
        facts: Named details of the event. None means unknown, and is omitted.
    """
    level = logging.WARNING if refused else logging.INFO
    if logger.isEnabledFor(level):
        known = {
            name: truncated(fact, FACT_CHARACTERS_MAX) if isinstance(fact, str) else fact
            for name, fact in facts.items()
            if fact is not None
        }
        text = ", ".join(f"{name} {fact}" for name, fact in known.items())
        payer = {"address": known.get("address")} if event == "login refused" else {}
        logger.log(level, "%s: %s", event, text, extra={"facts": {"event": event, **known}, **payer})
