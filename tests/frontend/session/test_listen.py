"""What waits for a session that listens.

Goal: a client that reads is told at once, one that does not is told later, in order, and one for which too much waits is sent away. Method: an inbox with a
connection and a transaction made of attributes; how sessions really behave, tests/compat/test_notifications.py compares with PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.gateway.notifications import Notification, Notifications
from frontend.session.state import listen
from frontend.session.state.listen import SessionInbox
from storage.catalog.objects import DATABASE_OID


class Connection:
    """Of a client that waits for nothing."""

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
        """Nothing waits here."""

    def report(self) -> None:
        self.is_reporting = True

    def terminate(self, error: SqlError) -> None:
        self.ended = error


@pytest.fixture
def connection() -> Connection:
    return Connection()


@pytest.fixture
def listening(connection: Connection) -> SessionInbox:
    block: Any = SimpleNamespace(status="I", transaction=None, join=lambda: None)
    notifications = Notifications(SimpleNamespace(observers=()))  # type: ignore[arg-type]
    made = SessionInbox(notifications, DATABASE_OID, connection, block)  # type: ignore[arg-type]
    made.change("x", listens=True)
    made.ended(committed=True)
    return made


def test_who_waits_for_nothing_hears_at_once(listening: SessionInbox, connection: Connection) -> None:
    listening.take(Notification("x", b"1"))
    assert connection.sent == [b"1"]


def test_who_is_busy_hears_at_the_end(listening: SessionInbox, connection: Connection) -> None:
    connection.idle = False
    listening.take(Notification("x", b"1"))
    listening.take(Notification("y", b"of no channel"))
    listening.take(Notification("x", b"2"))
    assert connection.is_reporting
    assert not connection.sent
    listening.tell()
    assert connection.sent == [b"12"]


def test_who_does_not_read_hears_when_it_reads_again(listening: SessionInbox, connection: Connection) -> None:
    connection.write_paused = True
    listening.take(Notification("x", b"1"))
    assert not connection.sent
    connection.write_paused = False
    listening.tell()
    assert connection.sent == [b"1"]


def test_what_waits_is_bounded(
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
