"""Tests of tasks without a session or a network: time slices, cancellation, deadlines, sleeping and parking.

Method: a `TaskRunner` on an event loop drives generators that record their progress. A fake connection records the
calls that it receives. The contract is the module docstring of frontend/offload/tasks.py.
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
from frontend.offload.tasks import COPY_WAIT, PARK, SLICE_SECONDS, TICK, WRITABLE, Signal, TaskRunner
from journal.errors import NodeFatal
from storage import waiting

Steps = Generator[Signal]


class FakeConnection:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.fresh_until = 0.0
        self.told: list[object] = []

    def suspend(self) -> None:
        self.told.append("suspend")

    def resume(self, error: SqlError | None = None) -> None:
        self.told.append(error if error is not None else "resume")

    def resume_with(self, handler: Callable[[], None]) -> None:
        handler()


class Bench:
    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.connection = FakeConnection(self.loop)
        self.runner = TaskRunner(self.connection)  # type: ignore[arg-type]

    def run(self, seconds: float = 0.02) -> None:
        """Run the event loop until the task is done, or for at most `seconds`."""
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


@pytest.fixture
def long_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a task in its first time slice, however long the machine pauses."""
    monkeypatch.setattr("frontend.offload.tasks.SLICE_SECONDS", 3600.0)


def cancelled() -> SqlError:
    return SqlError("57014", "canceling statement due to user request")


def work(done: list[Any], seconds: float) -> Steps:
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        yield TICK
    done.append("worked")


def test_short_work_completes_without_suspending_the_connection(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(work(done, 0.0))
    assert done == ["worked"]
    assert bench.connection.told == []
    assert not bench.runner.running


@pytest.mark.usefixtures("long_slices")
def test_an_error_of_the_first_slice_is_raised(bench: Bench) -> None:
    def fail() -> Steps:
        yield TICK
        raise SqlError("22012", "division by zero")

    with pytest.raises(SqlError, match="division by zero"):
        bench.runner.start(fail())
    assert not bench.runner.running
    assert bench.connection.told == []


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("end_wait", ["left", "instead"]),
        ("wake", ["left", "continued"]),
        ("interrupt", ["left"]),
        ("abandon", ["left"]),
    ],
)
def test_a_waiting_task_is_replaced_only_if_its_wait_ends_first(bench: Bench, event: str, expected: list[str]) -> None:
    done: list[str] = []

    def task() -> Steps:
        try:
            yield 3600.0
        finally:
            done.append("left")
        done.append("continued")

    bench.runner.start_waiting(task(), lambda: done.append("instead"))
    assert (bench.connection.told, bench.runner.running) == (["suspend"], True)
    getattr(bench.runner, event)(*[cancelled()] if event == "interrupt" else [])
    bench.runner.end_wait()
    assert (done, bench.runner.running) == (expected, False)


def test_long_work_continues_in_time_slices(bench: Bench) -> None:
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
    assert others >= 3  # Nominally 30 slices, but each may take longer on a busy machine.


def test_a_later_error_is_passed_to_resume(bench: Bench) -> None:
    def fail() -> Steps:
        yield 0.002
        raise SqlError("22012", "division by zero")

    bench.runner.start(fail())
    bench.run()
    assert bench.error.sqlstate == "22012"


@pytest.mark.usefixtures("long_slices")
def test_other_exceptions_are_internal_errors(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    def fail() -> Steps:
        yield TICK
        raise ZeroDivisionError("ours")

    with pytest.raises(SqlError) as raised:
        bench.runner.start(fail())
    assert raised.value.sqlstate == "XX000"
    assert "failed with an internal error" in caplog.text


@pytest.mark.usefixtures("long_slices")
def test_node_fatal_errors_are_not_swallowed(bench: Bench) -> None:
    class Broken(NodeFatal):
        pass

    def fail() -> Steps:
        yield TICK
        raise Broken("disk")

    with pytest.raises(Broken):
        bench.runner.start(fail())


@pytest.mark.parametrize("wait", [lambda: 60, lambda: PARK, lambda: WRITABLE], ids=["sleep", "park", "writable"])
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


def test_cancel_does_not_outlive_its_task(bench: Bench) -> None:
    bench.runner.start(work([], 60))
    bench.runner.interrupt(cancelled())
    bench.runner.abandon()
    done: list[Any] = []
    bench.runner.start(work(done, 0.0))
    assert done == ["worked"]
    bench.runner.interrupt(cancelled())  # No task is running.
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


@pytest.mark.parametrize("kind", ["work", "sleep", "no_sleep"])
def test_deadline(bench: Bench, kind: str) -> None:
    def sleep() -> Steps:
        while True:
            yield 60 if kind == "sleep" else 0

    bench.runner.deadline = time.perf_counter() + 0.2
    bench.runner.start(work([], 60) if kind == "work" else sleep())
    bench.run(1.0)
    assert bench.error.message == "canceling statement due to statement timeout"


@pytest.mark.parametrize("seconds", [0.002, 0])
def test_a_sleep_that_ends_before_the_deadline(bench: Bench, seconds: float) -> None:
    done: list[Any] = []

    def sleep() -> Steps:
        yield seconds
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
        yield 0.005
        done.append("first")
        yield 60
        done.append("second")

    bench.runner.start(steps())
    bench.runner.wake()
    assert done == ["first"]
    bench.run(0.01)
    assert done == ["first"]  # The first sleep's timer was canceled.
    bench.runner.wake()
    assert done == ["first", "second"]


def test_writable_wakes_only_a_task_that_waits_for_it(bench: Bench) -> None:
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
    bench.runner.resume_after_copy_data()
    bench.runner.resume_after_copy_data()
    assert (done, bench.connection.told) == ([0, 1], ["suspend"])
    bench.runner.wake()
    assert bench.connection.told == ["suspend", "resume"]
    bench.runner.resume_after_copy_data()
    assert done == [0, 1, 2]
    assert not bench.runner.running


def test_abandoned_tasks_clean_up(bench: Bench) -> None:
    cleaned: list[str] = []

    def steps() -> Steps:
        try:
            yield 0.001
        finally:
            cleaned.append("cleaned")

    bench.runner.start(steps())
    bench.runner.abandon()
    assert cleaned == ["cleaned"]
    bench.loop.run_until_complete(asyncio.sleep(0.005))
    assert bench.connection.told == ["suspend"]


def deep(bench: Bench, done: list[Any], seconds: float = 60.0) -> Steps:
    """Suspend the task where a generator cannot yield: in a function called from C code."""

    def key(value: int) -> int:
        done.append(value)
        bench.runner.wait_for_wake(seconds)
        return value

    try:
        yield TICK
        done.append(sorted([3, 1], key=key))
    finally:
        done.append("cleaned")


def test_task_is_suspended_inside_a_nested_call(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(deep(bench, done))
    assert (done, bench.connection.told) == ([3], ["suspend"])
    bench.runner.wake()
    assert done == [3, 1]
    bench.runner.wake()
    assert done == [3, 1, [1, 3], "cleaned"]
    assert bench.connection.told == ["suspend", "resume"]


def test_suspension_ends_at_its_timeout(bench: Bench) -> None:
    done: list[Any] = []
    bench.runner.start(deep(bench, done, 0.001))
    bench.run(5.0)
    assert done == [3, 1, [1, 3], "cleaned"]


@pytest.mark.parametrize("how", ["cancel", "deadline", "abandon"])
def test_a_suspended_task_can_be_ended(bench: Bench, how: str) -> None:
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
    bench.runner.wake()  # A late wake-up has no effect.
    bench.runner.start(work(done, 0.0))
    assert done[2:] == ["worked"]


def test_tasks_can_be_suspended_concurrently_and_nested(bench: Bench) -> None:
    """One task may start or wake another, and each resumes where it was suspended."""
    others = [TaskRunner(bench.connection) for _ in range(20)]  # type: ignore[arg-type]
    done: list[Any] = []

    def inner(number: int) -> Steps:
        others[number].wait_for_wake(60.0)
        done.append(number)
        yield TICK

    def outer() -> Steps:
        for number, runner in enumerate(others):
            runner.start(inner(number))
        bench.runner.wait_for_wake(60.0)
        for runner in reversed(others[10:]):
            runner.wake()
        done.append("outer")
        yield TICK

    bench.runner.start(outer())
    for runner in others[:10]:
        runner.wake()
    bench.runner.wake()
    assert done == [*range(10), *range(19, 9, -1), "outer"]


def test_suspending_outside_a_task_raises(bench: Bench) -> None:
    with pytest.raises(RuntimeError):
        bench.runner.wait_for_wake(1.0)


def test_a_task_does_not_displace_the_event_loop_stack(bench: Bench) -> None:
    """Wherever a task's greenlet is started or resumed, libuv's stack frames stay where libuv's pointers expect
    them.
    """
    saved: list[int] = []

    def steps() -> Steps:
        while True:
            caller = getcurrent().parent
            assert caller is not None
            saved.append(caller._stack_saved)
            yield PARK

    class Wakes(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            runner.wake()  # libuv calls this from its polling function, which has the largest stack frame.
            woken.set()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        bench.connection.loop = loop
        runner.start(steps())  # Called with an almost empty stack.
        server = await loop.create_server(Wakes, "127.0.0.1", 0)
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"x")
        await woken.wait()
        writer.close()
        server.close()

    runner = bench.runner
    woken = asyncio.Event()
    waiting._idle.stacks.clear()
    uvloop.run(main())
    runner.abandon()
    assert saved == [0, 0]


def test_a_preempted_task_can_be_canceled_and_keeps_its_pending_wake_up(bench: Bench) -> None:
    """The cancellation also passes through functions that catch SqlError and treat it as a result."""
    done: list[str] = []

    def steps(seconds: float) -> Steps:
        bench.runner.wake()  # This wake-up is for the PARK that follows.
        try:
            bench.runner.preempt(seconds)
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
