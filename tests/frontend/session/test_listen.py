"""Tests of the queue of notifications for a session that has run LISTEN.

Goal: a client that is reading receives notifications immediately, a client that is not receives them later and in
order, and a client whose queue grows too large is disconnected.

Method: an inbox with a fake connection and a fake transaction. tests/compat/test_notifications.py compares real
sessions with PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.services.notifications import Notification, Notifications
from frontend.session.state import listen
from frontend.session.state.block_state import IDLE
from frontend.session.state.listen import SessionInbox
from frontend.session.state.participants import Participants
from storage.catalog.objects import DATABASE_OID


class Connection:
    """A fake client connection, initially idle."""

    def __init__(self) -> None:
        self.idle = True
        self.write_paused = False
        self.sent: list[bytes] = []
        self.is_reporting = False
        self.ended: SqlError | None = None
        self.loop = self

    def call_soon(self, work: Callable[..., object], *arguments: object) -> object:
        work(*arguments)
        return None

    def send(self, data: bytes) -> None:
        self.sent.append(data)

    def flush(self) -> None:
        """Do nothing: the fake has no write buffer."""

    def report(self) -> None:
        self.is_reporting = True

    def terminate(self, error: SqlError) -> None:
        self.ended = error


@pytest.fixture
def connection() -> Connection:
    return Connection()


@pytest.fixture
def listening(connection: Connection) -> SessionInbox:
    block: Any = SimpleNamespace(
        state=IDLE, participants=Participants(), transaction=None, enlist_participants=lambda: None
    )
    notifications = Notifications(SimpleNamespace(observers=()))  # type: ignore[arg-type]
    made = SessionInbox(notifications, DATABASE_OID, connection, block)  # type: ignore[arg-type]
    made.change("x", listens=True)
    made.ended(committed=True)
    return made


def test_idle_session_is_notified_immediately(listening: SessionInbox, connection: Connection) -> None:
    listening.take(Notification("x", b"1"))
    assert connection.sent == [b"1"]


def test_busy_session_is_notified_when_it_finishes(listening: SessionInbox, connection: Connection) -> None:
    connection.idle = False
    listening.take(Notification("x", b"1"))
    listening.take(Notification("y", b"of no channel"))
    listening.take(Notification("x", b"2"))
    assert connection.is_reporting
    assert not connection.sent
    listening.deliver()
    assert connection.sent == [b"12"]


def test_client_that_stopped_reading_is_notified_when_it_resumes(
    listening: SessionInbox, connection: Connection
) -> None:
    connection.write_paused = True
    listening.take(Notification("x", b"1"))
    assert not connection.sent
    connection.write_paused = False
    listening.deliver()
    assert connection.sent == [b"1"]


def test_queued_notifications_are_bounded(
    listening: SessionInbox, connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listen, "WAITING_BYTES_MAX", 1000)
    connection.write_paused = True
    for count in range(1, 100):
        assert listening.used == pytest.approx((count - 1) * 0.2)
        listening.take(Notification("x", bytes(50)))
        if connection.ended is not None:
            break
    assert count == 6
    assert connection.ended.sqlstate == "53400"
    assert connection.ended.severity == "FATAL"
