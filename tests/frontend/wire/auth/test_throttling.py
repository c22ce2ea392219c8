"""Login throttling slows down a client that guesses passwords.

Goal: only a few attempts per minute are allowed, regardless of the number of connections. Other clients are not
delayed, and memory use is bounded.

Method: the event loop's clock jumps to the next timer, so simulated minutes take no real time.
"""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.wire.auth import throttling
from frontend.wire.auth.throttling import FREE_ATTEMPTS, ORIGINS_MAX, ROLES_MAX, WAITING_MAX, LoginThrottle

HOUR = 3600.0


class Selector(selectors.DefaultSelector):
    """A selector that never blocks and adds each timeout to the simulated time."""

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


async def guess(lines: LoginThrottle, place: str = "10.0.0.1", role: str = "postgres") -> None:
    turn = lines.begin_attempt(place, role)
    if turn is not None:
        await turn


def test_sequential_attempts_back_off_exponentially() -> None:
    async def work() -> None:
        lines = LoginThrottle()
        times = []
        for _ in range(FREE_ATTEMPTS + 9):
            await guess(lines)
            times.append(now())
        pauses = [round(later - earlier, 3) for earlier, later in zip(times, times[1:], strict=False)]
        assert pauses == [0.0] * (FREE_ATTEMPTS - 1) + [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0, 8.0]

    run(work)


def test_concurrent_connections_get_no_extra_attempts() -> None:
    async def work() -> None:
        lines = LoginThrottle()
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


def test_other_addresses_and_roles_are_not_delayed() -> None:
    async def work() -> None:
        lines = LoginThrottle()
        for _ in range(FREE_ATTEMPTS + 3):
            await guess(lines)
        for place, role in (("10.0.0.2", "postgres"), ("user 1000", "postgres"), ("10.0.0.1", "app")):
            assert lines.begin_attempt(place, role) is None
        assert lines.begin_attempt("10.0.0.1", "postgres") is not None

    run(work)


def test_successful_login_releases_waiting_attempts() -> None:
    """An application whose wrong password has been corrected opens twelve connections."""

    async def work() -> None:
        lines = LoginThrottle()
        for _ in range(FREE_ATTEMPTS + 9):
            await guess(lines)

        async def log_in() -> float:
            await guess(lines)
            lines.record_success("10.0.0.1", "postgres")
            return now()

        times = await asyncio.gather(*(log_in() for _ in range(12)))
        assert max(times) == min(times)
        assert len(lines) == 0

    run(work)


def test_canceled_attempt_does_not_delay_the_next() -> None:
    async def work() -> None:
        lines = LoginThrottle()
        for _ in range(FREE_ATTEMPTS):
            await guess(lines)
        gone, here = lines.begin_attempt("10.0.0.1", "postgres"), lines.begin_attempt("10.0.0.1", "postgres")
        assert gone is not None
        assert here is not None
        gone.cancel()
        began = now()
        await here
        assert now() - began == pytest.approx(throttling.PAUSE_SECONDS)

    run(work)


def test_canceled_attempts_free_their_slots() -> None:
    async def work() -> None:
        throttle = LoginThrottle()
        for _ in range(FREE_ATTEMPTS):
            await guess(throttle)
        for _ in range(2 * WAITING_MAX):
            waiter = throttle.begin_attempt("10.0.0.1", "postgres")
            assert waiter is not None
            waiter.cancel()
            await asyncio.sleep(0)
        assert throttle.waiting == 0

    run(work)


def test_pause_stays_at_its_maximum_after_thousands_of_failures() -> None:
    async def work() -> None:
        throttle = LoginThrottle()
        for _ in range(2000):
            await guess(throttle)
        began = now()
        await guess(throttle)
        assert now() - began == pytest.approx(throttling.PAUSE_SECONDS_MAX)

    run(work)


def test_failed_attempts_expire() -> None:
    async def work() -> None:
        lines = LoginThrottle()
        for _ in range(FREE_ATTEMPTS + 3):
            await guess(lines)
        await asyncio.sleep(throttling.FORGET_SECONDS + 1)
        for _ in range(FREE_ATTEMPTS):
            assert lines.begin_attempt("10.0.0.1", "postgres") is None

    run(work)


def test_memory_is_bounded_and_invented_role_names_do_not_reset_throttling() -> None:
    async def work() -> None:
        lines = LoginThrottle()
        for _ in range(FREE_ATTEMPTS):
            await guess(lines)
        for number in range(ROLES_MAX + FREE_ATTEMPTS - 1):
            assert lines.begin_attempt("10.0.0.1", f"role {number}") is None
        assert lines.begin_attempt("10.0.0.1", "another") is not None  # all further role names share one entry
        assert lines.begin_attempt("10.0.0.1", "postgres") is not None
        for number in range(2 * ORIGINS_MAX):
            lines.begin_attempt(f"place {number}", "postgres")
        assert len(lines) <= ORIGINS_MAX

    run(work)
