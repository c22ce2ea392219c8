"""The audit log: successful and failed logins, DDL, privilege changes, and denied operations.

    note("login", role="app", address="10.0.0.3") ──▶ logger `boreal.audit` ──▶ node log, if audit_log is on

Auditing is off by default, and then costs one log level check per call. It is not on the execution path of statements
that read or write rows.

A log that tenants share omits other records when a cluster writes too many. A user could hide an action behind such a
flood, so the events of clients that have logged in are always written, and those clients wait instead (`BUDGET`).
"""

from __future__ import annotations

import logging

from frontend.errors import truncated
from journal.allowances import Allowances

FACT_CHARACTERS_MAX = 5000
"""The length at which a detail of an event is truncated. A statement from `format_for_log` is shorter."""

SHARED_BYTES_PER_SECOND = 16 << 10
BURST_SECONDS = 60
"""A cluster may write `SHARED_BYTES_PER_SECOND` of events to a shared log, and save up for this long."""
PREFIX_BYTES = 100
"""About what a formatter adds to a record: the time, the level and the cluster."""

logger = logging.getLogger("boreal.audit")
"""The audit logger, which `deploy.server.logs` enables or disables."""

_CONTROLS = {code: f"\\x{code:02x}" for code in (*range(32), 127)} | {9: "\\t", 10: "\\n", 13: "\\r"}


class Budget:
    """The rate at which the clients of this process may cause events.

    Attributes:
        bytes_per_second: The rate, or 0 for no limit. `deploy.server.logs` sets it.
    """

    def __init__(self) -> None:
        self.bytes_per_second = 0
        self._allowances = Allowances(BURST_SECONDS)

    def charge(self, text: str) -> None:
        """Count the record with this message, whose control characters the log escapes."""
        if self.bytes_per_second:
            self._allowances.charge(logger.name, PREFIX_BYTES + len(ascii(text)), self.bytes_per_second)

    def delay_seconds(self) -> float:
        """Return how long a client must wait after an event, or before its login.

        Each client waits once for each event, so the delay is at most the time for one record of every connection.
        """
        return self._allowances.delay_seconds(logger.name) if self.bytes_per_second else 0.0


BUDGET = Budget()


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
        if not payer:
            BUDGET.charge(text)
