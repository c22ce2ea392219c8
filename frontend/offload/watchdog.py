"""Who keeps the event loop for too long? A timer that costs a statement nothing.

`setitimer(ITIMER_PROF)` runs only while the process works. At each tick the handler looks at the stack:

- the loop runs the same callback as at the last tick, and its thread has used `slice_seconds` of processor time since (a machine
  that is loaded by others must not count): the callback outstays;
- a task that reads, plans or runs a statement gives way there and then: its stack is left as it is until others have run;
- what else outstays goes on in a copy of the node, if it is a statement at a place where it may be left (`Copies.leave`).

Nothing is armed before a statement or disarmed after it, and so nothing can be forgotten.
"""

from __future__ import annotations

import asyncio
import atexit
import signal
import time
from types import FrameType
from typing import TYPE_CHECKING

from greenlet import getcurrent

from frontend.evaluation.safepoints import BOUNDED, FOR_LATER, OPTIONAL, PLAN_FILE, PLANNING
from frontend.offload.interruptible import CARRIED, is_preemptible
from frontend.offload.tasks import TaskRunner

if TYPE_CHECKING:
    from frontend.offload.worker_pool import Copies

TICK_SECONDS = 0.008
SLICE_SECONDS = 0.012
"""Four times what a task takes before it gives way."""

PLANNING_SECONDS = 0.08
"""A plan that is made here is kept for the next time; one that a copy makes is not. So planning may take longer."""

WINDOW_SECONDS = 60.0

_RUN = asyncio.Runner.run.__code__
_SLICE = TaskRunner.run_slice.__code__


class Watchdog:
    """Watches the event loop of this process, from `start` to `stop`.

    Args:
        copies: where statements go on; None: they are only measured.
        slice_seconds: processor time after which a callback outstays. Less than `TICK_SECONDS`: whatever is at work at a tick does, which
            is for tests of leaving anywhere.
    """

    def __init__(self, copies: Copies | None, slice_seconds: float = SLICE_SECONDS) -> None:
        self._copies = copies
        self._slice_seconds = slice_seconds
        self._planning_seconds = slice_seconds / SLICE_SECONDS * PLANNING_SECONDS
        self._loop: asyncio.AbstractEventLoop | None = None
        self._callback: FrameType | None = None  # the outermost frame of what the loop runs
        self._since = 0.0  # the thread's processor time when it was first seen
        self._is_forgetting = False
        self._longest = (0.0, 0.0)  # in this window and the one before
        self._window_end = 0.0

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Call this in the main thread."""
        self._loop = loop
        atexit.register(self.stop)  # a tick after Python has let go of the handler would end the process by its signal
        signal.signal(signal.SIGPROF, self._tick)
        signal.siginterrupt(signal.SIGPROF, False)
        interval = min(TICK_SECONDS, self._slice_seconds)
        signal.setitimer(signal.ITIMER_PROF, interval, interval)

    def stop(self) -> None:
        """Nothing is watched any more."""
        signal.setitimer(signal.ITIMER_PROF, 0.0)
        signal.signal(signal.SIGPROF, signal.SIG_IGN)
        atexit.unregister(self.stop)
        self._loop = self._callback = None

    @property
    def longest_slice_seconds(self) -> float:
        """The longest that the loop ran one callback within the last minute or two, in processor time, a tick more or less."""
        self._turn_window(time.monotonic())
        return max(self._longest)

    def _turn_window(self, now: float) -> None:
        if now >= self._window_end:
            self._longest = (0.0, self._longest[0] if now < self._window_end + WINDOW_SECONDS else 0.0)
            self._window_end = now + WINDOW_SECONDS

    def _tick(self, number: int, frame: FrameType | None) -> None:
        if self._loop is None or self._loop.is_closed():
            return  # the process is about to end
        callback = _callback(frame)
        now = time.thread_time()
        if callback is not self._callback:
            self._callback, self._since = callback, now
            if not self._is_forgetting:
                self._is_forgetting = True
                self._loop.call_soon(self._forget)  # an idle process would keep what the frame holds
            if self._slice_seconds >= TICK_SECONDS:
                return
        if callback is None:
            return
        lasted = now - self._since
        if lasted > self._longest[0]:
            self._turn_window(time.monotonic())
            self._longest = (max(lasted, self._longest[0]), self._longest[1])
        if self._copies is None or (lasted < self._slice_seconds and self._slice_seconds >= TICK_SECONDS):
            return
        task = _task_to_halt(frame)
        if task is not None:
            task.give_way()
        elif lasted >= self._planning_seconds or not _is_planning(frame):
            self._copies.leave(frame)

    def _forget(self) -> None:
        self._is_forgetting = False
        self._callback = None


def _callback(frame: FrameType | None) -> FrameType | None:
    """The outermost frame of what the loop runs; None between callbacks. A task's slice has a stack of its own, above the loop's."""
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


def _task_to_halt(frame: FrameType | None) -> TaskRunner | None:
    """The task that reads, plans or runs a statement in these frames and can give way just now.

    What is planned to be run at once must be planned for the snapshot that it will read, so that one must be fixed. What can go on in a
    copy does so, and `OPTIONAL` work is given up where it takes long.
    """
    can_wait = False
    while frame is not None:
        code = frame.f_code
        if code is _SLICE:
            runner: TaskRunner = frame.f_locals["self"]
            return runner if can_wait else None
        number = id(code)
        if code is CARRIED or number in BOUNDED or number in OPTIONAL or not is_preemptible(frame):
            return None
        if number in PLANNING:
            context = frame.f_locals.get("context")
            can_wait = context is None or context.has_snapshot
        can_wait = can_wait or number in FOR_LATER or code.co_filename.startswith(PLAN_FILE)
        frame = frame.f_back
    return None
