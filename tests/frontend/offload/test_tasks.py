"""Tasks: slices, cancels, time limits, sleeping and parking, without a session or a network.

Method: generators that record what they do, driven by a `TaskRunner` on an event loop and a connection that only notes what it is
told. The contract is the module header of frontend/offload/tasks.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any

import pytest
import uvloop
from greenlet import getcurrent

from frontend.errors import SqlError
from frontend.offload import tasks
from frontend.offload.tasks import COPY_WAIT, PARK, SLICE_SECONDS, TICK, WRITABLE, Signal, TaskRunner
from frontend.sql.executor.state import Sleep
from journal.errors import NodeFatal

Steps = Generator[Signal, None, None]


class FakeConnection:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.told: list[object] = []

    def suspend(self) -> None:
        self.told.append("suspend")

    def resume(self, error: SqlError | None = None) -> None:
        self.told.append(error if error is not None else "resume")


class Bench:
    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.connection = FakeConnection(self.loop)
        self.runner = TaskRunner(self.connection)  # type: ignore[arg-type]

    def run(self, seconds: float = 0.02) -> None:
        """Let the loop work until the task is done, or so long."""
        end = time.monotonic() + seconds
        while self.runner.running and time.monotonic() < end:
            self.loop.run_until_complete(asyncio.sleep(0.001))

    @property
    def error(self) -> SqlError:
        last = self.connection.told[-1]
        assert isinstance(last, SqlError)
        return last


@pytest.fixture
def bench() -> Iterator[Bench]:
    made = Bench()
    yield made
    made.loop.close()


def cancelled() -> SqlError:
    return SqlError("57014", "canceling statement due to user request")


def work(done: list[Any], seconds: float) -> Steps:
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        yield TICK
    done.append("worked")


def test_short_work_never_leaves_its_message(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(work(done, 0.0))
    assert done == ["worked"]
    assert bench.connection.told == []
    assert not bench.runner.running


def test_an_error_of_the_first_slice_is_raised(bench: Bench) -> None:
    def fail() -> Steps:
        yield TICK
        raise SqlError("22012", "division by zero")

    with pytest.raises(SqlError, match="division by zero"):
        bench.runner.start(fail())
    assert not bench.runner.running
    assert bench.connection.told == []


def test_long_work_goes_on_in_slices(bench: Bench) -> None:
    done: list[Any] = []
    others = 0

    def count() -> None:
        nonlocal others
        others += 1
        if bench.runner.running:
            bench.loop.call_soon(count)

    bench.runner.start(work(done, 30 * SLICE_SECONDS))
    assert bench.connection.told == ["suspend"]
    bench.loop.call_soon(count)
    bench.run(1.0)
    assert done == ["worked"]
    assert bench.connection.told == ["suspend", "resume"]
    assert others >= 3  # of thirty slices, each of which may take longer where others use the processors


def test_a_later_error_resumes_with_it(bench: Bench) -> None:
    def fail() -> Steps:
        yield Sleep(0.002)
        raise SqlError("22012", "division by zero")

    bench.runner.start(fail())
    bench.run()
    assert bench.error.sqlstate == "22012"


def test_other_exceptions_are_internal_errors(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    def fail() -> Steps:
        yield TICK
        raise ZeroDivisionError("ours")

    with pytest.raises(SqlError) as raised:
        bench.runner.start(fail())
    assert raised.value.sqlstate == "XX000"
    assert "not the client's" in caplog.text


def test_what_stops_the_node_is_not_swallowed(bench: Bench) -> None:
    class Broken(NodeFatal):
        pass

    def fail() -> Steps:
        yield TICK
        raise Broken("disk")

    with pytest.raises(Broken):
        bench.runner.start(fail())


@pytest.mark.parametrize("wait", [lambda: Sleep(60), lambda: PARK, lambda: WRITABLE], ids=["sleep", "park", "writable"])
def test_cancel_while_waiting(bench: Bench, wait: Callable[[], Signal]) -> None:
    cleaned: list[str] = []

    def steps() -> Steps:
        try:
            yield wait()
        finally:
            cleaned.append("cleaned")

    bench.runner.start(steps())
    bench.runner.interrupt(cancelled())
    assert bench.error.sqlstate == "57014"
    assert cleaned == ["cleaned"]
    bench.run()
    assert bench.connection.told.count("suspend") == 1


def test_cancel_while_working(bench: Bench) -> None:
    bench.runner.start(work([], 60))
    bench.runner.interrupt(cancelled())
    bench.run()
    assert bench.error.message == "canceling statement due to user request"


def test_cancel_is_forgotten_with_its_task(bench: Bench) -> None:
    bench.runner.start(work([], 60))
    bench.runner.interrupt(cancelled())
    bench.runner.abandon()
    done: list[Any] = []
    bench.runner.start(work(done, 0.0))
    assert done == ["worked"]
    bench.runner.interrupt(cancelled())  # nothing runs
    bench.runner.start(work(done, 0.0))
    assert done == ["worked", "worked"]


def test_a_proposed_commit_is_not_interrupted(bench: Bench) -> None:
    done: list[Any] = []

    def commit() -> Steps:
        bench.runner.uninterruptible = True
        yield PARK
        done.append("decided")
        yield TICK

    bench.runner.deadline = time.perf_counter() + 0.001
    bench.runner.start(commit())
    bench.runner.interrupt(cancelled())
    time.sleep(0.002)
    bench.runner.wake()
    assert done == ["decided"]
    assert bench.connection.told == ["suspend", "resume"]
    assert not bench.runner.uninterruptible


@pytest.mark.parametrize("kind", ["work", "sleep"])
def test_deadline(bench: Bench, kind: str) -> None:
    def sleep() -> Steps:
        yield Sleep(60)

    bench.runner.deadline = time.perf_counter() + 0.2
    bench.runner.start(work([], 60) if kind == "work" else sleep())
    bench.run(1.0)
    assert bench.error.message == "canceling statement due to statement timeout"


def test_a_sleep_that_ends_before_the_deadline(bench: Bench) -> None:
    done: list[Any] = []

    def sleep() -> Steps:
        yield Sleep(0.002)
        done.append("woke")

    bench.runner.deadline = time.perf_counter() + 60
    bench.runner.start(sleep())
    bench.run()
    assert done == ["woke"]


def test_wake_before_park(bench: Bench) -> None:
    done: list[Any] = []

    def steps() -> Steps:
        bench.runner.wake()
        yield PARK
        done.append("went on")

    bench.runner.start(steps())
    assert done == ["went on"]


def test_wake_ends_a_sleep_once(bench: Bench) -> None:
    done: list[Any] = []

    def steps() -> Steps:
        yield Sleep(0.005)
        done.append("first")
        yield Sleep(0.02)
        done.append("second")

    bench.runner.start(steps())
    bench.runner.wake()
    assert done == ["first"]
    bench.run(0.01)
    assert done == ["first"]  # the first sleep's timer is gone
    bench.run(0.2)
    assert done == ["first", "second"]


def test_writable_only_wakes_who_waits_for_it(bench: Bench) -> None:
    done: list[Any] = []

    def steps() -> Steps:
        yield WRITABLE
        done.append("writes")
        yield PARK
        done.append("parked")

    bench.runner.start(steps())
    bench.runner.writable()
    assert done == ["writes"]
    bench.runner.writable()
    assert done == ["writes"]
    bench.runner.wake()
    assert done == ["writes", "parked"]


def test_copy_input(bench: Bench) -> None:
    done: list[Any] = []

    def steps() -> Steps:
        for number in range(3):
            yield COPY_WAIT
            done.append(number)
            if number == 1:
                yield PARK

    bench.runner.start(steps())
    assert bench.connection.told == []
    bench.runner.proceed()
    bench.runner.proceed()
    assert (done, bench.connection.told) == ([0, 1], ["suspend"])
    bench.runner.wake()
    assert bench.connection.told == ["suspend", "resume"]
    bench.runner.proceed()
    assert done == [0, 1, 2]
    assert not bench.runner.running


def test_abandoned_tasks_clean_up(bench: Bench) -> None:
    cleaned: list[str] = []

    def steps() -> Steps:
        try:
            yield Sleep(0.001)
        finally:
            cleaned.append("cleaned")

    bench.runner.start(steps())
    bench.runner.abandon()
    assert cleaned == ["cleaned"]
    bench.loop.run_until_complete(asyncio.sleep(0.005))
    assert bench.connection.told == ["suspend"]


def deep(bench: Bench, done: list[Any], seconds: float = 60.0) -> Steps:
    """Waits where no generator could: in a function that C code calls."""

    def key(value: int) -> int:
        done.append(value)
        bench.runner.stand_still(seconds)
        return value

    try:
        yield TICK
        done.append(sorted([3, 1], key=key))
    finally:
        done.append("cleaned")


def test_standing_still(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(deep(bench, done))
    assert (done, bench.connection.told) == ([3], ["suspend"])
    bench.runner.wake()
    assert done == [3, 1]
    bench.runner.wake()
    assert done == [3, 1, [1, 3], "cleaned"]
    assert bench.connection.told == ["suspend", "resume"]


def test_standing_still_ends_by_itself(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(deep(bench, done, 0.001))
    bench.run(5.0)
    assert done == [3, 1, [1, 3], "cleaned"]


@pytest.mark.parametrize("how", ["cancel", "deadline", "abandon"])
def test_who_stands_still_can_be_ended(bench: Bench, how: str) -> None:
    done: list[Any] = []
    if how == "deadline":
        bench.runner.deadline = time.perf_counter() + 0.3
    bench.runner.start(deep(bench, done))
    if how == "cancel":
        bench.runner.interrupt(cancelled())
    elif how == "abandon":
        bench.runner.abandon()
    bench.run(5.0)
    assert done == [3, "cleaned"]
    if how != "abandon":
        assert bench.error.sqlstate == "57014"
    bench.runner.wake()  # whoever was to call comes too late
    bench.runner.start(work(done, 0.0))
    assert done[2:] == ["worked"]


def test_tasks_stand_still_beside_and_inside_of_each_other(bench: Bench) -> None:
    """A task may be begun, and woken, by what another one does; each goes on where it was."""
    others = [TaskRunner(bench.connection) for _ in range(20)]  # type: ignore[arg-type]
    done: list[Any] = []

    def inner(number: int) -> Steps:
        others[number].stand_still(60.0)
        done.append(number)
        yield TICK

    def outer() -> Steps:
        for number, runner in enumerate(others):
            runner.start(inner(number))
        bench.runner.stand_still(60.0)
        for runner in reversed(others[10:]):
            runner.wake()
        done.append("outer")
        yield TICK

    bench.runner.start(outer())
    for runner in others[:10]:
        runner.wake()
    bench.runner.wake()
    assert done == [*range(10), *range(19, 9, -1), "outer"]


def test_only_a_task_stands_still(bench: Bench) -> None:
    with pytest.raises(RuntimeError):
        bench.runner.stand_still(1.0)


def test_no_task_takes_the_place_of_the_event_loop(bench: Bench) -> None:
    """Whoever has begun a stack, and whoever goes on with it: libuv's frames stay where its own pointers look for them."""
    saved: list[int] = []

    def steps() -> Steps:
        while True:
            caller = getcurrent().parent
            assert caller is not None
            saved.append(caller._stack_saved)
            yield PARK

    class Wakes(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            runner.wake()  # libuv calls from the function that waits for events, which has the largest frame
            woken.set()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        bench.connection.loop = loop
        runner.start(steps())  # called from where there is next to nothing on the stack
        server = await loop.create_server(Wakes, "127.0.0.1", 0)
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"x")
        await woken.wait()
        writer.close()
        server.close()

    runner = bench.runner
    woken = asyncio.Event()
    tasks._stacks.idle.clear()
    uvloop.run(main())
    runner.abandon()
    assert saved == [0, 0]


def test_who_waits_in_the_middle_of_anything_can_be_ended_and_takes_nobodys_wake(bench: Bench) -> None:
    """Also inside of functions that try things out, and take an SqlError for an answer."""
    done: list[str] = []

    def steps(seconds: float) -> Steps:
        bench.runner.wake()  # for the PARK that follows
        try:
            bench.runner.give_way(seconds)
            done.append("went on")
        except SqlError:
            done.append("took it for an answer")
        yield PARK
        done.append("woken")

    bench.runner.start(steps(0.01))
    assert done == []
    bench.run(5.0)
    assert done == ["went on", "woken"]
    bench.runner.start(steps(0.01))
    bench.runner.interrupt(cancelled())
    bench.run(5.0)
    assert done == ["went on", "woken"]
    assert bench.error.sqlstate == "57014"
