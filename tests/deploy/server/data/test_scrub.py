"""The scrubber reads each place when that is due, keeps to its share of the CPU, and reports what remains.

Method: a real scrubber runs passes that only count, burn CPU time, or fail.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from deploy.control.service.wake_file import ScrubNote, read_scrub, write_scrub
from deploy.server.data import scrub
from deploy.server.data.scrub import Pass, Place, PlaceStatus, Scrubber, load_places, save_places, scrub_problems


@pytest.fixture(autouse=True)
def starts_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrub, "START_SECONDS", 0)


@asynccontextmanager
async def running(directory: Path, passes: dict[Place, Callable[[], Pass]]) -> AsyncIterator[Scrubber]:
    scrubber = Scrubber(directory)
    for place, read in passes.items():
        scrubber.add(place, read)
    task = asyncio.create_task(scrubber.run())
    try:
        yield scrubber
    finally:
        await scrubber.close()
        task.cancel()


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - the scrubber has no event for tests
        await asyncio.sleep(0.005)


def finding(*damage: str) -> Callable[[], Pass]:
    def read() -> Pass:
        yield
        return list(damage)

    return read


@pytest.mark.parametrize("age_days", [2, -40])
def test_only_overdue_places_are_read_after_a_restart(tmp_path: Path, age_days: int) -> None:
    recent, began_at = PlaceStatus("tables", time.time() - 60), time.time()
    save_places(tmp_path, [recent, PlaceStatus("journal", began_at - age_days * 86_400)])

    async def work() -> None:
        async with running(tmp_path, {"tables": finding("x"), "journal": finding(), "archive": finding("y")}) as it:
            await until(lambda: all(began_at <= each.read_at <= time.time() for each in it.places[1:]))
            await asyncio.sleep(0.02)
            assert it.places[0] == recent
            assert scrub_problems(load_places(tmp_path).values()) == ["Damage in the archive has not been repaired: y"]
            it.request(["tables"])
            assert it.places[0].is_reading
            await until(lambda: not it.places[0].is_reading)
            assert it.places[0].damage == ("x",)

    asyncio.run(work())


def test_damage_leaves_the_status_soon_after_its_owner_has_repaired_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scrub, "CHECK_SECONDS", 0.01)
    damage = ["x"]

    async def work() -> None:
        async with running(tmp_path, {"journal": lambda: finding(*damage)()}) as scrubber:
            scrubber.watch("journal", damage.copy)
            await until(lambda: scrubber.places[0].read_at)
            damage.clear()
            await until(lambda: not scrubber.places[0].damage)

    asyncio.run(work())


def test_a_pass_that_fails_has_not_read_its_place(tmp_path: Path) -> None:
    def read() -> Pass:
        yield
        raise OSError("no route to the bucket")

    async def work() -> None:
        async with running(tmp_path, {"archive": read}) as scrubber:
            await until(lambda: scrubber.places[0].error)
            assert scrubber.places == [PlaceStatus("archive", error="no route to the bucket")]

    asyncio.run(work())


def test_a_pass_keeps_to_its_share_and_ends_with_the_node(tmp_path: Path) -> None:
    steps: list[tuple[float, float]] = []
    ended = threading.Event()

    def read() -> Pass:
        try:
            while True:
                steps.append((time.monotonic(), began := time.thread_time()))
                while time.thread_time() < began + 0.001:
                    pass
                yield
        finally:
            ended.set()

    async def work() -> None:
        async with running(tmp_path, {"tables": read}):
            await until(lambda: len(steps) > 5)

    asyncio.run(work())
    ended.wait()
    (first_at, first_cpu), (last_at, last_cpu) = steps[0], steps[5]
    assert last_cpu - first_cpu <= 0.02 * (last_at - first_at)
    assert load_places(tmp_path) == {}


def test_a_host_reads_the_note_of_a_node(tmp_path: Path) -> None:
    assert read_scrub(tmp_path) == ScrubNote()
    write_scrub(tmp_path, ScrubNote.of([PlaceStatus("tables", 1e9, ("x",)), PlaceStatus("archive")]))
    assert read_scrub(tmp_path) == ScrubNote({"tables": 10**9, "archive": 0}, ("tables",))


def test_a_pass_that_the_stopping_journal_cancels_is_no_failure(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scrub, "CHECK_SECONDS", 0.01)
    attempts: list[None] = []

    async def repair() -> list[str]:
        attempts.append(None)
        raise asyncio.CancelledError

    async def work() -> None:
        async with running(tmp_path, {"journal": lambda: it.on_loop(repair())}) as it:
            await until(lambda: len(attempts) > 1 or caplog.records)
            assert not scrub_problems(it.places)

    asyncio.run(work())
    assert not caplog.records


def test_a_requested_pass_that_is_canceled_has_not_ended(tmp_path: Path) -> None:
    attempts: list[None] = []

    async def repair() -> list[str]:
        attempts.append(None)
        raise asyncio.CancelledError

    async def work() -> None:
        async with running(tmp_path, {"journal": lambda: it.on_loop(repair())}) as it:
            it.request()
            await until(lambda: attempts and it._reading is None)
            assert [each.is_reading for each in it.places] == [True]

    asyncio.run(work())
