"""The node's side of a child process that follows tables, and keeps them in another form: DuckDB's or Faiss's.

The process has nothing that the node cannot send again, so the answer to any trouble is to drop what it has of a table,
or to kill it. It is started on demand. While it does not run, there is no observer or task either.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING, Any, ClassVar

if TYPE_CHECKING:
    from frontend.offload.child_process import ChildProcess
    from journal.event import Event
    from storage.ranges.remote_store import RemoteStore
    from storage.view import StorageView

RETRY_SECONDS = 600.0
"""How long a table or index is not loaded again after it has failed, for example for lack of memory."""
RESTART_SECONDS = 60.0
"""How long the process is not started again after it has died."""


class CacheProcess[Request, Reply](ABC):
    """Starts, feeds and stops the process. A subclass decides what to load, and keeps the backlogs of changes.

    Args:
        feed: Shows the applied events to its observers.

    Attributes:
        NAME, FALLBACK: For the log, the name of the process, and what happens without it.
        OBSERVES_FIRST: Whether events are observed before the feed's other observers get them, or after that.
    """

    NAME: ClassVar[str]
    FALLBACK: ClassVar[str]
    OBSERVES_FIRST: ClassVar[bool] = False

    def __init__(self, feed: StorageView | RemoteStore) -> None:
        self._feed = feed
        self._numbers = count(1)
        self._process: ChildProcess | None = None
        self._killed: set[ChildProcess] = set()  # until they have ended
        self._tasks: set[asyncio.Task[Any]] = set()
        self._restart_at = 0.0
        self._retry_at: dict[int, float] = {}  # by the ID of a table or index

    def process_ids(self) -> list[int]:
        """Return the ID of the process, if there is one."""
        return [] if self._process is None else [self._process.pid]

    def stop(self) -> None:
        """Kill the process and forget what it has. The queries that wait for it continue without it."""
        process, self._process = self._process, None
        self._drop_all()
        self._feed.observers = tuple(each for each in self._feed.observers if each != self._applied)
        for task in self._tasks:
            task.cancel()
        if process is not None:
            self._killed.add(process)
            process.kill(partial(self._killed.remove, process))

    async def close(self) -> None:
        """Stop the process, and wait until it has ended and no task reads the storage view."""
        process = self._process
        self.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if process is not None:
            process.has_exited(blocks=True)

    @abstractmethod
    def _create_process(self) -> ChildProcess:
        """Return a new process, or raise OSError."""

    @abstractmethod
    def _applied(self, events: Sequence[Event]) -> None:
        """Add the changes of applied events to the backlogs."""

    @abstractmethod
    def _received(self, reply: Reply) -> None:
        """Handle a message from the process."""

    @abstractmethod
    async def _maintain(self) -> None:
        """Do the periodic work while the process runs, and stop it when it has nothing loaded."""

    @abstractmethod
    def _drop_all(self) -> None:
        """Forget all that is loaded, and all unanswered requests."""

    def _start(self) -> bool:
        """Start the process and begin to observe events, unless it is running. Return False if that fails."""
        if self._process is None:
            try:
                self._process = self._create_process()
            except OSError as error:
                self._lose(f"could not be started: {error}")
                return False
            others = self._feed.observers
            self._feed.observers = (self._applied, *others) if self.OBSERVES_FIRST else (*others, self._applied)
            self._process.channel.watch(self._receive)
            self._spawn(self._maintain())
        return True

    def _send(self, request: Request) -> None:
        if self._process is not None:
            self._process.channel.send(request)

    async def _drain(self, seconds_max: float) -> None:
        """Wait until the process has taken what was sent, or raise TimeoutError."""
        assert self._process is not None
        async with asyncio.timeout(seconds_max):
            await self._process.channel.drain()

    def _receive(self) -> None:
        assert self._process is not None
        with suppress(BlockingIOError):  # The rest of the message is still to come.
            if (reply := self._process.channel.read()[0]) is None:
                self._lose("has ended")
            else:
                self._received(reply)

    def _spawn[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Start a task that is canceled when the process is stopped."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _lose(self, what: str) -> None:
        logger = logging.getLogger(type(self).__module__)
        logger.warning("the %s process %s; %s for %d seconds", self.NAME, what, self.FALLBACK, RESTART_SECONDS)
        self._stop_for(RESTART_SECONDS)

    def _stop_for(self, seconds: float) -> bool:
        """Stop the process, and postpone all loading. Return whether there was a process."""
        had_process, self._restart_at = self._process is not None, monotonic() + seconds
        self.stop()
        return had_process

    def _postpone(self, relation: int) -> None:
        """Keep a table or index from being loaded for `RETRY_SECONDS`."""
        now = monotonic()
        self._retry_at = {each: at for each, at in self._retry_at.items() if at > now} | {relation: now + RETRY_SECONDS}

    def _is_postponed(self, relation: int) -> bool:
        return max(self._restart_at, self._retry_at.get(relation, 0.0)) > monotonic()
