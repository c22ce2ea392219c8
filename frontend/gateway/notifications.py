"""Who listens to what at this node, and how it hears what was notified at any.

    NOTIFY ──▶ the transaction's event ──▶ each node's view ──▶ `Notifications` ──▶ the inboxes of its sessions that listen

A notification is part of the transaction that sends it, so that it comes after the COMMIT, in the journal's order, at every node, and once: when a
session hears it, what the transaction wrote can be read there. A node where nobody listens looks for none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from frontend.wire.codec.messages import notification_response
from storage.encoding.messages import NOTIFICATIONS_PREFIX, decode_notification

if TYPE_CHECKING:
    from journal.event import Event
    from storage.view import View


class Notification(NamedTuple):
    """What all who listen to the channel get. `channel` is its name."""

    channel: str
    message: bytes
    """For the client."""


class Channel(NamedTuple):
    """Each database has its own ones."""

    database: int
    name: str


class Inbox(Protocol):
    """Where a session's notifications wait for it."""

    @property
    def used(self) -> float:
        """How full it is, from 0 to 1."""

    def take(self, notification: Notification) -> None:
        """One more. Called in the middle of applying an event: it must not raise, nor take long."""


class Notifications:
    """Of one node."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._inboxes: dict[Channel, dict[Inbox, None]] = {}

    def listen(self, channel: Channel, inbox: Inbox) -> None:
        """What is committed from now on comes to this inbox, too."""
        if not self._inboxes:
            self._view.observers = (*self._view.observers, self._applied)
        self._inboxes.setdefault(channel, {})[inbox] = None

    def unlisten(self, channel: Channel, inbox: Inbox) -> None:
        """No more does."""
        inboxes = self._inboxes[channel]
        del inboxes[inbox]
        if not inboxes:
            del self._inboxes[channel]
        if not self._inboxes:
            self._view.observers = tuple([each for each in self._view.observers if each != self._applied])

    @property
    def used(self) -> float:
        """How full the fullest inbox is, from 0 to 1."""
        return max([inbox.used for inboxes in self._inboxes.values() for inbox in inboxes], default=0.0)

    def _applied(self, events: Sequence[Event]) -> None:
        """A large transaction has its notifications in the last part of its event (`Transaction.header`). HOT."""
        for event in events:
            for key, value, _ in event.writes:
                if key.startswith(NOTIFICATIONS_PREFIX):
                    self._hand_on(value)

    def _hand_on(self, value: bytes) -> None:
        sent = decode_notification(value)
        inboxes = self._inboxes.get(Channel(sent.database, sent.channel))
        if inboxes:
            message = notification_response(sent.process_id, sent.channel, sent.payload)
            notification = Notification(sent.channel, message)
            for inbox in inboxes:
                inbox.take(notification)
