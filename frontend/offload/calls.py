"""Single calls in forked workers, for work that cannot be offloaded as a whole.

    routine, cursor, DDL, index build, change stream ──call_costly──▶ fork ──▶ worker: makes the call, and exits
                             └── waits, while other sessions run ◀── the pickled result, or the error ──┘

The worker inherits the arguments and the session's settings. It has a memory limit, and is killed if the caller is
canceled. It counts against the same limits as the worker of a statement.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, Any, NoReturn

from greenlet import getcurrent

from frontend.errors import Interrupted, SqlError
from frontend.locks.table import WritesTooMuch
from frontend.offload import ipc
from frontend.offload.background_jobs import BackgroundJob, run_background_job
from frontend.offload.tasks import TICK, TaskRunner
from frontend.offload.watchdog import GROWTH_BYTES_MIN, task_to_preempt
from storage import waiting

if TYPE_CHECKING:
    from frontend.offload.interruptible import Work
    from frontend.offload.worker_pool import WorkerPool
    from storage.view import StorageView

Outcome = bytes | ipc.Described | None
"""A call's result, its error, or None if it needs a routine."""


class CallWorkers:
    """Implements `frontend.evaluation.large_values.Workers`.

    Args:
        free_bytes: Returns how much more memory the node may use.
    """

    def __init__(self, pool: WorkerPool, view: StorageView, free_bytes: Callable[[], int]) -> None:
        self._pool, self._view, self._free_bytes = pool, view, free_bytes
        self.offload = pool.offload

    def call(self, frame: FrameType, function: Callable[[], bytes]) -> bytes | None:
        """Wait for the result of `function` from a worker. Return None if it calls a routine or the caller cannot wait.

        Raises:
            SqlError: The error of the function.
            Interrupted: The statement was canceled, or has lost its worker. No caller may take that for a result.
            MustRetry: The caller is the first attempt of a statement, which must run again as a task.
        """
        waiter = getattr(getcurrent(), "waiter", None)
        outcome: Outcome = None
        if isinstance(waiter, TaskRunner):
            try:
                outcome = waiter.run_here(self._in_task(waiter, function))
            except SqlError as error:
                raise Interrupted(error) from None
        elif waiter is not None:
            outcome = self._in_background(function)
        elif (attempting := task_to_preempt(frame)) is not None:
            attempting.abandon_attempt()
        if isinstance(outcome, tuple):
            raise ipc.rebuild_error(outcome)
        return outcome

    def _bytes_max(self) -> int:
        return max(self._free_bytes(), GROWTH_BYTES_MIN)

    def _in_task(self, tasks: TaskRunner, function: Callable[[], bytes]) -> Work:
        session = tasks.session
        yield from self._pool.admission(tasks, session.context.login_role_oid)
        worker = self._pool.fork(session, self._bytes_max())
        if worker is None:
            session.context.routines = _NoRoutines()
        self._pool.run_if_worker(_outcome_of(function))
        assert worker is not None
        return (yield from worker.follow())

    def _in_background(self, function: Callable[[], bytes]) -> Outcome:
        job, pending = BackgroundJob(self._view, lambda data: None), waiting.Pending()
        running = asyncio.create_task(run_background_job(self._pool, job, _outcome_of(function), self._bytes_max()))
        running.add_done_callback(lambda _: pending.finish())
        try:
            waiting.wait(pending)
        finally:
            running.cancel()
        outcome: Outcome = running.result()
        return outcome


class _NoRoutines:
    """Stands in for the routines of a session in a worker, where they must not run."""

    depth = 0

    def __getattr__(self, name: str) -> NoReturn:
        raise WritesTooMuch


def _outcome_of(function: Callable[[], Any]) -> Work:
    yield TICK
    try:
        return function()
    except SqlError as error:
        return ipc.describe_error(error)
    except RecursionError:
        return ipc.describe_error(SqlError("54001", "stack depth limit exceeded"))
    except WritesTooMuch:
        return None
