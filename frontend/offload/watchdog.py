"""A watchdog timer that detects callbacks that block the event loop, with no per-statement overhead.

`setitimer(ITIMER_PROF)` advances only while the process uses CPU time. On each tick, the signal handler inspects the
stack:

- A callback has exceeded its time slice if it was already running at the previous tick and its thread has used
  `slice_seconds` of CPU time since it was first seen. CPU time is used so that load from other processes does not
  count.
- If the callback is a task that is parsing, planning, or executing a statement, it is preempted: its stack is suspended
  until other sessions have run.
- Otherwise it is offloaded to a forked worker, provided that it is a statement at a safepoint (`WorkerPool.offload`).
- Background work, such as an index build or a change stream, is preempted while it evaluates an expression,
  decodes an array of composite values, or runs a `SUSPENDABLE` function.

**Memory.** The growth of the process since the previous tick is charged to the work that is running. Work that has
taken more than it has left for all others fails with 53200. It can therefore double once more within the limit.

The timer is not armed before each statement or disarmed after it, so no code path can forget to do so.
"""

from __future__ import annotations

import asyncio
import atexit
import signal
import time
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING

from greenlet import getcurrent

from frontend.errors import SqlError
from frontend.evaluation.safepoints import (
    INLINE_ENTRY_POINTS,
    OPTIONAL,
    PLAN_FILE,
    PLANNING,
    ROUTINE_STEPS,
    SUSPENDABLE,
)
from frontend.offload.interruptible import (
    OFFLOADABLE_STEP,
    is_building_shared_cache,
    is_preemptible,
    is_switching_context,
)
from frontend.offload.tasks import TaskRunner, schedule_slice
from storage import waiting
from storage.encoding.rows import restore_records

if TYPE_CHECKING:
    from frontend.offload.worker_pool import WorkerPool

TICK_SECONDS = 0.008
SLICE_SECONDS = 0.012
"""The CPU time after which the watchdog intervenes: four times the slice after which a task yields voluntarily."""

PLANNING_SECONDS = 0.08
"""The CPU time after which planning is offloaded. It is longer because only plans built in the node are cached."""

WINDOW_SECONDS = 60.0

GROWTH_BYTES_MIN = 128 << 20
"""The memory that work may take however little is free. It covers work_mem, and caches that the work fills."""

_RUN = asyncio.Runner.run.__code__
_RESTORE = restore_records.__code__
_SLICE = TaskRunner.run.__code__
_NESTED = TaskRunner.run_here.__code__  # Its callers expect to be suspended, as when a routine runs DDL.


class Watchdog:
    """A monitor that preempts or offloads long-running event loop callbacks between `start` and `stop`.

    Args:
        workers: The pool to which statements are offloaded. If None, callbacks are only measured.
        slice_seconds: The CPU time for which a callback may run. If it is less than `TICK_SECONDS`, every callback that
            is running at a tick exceeds it, which lets tests offload at arbitrary points.
        free_bytes: Returns how much more memory the process may use.
    """

    def __init__(
        self, workers: WorkerPool | None, slice_seconds: float = SLICE_SECONDS, free_bytes: Callable[[], int] = int
    ) -> None:
        self._free_bytes = free_bytes
        self._last_free_bytes = free_bytes()
        self._workers = workers
        self._slice_seconds = slice_seconds
        self._planning_seconds = slice_seconds / SLICE_SECONDS * PLANNING_SECONDS
        self._loop: asyncio.AbstractEventLoop | None = None
        self._callback: FrameType | None = None  # Outermost frame of the running callback
        self._since = 0.0  # The thread's CPU time when that callback was first seen
        self._is_forgetting = False
        self._longest = (0.0, 0.0)  # Longest callback in the current and the previous window
        self._window_end = 0.0

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Install the SIGPROF handler and start the timer. Must be called in the main thread."""
        self._loop = loop
        atexit.register(self.stop)  # A tick after Python has removed the handler would kill the process.
        signal.signal(signal.SIGPROF, self._tick)
        signal.siginterrupt(signal.SIGPROF, False)
        interval = min(TICK_SECONDS, self._slice_seconds)
        signal.setitimer(signal.ITIMER_PROF, interval, interval)

    def stop(self) -> None:
        """Stop the timer and ignore further ticks."""
        signal.setitimer(signal.ITIMER_PROF, 0.0)
        signal.signal(signal.SIGPROF, signal.SIG_IGN)
        atexit.unregister(self.stop)
        self._loop = self._callback = None

    @property
    def longest_slice_seconds(self) -> float:
        """Return the longest CPU time of a single callback in the last one to two minutes, accurate to one tick."""
        self._rotate_window(time.monotonic())
        return max(self._longest)

    def _rotate_window(self, now: float) -> None:
        if now >= self._window_end:
            self._longest = (0.0, self._longest[0] if now < self._window_end + WINDOW_SECONDS else 0.0)
            self._window_end = now + WINDOW_SECONDS

    def _tick(self, number: int, frame: FrameType | None) -> None:
        if self._loop is None or self._loop.is_closed():
            return  # The process is about to exit.
        waiter = getattr(getcurrent(), "waiter", None)
        excess = self._charge(waiter)
        if excess is not None and isinstance(waiter, TaskRunner):
            waiter.cancel_soon(excess)
        callback = _callback(frame)
        now = time.thread_time()
        if callback is not self._callback:
            self._callback, self._since = callback, now
            if not self._is_forgetting:
                self._is_forgetting = True
                self._loop.call_soon(self._forget)  # Otherwise an idle process would keep the frame's objects alive.
            if self._slice_seconds >= TICK_SECONDS:
                return
        if callback is None:
            return
        lasted = now - self._since
        if lasted > self._longest[0]:
            self._rotate_window(time.monotonic())
            self._longest = (max(lasted, self._longest[0]), self._longest[1])
        if self._workers is None or (lasted < self._slice_seconds and self._slice_seconds >= TICK_SECONDS):
            return
        task = task_to_preempt(frame)
        if task is not None:
            task.preempt()
        elif isinstance(waiter, waiting.Job) and _is_evaluating(frame) and not is_switching_context(frame):
            if excess is not None:
                raise excess
            pending = waiting.Pending()
            # After `stop`, nothing could preempt the work again, and it would keep the node from exiting.
            schedule_slice(self._loop, lambda: None if self._loop is None else pending.finish())
            waiter.wait(pending)
        elif lasted >= self._planning_seconds or not _is_planning(frame) or is_building_shared_cache(frame):
            self._workers.offload(frame, is_only_slow=True)

    def _charge(self, waiter: TaskRunner | waiting.Job | None) -> SqlError | None:
        """Charge the memory's growth to the running work. Return the error with which it must end, if any."""
        before, free_bytes = self._last_free_bytes, self._free_bytes()
        self._last_free_bytes = free_bytes
        if waiter is None:
            return None

        # What other callbacks and threads free for the work, such as its output or its spilled writes, is not
        # subtracted, so the sum of a long load keeps rising. The growth since its lowest point bounds that.
        waiter.free_bytes_max = max(waiter.free_bytes_max, before) if waiter.grown_bytes else before
        waiter.grown_bytes = min(waiter.grown_bytes + before - free_bytes, waiter.free_bytes_max - free_bytes)
        if waiter.grown_bytes <= max(free_bytes, GROWTH_BYTES_MIN):
            return None
        detail = f"The statement has taken {waiter.grown_bytes >> 20} MB, more than memory_bytes leaves for all others."
        return SqlError(
            "53200", "out of memory", detail=detail, hint="Do less in one statement, or raise memory_bytes."
        )

    def _forget(self) -> None:
        self._is_forgetting = False
        self._callback = None


def _callback(frame: FrameType | None) -> FrameType | None:
    """Return the outermost frame of the running event loop callback, or None between callbacks.

    A task's slice runs on its own greenlet, so the search continues through the parent greenlets.
    """
    outermost = None
    stack = getcurrent()
    while True:
        while frame is not None:
            if frame.f_code is _RUN:
                return outermost
            outermost, frame = frame, frame.f_back
        if stack.parent is None:
            return outermost
        stack = stack.parent
        frame = stack.gr_frame


def _is_planning(frame: FrameType | None) -> bool:
    while frame is not None:
        if id(frame.f_code) in PLANNING:
            return True
        frame = frame.f_back
    return False


def _is_evaluating(frame: FrameType | None) -> bool:
    """Check whether `frame` is preemptible code in an expression, a `SUSPENDABLE` function or `restore_records`."""
    while frame is not None and is_preemptible(frame):
        if (
            frame.f_code.co_filename.startswith(PLAN_FILE)
            or id(frame.f_code) in SUSPENDABLE
            or frame.f_code is _RESTORE
        ):
            return True
        frame = frame.f_back
    return False


def task_to_preempt(frame: FrameType | None) -> TaskRunner | None:
    """Return the task that is parsing, planning, or executing a statement in `frame`, if it can be preempted now.

    A plan that will be executed immediately must be built for the snapshot that it reads, so planning is preemptible
    only once the snapshot is fixed. Return None for offloadable work, which is offloaded instead, and for `OPTIONAL`
    work, which is abandoned if it takes too long.
    """
    if is_switching_context(frame):
        return None
    can_wait, innermost = False, frame
    while frame is not None:
        code = frame.f_code
        if code is _SLICE or code is _NESTED:
            runner: TaskRunner = frame.f_locals["self"]
            return runner if can_wait else None
        number = id(code)
        if number in ROUTINE_STEPS and frame is not innermost:
            runner = frame.f_locals["self"].tasks
            return runner if runner.is_running_here or runner.is_attempting else None
        if code is OFFLOADABLE_STEP or number in INLINE_ENTRY_POINTS or number in OPTIONAL:
            return None
        if not is_preemptible(frame) and (frame is innermost or number not in SUSPENDABLE):
            return None
        if number in PLANNING:
            context = frame.f_locals.get("context")
            can_wait = context is None or context.has_snapshot
        can_wait = can_wait or number in SUSPENDABLE or code.co_filename.startswith(PLAN_FILE)
        frame = frame.f_back
    return None
