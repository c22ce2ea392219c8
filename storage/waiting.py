"""How synchronous code, such as a compiled plan, waits for the reply of another node without blocking the event loop.

A store that has sent a request calls `wait`. What happens depends on where the caller runs:

    in a task's slice, or under `start` or `call`   the greenlet is suspended until the reply has come
    elsewhere in the event loop                     `WouldBlock` is raised; the caller undoes its work and tries again
    in a forked worker                              the process blocks (`block_with`)

A statement that a message handler runs inline is of the second kind. It therefore still runs within one callback and at
the newest snapshot, and it needs neither a task nor a check for conflicts afterward.

All greenlets share one C stack: when one runs, any other frames in its address range are temporarily copied away. That
must never happen to the event loop's own frames, because libuv keeps pointers to them and code that closes a socket
follows such a pointer. Every greenlet therefore starts `LOOP_BYTES_MAX` below the stack that creates it.
"""

from __future__ import annotations

import asyncio
import ctypes
import sys
import threading
from collections.abc import Callable, Collection
from contextvars import copy_context
from functools import partial
from typing import Any, Protocol

from greenlet import getcurrent, greenlet

from journal.errors import StatementFailed

LOOP_BYTES_MAX = 64 << 10
"""An upper bound on the event loop's C stack use. libuv uses 15 KB while polling for events."""

STACKS_KEPT_MAX = 16


class ReadFailed(StatementFailed):
    """Raised when no storage node has answered a read in time, or all have refused it. The statement fails with it."""

    def __init__(self, message: str, *, sqlstate: str = "57P03", hint: str | None = None) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
        self.hint = hint


class Pending:
    """A read that is under way. Its owner keeps the result, and must call `finish` within a bounded time."""

    __slots__ = ("callbacks", "error", "is_done")

    def __init__(self) -> None:
        self.is_done = False
        self.error: StatementFailed | None = None
        self.callbacks: list[Callable[[], object]] = []

    def finish(self, error: StatementFailed | None = None) -> None:
        """Resume all who wait. They run inside this call and read again, so the store must be consistent by now."""
        self.is_done, self.error = True, error
        callbacks, self.callbacks = self.callbacks, []
        for callback in callbacks:
            callback()


class WouldBlock(Exception):
    """Raised by a read that needs a reply, in code that cannot be suspended.

    It is no BorealError, so no handler of SQL errors catches it. If no caller expects it, it is an internal error.

    Attributes:
        pending: A read after which a new attempt will find its result in the cache. None means that the work must run
            where it can wait.
    """

    def __init__(self, pending: Pending | None = None) -> None:
        super().__init__("a read must wait for another node, but its caller cannot be suspended")
        self.pending = pending


class Waiter(Protocol):
    """The owner of the work that runs on a `Stack`: a session's task, or a `Job`."""

    def run(self) -> Any:
        """Do the work. This is called on the stack."""

    def wait(self, pending: Pending, /) -> None:
        """Suspend the current greenlet until `pending` is done."""


Outcome = tuple[Any, BaseException | None]
"""What `Waiter.run` has returned, or raised."""


class Stack(greenlet):  # type: ignore[misc]  # greenlet has no type hints
    """A greenlet whose code may wait while `waiter` is set. It is reused, because creating one is slow."""

    waiter: Waiter | None = None
    _outcome: Outcome | None = None

    def run(self) -> None:
        """Run the work of one waiter after another. This is the greenlet's main function."""
        while True:
            self.parent.switch()  # Hot path: `switch_back`, inlined
            assert self.waiter is not None
            try:
                self._outcome = self.waiter.run(), None
            except BaseException as error:
                self._outcome = None, error

    def resume(self, error: BaseException | None = None) -> Outcome | None:
        """Begin or continue the work, raising `error` where it waits. Return None if it waits again."""
        self.parent = getcurrent()
        if error is None:
            self.switch()
        else:
            self.throw(error)
        outcome = self._outcome
        if outcome is not None:
            self._outcome = self.waiter = None
            if len(_idle.stacks) < STACKS_KEPT_MAX:
                _idle.stacks.append(self)
        return outcome


class _StackPadding(ctypes.Structure):
    _fields_ = [("room", ctypes.c_char * LOOP_BYTES_MAX)]


_call_below = ctypes.CFUNCTYPE(None, _StackPadding)
"""Wraps a function so that it takes a `LOOP_BYTES_MAX`-byte argument, which C passes on the stack."""


def _make_stacks() -> None:
    """Start one stack for each switch to this greenlet.

    A greenlet keeps the recursion depth and the C stack position at which it was first switched to. One that a deeply
    nested routine had started, by waking another session, would leave no room for the sessions that reuse it.
    """
    while True:
        switch_back()
        _idle.stacks.append(Stack())
        _idle.stacks[-1].switch()


class _Idle(threading.local):
    """The idle greenlets of one thread. A greenlet cannot change threads."""

    def __init__(self) -> None:
        self.stacks: list[Stack] = []
        self.maker = greenlet(_make_stacks)


_idle = _Idle()


def take_stack(waiter: Waiter) -> Stack:
    """Return a stack whose `resume` will call `waiter.run`. It becomes idle again when that call ends."""
    stack = _idle.stacks.pop() if _idle.stacks else _new_stack()
    stack.waiter = waiter
    stack.gr_context = copy_context()  # Callbacks that the work schedules inherit the caller's context.
    return stack


def _new_stack() -> Stack:
    maker = _idle.maker
    maker.parent = getcurrent()
    if not maker:  # It has not started, so the caller is the event loop's own greenlet.
        _call_below(lambda _: maker.switch())(_StackPadding())
    maker.switch()
    return _idle.stacks.pop()


def require_stack() -> None:
    """Raise RecursionError unless a fifth of the recursion limit is left.

    Code whose depth a client controls calls this at each level. Otherwise the client could choose where the limit is
    reached, such as halfway through a change of state that all sessions share. The rest suffices for nested
    subqueries, which take more than five times as many frames to bind as to execute.
    """
    limit = sys.getrecursionlimit()
    # Python refuses a limit below the current depth. No signal handler can run between the two calls of `map`.
    any(map(sys.setrecursionlimit, (limit - limit // 5, limit)))


def switch_back() -> None:
    """Suspend the current greenlet, and continue the one that switched to it."""
    caller = getcurrent().parent
    assert caller is not None
    caller.switch()


# ── for stores ────────────────────────────────────────────────────────────────────────────────────────────────────────

_block: Callable[[Pending], None] | None = None

waits_count = 0
"""How often this process has needed a reply that had not come yet."""
background_waits_count = 0
"""Those of `waits_count` that occurred in `start` or `call`, such as the periodic count of each table's rows."""


def block_with(block: Callable[[Pending], None]) -> None:
    """Make every `wait` of this process call `block`, which returns when the read is done. For forked workers."""
    global _block
    _block = block


def can_wait() -> bool:
    """Check whether `wait` would wait instead of raising `WouldBlock`."""
    return _block is not None or getattr(getcurrent(), "waiter", None) is not None


def require_waiting() -> None:
    """Raise `WouldBlock` unless the caller can wait. Call this before a request whose reply will not be cached."""
    if not can_wait():
        raise WouldBlock


def wait(pending: Pending) -> None:
    """Return when `pending` is done.

    Raises:
        ReadFailed: The read has failed.
        WouldBlock: The caller cannot wait.
        BaseException: The work was canceled meanwhile. The read goes on without it.
    """
    if not pending.is_done:
        global waits_count, background_waits_count
        waits_count += 1
        current = getcurrent()
        current.waits_count = own_waits_count() + 1
        if _block is not None:
            _block(pending)
        elif (waiter := getattr(current, "waiter", None)) is not None:
            background_waits_count += type(waiter) is Job
            waiter.wait(pending)
        else:
            raise WouldBlock(pending)
    if pending.error is not None:
        raise pending.error


def wait_for_all(reads: Collection[Pending]) -> None:
    """Wait once for reads that were begun together, until all are done or one has failed. Raises as `wait` does."""
    together, open_reads = Pending(), {read for read in reads if not read.is_done}

    def take(read: Pending) -> None:
        open_reads.remove(read)
        if not together.is_done and (read.error is not None or not open_reads):
            together.finish(read.error)

    for read in open_reads:
        read.callbacks.append(partial(take, read))
    if open_reads:
        wait(together)
    for read in reads:
        wait(read)


def own_waits_count() -> int:
    """Return how often the current greenlet has waited. Unlike `waits_count`, it ignores the sessions in between."""
    return getattr(getcurrent(), "waits_count", 0)


# ── for background work ───────────────────────────────────────────────────────────────────────────────────────────────


class Job:
    """A call of a function on a greenlet of its own. See `start`.

    Attributes:
        grown_bytes: By how much the process's memory has grown during the call, if a watchdog measures that.
        free_bytes_max: The most free memory that the watchdog has seen since `grown_bytes` was 0.
    """

    __slots__ = ("_done", "_function", "_stack", "free_bytes_max", "grown_bytes")

    free_bytes_max: int

    def __init__(self, function: Callable[[], Any], done: Callable[[Any, BaseException | None], object]) -> None:
        self._function, self.grown_bytes = function, 0
        self._done: Callable[[Any, BaseException | None], object] | None = done
        self._stack: Stack | None = take_stack(self)

    def cancel(self) -> None:
        """Unwind the function with GeneratorExit if it is waiting. `done` is not called afterward."""
        self._done = None
        if self._stack is not getcurrent():
            self.resume(GeneratorExit())

    def run(self) -> Any:
        """Call the function. This runs on the job's greenlet."""
        return self._function()

    def wait(self, pending: Pending) -> None:
        """Suspend the function until `pending` is done."""
        if self._done is None:
            raise GeneratorExit
        pending.callbacks.append(self.resume)
        switch_back()

    def resume(self, error: BaseException | None = None) -> None:
        """Run the function until it waits or ends, and report its outcome in the latter case."""
        if self._stack is None or (outcome := self._stack.resume(error)) is None:
            return
        self._stack = None
        if self._done is not None:
            self._done(*outcome)


def start[Result](function: Callable[[], Result], done: Callable[[Result | None, BaseException | None], object]) -> Job:
    """Run `function` now, on a greenlet on which its reads may wait, and then call `done(result, error)`.

    If the function does not wait, `done` is called before this returns. It is never called on that greenlet.
    """
    job = Job(function, done)
    job.resume()
    return job


async def call[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Return `function(*arguments)`, whose reads may wait. The coroutine is suspended only if one does."""
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

    def done(result: Any, error: BaseException | None) -> None:
        if future.cancelled():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    job = start(lambda: function(*arguments), done)
    try:
        return await future
    finally:
        job.cancel()
