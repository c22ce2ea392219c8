"""The loop's shared turn: replies are written together and none is forgotten; the loop stays awake a moment, no longer.

Method: an event loop, connections that note when they are flushed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import cast

from frontend.wire.write_batching import REPLIES_MAX, REST_TURNS, VAIN_MAX, LoopTurn


class Connection:
    def __init__(self, name: int, log: list[int]) -> None:
        self.name = name
        self.log = log

    def flush(self) -> None:
        self.log.append(self.name)


def test_replies_go_out_together_and_in_order() -> None:
    async def work() -> None:
        log: list[int] = []
        turn = LoopTurn(asyncio.get_running_loop())
        for number in range(REPLIES_MAX - 1):
            turn.touch()
            turn.add(Connection(number, log))
        assert log == []
        turn.add(Connection(REPLIES_MAX - 1, log))
        assert log == list(range(REPLIES_MAX))
        turn.add(Connection(99, log))
        await asyncio.sleep(0)
        assert log == [*range(REPLIES_MAX), 99]
        turn.add(Connection(100, log))  # without a message: a verdict has come
        await asyncio.sleep(0)
        assert log[-1] == 100

    asyncio.run(work())


def test_a_connection_that_replies_alone_may_write_at_once() -> None:
    async def work() -> None:
        log: list[int] = []
        turn = LoopTurn(asyncio.get_running_loop())
        one, other = Connection(1, log), Connection(2, log)
        for _ in range(20):
            assert turn.only is None or len(log) > 4
            turn.add(one)
            await asyncio.sleep(0)
        assert turn.only is one
        turn.add(other)
        turn.flush()
        assert log[-1] == 2
        assert turn.only is None
        for _ in range(40):  # in turns: never alone
            turn.add(one)
            turn.flush()
            turn.add(other)
            turn.flush()
            assert turn.only is None
        for _ in range(20):
            turn.add(one)
            turn.add(other)
            turn.flush()
            assert turn.only is None
        for _ in range(20):
            turn.add(other)
            turn.flush()
        assert turn.only is other
        turn.forget(one)
        assert turn.only is other
        turn.forget(other)
        assert turn.only is None

    asyncio.run(work())


class Loop:
    """Runs what it is given when it is told to."""

    def __init__(self) -> None:
        self.ready: deque[Callable[[], None]] = deque()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.ready.append(callback)


def test_polls_for_the_time_it_was_told() -> None:
    def turns(poll_seconds: float) -> float:
        loop = Loop()
        turn = LoopTurn(cast(asyncio.AbstractEventLoop, loop), poll_seconds)
        turn.touch()
        began = perf_counter()
        while loop.ready:
            loop.ready.popleft()()
        return perf_counter() - began

    assert turns(0.0) < 0.02
    assert 0.05 <= turns(0.05) < 1.0


def test_polling_in_vain_ends() -> None:
    """A client that takes longer than the loop polls for: after some moments in vain the loop sleeps at once, and tries again later."""
    loop = Loop()
    turn = LoopTurn(cast(asyncio.AbstractEventLoop, loop), 0.0001)
    polled = []
    for _ in range(VAIN_MAX + REST_TURNS + 1):
        turn.touch()
        count = 0
        while loop.ready:
            loop.ready.popleft()()
            count += 1
        polled.append(count > 1)
    assert polled == [True] * VAIN_MAX + [False] * REST_TURNS + [True]


def test_polling_goes_on_where_messages_come() -> None:
    loop = Loop()
    turn = LoopTurn(cast(asyncio.AbstractEventLoop, loop), 60.0)
    turn.touch()
    for _ in range(3 * VAIN_MAX):
        loop.ready.popleft()()
        turn.touch()
    assert loop.ready
