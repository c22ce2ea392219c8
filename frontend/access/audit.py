"""The audit log: who came in and who was turned away, who changed definitions and rights, who was refused what.

    note("login", role="app", address="10.0.0.3") ──▶ the logger `boreal.audit` ──▶ the node's log, where the setting audit_log asks for it

Switched off, which is the default, it costs a look at the logger. Nothing here is on the way of a statement that reads or writes rows.
"""

from __future__ import annotations

import logging

logger = logging.getLogger("boreal.audit")
"""`deploy.logs` switches it on or off."""

_CONTROLS = {code: f"\\x{code:02x}" for code in (*range(32), 127)} | {9: "\\t", 10: "\\n", 13: "\\r"}


def one_line(text: str) -> str:
    """What clients say could forge lines of a log."""
    return text.translate(_CONTROLS)


def note(event: str, *, refused: bool = False, **facts: str | int | None) -> None:
    """Something that an auditor may want to know.

    Args:
        refused: somebody wanted what he may not: a warning.
        facts: by name; None: not known, left out.
    """
    level = logging.WARNING if refused else logging.INFO
    if logger.isEnabledFor(level):
        known = {name: fact for name, fact in facts.items() if fact is not None}
        text = ", ".join(f"{name} {one_line(str(fact))}" for name, fact in known.items())
        logger.log(level, "%s: %s", event, text, extra={"facts": {"event": event, **known}})
