"""Guessing passwords gets slow, for the one who guesses.

Goal: few guesses a minute, however many connections make them; nobody else waits; memory has a bound. Method: a loop whose time jumps to the next timer,
so that minutes pass at once.
"""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.wire.auth import throttling
from frontend.wire.auth.throttling import FREE_ATTEMPTS, PLACES_MAX, ROLES_MAX, WAITING_MAX, Guesses

HOUR = 3600.0


class Selector(selectors.DefaultSelector):
    """Does not wait, and notes how long it would have."""

    passed = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.passed += timeout or 0.0
        return super().select(0)


def run(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    selector = Selector()
    loop = asyncio.SelectorEventLoop(selector)
    loop.time = lambda: 1000.0 + selector.passed  # type: ignore[method-assign]
    try:
        loop.run_until_complete(work())
    finally:
        loop.close()


def now() -> float:
    return asyncio.get_running_loop().time()


async def guess(lines: Guesses, place: str = "10.0.0.1", role: str = "postgres") -> None:
    turn = lines.turn(place, role)
    if turn is not None:
        await turn


def test_one_after_the_other_and_ever_slower() -> None:
    async def work() -> None:
        lines = Guesses()
        moments = []
        for _ in range(FREE_ATTEMPTS + 9):
            await guess(lines)
            moments.append(now())
        pauses = [round(later - earlier, 3) for earlier, later in zip(moments, moments[1:], strict=False)]
        assert pauses == [0.0] * (FREE_ATTEMPTS - 1) + [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0, 8.0]

    run(work)


def test_a_thousand_at_once_get_no_more() -> None:
    async def work() -> None:
        lines = Guesses()
        got = refused = 0
        end = now() + HOUR

        async def keep_guessing() -> None:
            nonlocal got, refused
            while now() < end:
                try:
                    await guess(lines)
                    got += 1
                except SqlError as error:
                    assert error.sqlstate == "53300"
                    refused += 1
                    await asyncio.sleep(60)

        await asyncio.gather(*(keep_guessing() for _ in range(1000)))
        assert got <= FREE_ATTEMPTS + HOUR / throttling.PAUSE_SECONDS_MAX + 10 + WAITING_MAX
        assert refused > got

    run(work)


def test_nobody_else_waits() -> None:
    async def work() -> None:
        lines = Guesses()
        for _ in range(FREE_ATTEMPTS + 3):
            await guess(lines)
        for place, role in (("10.0.0.2", "postgres"), ("user 1000", "postgres"), ("10.0.0.1", "app")):
            assert lines.turn(place, role) is None
        assert lines.turn("10.0.0.1", "postgres") is not None

    run(work)


def test_who_is_right_lets_the_others_go_on() -> None:
    """An application whose password was wrong, and has been put right, opens twelve connections."""

    async def work() -> None:
        lines = Guesses()
        for _ in range(FREE_ATTEMPTS + 9):
            await guess(lines)

        async def log_in() -> float:
            await guess(lines)
            lines.right("10.0.0.1", "postgres")
            return now()

        moments = await asyncio.gather(*(log_in() for _ in range(12)))
        assert max(moments) == min(moments)
        assert len(lines) == 0

    run(work)


def test_who_has_gone_is_not_waited_for() -> None:
    async def work() -> None:
        lines = Guesses()
        for _ in range(FREE_ATTEMPTS):
            await guess(lines)
        gone, here = lines.turn("10.0.0.1", "postgres"), lines.turn("10.0.0.1", "postgres")
        assert gone is not None
        assert here is not None
        gone.cancel()
        began = now()
        await here
        assert now() - began == pytest.approx(throttling.PAUSE_SECONDS)

    run(work)


def test_after_a_while_it_is_forgotten() -> None:
    async def work() -> None:
        lines = Guesses()
        for _ in range(FREE_ATTEMPTS + 3):
            await guess(lines)
        await asyncio.sleep(throttling.FORGET_SECONDS + 1)
        for _ in range(FREE_ATTEMPTS):
            assert lines.turn("10.0.0.1", "postgres") is None

    run(work)


def test_memory_has_a_bound_that_inventing_names_does_not_help() -> None:
    async def work() -> None:
        lines = Guesses()
        for _ in range(FREE_ATTEMPTS):
            await guess(lines)
        for number in range(ROLES_MAX + FREE_ATTEMPTS - 1):
            assert lines.turn("10.0.0.1", f"role {number}") is None
        assert lines.turn("10.0.0.1", "another") is not None  # all further names together
        assert lines.turn("10.0.0.1", "postgres") is not None
        for number in range(2 * PLACES_MAX):
            lines.turn(f"place {number}", "postgres")
        assert len(lines) <= PLACES_MAX

    run(work)
