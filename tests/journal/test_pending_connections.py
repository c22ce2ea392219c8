"""Tests of which unauthenticated connections are evicted when many connect and send nothing.

Goal: a new connection is always admitted. An address with few pending connections keeps them while another has many. No
connection stays silent forever.

Method: an event loop with a manually advanced clock, and fake connections that record when they are aborted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from journal.pending_connections import GRACE_SECONDS, PendingConnections


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose clock can be moved forward."""

    ahead = 0.0

    def time(self) -> float:
        return super().time() + self.ahead


class FakeConnection:
    def __init__(self) -> None:
        self.ended = False

    def abort(self) -> None:
        self.ended = True


@pytest.fixture
def loop() -> Iterator[Loop]:
    made = Loop()
    yield made
    made.close()


def test_longest_idle_connection_of_the_busiest_address_is_evicted(loop: Loop) -> None:
    async def work() -> None:
        pending = PendingConnections(count_max=4, address_count_max=9, seconds_max=60)
        alone, first, second, third, newcomer = (FakeConnection() for _ in range(5))
        pending.enter(alone, "10.0.0.1")
        for each in (first, second, third):
            pending.enter(each, "10.0.0.2")
        pending.advance(first)
        pending.enter(newcomer, "10.0.0.1")
        assert [each.ended for each in (alone, first, second, third, newcomer)] == [False, False, True, False, False]
        pending.leave(newcomer)
        pending.leave(newcomer)
        assert len(pending) == 3
        pending.close()
        assert alone.ended
        assert first.ended
        assert len(pending) == 0

    loop.run_until_complete(work())


def test_address_limit_applies_after_the_grace_period_and_timeout_evicts_all(loop: Loop) -> None:
    async def work() -> None:
        pending = PendingConnections(count_max=100, address_count_max=2, seconds_max=60)
        many = [FakeConnection() for _ in range(5)]
        for each in many:
            pending.enter(each, "2001:db8::1" if each is many[0] else "2001:db8::ffff:0:2")
        other = FakeConnection()
        pending.enter(other, None)
        for seconds, left in ((GRACE_SECONDS - 1, 6), (2, 3), (60, 0)):
            loop.ahead += seconds
            pending._expire_idle()
            assert len(pending) == left
        assert all(each.ended for each in (*many, other))

    loop.run_until_complete(work())
