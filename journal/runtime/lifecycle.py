"""A replica's lifecycle: its running state, its background work and its failure handling.

Any error that is not a deterministic result stops the node. `fail` records the cause in `failed`, once, and no
scheduled work runs afterward.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial

from journal.errors import MemberRemoved, NodeFatal, RestartWanted
from journal.pacing import BackgroundPacer

logger = logging.getLogger(__name__)


class Lifetime:
    """The running state and background tasks of one replica. Usable after `begin`.

    Args:
        monotonic: A clock in seconds.
        on_failure: Called once, after the replica has failed and stopped running.

    Attributes:
        running: False before the start, after shutdown and after a failure.
        draining: True while the replica rejects new work and finishes pending work.
        ready: Completes when this node can first serve requests.
        failed: Completes with the NodeFatal that stopped the replica.
    """

    loop: asyncio.AbstractEventLoop
    ready: asyncio.Future[None]
    failed: asyncio.Future[NodeFatal]

    def __init__(self, monotonic: Callable[[], float], on_failure: Callable[[NodeFatal], None]) -> None:
        self._monotonic = monotonic
        self._on_failure = on_failure
        self._background: set[asyncio.Task[None]] = set()
        self.running = False
        self.draining = False

    def begin(self) -> None:
        """Bind to the running event loop and create the `ready` and `failed` futures."""
        self.loop = asyncio.get_running_loop()
        self._pacer = BackgroundPacer(self.loop, self._monotonic)
        self.ready = self.loop.create_future()
        self.failed = self.loop.create_future()

    def spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Run `work` as a background task, which `ended` waits for."""
        # The event loop holds only a weak reference to a task, so the set also keeps it alive.
        task = self.loop.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    def soon(self, work: Callable[[], None]) -> None:
        """Call `work` in the next event loop iteration if the replica is still running. An exception stops the node."""
        self.loop.call_soon(self._do, work)

    def later(self, seconds: float, work: Callable[[], None]) -> None:
        """Call `work` after `seconds` if the replica is still running. An exception stops the node."""
        self.loop.call_later(seconds, self._do, work)

    def in_background(self, work: Callable[[], None], *, is_first: bool = False) -> None:
        """Schedule one step of low-priority work, paced so that foreground work gets the event loop first.

        Args:
            is_first: Run the step before the background steps that are already queued.
        """
        self._pacer.soon(partial(self._do, work), is_first=is_first)

    def _do(self, work: Callable[[], None]) -> None:
        """Run scheduled work, unless the replica has stopped since. An exception stops the node."""
        if self.running:
            try:
                work()
            except BaseException as error:
                self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop the node because of `error`, wrapped in NodeFatal if necessary. Only the first failure counts."""
        if not isinstance(error, NodeFatal):
            wrapped = NodeFatal(f"journal: {type(error).__name__}: {error}")
            wrapped.__cause__ = error
            error = wrapped

        # Later errors are usually consequences of the first, and would hide it.
        if self.failed.done():
            return

        # A planned stop must not alarm the operator.
        if isinstance(error, RestartWanted):
            logger.info("restarting the node: %s", error)
        elif isinstance(error, MemberRemoved):
            logger.info("stopping the journal: %s", error)
        else:
            logger.critical("stopping the journal: %s", error, exc_info=error)

        # The replica stops running before its waiters are answered, so that their callbacks cannot start new work.
        self.failed.set_result(error)
        self.running = False
        self._on_failure(error)

    async def ended(self) -> None:
        """Wait for all background tasks except the calling task."""
        # A failed replica is closed by one of these tasks, which would otherwise wait for itself.
        others = [task for task in self._background if task is not asyncio.current_task()]
        await asyncio.gather(*others, return_exceptions=True)
