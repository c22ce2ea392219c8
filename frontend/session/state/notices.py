"""Sending of notices, with deduplication so that a retried statement does not repeat them.

Background work such as an index job can also cause a retry, so even a client that is alone on the node would otherwise
see duplicates. Notices sent by a forked worker are not tracked.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from frontend.wire.session_contract import Connection

REMEMBERED_MAX = 100
"""Number of recent notices tracked. If a statement sends more, a retry repeats the earlier ones."""


_LEVELS = ("debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error")
_RANKS = {name: rank for rank, name in enumerate(_LEVELS)}
_SEVERITY_LEVELS = {"DEBUG": "debug1", "LOG": "log", "WARNING": "warning", "INFO": "error"}  # INFO is always shown.


def is_shown(severity: str, least: str | None) -> bool:
    """Check whether a notice of this severity is sent if client_min_messages is `least`."""
    return _RANKS[_SEVERITY_LEVELS.get(severity, "notice")] >= _RANKS.get(least or "", _RANKS["notice"])


class Notices:
    """The notice sender of one session."""

    __slots__ = ("_connection", "_count", "_latest", "_sent_before")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._latest: deque[int] = deque(maxlen=REMEMBERED_MAX)  # hashes, since a notice may be large
        self._sent_before: list[int] = []  # sent by earlier attempts, and not yet repeated by this one
        self._count = 0

    def send(self, message: bytes) -> None:
        """Send a NoticeResponse unless an earlier attempt of the statement has sent the same message."""
        digest = hash(message)
        if digest in self._sent_before:
            self._sent_before.remove(digest)
            return
        self._latest.append(digest)
        self._count += 1
        self._connection.send(message)

    def mark(self) -> int:
        """Return the count of notices sent before the current statement, to be passed to `begin_retry`.

        Notices that the statement sent before its COMMIT failed with a conflict count as the statement's own.
        """
        return self._count - len(self._sent_before)

    def begin_retry(self, mark: int) -> None:
        """Start a retry of the statement that began at `mark`, suppressing the notices sent since then."""
        self._sent_before = [*self._latest][mark - self._count :] if mark < self._count else []

    def end_statement(self) -> None:
        """Stop suppressing notices, because the statement has ended."""
        self._sent_before.clear()
