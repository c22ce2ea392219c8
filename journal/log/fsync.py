"""Asynchronous fdatasync, with completion delivered as an event loop callback.

The driver starts an fsync and continues with other work. Only one fsync may be in flight. There are two
implementations:

- `KernelSynchronizer` uses io_uring (Linux 5.6 and later) and is notified through an eventfd in the event loop.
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
import ctypes
import mmap
import os
import platform
import queue
import struct
import threading
import time
from collections.abc import Callable

from journal.environment import DiskFile, Done, Synchronizer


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
            if job is None:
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


# Constants from linux/io_uring.h, for little-endian machines with the generic system call numbers (all architectures
# except alpha use these numbers).
_SETUP, _ENTER, _REGISTER = 425, 426, 427
_MACHINES = frozenset({"x86_64", "aarch64"})
_REGISTER_EVENTFD = 4
_OFFSET_SQ_RING, _OFFSET_SQES = 0, 0x10000000
_FEATURE_SINGLE_MMAP = 1
_OP_FSYNC = 3
_FSYNC_DATASYNC = 1
_PARAMETERS = struct.Struct("<10I 8I Q 8I Q")
"""struct io_uring_params: ten words, then the offsets of the submission ring and of the completion ring."""
_SUBMISSION = struct.Struct("<BBHiQQIIQQQQ")
"""struct io_uring_sqe: opcode, flags, ioprio, fd, off, addr, len, fsync_flags, user_data, then unused fields."""
_COMPLETION = struct.Struct("<QiI")
_WORD = struct.Struct("<I")


class KernelSynchronizer:
    """Runs fsyncs through an io_uring with a single entry.

    No explicit memory barriers are needed. The kernel reads the submission during the system call that submits it, and
    this class reads the completion after the system call that reads the eventfd.

    Raises:
        OSError: io_uring is unavailable or not permitted.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        if platform.system() != "Linux" or platform.machine() not in _MACHINES:
            raise OSError("io_uring is not supported on this platform")
        self._loop = loop
        self._call = ctypes.CDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        parameters = ctypes.create_string_buffer(_PARAMETERS.size)
        self._ring = self._check(self._call(ctypes.c_long(_SETUP), ctypes.c_uint(1), parameters))
        self._signal = -1
        try:
            self._map(_PARAMETERS.unpack(parameters.raw))
            self._signal = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            signal = ctypes.c_int(self._signal)
            ring = ctypes.c_int(self._ring)
            self._check(
                self._call(
                    ctypes.c_long(_REGISTER),
                    ring,
                    ctypes.c_uint(_REGISTER_EVENTFD),
                    ctypes.byref(signal),
                    ctypes.c_uint(1),
                )
            )
        except BaseException:
            os.close(self._ring)
            if self._signal >= 0:
                os.close(self._signal)
            raise
        one, none = ctypes.c_uint(1), ctypes.c_uint(0)
        self._enter_arguments = (ctypes.c_long(_ENTER), ring, one, none, none, None, ctypes.c_size_t(0))
        self._done: Done | None = None
        loop.add_reader(self._signal, self._ended)

    def _map(self, parameters: tuple[int, ...]) -> None:
        submission_entries, completion_entries, features = parameters[0], parameters[1], parameters[5]
        if not features & _FEATURE_SINGLE_MMAP:
            raise OSError("this kernel's io_uring is too old")
        submission, completion = parameters[10:18], parameters[19:27]
        _, self._tail, mask, _, _, _, array, _ = submission
        self._completion_head, _, completion_mask, _, _, self._completions, _, _ = completion
        ring_bytes = max(array + 4 * submission_entries, self._completions + _COMPLETION.size * completion_entries)
        self._rings = mmap.mmap(self._ring, ring_bytes, flags=mmap.MAP_SHARED, offset=_OFFSET_SQ_RING)
        self._entries = mmap.mmap(
            self._ring, _SUBMISSION.size * submission_entries, flags=mmap.MAP_SHARED, offset=_OFFSET_SQES
        )
        self._mask = self._word(mask)
        self._completion_mask = self._word(completion_mask)
        for place in range(submission_entries):
            _WORD.pack_into(self._rings, array + 4 * place, place)

    def _word(self, offset: int) -> int:
        return int(_WORD.unpack_from(self._rings, offset)[0])

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Submit the fsync to the kernel."""
        if self._done is not None:
            raise RuntimeError("an fsync is already in flight")
        tail = self._word(self._tail)
        place = (tail & self._mask) * _SUBMISSION.size
        _SUBMISSION.pack_into(
            self._entries, place, _OP_FSYNC, 0, 0, file.fileno(), 0, 0, 0, _FSYNC_DATASYNC, 0, 0, 0, 0
        )
        _WORD.pack_into(self._rings, self._tail, tail + 1 & 0xFFFFFFFF)
        try:
            self._check(self._call(*self._enter_arguments))
        except OSError as error:
            _WORD.pack_into(self._rings, self._tail, tail)
            self._loop.call_soon(done, error)
            return False
        self._done = done
        return False

    def close(self) -> None:
        """Unmap the rings and close the file descriptors."""
        self._loop.remove_reader(self._signal)
        self._entries.close()
        self._rings.close()
        os.close(self._ring)
        os.close(self._signal)

    def _ended(self) -> None:
        try:
            os.eventfd_read(self._signal)
        except BlockingIOError:
            return
        head = self._word(self._completion_head)
        place = self._completions + (head & self._completion_mask) * _COMPLETION.size
        result = int(_COMPLETION.unpack_from(self._rings, place)[1])
        _WORD.pack_into(self._rings, self._completion_head, head + 1 & 0xFFFFFFFF)
        done, self._done = self._done, None
        if done is not None:
            done(OSError(-result, os.strerror(-result)) if result < 0 else None)

    @staticmethod
    def _check(result: int) -> int:
        if result < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return result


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
        self._idle_count = 0
        self._in_place_left = 0
        self._slow_left = 0
        self._began = self._began_cpu_time = 0.0
        self._done: Done | None = None

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Run the fsync inline or in the background, depending on recent load and disk latency."""
        began = self._wall()
        if may_block and self._slow_left:
            self._slow_left -= 1
        elif may_block or self._in_place_left:
            try:
                file.fsync()
            except OSError as error:
                self._loop.call_soon(done, error)
                return False
            took = self._wall() - began
            if took > self._SLOW_SECONDS:
                self._slow_left = self._IN_PLACE_COUNT
            self._in_place_left = 0 if took > self._QUICK_SECONDS else max(0, self._in_place_left - 1)
            return True
        self._began, self._began_cpu_time = began, self._cpu_time()
        self._done = done
        return self._background.start(file, self._ended)

    def close(self) -> None:
        """Close the background synchronizer."""
        self._background.close()

    def _ended(self, error: OSError | None) -> None:
        took = self._wall() - self._began
        if took < self._QUICK_SECONDS and self._cpu_time() - self._began_cpu_time < self._IDLE_SHARE * took:
            self._idle_count += 1
            if self._idle_count >= self._IDLE_COUNT:
                self._idle_count = 0
                self._in_place_left = self._IN_PLACE_COUNT
        else:
            self._idle_count = 0
        done, self._done = self._done, None
        if done is not None:
            done(error)


def synchronizer_for(loop: asyncio.AbstractEventLoop, file: DiskFile) -> Synchronizer:
    """Return the best available fsync implementation for files like `file`."""
    if file.fileno() < 0:
        return InlineSynchronizer(loop)
    try:
        background: Synchronizer = KernelSynchronizer(loop)
    except OSError:
        background = ThreadSynchronizer(loop)
    return AdaptiveSynchronizer(loop, background)
