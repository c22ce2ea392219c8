"""Straight-line code that can wait: how a session does what takes more than a moment.

Whatever may be long (a scan, a DDL backfill, a COPY, a commit) is written as a generator that yields a `Signal` where it
gives way. `TaskRunner` drives it: the first slice runs inside the message handler, so that short work never leaves it; when a
slice is over, the connection is suspended and the rest is scheduled behind other sessions' work.

    TICK        give way if the slice is over; cancel and statement_timeout are looked at here
    PARK        wait until `wake` is called (a verdict, a reserved sequence block)
    WRITABLE    wait until the client reads what was sent
    COPY_WAIT   the message handler returns; the next CopyData continues
    Sleep(s)    wait that long (pg_sleep)

No asyncio task or future is involved, so waiting for a verdict costs one callback.

**One slice a turn.** The event loop runs all that is due before it looks at sockets again. A commit takes several such turns, on its way to the disk, to
other nodes and back, and would wait for the slices of all busy sessions in each. So slices stand in line (`in_line`), and a turn has one of them.

**Waiting in the middle of an expression.** nextval is called by plain functions, deep inside a plan, a sort key or a default, where no
generator can yield. So each slice runs on a stack of its own (a greenlet), and `TaskRunner.stand_still` leaves it as it is until
`wake`, a cancel or a timeout. Stacks are used again, since making one takes longer than most slices; going to one and back costs
0.4 µs a slice.

All stacks share one piece of memory, and whichever runs has its place there; what else was in that place is copied away meanwhile.
The event loop's own frames must never be: libuv keeps pointers to them, and a slice that closes a socket follows one. So every stack
begins `LOOP_BYTES_MAX` below the stack that makes it.

**Planning** neither yields nor waits: it is plain functions, too, and nobody can say which of them will take long. There the watchdog
(`frontend.offload.watchdog`) makes the task give way from outside, between any two instructions.
"""

from __future__ import annotations

import asyncio
import ctypes
import logging
import threading
from collections import deque
from collections.abc import Callable, Generator
from contextvars import copy_context
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from greenlet import getcurrent, greenlet

from frontend.errors import SqlError
from frontend.sql.executor.state import Sleep
from journal.errors import NodeFatal

if TYPE_CHECKING:
    from frontend.wire.session_contract import Connection

SLICE_SECONDS = 0.003
"""How long one session works before others get their turn."""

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

Result = TypeVar("Result")
Signal = _Named | Sleep
Task = Generator[Signal, None, None]


class Interrupted(BaseException):
    """A statement ends while it is planned. No Exception: planning tries things out, and takes their errors for an answer."""

    def __init__(self, error: SqlError) -> None:
        super().__init__(str(error))
        self.error = error


STACKS_KEPT_MAX = 16


class _Place:
    """Something that waits for its turn."""

    __slots__ = ("run",)

    def __init__(self, run: Callable[[], object]) -> None:
        self.run: Callable[[], object] | None = run

    def cancel(self) -> None:
        """It is not to run any more."""
        self.run = None


class _Line(threading.local):
    """Of each thread, which runs one event loop at a time."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.places: deque[_Place] = deque()


_line = _Line()


def in_line(loop: asyncio.AbstractEventLoop, run: Callable[[], object]) -> _Place:
    """Call `run` soon, behind what waits already, and with nothing else of this kind in the same turn of the loop."""
    line = _line
    if line.loop is not loop:
        line.loop, line.places = loop, deque()
    if not line.places:
        loop.call_soon(_run_first, loop, line.places)
    place = _Place(run)
    line.places.append(place)
    return place


def _run_first(loop: asyncio.AbstractEventLoop, places: deque[_Place]) -> None:
    run = None
    while places and run is None:
        run = places[0].run
        if run is None:
            places.popleft()
    if run is None:
        return
    # It stays in line while it runs: who joins then comes after the call that is made here.
    loop.call_soon(_run_next, loop, places)
    run()


def _run_next(loop: asyncio.AbstractEventLoop, places: deque[_Place]) -> None:
    places.popleft()
    if places:
        _run_first(loop, places)


class _Stacks(threading.local):
    """Each thread has its own: a stack cannot go to another one."""

    def __init__(self) -> None:
        self.idle: list[greenlet] = []


_stacks = _Stacks()
_next_slice: list[tuple[TaskRunner, BaseException | None]] = []
"""Handed over from who begins a slice to the stack that runs it: an argument would be kept alive as long as the stack is idle."""


LOOP_BYTES_MAX = 64 << 10
"""More than the event loop ever has on the stack (libuv: 15 KB, where it looks for events)."""


class _LoopRoom(ctypes.Structure):
    _fields_ = [("room", ctypes.c_char * LOOP_BYTES_MAX)]


_call_below = ctypes.CFUNCTYPE(None, _LoopRoom)
"""Makes a function that gets so many bytes as an argument, which C passes on the stack."""


def _new_stack() -> greenlet:
    """A stack that waits for its first slice. It begins where it is first switched to."""
    stack = greenlet(_run_slices)
    _call_below(lambda _: stack.switch())(_LoopRoom())
    return stack


def _run_slices() -> None:
    """What a stack does all its life: a slice of some task, then the next one's."""
    _caller().switch()
    while True:
        runner, error = _next_slice.pop()
        try:
            runner.run_slice(error)
        except BaseException as failure:
            runner.raised = failure  # for the caller that has begun the slice
        del runner, error
        _caller().switch()


def _caller() -> greenlet:
    """The stack that has switched to the present one."""
    caller = getcurrent().parent
    assert caller is not None
    return caller


class TaskRunner:
    """Drives one task at a time for a session.

    Attributes:
        deadline: perf_counter() time at which the running statement times out; 0.0: never.
        uninterruptible: a commit has been proposed: neither cancel nor timeout may break in.
        node_waits: how many waits are under way whose end only the node hears of (`in_node`).
        raised: what the slice that has just run ended with, if it is for the caller that has begun the slice.
    """

    __slots__ = (
        "_cancelled", "_connection", "_parked", "_scheduled", "_stack", "_standing", "_suspended", "_task", "_woken", "_writing",
        "deadline", "node_waits", "raised", "uninterruptible",
    )  # fmt: skip

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._task: Task | None = None
        self._stack: greenlet | None = None  # where the present slice runs, or stands still
        self._standing = False
        self._suspended = False
        self._parked = False
        self._woken = False
        self._writing = False
        self._scheduled: Any = None
        self._cancelled: SqlError | None = None
        self.deadline = 0.0
        self.node_waits = 0
        self.uninterruptible = False
        self.raised: BaseException | None = None

    @property
    def running(self) -> bool:
        """Whether a task is under way (also one that waits for COPY data)."""
        return self._task is not None

    @property
    def is_running_here(self) -> bool:
        """Whether this task runs the caller, which could wait then."""
        return self._task is not None and self._stack is getcurrent()

    def start(self, task: Task) -> None:
        """Run the first slice now; raises what it raises. Suspends the connection if there is more."""
        self._task = task
        self._cancelled = None
        self._advance(None)

    def start_suspended(self, task: Task) -> None:
        """As `start`, from a callback: the connection is suspended already."""
        self._suspended = True
        self.start(task)

    def proceed(self) -> None:
        """COPY data came: continue a task that yielded COPY_WAIT."""
        self._advance(None)

    def wake(self) -> None:
        """What a parked task waits for has happened; may be called before it parks."""
        if self._parked:
            self._parked = False
            self._unschedule()
            self._advance(None)
        else:
            self._woken = True

    def writable(self) -> None:
        """The client reads again: continue a task that yielded WRITABLE."""
        if self._parked and self._writing:
            self.wake()

    def interrupt(self, error: SqlError) -> None:
        """Raise `error` inside the task at its next yield; a proposed commit goes on regardless."""
        if self._task is None or self.uninterruptible:
            return
        if self._parked:
            self._parked = False
            self._unschedule()
            self._advance(error)
        else:
            self._cancelled = error

    def abandon(self) -> None:
        """Stop the task for good: the connection is lost, or an error was reported."""
        task, self._task = self._task, None
        self._unschedule()
        self._parked = self._woken = self._suspended = False
        self.uninterruptible = False
        if self._standing:
            self._advance(GeneratorExit())
        if task is not None:
            task.close()

    def in_node(self, steps: Generator[float, None, Result]) -> Generator[float, None, Result]:
        """Run steps that wait for the node, such as for a verdict. The statement is not forked meanwhile.

        While they are suspended their frames are not on the stack, where the watchdog would see them.
        """
        self.node_waits += 1
        try:
            return (yield from steps)
        finally:
            self.node_waits -= 1

    def stand_still(self, seconds: float) -> None:
        """Called by what the task runs, however deep: return when `wake` is called, or after that time.

        Raises:
            SqlError: the statement was cancelled or has timed out.
            RuntimeError: it is not this task that runs.
        """
        if not self.is_running_here:
            raise RuntimeError("only a task can stand still")
        if self._woken:
            self._woken = False
            return
        error = self._interruption(perf_counter())
        if error is not None:
            raise error
        self._standing = True
        self._park(seconds)
        _caller().switch()

    def give_way(self, seconds: float = 0.0) -> None:
        """Called in the middle of whatever the task runs, by a signal handler for example: others run before it returns, so long at least.
        Unlike `stand_still` it takes no `wake` that somebody else waits for, and ends in a way that no handler on the way takes for a result.

        Raises:
            Interrupted: the statement was cancelled or has timed out.
        """
        self._standing = True
        self._suspend()
        loop = self._connection.loop
        self._scheduled = loop.call_later(seconds, self._continue) if seconds else in_line(loop, self._continue)
        _caller().switch()
        error = self._interruption(perf_counter())
        if error is not None:
            raise Interrupted(error)

    def _unschedule(self) -> None:
        if self._scheduled is not None:
            self._scheduled.cancel()
            self._scheduled = None

    def _continue(self) -> None:
        self._scheduled = None
        if self._task is not None:
            self._advance(None)

    def _continue_after_sleep(self) -> None:
        self._scheduled = None
        if self._task is not None and self._parked:
            self._parked = False
            self._advance(None)

    def _advance(self, error: BaseException | None) -> None:
        """Go on with the task until it gives way. Raises its error, if it ends with one before it was ever suspended."""
        stack = self._stack
        if self._standing:
            assert stack is not None
            self._standing = False
            stack.parent = getcurrent()
            if error is None:
                stack.switch()
            else:
                stack.throw(error)
        else:
            idle = _stacks.idle
            stack = self._stack = idle.pop() if idle else _new_stack()
            stack.parent = getcurrent()
            stack.gr_context = copy_context()  # callbacks that the slice schedules belong to the caller
            _next_slice.append((self, error))
            stack.switch()
        if self._standing and self._stack is stack:
            return
        if len(_stacks.idle) < STACKS_KEPT_MAX:
            _stacks.idle.append(stack)
        raised, self.raised = self.raised, None
        if raised is not None and not isinstance(raised, GeneratorExit):
            raise raised

    def run_slice(self, error: BaseException | None) -> None:
        """The task's next steps, until it gives way; on a stack of their own."""
        task = self._task
        assert task is not None
        self._writing = False
        end = perf_counter() + SLICE_SECONDS
        try:
            while True:
                signal = task.send(None) if error is None else task.throw(error)
                error = None
                if signal is TICK:
                    now = perf_counter()
                    error = self._interruption(now)
                    if error is not None or now < end:
                        continue
                    self._suspend()
                    self._scheduled = in_line(self._connection.loop, self._continue)
                    return
                if signal is COPY_WAIT:
                    if self._suspended:
                        self._suspended = False
                        self._connection.resume()
                    return
                if signal is WRITABLE:
                    self._writing = True
                    self._park(0.0)
                    return
                if signal is PARK:
                    if self._woken:
                        self._woken = False
                        continue
                    self._park(0.0)
                    return
                assert isinstance(signal, Sleep)
                self._park(signal.seconds)
                return
        except StopIteration:
            self._finish(None)
        except SqlError as failure:
            self._finish(failure)
        except Interrupted as end:
            self._finish(end.error)
        except NodeFatal:
            raise  # stops the node: it leaves through the event loop's exception handler
        except Exception as failure:
            logger.exception("a statement failed for a reason that is not the client's")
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

    def _park(self, seconds: float) -> None:
        if self._cancelled is not None and not self.uninterruptible:
            error, self._cancelled = self._cancelled, None
            self._advance(error)
            return
        self._suspend()
        self._parked = True
        loop = self._connection.loop
        if seconds:
            remaining = self.deadline - perf_counter() if self.deadline else seconds
            if remaining < seconds:
                self._scheduled = loop.call_later(max(remaining, 0.0), self.interrupt, statement_timeout())
            else:
                self._scheduled = loop.call_later(seconds, self._continue_after_sleep)
        elif self._writing and self.deadline:
            remaining = self.deadline - perf_counter()
            self._scheduled = loop.call_later(max(remaining, 0.0), self.interrupt, statement_timeout())

    def _suspend(self) -> None:
        if not self._suspended:
            self._suspended = True
            self._connection.suspend()

    def _finish(self, error: SqlError | None) -> None:
        suspended, self._suspended = self._suspended, False
        self._task = None
        self.uninterruptible = False
        self._woken = False
        if suspended:
            self._connection.resume(error)
        elif error is not None:
            raise error


def statement_timeout() -> SqlError:
    """57014 in PostgreSQL's words."""
    return SqlError("57014", "canceling statement due to statement timeout")
