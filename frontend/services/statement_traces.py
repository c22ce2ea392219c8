"""The record of one statement, from which `deploy.server.monitoring.traces` makes spans."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from time import time_ns

from frontend.errors import SqlError

WAITS_MAX = 32
"""Limit on the waits of each kind that one statement records."""


@dataclass(slots=True)
class StatementTrace:
    """A statement and its waits. Times are nanoseconds since the Unix epoch.

    Attributes:
        parent: The client's W3C `traceparent`, or "".
        sql: The start of the text, still with its literals.
        usage: CPU seconds, bytes read and bytes written.
        waits: The start and the end of each wait, by kind.
    """

    parent: str = ""
    sql: str = ""
    sqlstate: str = ""
    began_ns: int = 0
    ended_ns: int = 0
    usage: tuple[float, int, int] = (0.0, 0, 0)
    waits: dict[str, list[tuple[int, int]]] = field(default_factory=dict)

    def add_wait(self, kind: str, began_ns: int) -> None:
        """Record a wait that ends now."""
        if len(waits := self.waits.setdefault(kind, [])) < WAITS_MAX:
            waits.append((began_ns, time_ns()))

    def timed(self, kind: str, done: Callable[[SqlError | None], None]) -> Callable[[SqlError | None], None]:
        """Begin a wait, and return the function that ends it and calls `done`."""
        began_ns = time_ns()

        def end(error: SqlError | None) -> None:
            self.add_wait(kind, began_ns)
            done(error)

        return end
