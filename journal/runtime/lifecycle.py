"""Whether a replica runs, what it does beside its turns, and how it fails.

Whatever is not a result stops the node: `fail` says why in `failed`, once, and nothing that was under way goes on.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial

from journal.errors import NodeFatal, RestartWanted
from journal.pacing import Leisure

logger = logging.getLogger(__name__)


class Lifetime:
    """Of one replica, from `begin` on.

    Args:
        monotonic: the clock, in seconds.
        on_failure: called once, when it has failed and does not run any more.

    Attributes:
        running: it works. False before its start, after its end, and once it has failed.
        draining: it takes nothing new, and finishes what it has.
        ready: done when this node can serve for the first time.
        failed: receives the NodeFatal which stopped the replica.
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
        """Belong to the running loop."""
        self.loop = asyncio.get_running_loop()
        self._leisure = Leisure(self.loop, self._monotonic)
        self.ready = self.loop.create_future()
        self.failed = self.loop.create_future()

    def spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Do something in the background; `ended` waits for it."""
        task = self.loop.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    def soon(self, work: Callable[[], None]) -> None:
        """Do something in the loop's next turn, if the replica still runs then."""
        self.loop.call_soon(self._do, work)

    def later(self, seconds: float, work: Callable[[], None]) -> None:
        """The same after a while."""
        self.loop.call_later(seconds, self._do, work)

    def at_leisure(self, work: Callable[[], None], *, is_first: bool = False) -> None:
        """A step of work that nobody waits for, when others do not need the loop; `is_first`: before what waits for that already."""
        self._leisure.soon(partial(self._do, work), is_first=is_first)

    def _do(self, work: Callable[[], None]) -> None:
        if self.running:
            try:
                work()
            except BaseException as error:
                self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop the node."""
        if not isinstance(error, NodeFatal):
            wrapped = NodeFatal(f"journal: {type(error).__name__}: {error}")
            wrapped.__cause__ = error
            error = wrapped
        if self.failed.done():
            return
        if isinstance(error, RestartWanted):
            logger.info("the node restarts: %s", error)
        else:
            logger.critical("the journal stops: %s", error, exc_info=error)
        self.failed.set_result(error)
        self.running = False
        self._on_failure(error)

    async def ended(self) -> None:
        """Wait for everything in the background but the caller."""
        others = [task for task in self._background if task is not asyncio.current_task()]
        await asyncio.gather(*others, return_exceptions=True)
