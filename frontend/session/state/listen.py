"""A session's LISTEN channels and its queue of undelivered notifications.

    LISTEN, UNLISTEN ──COMMIT──▶ channels
    `frontend.services.notifications` ──▶ queue ──▶ client, between transactions

An idle client receives notifications immediately. A client with a statement or transaction in progress receives them
just before the ReadyForQuery that ends it. Only notifications on channels that the session listens to at delivery time
are sent.

LISTEN takes effect at COMMIT, and a transaction that runs both LISTEN and NOTIFY on a channel receives its own
notification. Notifications that arrive while the commit is pending are therefore queued, and discarded if the commit
fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.errors import SqlError
from frontend.services.notifications import Channel

if TYPE_CHECKING:
    from frontend.services.notifications import Notification, Notifications
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.wire.session_contract import Connection

WAITING_BYTES_MAX = 64 << 20
"""Queue size above which the session is terminated, because not all notifications could be delivered.

It is reached if the client stops reading or stays in a transaction for a long time.
"""
_OVERHEAD_BYTES = 150


class ChannelChange(NamedTuple):
    """A pending LISTEN or UNLISTEN. An empty channel name means all channels."""

    channel: str
    listens: bool


class SessionInbox:
    """The LISTEN state of one session. `database` is the OID of the session's database.

    Attributes:
        channels: The channels listened to, in LISTEN order.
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
        self._subscribed: Set[str] = frozenset()
        self._is_closed = False
        block.participants.members.append(self)

    @property
    def used(self) -> float:
        """Return the fraction of the queue that is in use, from 0 to 1."""
        return min(self._waiting_bytes / WAITING_BYTES_MAX, 1.0)

    # ── channels ───────────────────────────────────────────────────────────────────────────────────────────────────

    def change(self, channel: str, *, listens: bool) -> None:
        """Record a LISTEN or UNLISTEN, effective at COMMIT. An empty channel name means all channels."""
        if listens or self.channels or self._changes:
            self._changes.append(ChannelChange(channel, listens))
            self._block.enlist_participants()

    def mark(self) -> int:
        """Return the number of pending LISTEN and UNLISTEN commands, as a savepoint for `rollback_to` and `undo`."""
        return len(self._changes)

    def rollback_to(self, mark: int) -> None:
        """Discard the LISTEN and UNLISTEN commands recorded since `mark`."""
        del self._changes[mark:]

    def undo(self, mark: int) -> None:
        """Discard the commands recorded since `mark`, before a statement is retried."""
        self.rollback_to(mark)

    def end_statement(self) -> None:
        """Do nothing, because earlier attempts of a statement leave no state here."""

    def proposing(self) -> None:
        """Subscribe to the new channels, so that notifications arriving during the commit are queued."""
        self._subscribe(self.channels.keys() | {channel for channel, listens in self._changes if listens})

    def ended(self, *, committed: bool) -> None:
        """Apply the pending commands if the transaction committed, and update the subscriptions."""
        changes, self._changes = self._changes, []
        for channel, listens in changes if committed else ():
            if listens:
                self.channels.setdefault(channel)
            elif channel:
                self.channels.pop(channel, None)
            else:
                self.channels.clear()
        self._subscribe(self.channels.keys())

    def close(self) -> None:
        """Unsubscribe at the end of the session. A pending COMMIT may still call `ended` afterward."""
        self._subscribe(frozenset())
        self._is_closed = True
        self._waiting.clear()

    def _subscribe(self, channels: Set[str]) -> None:
        """Subscribe to exactly these channels."""
        if self._is_closed:
            return
        for channel in channels - self._subscribed:
            self._notifications.listen(Channel(self._database, channel), self)
        for channel in self._subscribed - channels:
            self._notifications.unlisten(Channel(self._database, channel), self)
        self._subscribed = frozenset(channels)

    # ── notifications ──────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, notification: Notification) -> None:
        """Queue a notification and schedule its delivery. Terminate the session if the queue overflows."""
        connection = self._connection
        if self._waiting_bytes > WAITING_BYTES_MAX:
            return  # the session is about to be terminated
        self._waiting.append(notification)
        self._waiting_bytes += len(notification.message) + _OVERHEAD_BYTES
        if not connection.idle:
            connection.report()  # in time for the ReadyForQuery of the COMMIT that sent it
        elif self._timer is None:
            self._timer = connection.loop.call_soon(self._deliver_if_idle)
        if self._waiting_bytes > WAITING_BYTES_MAX:
            connection.loop.call_soon(connection.terminate, _queue_overflow())

    def _deliver_if_idle(self) -> None:
        self._timer = None
        if self._connection.idle:
            self.deliver()
            self._connection.flush()
        else:
            self._connection.report()

    def deliver(self) -> None:
        """Send the queued notifications, or defer them while a transaction is open or writing is paused."""
        if not self._waiting:
            return
        connection, block = self._connection, self._block
        if block.state.in_block or block.transaction is not None:
            connection.report()
        elif not connection.write_paused:
            channels = self.channels
            connection.send(b"".join([message for channel, message in self._waiting if channel in channels]))
            self._waiting.clear()
            self._waiting_bytes = 0


def _queue_overflow() -> SqlError:
    return SqlError(
        "53400",
        f"terminating connection because {WAITING_BYTES_MAX >> 20} MiB of notifications are queued for it",
        hint="A listening session must read its notifications and must not keep a transaction open for long.",
        severity="FATAL",
    )
