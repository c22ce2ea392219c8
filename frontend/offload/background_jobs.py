"""Background jobs: work that runs in a forked worker and does not belong to a session's statement.

    run_background_job(workers, job, work) ──fork──▶ worker: work ──job.send──▶ node: the job's `deliver`
                                                 ◀── the return value of `work`, or its error

This lets a consumer that is far behind the end of the journal use another core. The event loop only forwards the bytes.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from frontend.offload.tasks import TICK, is_sleep
from frontend.transaction.meter import Meter

if TYPE_CHECKING:
    from frontend.offload.interfaces import OffloadSessionState
    from frontend.offload.interruptible import Work
    from frontend.offload.worker_pool import WorkerPool
    from storage.view import StorageView


class BackgroundJob:
    """A stand-in for the session (`frontend.offload.interfaces`) that a forked worker normally requires.

    Args:
        deliver: A callback that receives, in the node, the complete messages that the work sends. It must accept them
            without backpressure, so that a stalled consumer cannot keep a worker alive. The work's output must
            therefore be small.
    """

    login_role_oid = 0  # All background jobs together get one role's share of the workers.
    transaction = None
    statement_us = transaction_us = 0
    write_paused = is_acting = False
    temporary_files = temporary_bytes = 0

    def __init__(self, view: StorageView, deliver: Callable[[bytes], None]) -> None:
        self.view = view
        self.meter = Meter()
        self.loop = asyncio.get_running_loop()
        self.woken = asyncio.Event()
        self.pending: list[Any] = []
        self.random = random.Random(0)
        self.worker_side: Any = None
        self.sequences: Any = self
        self._deliver = deliver
        self._transport: asyncio.Transport | None = None
        self.connection = self.block = self.context = self.replies = self.tasks = self.counts = self.constraints = self

    def send(self, data: bytes) -> None:
        """Send `data` to the node if called in the worker, or to the consumer if called in the node."""
        if self._transport is not None:
            self._transport.write(data)
        else:
            self._deliver(data)

    def flush(self) -> None:
        """Do nothing: a background job does not buffer output."""

    def redirect(self, transport: asyncio.Transport) -> None:
        """Route all further output through `transport` to the node. Called in the worker after the fork."""
        self._transport = transport

    def wake(self) -> None:
        """Wake `run_background_job`, because the worker has sent a message."""
        self.woken.set()


async def run_background_job(workers: WorkerPool, job: BackgroundJob, work: Work, call_bytes_max: int = 0) -> Any:
    """Run `work` in a worker that is forked immediately, and return its result or raise its error.

    Canceling the calling task kills the worker.

    Raises:
        SqlError: 53000 if there are too many workers.
    """
    worker = workers.fork(cast("OffloadSessionState", job), call_bytes_max)
    workers.run_if_worker(work)  # The worker never returns from this call.
    assert worker is not None
    following = worker.follow()
    try:
        while True:
            signal = next(following)
            if is_sleep(signal):
                try:
                    async with asyncio.timeout(signal):
                        await job.woken.wait()
                except TimeoutError:
                    continue
                finally:
                    job.woken.clear()
            else:
                assert signal is TICK
                await asyncio.sleep(0)
    except StopIteration as end:
        return end.value
    finally:
        following.close()
