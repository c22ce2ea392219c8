"""Tests of background pacing: one step per iteration on an idle event loop, and a limited time share on a busy one.

Method: the steps and the simulated foreground work advance a manual clock, so no result depends on the machine.
"""

from __future__ import annotations

import asyncio

import pytest

from journal.pacing import BackgroundPacer


class _Loop:
    """A fake event loop whose time advances only by the durations that the test specifies."""

    def __init__(self) -> None:
        self.now = 100.0
        self.due: list[tuple[float, object, tuple[object, ...]]] = []

    def call_soon(self, work: object, *arguments: object) -> None:
        self.due.append((self.now, work, arguments))

    def call_later(self, seconds: float, work: object, *arguments: object) -> None:
        self.due.append((self.now + seconds, work, arguments))

    def run(self, others_seconds: float, turns: int) -> float:
        """Run `turns` iterations with `others_seconds` of foreground work each, and return that work's total."""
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
def test_background_share_of_time_is_limited_under_load(
    others_seconds: float, share_min: float, share_max: float
) -> None:
    loop = _Loop()
    pacer = BackgroundPacer(loop, lambda: loop.now)  # type: ignore[arg-type]
    steps: list[float] = []

    def step() -> None:
        loop.now += 0.002
        steps.append(loop.now)
        pacer.soon(step)

    pacer.soon(step)
    began = loop.now
    loop.run(others_seconds, 10_000)
    assert share_min <= 0.002 * len(steps) / (loop.now - began) <= share_max


def test_steps_run_in_order_despite_exceptions() -> None:
    async def work() -> list[str]:
        loop = asyncio.get_running_loop()
        errors: list[str] = []
        loop.set_exception_handler(lambda loop, context: errors.append(str(context["exception"])))
        pacer = BackgroundPacer(loop, lambda: 0.0)
        done: list[str] = []

        def fails() -> None:
            raise ValueError("a step")

        for name in "ab":
            pacer.soon(lambda name=name: done.append(name))  # type: ignore[misc]
            pacer.soon(fails)
        pacer.soon(lambda: done.append("first"), is_first=True)
        for _ in range(10):
            await asyncio.sleep(0)
        return done + errors

    assert asyncio.run(work()) == ["first", "a", "b", "a step", "a step"]
