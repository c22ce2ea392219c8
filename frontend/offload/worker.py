"""The worker's side of offloading: a process forked from the node to finish one piece of work.

A worker reads the storage view as of the fork. It never writes to the data directory, runs the event loop, or
communicates with any process other than its node.

- Output goes from `session.connection` through `WorkerTransport` to the node, which forwards it to the client.
- Operations on node-wide state (nextval, SET, transaction and row IDs, file sizes) are requested from the node with
  `ask`.
- Other transactions' locks are seen as of the fork. On a lock conflict the statement ends in the worker; the node waits
  for the lock and retries it (`frontend.session.state.retry`).
- The worker always exits with `os._exit`, so that it does not close, flush, or delete anything that belongs to the
  node.

A worker ends when its work is done, when the node kills it, or when the node exits (`system.prepare_child`).
"""

from __future__ import annotations

import asyncio
import gc
import logging
import mmap
import os
import signal
import traceback
from functools import partial
from struct import Struct
from time import process_time
from typing import TYPE_CHECKING, Any, NoReturn, cast

from frontend.errors import SqlError
from frontend.evaluation import large_values
from frontend.locks.table import LockConflict, WritesTooMuch
from frontend.offload import ipc
from frontend.offload.channel import Channel
from frontend.offload.tasks import TICK, WRITABLE, client_error, is_sleep
from frontend.sql.ddl.sequence_allocator import RunUsage
from journal import system
from journal.errors import BorealError, StatementFailed
from storage.encoding.versions import DamagedView
from storage.fork_pin import inherited_iterators

if TYPE_CHECKING:
    from frontend.offload.interfaces import OffloadSessionState
    from frontend.offload.interruptible import Work
    from frontend.offload.state_transfer import ForkBaseline
    from frontend.sql.ddl.sequence_allocator import SessionSequences, ValueRun
    from journal.proposals.transaction_ids import TransactionIds
    from storage.catalog.catalog import Catalog
    from storage.ranges.remote_store import RemoteStore

USED = Struct("dqq")
"""A worker's (CPU seconds, bytes read, bytes written). They are in shared memory, so that killing it loses none."""

IDS_MIN = 16
IDS_MAX = 4096

logger = logging.getLogger(__name__)


class WorkerTransport(asyncio.Transport):
    """The transport of a client connection in a worker, which sends the client's output to the node."""

    def __init__(self, node: Channel) -> None:
        super().__init__()
        self._node = node

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send `data` to the node, blocking until the socket has accepted all of it."""
        self._node.write(data, ipc.OUTPUT)


RUN_MAX = 1024
"""The maximum number of sequence values that a worker reserves from the node in one request."""


class SequenceProxy:
    """A forked worker's proxy for the sequence functions of its session, which lives in the node.

    The session in the node allocates values, tracks the last ones used, and waits for reservations to become durable.
    The worker reserves values in batches, each twice as large as the previous one, and finally returns the unused
    values (`report_usage`).
    """

    def __init__(self, worker_side: WorkerSide) -> None:
        self._ask = worker_side.ask
        self._runs: dict[int, ValueRun] = {}
        self._left: dict[int, int] = {}
        self._last = 0

    def next_value(self, oid: int, catalog: Catalog) -> int:
        """Return nextval(oid), reserving another batch of values from the node if necessary."""
        left = self._left.get(oid, 0)
        if not left:
            before = self._runs.get(oid)
            run: ValueRun = self._ask("sequence_run", oid, 1 if before is None else min(2 * before.length, RUN_MAX))
            self._runs[oid] = run
            left = run.length
        self._left[oid] = left - 1
        self._last = oid
        return self._value(oid)

    def _value(self, oid: int) -> int:
        """Return the value of this sequence that was handed out most recently."""
        run = self._runs[oid]
        return run.first + (run.length - self._left[oid] - 1) * run.increment

    def report_usage(self) -> None:
        """Report the used and unused values of each sequence to the node, ending with the sequence for lastval()."""
        for oid in sorted(self._runs, key=lambda oid: oid == self._last):
            self._ask("sequence_used", RunUsage(oid, self._value(oid), self._left[oid], self._runs[oid].mark))
        self._runs.clear()
        self._left.clear()

    def has_values(self, oid: int, count: int, catalog: Catalog) -> bool:
        """Return True: nextval can always be called in a worker, because it blocks until the node responds."""
        return True

    def current_value(self, oid: int, catalog: Catalog) -> int:
        """Return currval(oid)."""
        if oid in self._runs:
            return self._value(oid)
        value: int = self._ask("sequence", "current", oid)
        return value

    def last_value(self, catalog: Catalog) -> int:
        """Return lastval()."""
        self.report_usage()
        value: int = self._ask("sequence", "last")
        return value

    @property
    def last_sequence(self) -> int:
        """Return the OID of the sequence that lastval() refers to."""
        self.report_usage()
        oid: int = self._ask("last_sequence")
        return oid

    def set_value(self, oid: int, value: int, is_called: bool, catalog: Catalog) -> int:
        """Execute setval(oid, value, is_called) in the node and return its result."""
        self.report_usage()
        result: int = self._ask("sequence", "set", oid, value, is_called)
        return result


class WorkerSide:
    """The worker's side of offloading, which sets up a newly forked process and runs its work to completion.

    Args:
        session: The session that the work belongs to.
        node: The blocking channel to the node.
        used: The shared memory for `USED`.
        bytes_max: The memory that the worker may allocate in addition to what it inherited.
        transaction_ids: The node's ID allocator, from which the worker receives blocks of IDs.
        kept: Objects that the worker must not free, because RocksDB would take mutexes that may be held forever after
            the fork.
        before: The state from which the worker computes its changes.
    """

    def __init__(
        self,
        session: OffloadSessionState,
        node: Channel,
        used: mmap.mmap,
        bytes_max: int,
        transaction_ids: TransactionIds | None,
        kept: object,
        before: ForkBaseline,
    ) -> None:
        self._session = session
        self._node = node
        self._ids_count = IDS_MIN
        self._used = used
        meter = self._meter = session.tasks.meter
        meter.stop()
        meter.start(process_time)
        self._read_before, self._written_before = meter.read, meter.written
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGPROF):
            signal.signal(number, signal.SIG_DFL)
        system.close_inherited_files(node.socket.fileno())
        if system.IS_LINUX:  # Elsewhere only the node's memory guard bounds a worker.
            system.limit_memory(bytes_max)
        gc.freeze()  # Keep the collector from touching inherited objects, which would trigger copy-on-write.
        large_values.disable_size_checks()
        self._kept = kept, inherited_iterators(), session.view.store.become_worker()
        if session.view.store.is_remote:
            cast("RemoteStore", session.view.store).router.load_range_map = partial(self.ask, "range_map")
        if transaction_ids is not None:
            transaction_ids.draw_from(self._more_ids)
        transaction = session.block.transaction
        if transaction is not None and transaction.lock_manager is not None:
            transaction.lock_manager.ask_node = partial(self.ask, "row_lock")
        self._sequences = SequenceProxy(self)
        session.context.sequences = cast("SessionSequences", self._sequences)
        session.connection.redirect(WorkerTransport(node))
        self._before = before

    # ── requests to the node ───────────────────────────────────────────────────────────────────────────────────────

    def ask(self, verb: str, *arguments: Any) -> Any:
        """Send a request to the node, and return its result or raise its error. `Worker` implements the verbs.

        The node serves it as the role that the calling code acts as. Any other role follows from the settings, which
        are the same in both processes.
        """
        self._session.connection.flush()
        context = self._session.context
        acting = (context.role_oid, context.is_restricted) if context.is_acting else (0, False)
        self._node.send((*acting, verb, arguments), ipc.REQUEST)
        if (response := self._node.read()[0]) is None:
            raise EOFError("the node has closed the channel")
        answered, value = response
        if not answered:
            raise ipc.rebuild_error(value)
        return value

    def end_retries(self, lock_count: int) -> None:
        """Make the node confirm the locks after the first `lock_count`. After a conflict, it kills the worker."""
        transaction = self._session.block.transaction
        if transaction is not None and transaction.takes_locks:
            self._send_locks()
        self.ask("end_retries", lock_count)

    def region_waits(self) -> list[float]:
        """Make the node confirm the statement's locks, and return the seconds that it has waited there, by cause."""
        transaction = self._session.block.transaction
        if transaction is not None and transaction.takes_locks:
            self._send_locks()
        seconds: list[float] = self.ask("region_waits")
        return seconds

    def _more_ids(self) -> range:
        count = self._ids_count
        self._ids_count = min(2 * count, IDS_MAX)
        ids: range = self.ask("transaction_ids", count)
        return ids

    # ── the work ───────────────────────────────────────────────────────────────────────────────────────────────────

    def run(self, work: Work, signal: Any, *, may_return: bool) -> NoReturn:
        """Run the generator `work` to completion, report the outcome to the node, and exit the worker process.

        Args:
            signal: The scheduler request (such as a sleep) that `work` yielded last, or None.
            may_return: Whether the statement may be restarted in the node if it writes too much.
        """
        try:
            while True:
                self._report_used(0.0)
                if may_return and self._before.writes_too_much():
                    raise WritesTooMuch
                if is_sleep(signal):
                    self.ask("sleep", signal)
                elif signal is not None and signal is not TICK and signal is not WRITABLE:
                    raise AssertionError(f"unexpected signal {signal} in a forked worker")
                signal = work.send(None)
        except BaseException as end:
            self.finish(end)

    def finish(self, end: BaseException) -> NoReturn:
        """Report the outcome to the node and exit. `end` is StopIteration on success, and otherwise the error."""
        try:
            try:
                self._send_outcome(end)
            except MemoryError:
                self._node.send(ipc.describe_error(ipc.out_of_memory()), ipc.FAILURE)
        except OSError:
            pass  # The node has closed the socket and no longer needs the result.
        except BaseException:
            logger.exception("a forked worker could not report its result")
        finally:
            os._exit(0)

    def answer(self, reply: bytes, tag: bytes, *, is_final: bool) -> NoReturn:
        """Finish a fast path statement with its rows (`reply`) and its CommandComplete (`tag`), and exit the worker.

        The tag is returned to the node as the result, because sending it may have to wait. Unless `is_final` is true,
        the statement may still be retried, so the rows are held back in the same way.
        """
        if is_final:
            self._session.connection.send(reply)
            reply = b""
        self.finish(StopIteration(reply + tag))  # Report the result in the same form as a task's.

    def _report_used(self, cpu_seconds: float) -> None:
        read, written = self._meter.read - self._read_before, self._meter.written - self._written_before
        USED.pack_into(self._used, 0, cpu_seconds, read, written)

    def _send_outcome(self, end: BaseException) -> None:
        self._report_used(process_time())
        self._session.connection.flush()
        self._sequences.report_usage()
        if (reads := self._before.reads()) is not None:
            self._node.send(reads, ipc.READS)
        if isinstance(end, StopIteration):
            self._send_locks()
            for writes in self._before.writes():
                self._node.send(writes, ipc.WRITES)
            self._node.send((self._before.rest(self._session), end.value), ipc.RESULT)
            return
        if isinstance(end, LockConflict):  # The node waits for the lock and retries the statement.
            if not isinstance(end, WritesTooMuch):
                self._send_locks()
            self._node.send(ipc.describe_error(end), ipc.FAILURE)
            return
        if isinstance(end, DamagedView) and end.is_proven:
            self.ask("damage", str(end))
        transaction = self._session.block.transaction
        if transaction and transaction.takes_locks and not transaction.results_sent and isinstance(end, SqlError):
            self._send_locks()  # The error is not final if the statement should have waited for one of them.
        self._node.send(ipc.describe_error(_error(end)), ipc.FAILURE)

    def _send_locks(self) -> None:
        for batch in self._before.acquired_locks():
            self._node.send(batch, ipc.LOCKS)


def _error(end: BaseException) -> BorealError:
    """Convert the exception that ended the work into the error to report to the client."""
    if isinstance(end, StatementFailed):
        return client_error(end)
    if isinstance(end, BorealError):
        if end.deterministic:
            return end
        # A nondeterministic error may be specific to the worker, such as running out of memory.
        logger.error("a forked worker could not read the storage view", exc_info=end)
        return SqlError("XX001", f"the storage view could not be read: {end}")
    if isinstance(end, MemoryError):
        traceback.clear_frames(end.__traceback__)
        return ipc.out_of_memory()
    if isinstance(end, RecursionError):
        return SqlError("54001", "stack depth limit exceeded")
    logger.error("a statement failed with an internal error", exc_info=end)
    return SqlError("XX000", f"internal error: {type(end).__name__}: {end}")
