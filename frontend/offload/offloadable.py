"""Execution of a task that moves from the event loop to a forked worker if it turns out to be expensive.

    session ──yield from run_offloadable(session, work)──▶ runs in the node, in time slices, while it is cheap
                                            │ 0.1 s of CPU time, an exceeded time slice, or a very large value
                                            ▼
                                         os.fork ──▶ the worker resumes `work` exactly where it was
    rows, errors, writes ◀── Worker.follow ◀── channel ──┘ and exits with it; SIGKILL cancels it at any time

A forked process has the same snapshot, uncommitted writes, settings, schema, and plans by construction, so nothing is
undone or restarted. `WorkerPool.offload` returns in the worker, which continues, and raises `Offloaded` in the node,
which then forwards the worker's messages.

The worker sends back the output for the client, the return value or error of `work`, and its changes to the session
(`frontend.offload.state_transfer`). Every other effect must be local to the process or requested from the node
(`frontend.offload.worker`). Work that cannot follow this rule (DDL, SET, transaction control) is not offloadable, and
runs in time slices in the node.

There is one case of a restart. Only the node can spill writes to disk, so a worker abandons a statement that writes
more than a transaction keeps in memory (`WritesTooMuch`). The statement then runs in the node, as CREATE TABLE AS does.
A statement that turns out to call a user-defined routine is restarted in the same way.
"""

from __future__ import annotations

from time import thread_time
from typing import TYPE_CHECKING, Protocol

from frontend.offload.interfaces import OffloadSessionState
from frontend.offload.interruptible import OffloadableTask, Work, WorkerHandle, offloaded_to
from frontend.offload.tasks import is_sleep
from storage import waiting

if TYPE_CHECKING:
    from frontend.offload.worker_pool import WorkerPool

TEXT_HERE_MAX = 16 << 10
"""The longest SQL text, in characters, that is parsed and planned in the node. That takes up to 0.1 seconds."""

WORK_SECONDS_MAX = 0.1
"""The CPU time after which a statement is offloaded as soon as a worker is available."""

WRITES_MAX = 1000
"""A transaction with more writes stays in the node, because transferring them from a worker would take as long."""


class OffloadableSession(OffloadSessionState, Protocol):
    """A session whose tasks can be offloaded to a forked worker."""

    @property
    def workers(self) -> WorkerPool: ...


def run_offloadable(session: OffloadableSession, work: Work, *, immediately: bool = False) -> Work:
    """Run `work` to completion, in the node or in a forked worker, and return its result or raise its error.

    The session's transaction must have begun, so that the node and the worker use the same snapshot.

    Args:
        immediately: The work is known to be expensive. Wait for a worker, and run none of it in the node.
    """
    workers = session.workers
    transaction = session.block.transaction
    if not workers.enabled or (transaction is not None and transaction.stays_in_node):
        return (yield from work)
    task = OffloadableTask(session)
    worker: WorkerHandle | None = None
    if immediately or workers.always:
        session.block.settle()
        yield from workers.admission(session.tasks, session.context.login_role_oid)
        worker = workers.fork(session)
        workers.run_if_worker(work, may_return=not immediately)
    meter = session.tasks.meter
    worked = 0.0
    thrown: BaseException | None = None
    while worker is None:
        began, metered, waits_count = thread_time(), meter.seconds, waiting.waits_count
        try:
            signal = task.step(work, thrown)
        except BaseException as end:
            workers.finish_if_worker(end)
            worker = offloaded_to(end)
            if worker is not None:
                break
            if isinstance(end, StopIteration):
                return end.value
            raise
        workers.run_if_worker(work, signal)
        if task.builds_shared_cache:
            task.builds_shared_cache = False
        elif waiting.waits_count == waits_count:
            worked += thread_time() - began
        else:  # The CPU clock has counted other sessions while the step waited for a storage node.
            worked += meter.reading()[0] - metered
        thrown = None
        try:
            yield signal
        except GeneratorExit:
            work.close()
            raise
        except BaseException as error:
            thrown = error
            continue
        # Sleeping work may be waiting for a lock or a verdict, and a worker would never be notified of either.
        if worked > WORK_SECONDS_MAX and not is_sleep(signal) and _may_fork(session):
            session.block.settle()
            worker = workers.fork(session)
            workers.run_if_worker(work)
    work.close()
    return (yield from worker.follow())


def _may_fork(session: OffloadableSession) -> bool:
    transaction = session.block.transaction
    is_portable = (
        transaction is not None and len(transaction.buffer.writes) <= WRITES_MAX and not transaction.stays_in_node
    )
    return is_portable and session.workers.has_room(session.context.login_role_oid)
