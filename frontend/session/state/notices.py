"""Notices on their way to the client. A statement that runs again does not repeat those that it has sent already.

The node's own work, such as an index job, can make a statement run again, so a client that is alone would get notices twice, too.
What a copy of the node sends is not remembered.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from frontend.wire.session_contract import Connection

REMEMBERED_MAX = 100
"""Of a statement that has sent more, the earlier ones come again."""


class Notices:
    """Of one session."""

    __slots__ = ("_connection", "_count", "_latest", "_sent_before")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._latest: deque[int] = deque(maxlen=REMEMBERED_MAX)  # hashes, since a notice may be large
        self._sent_before: list[int] = []  # by earlier tries of the running statement, and not yet met in this one
        self._count = 0

    def send(self, message: bytes) -> None:
        """Send a NoticeResponse, unless an earlier try has."""
        digest = hash(message)
        if digest in self._sent_before:
            self._sent_before.remove(digest)
            return
        self._latest.append(digest)
        self._count += 1
        self._connection.send(message)

    def mark(self) -> int:
        """Where a statement's notices begin. One that has lost its COMMIT has sent some already."""
        return self._count - len(self._sent_before)

    def begin_again(self, mark: int) -> None:
        """The statement that began at `mark` runs again."""
        self._sent_before = [*self._latest][mark - self._count :] if mark < self._count else []

    def end_statement(self) -> None:
        """Whatever comes from now on is new."""
        self._sent_before.clear()
