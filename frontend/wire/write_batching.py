"""Write batching and busy polling, shared by the connections of one event loop.

**Write batching.** Writing to a socket wakes the waiting client, and waking a process on another core costs more than
handling its message: it takes an inter-processor interrupt, which on a virtual machine goes through the hypervisor. A
client that drives several connections is already awake after the first write. A connection therefore queues here
instead of writing when its message is complete. Replies are written `REPLIES_MAX` at a time, and the remainder after
all messages that arrived together have been handled. With pgbench (8 clients, simple-update) this raises throughput by
50%, and it adds two microseconds of latency for a single connection. Batches of four are too small: the client woken by
the first write then takes over the event loop's core before the other replies are written (1.7 times per transaction
instead of 0.6).

If only one connection has replied in the last `_ALONE_COUNT` iterations, there is nothing to batch, and that connection
writes immediately (`only`).

**Busy polling.** A client that has just received a reply usually sends its next message within microseconds, which is
less than it costs the kernel to put the process to sleep and wake it. After activity, the event loop therefore polls
briefly instead of sleeping. A client that is slow to respond gains nothing from this and would have to share its CPU,
so after `EMPTY_POLLS_MAX` consecutive polling periods without activity, polling is disabled for the next
`BACKOFF_ITERATIONS` iterations.

Hot path: `add` (or its inlined equivalent) runs once per message, or `touch` if there is no reply, and `_tick` runs
once per event loop iteration. loadtest/compare.py guards their performance.
"""

from __future__ import annotations

import asyncio
from time import perf_counter
from typing import Protocol

_ALONE_COUNT = 8

EMPTY_POLLS_MAX = 8
BACKOFF_ITERATIONS = 400

REPLIES_MAX = 16
"""Number of replies written together, so that clients can proceed while the loop handles the remaining messages."""


class Flushable(Protocol):
    """A connection with output to write."""

    def flush(self) -> None:
        """Write the buffered output."""


class WriteBatcher:
    """Batches the socket writes of an event loop's connections, and busy-polls the loop briefly after activity.

    Args:
        loop: The event loop.
        poll_seconds: How long to busy-poll after activity; 0 disables polling.

    Attributes:
        ready: Connections with replies to write. A caller that appends directly instead of using `add` must call
            `added` if `scheduled` is False or the list has reached `REPLIES_MAX`.
        scheduled: Whether a flush is scheduled for the next event loop iteration.
        only: The connection that has recently been the only one to reply, or None. It may bypass batching and write
            immediately, and must then call `touch`.
    """

    __slots__ = (
        "_active", "_alone_count", "_backoff_iterations", "_empty_polls", "_is_polling", "_last", "_loop",
        "_poll_seconds", "_poll_until", "only", "ready", "scheduled",
    )  # fmt: skip

    def __init__(self, loop: asyncio.AbstractEventLoop, poll_seconds: float = 0.0) -> None:
        self._loop = loop
        self._poll_seconds = poll_seconds
        self._poll_until = 0.0
        self._is_polling = False
        self._empty_polls = self._backoff_iterations = 0
        self.ready: list[Flushable] = []
        self._active = False
        self.scheduled = False
        self.only: Flushable | None = None
        self._last: Flushable | None = None
        self._alone_count = 0

    def touch(self) -> None:
        """Record activity, which starts or extends busy polling."""
        self._active = True
        if not self.scheduled:
            self.scheduled = True
            self._loop.call_soon(self._tick)

    def add(self, connection: Flushable) -> None:
        """Record activity and flush the connection in this event loop iteration or at the start of the next."""
        self.ready.append(connection)
        self.added()

    def added(self) -> None:
        """Handle an append to `ready`: flush a full batch now, or else schedule a flush."""
        if len(self.ready) >= REPLIES_MAX:
            self._flush()
        elif not self.scheduled:
            self.scheduled = True
            self._loop.call_soon(self._tick)

    def flush(self) -> None:
        """Write the pending replies now, for a caller that expects no further replies soon."""
        if self.ready:
            self._flush()

    def forget(self, connection: Flushable) -> None:
        """Drop the record that a closed connection was the last to reply, which could exempt it from batching."""
        if connection is self._last:
            self._last = self.only = None

    def _tick(self) -> None:
        if self.ready:
            self._flush()
        if self._backoff_iterations:
            self._backoff_iterations -= 1
            self._active = False
        elif self._poll_seconds:
            now = perf_counter()
            if self._active:
                self._active = False
                self._poll_until = now + self._poll_seconds
                if self._is_polling:
                    self._empty_polls = 0
            if now < self._poll_until:
                self._is_polling = True
                self._loop.call_soon(self._tick)
                return
            self._is_polling = False
            self._empty_polls += 1
            if self._empty_polls >= EMPTY_POLLS_MAX:
                self._empty_polls, self._backoff_iterations = 0, BACKOFF_ITERATIONS
        self.scheduled = False

    def _flush(self) -> None:
        self._active = True
        ready, self.ready = self.ready, []
        for connection in ready:
            connection.flush()
        if connection is not self._last or len(ready) > 1:
            self._last = connection
            self._alone_count = 0
            self.only = None
        elif self.only is None:
            self._alone_count += 1
            if self._alone_count >= _ALONE_COUNT:
                self.only = connection
