"""What a session listens to, and what waits there until it can be told.

    LISTEN, UNLISTEN ──COMMIT──▶ channels          `frontend.gateway.notifications` ──▶ waiting ──▶ the client, between two transactions

A client that waits for nothing hears at once; one that has a statement or a transaction under way hears before the ReadyForQuery behind it. It only
hears of channels that it listens to at that moment.

LISTEN counts from the COMMIT on: a transaction that sends to a channel it has just begun to listen to hears itself. So what comes while the journal
decides is kept, and forgotten if the COMMIT fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.errors import SqlError
from frontend.gateway.notifications import Channel

if TYPE_CHECKING:
    from frontend.gateway.notifications import Notification, Notifications
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.wire.session_contract import Connection

WAITING_BYTES_MAX = 64 << 20
"""A session for which more waits has not read, or not ended its transaction, for long, and ends: it could not be told everything."""
_OVERHEAD_BYTES = 150


class ChannelChange(NamedTuple):
    """LISTEN, or UNLISTEN ("": all channels)."""

    channel: str
    listens: bool


class SessionInbox:
    """Of one session, in one database (its OID).

    Attributes:
        channels: in the order of LISTEN.
    """

    def __init__(
        self, notifications: Notifications, database: int, connection: Connection, block: TransactionBlock
    ) -> None:
        self.channels: dict[str, None] = {}
        self._changes: list[ChannelChange] = []
        self._notifications = notifications
        self._database = database
        self._connection = connection
        self._block = block
        self._waiting: deque[Notification] = deque()
        self._waiting_bytes = 0
        self._timer: Any = None
        self._heard: Set[str] = frozenset()
        self._is_closed = False

    @property
    def used(self) -> float:
        """How full it is, from 0 to 1."""
        return min(self._waiting_bytes / WAITING_BYTES_MAX, 1.0)

    # ── channels ───────────────────────────────────────────────────────────────────────────────────────────────────

    def change(self, channel: str, *, listens: bool) -> None:
        """LISTEN and UNLISTEN ("": all), from the COMMIT on."""
        if listens or self.channels or self._changes:
            self._changes.append(ChannelChange(channel, listens))
            self._block.join()

    def mark(self) -> int:
        """See `frontend.session.state.transaction_block.Participant`."""
        return len(self._changes)

    def rollback_to(self, mark: int) -> None:
        """See `Participant`."""
        del self._changes[mark:]

    def undo(self, mark: int) -> None:
        """See `Participant`."""
        self.rollback_to(mark)

    def end_statement(self) -> None:
        """See `Participant`. Earlier tries leave nothing here."""

    def proposing(self) -> None:
        """See `Participant`."""
        self._hear(self.channels.keys() | {channel for channel, listens in self._changes if listens})

    def ended(self, *, committed: bool) -> None:
        """See `Participant`."""
        changes, self._changes = self._changes, []
        for channel, listens in changes if committed else ():
            if listens:
                self.channels.setdefault(channel)
            elif channel:
                self.channels.pop(channel, None)
            else:
                self.channels.clear()
        self._hear(self.channels.keys())

    def close(self) -> None:
        """The session has ended. A COMMIT of it may still be decided."""
        self._hear(frozenset())
        self._is_closed = True
        self._waiting.clear()

    def _hear(self, channels: Set[str]) -> None:
        """Get what is sent to these, and to no others."""
        if self._is_closed:
            return
        for channel in channels - self._heard:
            self._notifications.listen(Channel(self._database, channel), self)
        for channel in self._heard - channels:
            self._notifications.unlisten(Channel(self._database, channel), self)
        self._heard = frozenset(channels)

    # ── notifications ──────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, notification: Notification) -> None:
        """See `frontend.gateway.notifications.Inbox`."""
        connection = self._connection
        if self._waiting_bytes > WAITING_BYTES_MAX:
            return  # it is about to end
        self._waiting.append(notification)
        self._waiting_bytes += len(notification.message) + _OVERHEAD_BYTES
        if not connection.idle:
            connection.report()  # in time for the ReadyForQuery of the very COMMIT that has sent it
        elif self._timer is None:
            self._timer = connection.loop.call_soon(self._tell_idle)
        if self._waiting_bytes > WAITING_BYTES_MAX:
            connection.loop.call_soon(connection.terminate, _unread())

    def _tell_idle(self) -> None:
        self._timer = None
        if self._connection.idle:
            self.tell()
            self._connection.flush()
        else:
            self._connection.report()

    def tell(self) -> None:
        """Tell the client what has come, if no transaction is open and it reads; otherwise before a later ReadyForQuery."""
        if not self._waiting:
            return
        connection, block = self._connection, self._block
        if block.status != "I" or block.transaction is not None:
            connection.report()
        elif not connection.write_paused:
            channels = self.channels
            connection.send(b"".join([message for channel, message in self._waiting if channel in channels]))
            self._waiting.clear()
            self._waiting_bytes = 0


def _unread() -> SqlError:
    return SqlError(
        "53400",
        f"terminating connection because {WAITING_BYTES_MAX >> 20} MiB of notifications wait for it",
        hint="A session that listens must read what it is sent, and must not stay in a transaction for long.",
        severity="FATAL",
    )
