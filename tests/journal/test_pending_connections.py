"""Who has to go when many connect and say nothing.

Goal: whoever comes gets a place; an address with few strangers keeps them beside one with many; nobody stays silent for ever. Method: a
loop whose time is set by hand, and strangers that note their end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from journal.pending_connections import PATIENCE_SECONDS, Strangers


class Loop(asyncio.SelectorEventLoop):
    """Its time jumps."""

    ahead = 0.0

    def time(self) -> float:
        return super().time() + self.ahead


class Somebody:
    def __init__(self) -> None:
        self.ended = False

    def abort(self) -> None:
        self.ended = True


@pytest.fixture
def loop() -> Iterator[Loop]:
    made = Loop()
    yield made
    made.close()


def test_the_longest_silent_of_the_fullest_address_goes(loop: Loop) -> None:
    async def work() -> None:
        strangers = Strangers(count_max=4, address_count_max=9, seconds_max=60)
        alone, first, second, third, newcomer = (Somebody() for _ in range(5))
        strangers.enter(alone, "10.0.0.1")
        for each in (first, second, third):
            strangers.enter(each, "10.0.0.2")
        strangers.advance(first)
        strangers.enter(newcomer, "10.0.0.1")
        assert [each.ended for each in (alone, first, second, third, newcomer)] == [False, False, True, False, False]
        strangers.leave(newcomer)
        strangers.leave(newcomer)
        assert len(strangers) == 3
        strangers.close()
        assert alone.ended
        assert first.ended
        assert len(strangers) == 0

    loop.run_until_complete(work())


def test_after_a_moment_an_address_keeps_a_few_and_after_the_time_none(loop: Loop) -> None:
    async def work() -> None:
        strangers = Strangers(count_max=100, address_count_max=2, seconds_max=60)
        many = [Somebody() for _ in range(5)]
        for each in many:
            strangers.enter(each, "2001:db8::1" if each is many[0] else "2001:db8::ffff:0:2")
        other = Somebody()
        strangers.enter(other, None)
        for seconds, left in ((PATIENCE_SECONDS - 1, 6), (2, 3), (60, 0)):
            loop.ahead += seconds
            strangers._look()
            assert len(strangers) == left
        assert all(each.ended for each in (*many, other))

    loop.run_until_complete(work())
