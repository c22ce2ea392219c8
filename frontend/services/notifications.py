"""LISTEN/NOTIFY: delivers notifications sent on any node to the listening sessions of this node.

    NOTIFY ──▶ the transaction's event ──▶ each storage view ──▶ `Notifications` ──▶ inboxes of listening sessions

A notification is part of the transaction that sends it. It is therefore delivered after COMMIT, in journal order, once
on every node, and a session that receives it can already read the transaction's writes. A node without listeners does
not scan events for notifications.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from frontend.wire.codec.messages import notification_response
from storage.encoding.messages import NOTIFICATIONS_PREFIX, decode_notification

if TYPE_CHECKING:
    from journal.event import Event
    from storage.view import StorageView


class Notification(NamedTuple):
    """A notification for all listeners of the channel named `channel`."""

    channel: str
    message: bytes
    """The encoded NotificationResponse message."""


class Channel(NamedTuple):
    """A notification channel. Channel names are scoped to a database."""

    database: int
    name: str


class Inbox(Protocol):
    """A session's queue of undelivered notifications."""

    @property
    def used(self) -> float:
        """Return the fraction of the inbox's capacity that is in use, from 0 to 1."""

    def take(self, notification: Notification) -> None:
        """Queue a notification. This runs while an event is being applied, so it must be fast and not raise."""


class Notifications:
    """The registry of listening sessions on one node."""

    def __init__(self, view: StorageView) -> None:
        self._view = view
        self._inboxes: dict[Channel, dict[Inbox, None]] = {}

    def listen(self, channel: Channel, inbox: Inbox) -> None:
        """Deliver to `inbox` the notifications on `channel` that are committed from now on."""
        if not self._inboxes:
            self._view.observers = (*self._view.observers, self._applied)
        self._inboxes.setdefault(channel, {})[inbox] = None

    def unlisten(self, channel: Channel, inbox: Inbox) -> None:
        """Stop delivering notifications on `channel` to `inbox`."""
        inboxes = self._inboxes[channel]
        del inboxes[inbox]
        if not inboxes:
            del self._inboxes[channel]
        if not self._inboxes:
            self._view.observers = tuple([each for each in self._view.observers if each != self._applied])

    @property
    def used(self) -> float:
        """Return the fraction of capacity in use in the fullest inbox, from 0 to 1."""
        return max([inbox.used for inboxes in self._inboxes.values() for inbox in inboxes], default=0.0)

    def _applied(self, events: Sequence[Event]) -> None:
        """Deliver the notifications in the applied events.

        A large transaction has its notifications in the last part of its event (`build_header`). Hot path: runs
        for every event while any session listens.
        """
        for event in events:
            for key, value, _ in event.writes:
                if key.startswith(NOTIFICATIONS_PREFIX):
                    self._deliver(value)

    def _deliver(self, value: bytes) -> None:
        sent = decode_notification(value)
        inboxes = self._inboxes.get(Channel(sent.database, sent.channel))
        if inboxes:
            message = notification_response(sent.process_id, sent.channel, sent.payload)
            notification = Notification(sent.channel, message)
            for inbox in inboxes:
                inbox.take(notification)
