"""Tests that a simulation cannot hide a failed assertion of the production code.

Goal: the run ends with the assertion's place, however the node handles the exception.

Method: a process violates an invariant of `InFlight`, and disposes of the error in each of the ways that nodes have.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import closing

import pytest

from journal.reads.in_flight import InFlight
from journal.runtime.lifecycle import Lifetime
from tests.simulation.assertions import FailedAssertion
from tests.simulation.loop import Process, SimulatedLoop
from tests.simulation.run import deterministic_world


def violate() -> None:
    in_flight = InFlight(asyncio.get_running_loop(), lambda: 1.0)
    for snapshot in (2, 1):
        in_flight.add(0, [])
        in_flight.finish(snapshot)


def running_lifetime() -> Lifetime:
    lifetime = Lifetime(asyncio.get_running_loop().time, lambda error: None)
    lifetime.begin()
    lifetime.running = True
    return lifetime


async def in_a_callback() -> None:
    asyncio.get_running_loop().call_soon(violate)


async def stopping_the_node() -> None:
    running_lifetime().soon(violate)


async def after_another_failure() -> None:
    lifetime = running_lifetime()
    lifetime.fail(OSError("an expected failure"))
    try:
        violate()
    except AssertionError as error:
        lifetime.fail(error)


async def in_a_task_whose_error_is_dropped() -> None:
    async def work() -> None:
        await asyncio.sleep(0.1)
        violate()

    await asyncio.gather(work(), return_exceptions=True)


async def wrapped_in_another_error() -> None:
    try:
        violate()
    except AssertionError as error:
        raise ConnectionError("lost") from error


async def only_logged() -> None:
    try:
        violate()
    except AssertionError:
        logging.getLogger(__name__).exception("a background task failed")


def simulate(work: Callable[[], Awaitable[None]], process: Process) -> SimulatedLoop:
    async def in_process() -> None:
        await work()

    with deterministic_world(), closing(SimulatedLoop()) as loop:
        loop.create_task(in_process(), context=process.context)
        loop.run_until_complete(asyncio.sleep(1))
    return loop


@pytest.mark.parametrize(
    "work",
    [
        in_a_callback,
        stopping_the_node,
        after_another_failure,
        in_a_task_whose_error_is_dropped,
        wrapped_in_another_error,
        only_logged,
    ],
)
def test_a_failed_assertion_ends_the_run(work: Callable[[], Awaitable[None]]) -> None:
    with pytest.raises(FailedAssertion, match=r"journal/reads/in_flight\.py:\d+ in _check_finish: a later entry"):
        simulate(work, Process("n1"))


def test_an_assertion_of_the_tests_is_an_ordinary_error() -> None:
    def check() -> None:
        raise AssertionError("a checker's finding")

    async def work() -> None:
        asyncio.get_running_loop().call_soon(check)

    assert [str(error) for _, _, error in simulate(work, Process("n1")).errors] == ["a checker's finding"]


def test_code_that_runs_on_after_its_process_was_killed_is_ignored() -> None:
    process = Process("n1")

    async def work() -> None:
        process.alive = False
        await only_logged()

    assert not simulate(work, process).errors
