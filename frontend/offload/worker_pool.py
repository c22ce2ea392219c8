"""The node's side of offloading: forking a bounded number of workers, forwarding their messages, and ending them.

A fork blocks all sessions for 3 to 20 ms, and slows the node for as long again. Forks are therefore limited to
1/`FORK_SHARE` of the time and happen in order of arrival, and at most `forked_workers_max` workers run concurrently. A
statement that cannot get a worker continues in time slices in the node, or waits if it must not run there. Only a
statement that exceeds its time slice and is not a task that could wait is forked immediately. Above
`forked_workers_max`, its worker is stopped until a slot is free; above `OVERCOMMIT_FACTOR` times that number, the
statement fails.

**No role takes all workers.** Both limits also apply to each login role, with a quarter of `forked_workers_max` (at
least one worker) reserved for the other roles. A statement whose role has used its share does not block those behind it
in the queue.

**Hung workers.** A RocksDB thread may hold a mutex during the fork, and no thread in the worker would ever release it.
Reads take no such mutex unless RocksDB changed its state during the fork (`storage.fork_pin`). Each worker therefore
starts with a test read; if the read hangs, or still could, the worker is killed and another is forked. A worker that
hangs later is detected because it sleeps without using CPU time. It is killed, and the statement fails with a hint to
retry.
"""

from __future__ import annotations

import logging
import mmap
import os
import signal
import sys
import weakref
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from functools import partial
from operator import attrgetter
from time import perf_counter
from typing import TYPE_CHECKING, Any, NoReturn, cast

from frontend.errors import Interrupted, SqlError
from frontend.evaluation.context import steps_as
from frontend.locks.table import LockConflict, LockKey, MustRetry
from frontend.offload import ipc
from frontend.offload.channel import Channel
from frontend.offload.child_process import REAP_SECONDS, ChildProcess
from frontend.offload.interruptible import Offloaded, is_building_shared_cache, offloadable_session, offloaded_to
from frontend.offload.state_transfer import PACKET_WRITES, ForkBaseline, SessionChanges
from frontend.offload.tasks import TICK, WRITABLE, Signal, TaskRunner, client_error, schedule_slice
from frontend.offload.worker import USED, WorkerSide
from frontend.transaction.lock_requests import confirm_locks
from frontend.transaction.read_set import ALL_TABLES
from journal import system
from journal.errors import BorealError
from storage.encoding.versions import DamagedView
from storage.fork_pin import ForkPin
from storage.waiting import ReadFailed

if TYPE_CHECKING:
    from types import FrameType

    from frontend.offload.interfaces import OffloadSessionState
    from frontend.offload.interruptible import Work
    from frontend.sql.ddl.sequence_allocator import RunUsage, ValueRun
    from journal.proposals.transaction_ids import TransactionIds
    from storage.local.write_spill import Overflow
    from storage.ranges.range_map import RangeMap
    from storage.ranges.remote_store import RemoteStore
    from storage.view import StorageView

FORK_SHARE = 10
FORK_PAUSE_SECONDS = (0.04, 0.25)
"""The (minimum, maximum) pause between two forks."""
OVERCOMMIT_FACTOR = 16
LISTEN_SECONDS = 1.0
"""The interval at which the node checks whether a silent worker has hung."""
SILENCE_MAX = 3
"""A worker is considered hung after this many consecutive checks find it asleep without having used CPU time."""
NICENESS = 5
"""The workers' nice increment. Under CPU contention a worker gets a quarter as much CPU time as the node process."""
ALIVE_SECONDS = 0.005
"""A new worker that is asleep and has not completed its test read after this time is considered hung."""
FORKS_MAX = 5

logger = logging.getLogger(__name__)

WORKER_BYTES_MIN = 64 << 20
"""The free memory below which optional work stays in the node.

A worker that only scans a table copies 30 to 40 MB of the node's pages, and would be ended at `memory_bytes`.
"""


class WorkerPool:
    """The forked workers of this node.

    Args:
        forked_workers_max: The number of workers that may run concurrently. 0 disables offloading.
        bytes_max: The memory that a worker may allocate in addition to what it shares with the node.
        always: Offload every eligible statement immediately. Used to test offloading.
        transaction_ids: The node's ID allocator, from which workers receive blocks of IDs.

    Attributes:
        enabled: Whether work may be offloaded. False in workers and in standalone SQL services (simulation, tools).
        worker_side: The worker's own state in a worker process; None in the node.
        free_bytes: Returns how much more memory the node may use.
        made, hung: The numbers of forked and hung workers, for metrics.
    """

    def __init__(
        self,
        forked_workers_max: int = 0,
        bytes_max: int = 1 << 30,
        *,
        always: bool = False,
        transaction_ids: TransactionIds | None = None,
    ) -> None:
        self.enabled = forked_workers_max > 0
        self.always = always
        self.worker_side: WorkerSide | None = None
        self.running: set[Worker] = set()
        self.free_bytes: Callable[[], int] = lambda: WORKER_BYTES_MIN
        self.made = 0
        self.hung = 0
        self.transaction_ids = transaction_ids
        self._workers_max = forked_workers_max
        self._share = max(forked_workers_max - max(forked_workers_max // 4, 1), 1)  # Worker limit per role
        self._bytes_max = bytes_max
        self._next_at = 0.0
        self._stopped: deque[Worker] = deque()
        self._blocked: set[Worker] = set()  # Workers waiting for their client or for another session
        self._queue: dict[TaskRunner, int] = {}  # Waiting tasks in order of arrival, with their role OIDs

    # ── admission ──────────────────────────────────────────────────────────────────────────────────────────────────

    def has_room(self, role: int) -> bool:
        """Check whether optional work of a role (OID) can get a forked worker without waiting.

        This requires a free slot for the role, no eligible statement queued for one, that the fork rate limit allows
        it, and `WORKER_BYTES_MIN` of free memory.
        """
        if perf_counter() < self._next_at or self.free_bytes() < WORKER_BYTES_MIN:
            return False
        return role not in self._full([role]) and self._first_in_queue() is None

    def is_waiting(self, tasks: TaskRunner) -> bool:
        """Check whether a session's statement is waiting for a worker slot."""
        return tasks in self._queue or any(worker.tasks is tasks for worker in self._stopped)

    def _full(self, roles: Iterable[int]) -> set[int]:
        """Return the roles among `roles` for which no additional worker may run now."""
        working = Counter([worker.role for worker in self.running - self._blocked if not worker.is_stopped])
        is_full = working.total() >= self._workers_max
        return {role for role in roles if is_full or working[role] >= self._share}

    def _first_in_queue(self) -> TaskRunner | None:
        full = self._full(self._queue.values())
        return next((tasks for tasks, role in self._queue.items() if role not in full), None)

    def admission(self, tasks: TaskRunner, role: int) -> Generator[Signal]:
        """Wait until a worker may be forked for a role (OID)."""
        self._queue[tasks] = role
        try:
            while self._first_in_queue() is not tasks:
                yield LISTEN_SECONDS  # woken by `_call_next`
            while (seconds := self._next_at - perf_counter()) > 0:
                yield seconds
        finally:
            del self._queue[tasks]
            self._call_next()

    def _call_next(self) -> None:
        """Give free slots to stopped workers first, and then to the admission queue."""
        for worker in list(self._stopped):
            if not self._full([worker.role]):
                self._stopped.remove(worker)
                worker.resume()
        if (first := self._first_in_queue()) is not None:
            first.wake()

    def _stop(self, worker: Worker) -> None:
        worker.stop()
        self._stopped.append(worker)

    # ── forking ────────────────────────────────────────────────────────────────────────────────────────────────────

    def offload(self, frame: FrameType | None, *, is_only_slow: bool = False) -> None:
        """Offload the statement that is running in `frame` to a forked worker, if possible.

        The call returns in the worker. It also returns in the node if the statement cannot be offloaded. A task that is
        filling a cache for all sessions yields to other sessions instead, and then continues in the node.

        Args:
            is_only_slow: The statement has exceeded its time slice. Below `WORKER_BYTES_MIN`, a task then yields too.

        Raises:
            Offloaded: In the node, after a successful fork.
            Interrupted: 53000 if there are too many workers. The running code may treat an SqlError as a result.
            WouldBlock: An inline statement must run again as a task, because commits are in flight.
        """
        if not self.enabled or offloaded_to(sys.exc_info()[1]) is not None:
            return  # The running code is only cleaning up while `Offloaded` propagates.
        session = offloadable_session(frame)
        if session is None or session.tasks.node_waits:
            return
        if session.tasks.is_running_here and getattr(session.block.transaction, "stays_in_node", False):
            return
        if any(worker.tasks is session.tasks and worker.is_unwinding for worker in self.running):
            return  # Generators that are closed while `Offloaded` propagates do not see it in exc_info.
        if session.tasks.is_running_here:
            if is_building_shared_cache(frame) or (is_only_slow and self.free_bytes() < WORKER_BYTES_MIN):
                session.tasks.preempt()
                return
            # Serve other sessions during the pause between forks.
            while (seconds := self._next_at - perf_counter()) > 0:
                session.tasks.preempt(seconds)
        try:
            session.block.settle()
            worker = self.fork(session)
        except ReadFailed as failure:
            raise Interrupted(client_error(failure)) from None
        except SqlError as error:
            raise Interrupted(error) from None
        if worker is not None:
            raise worker.offloaded_exception()

    def fork(self, session: OffloadSessionState, call_bytes_max: int = 0) -> Worker | None:
        """Fork a worker for the session. Return its handle in the node, and None in the worker.

        Args:
            call_bytes_max: If not 0, the worker makes a single call (`frontend.offload.calls`), with at most this much
                memory. It does not report on the session's transaction.

        Raises:
            SqlError: 53000 if there are too many workers.
        """
        role = session.context.login_role_oid
        own_count = sum(worker.role == role for worker in self.running)
        if len(self.running) >= self._workers_max * OVERCOMMIT_FACTOR or own_count >= self._share * OVERCOMMIT_FACTOR:
            raise SqlError(
                "53000",
                "too many long-running or expensive statements",
                hint="Try again later, or raise forked_workers_max.",
            )
        began = perf_counter()
        transaction = session.block.transaction
        overflow = transaction.buffer.overflow if transaction is not None else None
        used = mmap.mmap(-1, USED.size)
        metered_seconds = session.tasks.meter.reading()[0]
        process, kept = self._fork(session.view, overflow)
        if not process.pid:
            try:
                self.enabled = False
                bytes_max = min(self._bytes_max, call_bytes_max or self._bytes_max)
                before = ForkBaseline(session, None if call_bytes_max else transaction)
                self.worker_side = WorkerSide(
                    session, process.channel, used, bytes_max, self.transaction_ids, (kept, self.running), before
                )
                session.replies.worker_side = self.worker_side
                session.tasks.meter.seconds = metered_seconds  # The CPU clocks of a new process start again at zero.
            except BaseException:
                logger.exception("could not initialize a forked worker")
                os._exit(1)
            return None
        now = perf_counter()
        if not self.always:
            least, most = FORK_PAUSE_SECONDS
            self._next_at = now + min(max((now - began) * FORK_SHARE, least), most)
        self.made += 1
        logger.debug("forked worker %d in %.1f ms", process.pid, (now - began) * 1e3)
        worker = Worker(self, session, process, used)
        if self._full([role]):
            self._stop(worker)
        self.running.add(worker)
        return worker

    def _fork(self, view: StorageView, overflow: Overflow | None) -> tuple[ChildProcess, object]:
        """Fork until a worker passes its test read, at most `FORKS_MAX` times.

        Returns:
            (the result of `ChildProcess.fork`, objects that the worker must keep alive)
        """
        attempt = 1
        while True:
            kept = [view.prepare_fork(), *(overflow.prepare_fork() if overflow is not None else ())]
            pins = [each for each in kept if isinstance(each, ForkPin)]
            process = ChildProcess.fork(partial(_test_read, pins))
            if not process.pid or _has_started(process, pins) or attempt == FORKS_MAX:
                return process, kept
            attempt += 1
            self.hung += 1
            process.kill()

    def run_if_worker(self, work: Work, signal: Any = None, *, may_return: bool = True) -> None:
        """In a worker, run `work` to completion (`WorkerSide.run`) and exit. In the node, do nothing."""
        if self.worker_side is not None:
            self.worker_side.run(work, signal, may_return=may_return)

    def finish_if_worker(self, end: BaseException) -> None:
        """In a worker, report how the work ended and exit. In the node, do nothing."""
        if self.worker_side is not None:
            self.worker_side.finish(end)

    def set_blocked(self, worker: Worker, is_blocked: bool) -> None:
        """Record whether a worker is waiting for its client to read or for another session.

        A blocked worker occupies no slot. Otherwise a lock holder could wait for a slot that the lock's waiters occupy.
        """
        if is_blocked:
            self._blocked.add(worker)
            self._call_next()
        else:
            if not worker.is_stopped and self._full([worker.role]):  # Its slot was reassigned while it was blocked.
                self._stop(worker)
            self._blocked.discard(worker)

    def forget(self, worker: Worker) -> None:
        """Remove a worker whose process has exited, and reassign its slot."""
        self.running.discard(worker)
        self._blocked.discard(worker)
        if worker in self._stopped:
            self._stopped.remove(worker)
        self._call_next()


class Worker:
    """The node's handle on one forked worker.

    Attributes:
        role: The OID of the login role whose share the worker counts against.
        tasks: The task runner of the worker's session.
        is_stopped: Whether the process is stopped while it waits for a slot.
    """

    def __init__(self, pool: WorkerPool, session: OffloadSessionState, process: ChildProcess, used: mmap.mmap) -> None:
        self.role = session.context.login_role_oid
        self.tasks = session.tasks
        self._pool = pool
        self._session = session
        self.process = process
        self._loop = session.connection.loop
        self._open = True
        self.is_stopped = False
        self._is_followed = False
        self._offloaded: weakref.ref[Offloaded] | None = None
        self._used = used
        self._checked_cpu_seconds = -1.0
        self._silent_count = 0

    def stop(self) -> None:
        """Stop the process with SIGSTOP until a slot is free."""
        self.is_stopped = True
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Resume the stopped process with SIGCONT."""
        self.is_stopped = False
        self.process.send_signal(signal.SIGCONT)

    def offloaded_exception(self) -> Offloaded:
        """Return the exception that unwinds the statement in the node.

        Its handler must call `follow` before control returns to the event loop.
        """
        left = Offloaded(self)
        self._offloaded = weakref.ref(left)
        self._loop.call_soon(self.end_unless_followed)
        return left

    @property
    def is_unwinding(self) -> bool:
        """Check whether the `Offloaded` exception is still propagating to its handler.

        An exception that Python has ignored is freed, and no longer counts.
        """
        return not self._is_followed and self._offloaded is not None and self._offloaded() is not None

    def end_unless_followed(self) -> None:
        """Kill the worker if `follow` was never called.

        Python ignores exceptions raised in finalizers. If `Offloaded` was lost that way, the statement has continued in
        the node and the worker is redundant.
        """
        if not self._is_followed:
            self.end()

    def follow(self) -> Work:
        """Forward the worker's output and serve its requests until it ends; return its result or raise its error.

        Raises:
            LockConflict: The statement must wait for another transaction and then be retried.
        """
        self._is_followed = True
        session, connection = self._session, self._session.connection
        channel = self.process.channel
        busy: LockConflict | None = None
        kind = ipc.ALIVE
        try:
            while True:
                try:
                    frame, is_idle = channel.read_part(), False
                except BlockingIOError:
                    frame, is_idle = None, True
                except EOFError:
                    yield from self._explain_end()
                if is_idle:
                    since = perf_counter()
                    channel.watch(self._readable)
                    yield LISTEN_SECONDS
                    channel.watch(None)
                    if perf_counter() - since >= LISTEN_SECONDS:
                        self._check_not_hung()
                    continue
                self._silent_count = 0  # A worker that waits for storage nodes sleeps, but asks for the range map.
                if frame is None:
                    yield TICK
                    continue
                kind, parts = frame
                if kind == ipc.ALIVE:
                    continue
                if kind == ipc.OUTPUT:
                    # Wait before sending, so that the statement can end before the client reads its last row.
                    if connection.write_paused:
                        self._pool.set_blocked(self, True)
                        while connection.write_paused:
                            yield WRITABLE
                        self._pool.set_blocked(self, False)
                    for part in parts:
                        connection.send(part)
                    parts.clear()
                    yield TICK
                    continue
                value = channel.decode(parts)
                parts.clear()
                transaction = session.block.transaction
                if kind == ipc.REQUEST:
                    role, is_restricted, verb, arguments = value
                    if busy is not None and verb in ("end_retries", "region_waits"):
                        raise busy
                    steps = self._answer(verb, arguments)
                    yield from steps_as(session.context, role, steps, restricted=is_restricted) if role else steps
                elif kind == ipc.READS:
                    assert transaction is not None
                    transaction.reads.keys += value[0]
                    transaction.reads.ranges += value[1]
                elif kind == ipc.LOCKS:
                    assert transaction is not None
                    assert transaction.lock_manager is not None
                    if busy is None:
                        busy = transaction.lock_manager.take_from_worker(value, transaction)
                    else:
                        busy.then += value
                    yield TICK
                elif kind == ipc.FAILURE:
                    error = ipc.rebuild_error(value)
                    if busy is not None and isinstance(error, LockConflict):
                        busy.then.append((error.key, error.strength))
                    raise busy or error
                # Once results have been sent, a retry is impossible and COMMIT decides.
                elif busy is not None and transaction is not None and not transaction.results_sent:
                    raise busy
                elif kind == ipc.WRITES:
                    assert transaction is not None
                    session.tasks.uninterruptible = True  # The rest follows without a wait.
                    transaction.buffer.take_writes(*value)
                    yield TICK
                else:
                    rest, result = value
                    yield from self._take_changes(rest)
                    return result
        finally:
            session.tasks.uninterruptible = False
            transaction = session.block.transaction
            if transaction is not None and transaction.serializable and kind in (ipc.ALIVE, ipc.OUTPUT, ipc.REQUEST):
                transaction.reads.add_range(*ALL_TABLES)  # The worker has not reported what it read.
            self.end()

    def _take_changes(self, changes: SessionChanges) -> Generator[Signal]:
        """Apply a worker's changes. Raise `MustRetry` if another's lock conflicts with one that has become stronger."""
        changes.apply(self._session)
        transaction, upgrades = self._session.block.transaction, changes.upgrades
        if transaction is None or transaction.lock_manager is None or transaction.results_sent:
            return
        for start in range(0, len(upgrades), PACKET_WRITES):
            if start:
                yield TICK
            if transaction.lock_manager.take_from_worker(upgrades[start : start + PACKET_WRITES], transaction):
                raise MustRetry

    def end(self) -> None:
        """Kill and reap the worker, whatever its state."""
        if not self._open:
            return
        self._open = False
        cpu_seconds = self.process.cpu_seconds
        self.process.channel.close()
        if self.process.status is None:
            with suppress(OSError):  # Without a free file descriptor, the worker must still be killed.
                cpu_seconds = system.activity(self.process.pid)[1]
        meter, (seconds, read, written) = self.tasks.meter, USED.unpack(self._used)
        meter.seconds += max(seconds, cpu_seconds)
        if self._is_followed:  # Otherwise the node has read and written the same.
            meter.read += read
            meter.written += written
        self.process.kill(partial(self._pool.forget, self))

    # ── messages from the worker ───────────────────────────────────────────────────────────────────────────────────

    def _readable(self) -> None:
        self.process.channel.watch(None)
        schedule_slice(self._loop, self._wake)

    def _wake(self) -> None:
        if self._open:
            self._session.tasks.wake()

    def _answer(self, verb: str, arguments: tuple[Any, ...]) -> Generator[Signal]:
        """Execute a worker's request for an operation that only the node can perform, and send the response."""
        answer: tuple[bool, Any]
        if verb == "sleep":
            yield arguments[0]
            answer = True, None
        elif verb == "wait":
            method, rest, named = arguments
            answer = yield from self._sleeping(attrgetter(method)(self._session.context.system)(*rest, **named))
        else:
            answer = _answer_of(partial(getattr(self, f"_do_{verb}"), *arguments))
        self.process.channel.send(answer, ipc.ANSWER)

    def _sleeping(self, waiting: Generator[float, None, Any]) -> Generator[Signal, None, tuple[bool, Any]]:
        """Run a generator that yields seconds to wait, as part of the session's task. Return (succeeded, value)."""
        is_blocked = False
        try:
            while True:
                is_right, value = _answer_of(lambda: next(waiting))
                if not is_right:
                    return False, value
                if not is_blocked:
                    is_blocked = True
                    self._pool.set_blocked(self, True)
                yield value
        except StopIteration as end:
            return True, end.value
        finally:
            waiting.close()
            if is_blocked and self._open:
                self._pool.set_blocked(self, False)

    def _do_transaction_ids(self, count: int) -> range:
        ids = self._pool.transaction_ids
        assert ids is not None
        return ids.block(count)

    def _do_row_lock(self, key: LockKey, strength: int) -> bool:
        """Try to acquire a row lock for a NOWAIT or SKIP LOCKED statement in the worker."""
        transaction = self._session.block.transaction
        assert transaction is not None
        assert transaction.lock_manager is not None
        return transaction.lock_manager.take_nowait(key, transaction, strength)

    def _do_range_map(self) -> RangeMap:
        return cast("RemoteStore", self._session.view.store).router.range_map

    def _do_end_retries(self, lock_count: int) -> None:
        """Record that the client is about to receive rows, so the statement can no longer be retried."""
        transaction = self._session.block.transaction
        assert transaction is not None
        self._session.block.confirm_new_locks(lock_count)
        transaction.results_sent = True

    def _do_region_waits(self) -> list[float]:
        transaction, waits = self._session.block.transaction, self.tasks.meter.region_waits
        assert transaction is not None
        assert waits is not None
        confirm_locks(transaction)
        return waits.current

    def _do_damage(self, message: str) -> NoReturn:
        """Stop the node because the worker found corruption in the storage files, which both processes share."""
        raise DamagedView(message)

    def _do_set_parameter(self, name: str, value: str | None, local: bool, is_at_mark: bool) -> str:
        context = self._session.context
        if is_at_mark:  # Both processes must have the same undo records, so that the worker's marks are valid here.
            context.settings.mark()
        return context.set_setting(name, value, local)

    def _do_undo_settings(self, mark: int) -> None:
        self._session.context.settings.rollback_to(mark)

    def _do_last_sequence(self) -> int:
        return self._session.context.sequences.last_sequence

    def _do_system(self, method: str, *arguments: Any) -> Any:
        """Call a `SystemInformation` method for the worker. Any waiting happens in this session's task."""
        return getattr(self._session.context.system, method)(*arguments)

    def _do_sequence_run(self, oid: int, count: int) -> ValueRun:
        """Reserve a run of nextval values. The worker has checked privileges; any waiting happens in this task."""
        context = self._session.context
        return context.sequences.next_run(oid, count, context.sequence_functions.sequence_catalog(oid))

    def _do_sequence_used(self, used: RunUsage) -> None:
        context = self._session.context
        context.sequences.used(used, context.sequence_functions.sequence_catalog(used.oid))

    def _do_sequence(self, method: str, *arguments: Any) -> int:
        """Execute currval, lastval, or setval for the worker. Any waiting happens in this session's task."""
        call: Callable[..., int] = getattr(self._session.context.sequence_functions, f"{method}_sequence_value")
        try:
            return call(*arguments)
        except MustRetry:  # setval asks only once for a retry, which the worker cannot make
            return call(*arguments)

    # ── liveness ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _check_not_hung(self) -> None:
        """Raise 58000 if the worker appears to be blocked on a mutex that no thread will release."""
        if self.is_stopped:
            return
        is_asleep, cpu_seconds = system.activity(self.process.pid)
        if is_asleep is False or cpu_seconds != self._checked_cpu_seconds:
            self._checked_cpu_seconds = cpu_seconds
            self._silent_count = 0
            return
        self._silent_count += 1
        if self._silent_count >= SILENCE_MAX:
            self._pool.hung += 1
            logger.error("forked worker %d is hung and will be killed", self.process.pid)
            raise SqlError(
                "58000", "the worker process running this statement stopped responding", hint="Run the statement again."
            )

    def _explain_end(self) -> Generator[Signal, None, NoReturn]:
        """Raise the error for a worker that exited without sending a result.

        SIGABRT (from C++ code) and SIGKILL (from the kernel) mean out of memory. Any other exit is an internal error.
        """
        while not self.process.has_exited():
            yield REAP_SECONDS
        status = self.process.status
        if status in (-signal.SIGABRT, -signal.SIGKILL):
            raise ipc.out_of_memory()
        logger.error("forked worker %d exited with status %s", self.process.pid, status)
        raise SqlError("XX000", f"internal error: the process that ran this statement ended with status {status}")


def _answer_of(call: Callable[[], Any]) -> tuple[bool, Any]:
    """Call `call` and return (True, result), or (False, serialized error) if it raises a deterministic error."""
    try:
        return True, call()
    except BorealError as error:
        if not error.deterministic:
            raise
        return False, ipc.describe_error(error)


def _test_read(pins: list[ForkPin], node: Channel) -> None:
    os.nice(NICENESS)
    for pin in pins:
        pin.try_read()
    node.write(b"", ipc.ALIVE)


def _has_started(process: ChildProcess, pins: list[ForkPin]) -> bool:
    """Check whether a new worker has completed its test read, or is sure to when it is scheduled."""
    if process.channel.has_input(ALIVE_SECONDS):
        return True
    return not system.activity(process.pid)[0] and all(pin.is_current() for pin in pins)
