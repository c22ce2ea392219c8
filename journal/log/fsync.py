"""Asynchronous fdatasync, with completion delivered as an event loop callback.

The driver starts an fsync and continues with other work. Only one fsync may be in flight. There are two
implementations:

- `system.KernelSynchronizer` uses io_uring (Linux 5.6 and later) and is notified through an eventfd in the event loop.
  A kernel worker waits for the disk, so the GIL is not needed. A Python thread needs the GIL to start the call and
  again to report completion. Each time it competes with the busy event loop thread, which holds the GIL for up to
  5 ms (sys.getswitchinterval) and is slowed down by handing it over.
- `ThreadSynchronizer` uses a dedicated thread fed by a SimpleQueue. It is the fallback when the kernel or a sandbox
  does not offer io_uring (containers often forbid it).

`AdaptiveSynchronizer` wraps either one and runs the fsync inline while the event loop has no other work. A simulated
disk has no file descriptors, so `InlineSynchronizer` fsyncs immediately and reports the result in the next event loop
iteration.
"""

from __future__ import annotations

import asyncio
import queue
import threading
import time
from collections.abc import Callable

from journal import system
from journal.environment import DiskFile, Done, Synchronizer
from journal.invariants import Check, checked_by


class InlineSynchronizer:
    """Runs fsyncs inline, for simulated disks that have no file descriptors."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Fsync `file` now and call `done` in the next event loop iteration."""
        try:
            file.fsync()
        except OSError as error:
            self._loop.call_soon(done, error)
        else:
            self._loop.call_soon(done, None)
        return False

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""


class ThreadSynchronizer:
    """Runs fsyncs in a dedicated thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queue: queue.SimpleQueue[tuple[DiskFile, Done] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="journal-synchronizer", daemon=True)
        self._thread.start()

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Queue the fsync for the thread."""
        self._queue.put((file, done))
        return False

    def close(self) -> None:
        """Stop the thread and wait for it to exit."""
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        while True:
            job = self._queue.get()
            if job is None:  # from `close`
                return

            file, done = job
            failure: OSError | None = None
            try:
                file.fsync()
            except OSError as error:
                failure = error
            try:
                self._loop.call_soon_threadsafe(done, failure)
            except RuntimeError:
                return  # the event loop is closed, so no caller is waiting


class AdaptiveSynchronizer:
    """Runs fsyncs in the background while the event loop is busy, and inline while it is idle.

    Handing off an fsync and receiving its completion wakes two threads, which takes up to 0.1 ms on CPUs in deep sleep
    states. With a single client, the event loop has nothing to do in the meantime, so its own thread can wait for the
    disk. After `_IDLE_COUNT` consecutive fsyncs during which the loop was mostly idle, the next `_IN_PLACE_COUNT` run
    inline, and then the load is measured again. This is never done on a disk slower than `_QUICK_SECONDS`, because a
    request that arrives during the fsync must not wait long.

    With `may_block` (a member that has no active clients and cannot respond before the fsync completes), fsyncs always
    run inline until one takes longer than `_SLOW_SECONDS`.
    """

    _IDLE_COUNT = 4
    _IDLE_SHARE = 0.5
    _IN_PLACE_COUNT = 64
    _QUICK_SECONDS = 0.001
    _SLOW_SECONDS = 0.02

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        background: Synchronizer,
        *,
        wall: Callable[[], float] = time.perf_counter,
        cpu_time: Callable[[], float] = time.thread_time,
    ) -> None:
        self._background = background
        self._loop = loop
        self._wall = wall
        self._cpu_time = cpu_time
        self._idle_count = 0  # consecutive background fsyncs during which the loop was idle
        self._in_place_left = 0  # fsyncs that still run inline
        self._slow_left = 0  # fsyncs that ignore `may_block`, after a slow one
        self._began = self._began_cpu_time = 0.0
        self._done: Done | None = None

    def _check_start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> Check:
        assert self._done is None, "at most one fsync is in flight"
        yield

    @checked_by(_check_start)
    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Run the fsync inline or in the background, depending on recent load and disk latency."""
        began = self._wall()
        if may_block and self._slow_left:
            self._slow_left -= 1
        elif may_block or self._in_place_left:
            try:
                file.fsync()
            except OSError as error:
                # True would mean success, so a failure is reported like that of a background fsync.
                self._loop.call_soon(done, error)
                return False

            # A disk that has become slow must not keep blocking the event loop.
            took = self._wall() - began
            if took > self._SLOW_SECONDS:
                self._slow_left = self._IN_PLACE_COUNT
            self._in_place_left = 0 if took > self._QUICK_SECONDS else max(0, self._in_place_left - 1)
            return True

        # The CPU time of this thread until `_ended` shows how busy the event loop was.
        self._began, self._began_cpu_time = began, self._cpu_time()
        self._done = done
        return self._background.start(file, self._ended)

    def close(self) -> None:
        """Close the background synchronizer."""
        self._background.close()

    def _ended(self, error: OSError | None) -> None:
        """Decide from a background fsync whether the next ones run inline, and report its result."""
        took = self._wall() - self._began
        if took < self._QUICK_SECONDS and self._cpu_time() - self._began_cpu_time < self._IDLE_SHARE * took:
            self._idle_count += 1
            if self._idle_count >= self._IDLE_COUNT:
                self._idle_count = 0
                self._in_place_left = self._IN_PLACE_COUNT
        else:
            self._idle_count = 0

        # The callback may start the next fsync.
        done, self._done = self._done, None
        if done is not None:
            done(error)


def synchronizer_for(loop: asyncio.AbstractEventLoop, file: DiskFile) -> Synchronizer:
    """Return the best available fsync implementation for files like `file`."""
    if file.fileno() < 0:
        return InlineSynchronizer(loop)
    try:
        background: Synchronizer = system.KernelSynchronizer(loop) if system.IS_LINUX else ThreadSynchronizer(loop)
    except OSError:  # the kernel or a sandbox offers no io_uring
        background = ThreadSynchronizer(loop)
    return AdaptiveSynchronizer(loop, background)
