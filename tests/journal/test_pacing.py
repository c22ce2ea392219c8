"""Work that nobody waits for: a step a turn on an idle loop, a small part of the time beside others.

Method: a clock that the steps and the others move by hand, so that no figure depends on the machine.
"""

from __future__ import annotations

import asyncio

import pytest

from journal.pacing import Leisure


class _Loop:
    """Runs callbacks in turns; time passes by what they say that they take."""

    def __init__(self) -> None:
        self.now = 100.0
        self.due: list[tuple[float, object, tuple[object, ...]]] = []

    def call_soon(self, work: object, *arguments: object) -> None:
        self.due.append((self.now, work, arguments))

    def call_later(self, seconds: float, work: object, *arguments: object) -> None:
        self.due.append((self.now + seconds, work, arguments))

    def run(self, others_seconds: float, turns: int) -> float:
        """So many turns in which others work so long; for how long they did."""
        worked = 0.0
        for _ in range(turns):
            self.now += others_seconds or 0.000001
            worked += others_seconds
            ready = [each for each in self.due if each[0] <= self.now]
            self.due = [each for each in self.due if each[0] > self.now]
            for _, work, arguments in ready:
                work(*arguments)  # type: ignore[operator]
        return worked


@pytest.mark.parametrize(("others_seconds", "share_min", "share_max"), [(0.0, 0.9, 1.0), (0.0001, 0.4, 0.6)])
def test_others_get_most_of_the_time(others_seconds: float, share_min: float, share_max: float) -> None:
    loop = _Loop()
    leisure = Leisure(loop, lambda: loop.now)  # type: ignore[arg-type]
    steps: list[float] = []

    def step() -> None:
        loop.now += 0.002
        steps.append(loop.now)
        leisure.soon(step)

    leisure.soon(step)
    began = loop.now
    loop.run(others_seconds, 10_000)
    assert share_min <= 0.002 * len(steps) / (loop.now - began) <= share_max


def test_in_order_and_whatever_fails() -> None:
    async def work() -> list[str]:
        loop = asyncio.get_running_loop()
        errors: list[str] = []
        loop.set_exception_handler(lambda loop, context: errors.append(str(context["exception"])))
        leisure = Leisure(loop, lambda: 0.0)
        done: list[str] = []

        def fails() -> None:
            raise ValueError("a step")

        for name in "ab":
            leisure.soon(lambda name=name: done.append(name))  # type: ignore[misc]
            leisure.soon(fails)
        leisure.soon(lambda: done.append("first"), is_first=True)
        for _ in range(10):
            await asyncio.sleep(0)
        return done + errors

    assert asyncio.run(work()) == ["first", "a", "b", "a step", "a step"]
