"""An event loop with virtual time, whose callbacks belong to simulated processes.

    run ─▶ ready callbacks, in the order they were scheduled ─▶ nothing ready: time jumps to the next timer ─▶ …

Real code (asyncio tasks, streams, the replica's callback chain) runs on it unchanged. There is no waiting or polling,
and there are no threads or sockets. A run therefore depends only on its inputs, and the same seed gives exactly the
same order of callbacks.

**Processes.** Several nodes share the loop, and any of them can be killed or paused at any time. Every callback carries
a `contextvars` context, which asyncio inherits from the code that schedules it. A context variable names the `Process`
that owns the callback. A dead process's callbacks are dropped without cleanup, as with SIGKILL. A paused process's
callbacks are deferred until it resumes, as with SIGSTOP. Code that calls into another process, such as the network,
schedules the call in that process's context.

A killed process's suspended coroutines are kept alive until the loop is closed. Otherwise the garbage collector would
run their `finally` blocks at an unpredictable time.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import inspect
from asyncio import Handle, TimerHandle
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from tests.simulation.assertions import FailedAssertion, failed_assertion

_process: contextvars.ContextVar[Process | None] = contextvars.ContextVar("simulated_process", default=None)


class Deadlock(AssertionError):
    """The run has not finished, but no callback or timer is scheduled."""


class OutOfTime(AssertionError):
    """The run did not finish within its virtual time limit."""


class Process:
    """An owner of callbacks: one incarnation of a node, or a client.

    Attributes:
        name: The name used in traces.
        alive: Permanently False once the process is killed.
        paused: Whether its callbacks are deferred.
        context: The context in which to schedule its callbacks.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = True
        self.paused = False
        self.deferred: list[Handle] = []
        self.context = contextvars.copy_context()
        self.context.run(_process.set, self)

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call `function` immediately in this process's context and return its result."""
        return self.context.copy().run(function, *arguments)


def current_process() -> Process | None:
    """Return the process that owns the running callback, or None."""
    return _process.get()


class SimulatedLoop(asyncio.AbstractEventLoop):
    """A deterministic asyncio event loop with virtual time. See the module docstring.

    Args:
        executor_seconds: Returns the virtual duration of one `run_in_executor` call.

    Attributes:
        steps: The number of callbacks run so far.
        errors: Uncaught exceptions, as (process name, description, exception).
        after_step: Called with the process after each callback that belongs to a process.
    """

    def __init__(self, executor_seconds: Callable[[], float] = lambda: 0.0) -> None:
        self._now = 0.0
        self._ready: deque[tuple[Handle, Process | None]] = deque()
        self._timers: list[tuple[float, int, TimerHandle, Process | None]] = []
        self._sequence = 0
        self._closed = False
        self._running = False
        self._stopping = False
        self._tasks: list[tuple[asyncio.Task[Any], Process | None]] = []
        self._tasks_max = 256
        self._failed_assertion: FailedAssertion | None = None
        self._executor_seconds = executor_seconds
        self.steps = 0
        self.errors: list[tuple[str, str, BaseException | None]] = []
        self.after_step: Callable[[Process], None] | None = None

    # ---- scheduling -------------------------------------------------------------------------------------------------

    def time(self) -> float:
        """Return the virtual seconds since the loop was created."""
        return self._now

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None) -> Handle:  # type: ignore[override]
        """Schedule `callback` after the callbacks that are already ready."""
        handle = Handle(callback, args, self, context)
        if not self._closed:
            self._ready.append((handle, handle._context.get(_process)))
        return handle

    call_soon_threadsafe = call_soon

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> TimerHandle:
        """Schedule `callback` after `delay` virtual seconds."""
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> TimerHandle:
        """Schedule `callback` at virtual time `when`. Timers with equal times run in scheduling order."""
        handle = TimerHandle(when, callback, args, self, context)
        handle._scheduled = True
        if not self._closed:
            self._sequence += 1
            heapq.heappush(self._timers, (when, self._sequence, handle, handle._context.get(_process)))
        return handle

    def _timer_handle_cancelled(self, handle: TimerHandle) -> None:
        """Ignore asyncio's notification. A canceled timer is dropped when it comes due."""

    def create_future(self) -> asyncio.Future[Any]:
        """Create a future attached to this loop."""
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, Any] | Generator[Any, None, Any],
        *,
        name: str | None = None,
        context: contextvars.Context | None = None,
    ) -> asyncio.Task[Any]:
        """Create a task and keep a reference to it until it is done."""
        if self._closed:
            coro.close()
        task: asyncio.Task[Any] = asyncio.Task(coro, loop=self, name=name, context=context)
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        self._tasks.append((task, (context or contextvars.copy_context()).get(_process)))
        if len(self._tasks) > self._tasks_max:
            self._tasks = [each for each in self._tasks if not each[0].done() or each[0]._log_traceback]  # type: ignore[attr-defined]
            self._tasks_max = 2 * len(self._tasks) + 256
        return task

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Run `func` to completion in the loop's own thread after a virtual delay."""
        future = self.create_future()

        def work() -> None:
            if future.cancelled():
                return
            try:
                future.set_result(func(*args))
            except BaseException as error:
                future.set_exception(error)

        self.call_later(self._executor_seconds(), work)
        return future

    # ---- processes --------------------------------------------------------------------------------------------------

    def kill(self, process: Process) -> None:
        """Kill `process`, so that none of its callbacks runs again."""
        process.alive = False
        process.deferred.clear()

    def pause(self, process: Process) -> None:
        """Defer the callbacks of `process` until `resume`."""
        process.paused = True

    def resume(self, process: Process) -> None:
        """Resume `process` and schedule its deferred callbacks in order."""
        process.paused = False
        self._ready.extend((handle, process) for handle in process.deferred)
        process.deferred.clear()

    def note_error(self, error: BaseException | None, process: Process | None) -> None:
        """End the run after this callback if `error` comes from a failed assertion of the production code.

        A process that was killed in the middle of a callback runs on without its disk, so its errors mean nothing.
        """
        if self._failed_assertion is None and (process is None or process.alive):
            self._failed_assertion = failed_assertion(error)

    def failures(self) -> list[tuple[str, BaseException]]:
        """Return (process name, exception) for each unretrieved task exception in a live process."""
        found = []
        for task, process in self._tasks:
            if task.done() and not task.cancelled() and process is not None and process.alive:
                error = task.exception() if getattr(task, "_log_traceback", False) else None
                if error is not None:
                    found.append((process.name, error))
        return found

    # ---- running ----------------------------------------------------------------------------------------------------

    def run_until_complete(self, future: Any, *, seconds_max: float = float("inf")) -> Any:
        """Run until a coroutine or future is done, and return its result.

        Raises:
            Deadlock: Nothing is scheduled and the future is not done.
            OutOfTime: The future is not done within `seconds_max` virtual seconds.
            FailedAssertion: An assertion of the production code has failed, even if that code has caught the error.
        """
        task = asyncio.ensure_future(future, loop=self)
        deadline = self._now + seconds_max
        asyncio._set_running_loop(self)
        self._running = True
        try:
            while not task.done():
                self._step(deadline)
        finally:
            self._running = False
            asyncio._set_running_loop(None)
        return task.result()

    def _step(self, deadline: float) -> None:
        if self._ready:
            handle, process = self._ready.popleft()
        elif self._timers:
            when, _, handle, process = heapq.heappop(self._timers)
            if handle.cancelled():
                return
            if when > deadline:
                raise OutOfTime(f"not finished at {deadline:.3f} s")
            self._now = max(self._now, when)
        else:
            raise Deadlock(f"nothing is scheduled at {self._now:.6f} s")
        if handle.cancelled():
            return
        if process is not None:
            if not process.alive:
                return
            if process.paused:
                process.deferred.append(handle)
                return
        self.steps += 1
        task = getattr(handle._callback, "__self__", None)  # type: ignore[attr-defined]
        handle._run()

        # Reading the attribute does not count as retrieving the exception, which `failures` may still report.
        if isinstance(task, asyncio.Task) and task._exception is not None:
            self.note_error(task._exception, process)
        if self._failed_assertion is not None:
            raise self._failed_assertion

        if process is not None and self.after_step is not None:
            self.after_step(process)

    def is_running(self) -> bool:
        """Check whether `run_until_complete` is in progress."""
        return self._running

    def is_closed(self) -> bool:
        """Check whether `close` was called."""
        return self._closed

    def close(self) -> None:
        """Discard all callbacks and tasks. Callbacks that finalizers schedule later never run either."""
        self._closed = True
        for task, _ in self._tasks:
            coroutine: Any = task.get_coro()
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                coroutine.close()  # Killed before its first step; avoid Python's "never awaited" warning.
        self._ready.clear()
        self._timers.clear()
        self._tasks.clear()

    async def shutdown_asyncgens(self) -> None:
        """Do nothing, because this loop does not track asynchronous generators."""

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Do nothing, because this loop has no executor."""

    def get_debug(self) -> bool:
        """Return False, because debug mode is not supported."""
        return False

    def set_debug(self, enabled: bool) -> None:
        """Do nothing. Debug mode is not supported because it reads the real clock."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record an uncaught exception as an error of the run, unless its process is dead."""
        # A failed callback is reported outside its context.
        process = context["handle"]._context.get(_process) if "handle" in context else _process.get()
        if not self._closed and (process is None or process.alive):
            name = "-" if process is None else process.name
            self.errors.append((name, str(context.get("message")), context.get("exception")))
            self.note_error(context.get("exception"), process)
