"""Write batching per event loop iteration.

Goal: replies are flushed together and none is lost. The event loop busy-polls for a limited time only.

Method: an event loop, and stub connections that record when they are flushed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import cast

from frontend.wire.write_batching import BACKOFF_ITERATIONS, EMPTY_POLLS_MAX, REPLIES_MAX, WriteBatcher


class Connection:
    def __init__(self, name: int, log: list[int]) -> None:
        self.name = name
        self.log = log

    def flush(self) -> None:
        self.log.append(self.name)


def test_replies_go_out_together_and_in_order() -> None:
    async def work() -> None:
        log: list[int] = []
        turn = WriteBatcher(asyncio.get_running_loop())
        for number in range(REPLIES_MAX - 1):
            turn.touch()
            turn.add(Connection(number, log))
        assert log == []
        turn.add(Connection(REPLIES_MAX - 1, log))
        assert log == list(range(REPLIES_MAX))
        turn.add(Connection(99, log))
        await asyncio.sleep(0)
        assert log == [*range(REPLIES_MAX), 99]
        turn.add(Connection(100, log))  # a reply without a client message, as when a verdict arrives
        await asyncio.sleep(0)
        assert log[-1] == 100

    asyncio.run(work())


def test_sole_active_connection_may_write_immediately() -> None:
    async def work() -> None:
        log: list[int] = []
        turn = WriteBatcher(asyncio.get_running_loop())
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
        for _ in range(40):  # alternating connections: neither becomes the sole one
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
    """An event loop stub that queues callbacks for the test to run."""

    def __init__(self) -> None:
        self.ready: deque[Callable[[], None]] = deque()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.ready.append(callback)


def test_polls_for_the_configured_time() -> None:
    def turns(poll_seconds: float) -> float:
        loop = Loop()
        turn = WriteBatcher(cast(asyncio.AbstractEventLoop, loop), poll_seconds)
        turn.touch()
        began = perf_counter()
        while loop.ready:
            loop.ready.popleft()()
        return perf_counter() - began

    assert turns(0.0) < 0.02
    assert 0.05 <= turns(0.05) < 1.0


def test_polling_backs_off_when_no_messages_arrive() -> None:
    """If a client is slower than the polling window, the loop stops polling after a few misses and retries later."""
    loop = Loop()
    turn = WriteBatcher(cast(asyncio.AbstractEventLoop, loop), 0.0001)
    polled = []
    for _ in range(EMPTY_POLLS_MAX + BACKOFF_ITERATIONS + 1):
        turn.touch()
        count = 0
        while loop.ready:
            loop.ready.popleft()()
            count += 1
        polled.append(count > 1)
    assert polled == [True] * EMPTY_POLLS_MAX + [False] * BACKOFF_ITERATIONS + [True]


def test_polling_continues_while_messages_arrive() -> None:
    loop = Loop()
    turn = WriteBatcher(cast(asyncio.AbstractEventLoop, loop), 60.0)
    turn.touch()
    for _ in range(3 * EMPTY_POLLS_MAX):
        loop.ready.popleft()()
        turn.touch()
    assert loop.ready
