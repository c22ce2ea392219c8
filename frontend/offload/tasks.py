"""Cooperative scheduling of a session's long-running work, written as sequential code.

Work that may take long (a scan, a DDL backfill, a COPY, a commit) is a generator that yields a `Signal` wherever other
sessions may run. `TaskRunner` drives it. The first time slice runs inside the message handler, so short work finishes
there. When a slice ends, the connection is suspended and the rest is queued behind other sessions' work.

    TICK        yield if the time slice is over; check for cancellation and statement_timeout
    PARK        wait until `wake` is called (a verdict, a reserved sequence block)
    WRITABLE    wait until the client has read the pending output
    COPY_WAIT   return from the message handler; the next CopyData resumes the task
    seconds     wait that long (pg_sleep) or for `wake`; with 0, only let other sessions run; with inf, set no timer

No asyncio task or future is involved, so waiting for a verdict costs one callback.

**One slice per event loop iteration.** The event loop runs all ready callbacks before it polls sockets again. A commit
takes several iterations to reach the disk and the other nodes and return, and in each of them it would wait for a slice
of every busy session. Slices are therefore queued (`schedule_slice`), and each iteration runs only one.

**Waiting inside an expression.** nextval is called by plain functions deep inside a plan, a sort key, or a default,
where no generator can yield. Each slice therefore runs on its own stack (`storage.waiting`), and such code passes the
same signal to `TaskRunner.wait` instead. So does a read from a storage node, with its `Pending`. Switching to a stack
and back costs 0.4 µs per slice.

**Planning** neither yields nor waits. It also consists of plain functions, and any of them may turn out to be slow, so
the watchdog (`frontend.offload.watchdog`) preempts the task between any two instructions.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Generator
from math import inf
from time import perf_counter, thread_time
from typing import TYPE_CHECKING, Any, Final, TypeGuard

from greenlet import getcurrent

from frontend.errors import Interrupted, SqlError
from frontend.locks.table import MustRetry
from frontend.transaction.meter import UNMETERED, Meter
from journal.errors import NodeFatal, StatementFailed
from storage.waiting import Pending, Stack, switch_back, take_stack

if TYPE_CHECKING:
    from frontend.wire.session_contract import Connection

SLICE_SECONDS = 0.003
"""The time slice for which one session runs before it yields to others."""

logger = logging.getLogger(__name__)


class _Named:
    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = name

    def __repr__(self) -> str:
        return self.name


TICK: Final = _Named("TICK")
PARK: Final = _Named("PARK")
WRITABLE: Final = _Named("WRITABLE")
COPY_WAIT: Final = _Named("COPY_WAIT")

Signal = _Named | float
Task = Generator[Signal]


def is_sleep(signal: object) -> TypeGuard[float]:
    """Check whether a signal is a number of seconds."""
    return isinstance(signal, (float, int))


class _QueueEntry:
    """A callback in the run queue."""

    __slots__ = ("run",)

    def __init__(self, run: Callable[[], object]) -> None:
        self.run: Callable[[], object] | None = run

    def cancel(self) -> None:
        """Prevent the callback from running."""
        self.run = None


class _RunQueue(threading.local):
    """The run queue of one thread, which runs one event loop at a time."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.places: deque[_QueueEntry] = deque()


_run_queue = _RunQueue()


def schedule_slice(loop: asyncio.AbstractEventLoop, run: Callable[[], object]) -> _QueueEntry:
    """Append `run` to the run queue, which runs one callback per event loop iteration. Return a cancelable entry."""
    queue = _run_queue
    if queue.loop is not loop:
        queue.loop, queue.places = loop, deque()
    if not queue.places:
        loop.call_soon(_run_first, loop, queue.places)
    place = _QueueEntry(run)
    queue.places.append(place)
    return place


def _run_first(loop: asyncio.AbstractEventLoop, places: deque[_QueueEntry]) -> None:
    run = None
    while places and run is None:
        run = places[0].run
        if run is None:
            places.popleft()
    if run is None:
        return
    # The entry stays queued while it runs, so that entries added meanwhile wait for the call scheduled here.
    loop.call_soon(_run_next, loop, places)
    run()


def _run_next(loop: asyncio.AbstractEventLoop, places: deque[_QueueEntry]) -> None:
    places.popleft()
    if places:
        _run_first(loop, places)


class _Running(threading.local):
    """The meter of the slice that one thread is running."""

    meter: Meter | None = None


_running = _Running()


class TaskRunner:
    """Runs a session's long work in time slices on the event loop, one task at a time.

    A task is a generator that yields wherever it has to wait or other sessions may run.

    Attributes:
        deadline: The perf_counter() time at which the running statement times out, or 0.0 for no timeout.
        ended_at: The perf_counter() time at which the last task ended, or 0.0.
        uninterruptible: Whether a commit has been proposed, so that cancel requests and timeouts are ignored.
        meter: Receives the CPU time of each slice.
        is_attempting: A message handler is making the first attempt of a statement that calls routines.
        node_waits: The number of waits in progress that only the node process can complete (`in_node`).
        grown_bytes: By how much the node's memory has grown while the task was running, as the watchdog has seen it.
        free_bytes_max: The most free memory that the watchdog has seen since `grown_bytes` was 0.
        before_pause: Called whenever the task is about to wait or to let other sessions run.
    """

    __slots__ = (
        "_cancelled", "_connection", "_parked", "_paused_mid_slice", "_reading", "_scheduled", "_slice_end",
        "_stack", "_suspended", "_task", "_woken", "deadline", "meter", "node_waits", "_thrown",
        "_instead", "ended_at", "free_bytes_max", "grown_bytes", "is_attempting", "uninterruptible", "before_pause",
    )  # fmt: skip

    free_bytes_max: int

    def __init__(self, connection: Connection, meter: Meter = UNMETERED) -> None:
        self.meter = meter
        self.before_pause: Callable[[], object] | None = None
        self._connection = connection
        self._task: Task | None = None
        self._stack: Stack | None = None  # The greenlet on which the current slice is running or paused
        self._paused_mid_slice = False
        self._suspended = False
        self._parked: Signal | None = None  # The signal whose wait `wake` ends
        self._instead: Callable[[], None] | None = None  # See `start_waiting`
        self._reading: Pending | None = None
        self._woken = False
        self._scheduled: Any = None
        self._slice_end = 0.0
        self._cancelled: SqlError | None = None
        self.deadline = self.ended_at = 0.0
        self.node_waits = self.grown_bytes = 0
        self.is_attempting = False
        self.uninterruptible = False
        self._thrown: BaseException | None = None  # To be raised in the task when its next slice begins

    @property
    def session(self) -> Any:
        """Return the session whose work this is."""
        return self._connection.session

    @property
    def running(self) -> bool:
        """Check whether a task is in progress, including one that is waiting for COPY data."""
        return self._task is not None

    @property
    def is_running_here(self) -> bool:
        """Check whether the caller is running inside this runner's task, and can therefore wait."""
        return self._task is not None and self._stack is getcurrent()

    @property
    def is_waiting_for_read(self) -> bool:
        """Check whether the task waits for a `Pending`."""
        return self._reading is not None

    def start(self, task: Task) -> None:
        """Run the generator `task` for its first time slice now, propagating its errors.

        If work remains, it continues from the event loop, and the connection handles no further client messages
        meanwhile.
        """
        self._task = task
        self._cancelled, self.grown_bytes = None, 0
        self._advance(None)

    def start_suspended(self, task: Task) -> None:
        """Run the first time slice of the generator `task` now, and the rest from the event loop.

        Unlike `start`, this is for a callback during which the connection has already stopped handling client messages.
        """
        self._suspended = True
        self.start(task)

    def start_waiting(self, task: Task, instead: Callable[[], None]) -> None:
        """Let `task`, which must begin by yielding seconds to wait, do so without a time slice or a stack.

        If `end_wait` is the first event, the task is closed, and the message handler `instead` takes its place. After
        any other event, such as a timer or a cancel request, the task continues as usual.
        """
        seconds = next(task)
        self._task, self._instead = task, instead
        self._cancelled, self.grown_bytes = None, 0
        self._park(seconds)

    def end_wait(self) -> None:
        """Call `wake`, or the handler that `start_waiting` was given. Call this only from the event loop."""
        if (instead := self._instead) is None:
            self.wake()
        else:
            self.abandon()
            self._connection.resume_with(instead)

    def resume_after_copy_data(self) -> None:
        """Resume a task that yielded COPY_WAIT, after COPY data has arrived."""
        self._advance(None)

    def wake(self) -> None:
        """Resume a task that is waiting for a callback (it yielded PARK).

        If it is not, its next such wait is skipped.
        """
        if self._parked is not None:
            self._parked = None
            self._unschedule()
            self._advance(None)
        else:
            self._woken = True

    def writable(self) -> None:
        """Resume a task that yielded WRITABLE, after the client has resumed reading."""
        if self._parked is WRITABLE:
            self.wake()

    @property
    def is_working(self) -> bool:
        """Check whether a task has begun and waits only for its next time slice."""
        return self._task is not None and self._parked is None

    def interrupt(self, error: SqlError) -> None:
        """Raise `error` inside the task at its next yield, unless the task has already proposed a commit."""
        if self._task is None or self.uninterruptible:
            return
        if self._parked is not None:
            self._parked = None
            self._unschedule()
            self._advance(error)
        else:
            self._cancelled = error
            if self._reading is not None:
                self._advance(None)

    def cancel_soon(self, error: SqlError) -> None:
        """Raise `error` in the running task when it next yields or is preempted. A signal handler may call this."""
        self._cancelled = error

    def abandon(self) -> None:
        """Stop the task permanently, because the connection was lost or an error was reported."""
        task, self._task = self._task, None
        self._unschedule()
        self._parked = self._instead = None
        self._woken = self._suspended = self.uninterruptible = False
        if self._paused_mid_slice:
            self._advance(GeneratorExit())
        if task is not None:
            task.close()

    def in_node[Result](self, steps: Generator[float, None, Result]) -> Generator[float, None, Result]:
        """Run `steps`, which wait for the node (for example, for a verdict), and prevent offloading meanwhile.

        A counter is needed because a suspended generator's frames are not on the stack, where the watchdog would see
        them.
        """
        self.node_waits += 1
        try:
            return (yield from steps)
        finally:
            self.node_waits -= 1

    def wait(self, signal: Signal | Pending) -> None:
        """Do what yielding `signal` does, or wait until a `Pending` is done, from any call depth inside the task.

        Raises:
            SqlError: The statement was canceled or timed out.
            Interrupted: The same, for TICK and a `Pending`, whose callers may treat errors as results.
        """
        if isinstance(signal, Pending):
            self._wait_for_read(signal)
        elif signal is PARK and self._woken:
            self._woken = False
        elif signal is PARK or signal is WRITABLE or is_sleep(signal):
            if (error := self._interruption(perf_counter())) is not None:
                raise error
            self._park(signal)
            self._pause()
        else:
            self.tick()  # Also for the empty batches that the executor yields.

    def wait_for_wake(self, seconds: float, *, keeps_barrier: bool = False) -> None:
        """Call `wait` for at most `seconds`, unless `wake` has already been called.

        Args:
            keeps_barrier: The wake-up waits for no other session, so the last read barrier may still be shared.

        Raises:
            RuntimeError: The caller is not running inside this task.
        """
        if not self.is_running_here:
            self.abandon_attempt()
            raise RuntimeError("cannot wait outside the running task")
        fresh_until, slice_end = self._connection.fresh_until, self._slice_end
        self.wait(PARK if self._woken else seconds)
        self._slice_end = slice_end  # One callback may wake many tasks, which must not each run for a whole slice.
        if keeps_barrier:
            self._connection.fresh_until = fresh_until

    def _pause(self) -> None:
        """Leave the slice in the middle, until `_advance` continues it."""
        self._paused_mid_slice = True
        switch_back()

    def _wait_for_read(self, pending: Pending) -> None:
        """Like `preempt`, this leaves calls of `wake` to the code that waits for them."""
        while (error := self._interruption(now := perf_counter())) is None:
            if pending.is_done:
                return
            self._reading = pending
            self._suspend()
            pending.callbacks.append(self._continue_after_read)
            if self.deadline and not self.uninterruptible:
                self._scheduled = self._connection.loop.call_later(self.deadline - now, self._continue)
            try:
                self._pause()
            finally:
                self._reading = None
                self._unschedule()
        raise Interrupted(error)

    def _continue_after_read(self) -> None:
        if self._reading is not None and self._reading.is_done:
            self._advance(None)

    def preempt(self, seconds: float = 0.0) -> None:
        """Suspend the task at an arbitrary point, and let other sessions run for at least `seconds`.

        This may be called from a signal handler. Unlike `wait_for_wake`, it does not consume a `wake` call that other
        code is waiting for, and it raises an exception that intermediate handlers cannot mistake for a result.

        Raises:
            Interrupted: The statement was canceled or timed out.
        """
        self.abandon_attempt()
        self._suspend()
        loop = self._connection.loop
        self._scheduled = loop.call_later(seconds, self._continue) if seconds else schedule_slice(loop, self._continue)
        self._pause()
        error = self._interruption(perf_counter())
        if error is not None:
            raise Interrupted(error)

    def hold_back(self, seconds: float) -> None:
        """Make the session wait: here if the caller is inside the task, and otherwise before its next message.

        Unlike `preempt`, this raises no error, so the caller may have done work that it cannot undo. A cancel request
        or a timeout takes effect at the task's next check, and so cannot be used to skip the wait.
        """
        if self.is_running_here:
            self._suspend()
            self._scheduled = self._connection.loop.call_later(seconds, self._continue)
            self._pause()
        else:
            self._connection.pause_input(seconds)

    def abandon_attempt(self) -> None:
        """Raise `MustRetry` if `is_attempting`, so that the statement is undone and runs again as a task."""
        if self.is_attempting:
            raise MustRetry

    def tick(self) -> bool:
        """Do what yielding TICK does, from any call depth. Return False, and do nothing, outside the task."""
        if self._task is None or self._stack is not getcurrent():
            return False
        now = perf_counter()
        if now >= self._slice_end or self._cancelled is not None:
            self.preempt()
        return True

    def run_here[Result](self, steps: Generator[Any, None, Result]) -> Result:
        """Run a generator of signals to its end, from any call depth inside the task, and return its result."""
        thrown: BaseException | None = None
        try:
            while True:
                signal = steps.send(None) if thrown is None else steps.throw(thrown)
                thrown = None
                try:
                    self.wait(signal)
                except BaseException as error:
                    thrown = error.error if isinstance(error, Interrupted) else error
        except StopIteration as end:
            result: Result = end.value
            return result

    def _unschedule(self) -> None:
        if self._scheduled is not None:
            self._scheduled.cancel()
            self._scheduled = None

    def _continue(self) -> None:
        self._scheduled = self._parked = None
        if self._task is not None:
            self._advance(None)

    def _advance(self, error: BaseException | None) -> None:
        """Resume the task until it next suspends. Raise the task's error if it fails without ever having suspended."""
        self._instead = None
        outer, _running.meter = _running.meter, self.meter
        if outer is not None:  # This task was woken from another's slice.
            outer.stop()
        self.meter.start(thread_time if self._suspended else perf_counter)
        self._slice_end = perf_counter() + SLICE_SECONDS
        try:
            if self._paused_mid_slice:
                self._paused_mid_slice, stack = False, self._stack
                assert stack is not None
                outcome = stack.resume(error)
            else:
                self._thrown = error
                stack = self._stack = take_stack(self)
                outcome = stack.resume()
            if outcome is not None:
                if self._stack is stack:  # Otherwise the connection has gone on to another task.
                    self._stack = None
                if outcome[1] is not None and not isinstance(outcome[1], GeneratorExit):
                    raise outcome[1]
        finally:
            self.meter.stop()
            _running.meter = outer
            if outer is not None:
                outer.start()

    def _resume_connection(self, error: SqlError | None) -> None:
        self.meter.stop()  # The connection goes on to later messages, which are timed separately.
        _running.meter = None
        assert self._stack is not None
        self._stack.waiter = None  # Their inline attempts run on this greenlet, but not in this task.
        self._connection.resume(error)

    def run(self) -> None:
        """Run the task until its time slice ends, it waits, or it finishes. Called on the slice's own greenlet."""
        task = self._task
        assert task is not None
        error, self._thrown = self._thrown, None
        try:
            while True:
                signal = task.send(None) if error is None else task.throw(error)
                error = None
                if signal is TICK:
                    now = perf_counter()
                    error = self._interruption(now)
                    if error is not None or now < self._slice_end:
                        continue
                    self._suspend()
                    self._scheduled = schedule_slice(self._connection.loop, self._continue)
                    return
                if signal is COPY_WAIT:
                    if self._suspended:
                        self._suspended = False
                        self._resume_connection(None)
                    return
                if signal is PARK and self._woken:
                    self._woken = False
                elif self._cancelled is not None and not self.uninterruptible:
                    error, self._cancelled = self._cancelled, None
                else:
                    self._park(signal)
                    return
        except StopIteration:
            self._finish(None)
        except SqlError as failure:
            self._finish(failure)
        except Interrupted as end:
            self._finish(end.error)
        except StatementFailed as failure:
            self._finish(client_error(failure))
        except RecursionError:
            self._finish(SqlError("54001", "stack depth limit exceeded"))
        except NodeFatal:
            raise  # Propagates to the event loop's exception handler, which stops the node.
        except Exception as failure:
            logger.exception("a statement failed with an internal error")
            self._finish(SqlError("XX000", f"internal error: {type(failure).__name__}: {failure}"))

    def _interruption(self, now: float) -> SqlError | None:
        if self.uninterruptible:
            return None
        if self._cancelled is not None:
            error, self._cancelled = self._cancelled, None
            return error
        if self.deadline and now >= self.deadline:
            self.deadline = 0.0
            return statement_timeout()
        return None

    def _park(self, signal: Signal) -> None:
        """Begin to wait for PARK, WRITABLE or seconds. The caller then ends or pauses the slice."""
        self._suspend()
        self._parked = signal
        self._connection.fresh_until = 0.0
        if signal is PARK:
            return
        loop, seconds = self._connection.loop, inf if isinstance(signal, _Named) else signal
        if self.deadline and (remaining := self.deadline - perf_counter()) < seconds:
            self._scheduled = loop.call_later(max(remaining, 0.0), self.interrupt, statement_timeout())
        elif seconds != inf:
            self._scheduled = loop.call_later(seconds, self._continue)

    def _suspend(self) -> None:
        if self.before_pause is not None:
            self.before_pause()
        if not self._suspended:
            self._suspended = True
            self._connection.suspend()

    def _finish(self, error: SqlError | None) -> None:
        self._task, self.ended_at = None, perf_counter()
        self.uninterruptible = self._woken = False
        if self._suspended:
            self._suspended = False
            self._resume_connection(error)
        elif error is not None:
            raise error


class Wakeup:
    """A callback that ends a task's `sleep`. Unlike `TaskRunner.wake`, a late call cannot end another wait."""

    def __init__(self, tasks: TaskRunner) -> None:
        self._tasks = tasks
        self._is_waiting = False

    def __call__(self, _: object = None) -> None:
        if self._is_waiting:
            self._tasks.wake()

    def sleep(self, seconds: float) -> Generator[float]:
        """Wait until this object is called, or for at most `seconds`."""
        self._is_waiting = True
        try:
            yield seconds
        finally:
            self._is_waiting = False


def until_done(tasks: TaskRunner, future: asyncio.Future[Any]) -> Generator[float]:
    """Make a task wait until a future is done. If the task ends first, cancel the future."""
    future.add_done_callback(wakeup := Wakeup(tasks))
    try:
        while not future.done():
            yield from wakeup.sleep(1.0)
    finally:
        future.cancel()


def client_error(failure: StatementFailed) -> SqlError:
    """Return the error that a client receives for a failure below the SQL layer."""
    return SqlError(failure.sqlstate, str(failure), hint=failure.hint)


def statement_timeout() -> SqlError:
    """Return PostgreSQL's 57014 error for a statement timeout."""
    return SqlError("57014", "canceling statement due to statement timeout")
