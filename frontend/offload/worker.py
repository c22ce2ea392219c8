"""The copy's side: a process that is the node as it was at the fork, for the sake of one piece of work.

It reads the view as it was, and never writes to the data directory, runs the event loop, or talks to anybody but its node:

    output               session.connection ──▶ `Outlet` ──▶ the node, which hands it on
    what only one may do nextval, SET, ids of transactions and rows, sizes of files: the node is asked (`ask`)
    others' claims       as they were at the fork. Where one is in the way the statement ends; the node waits, and runs it again (`frontend.session.state.retry`)
    the end              always `os._exit`: nothing is closed, flushed or deleted that belongs to the node

It ends with its work, with a signal of its node, or with its node (PR_SET_PDEATHSIG).
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import logging
import os
import resource
import signal
import socket
import traceback
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, cast

from frontend.errors import SqlError
from frontend.evaluation import large_values
from frontend.offload import ipc
from frontend.offload.state_transfer import Before
from frontend.offload.tasks import TICK, WRITABLE
from frontend.sql.ddl.sequence_allocator import Used
from frontend.sql.executor.state import Sleep
from frontend.transaction.locks import KeyIsBusy, WritesTooMuch
from journal.errors import BorealError
from storage.encoding.versions import DamagedView

if TYPE_CHECKING:
    from frontend.offload.interfaces import PortableSession
    from frontend.offload.interruptible import Work
    from frontend.sql.ddl.sequence_allocator import SessionSequences, ValueRun
    from journal.proposals.transaction_ids import TransactionIds
    from storage.catalog.objects import Catalog

_PR_SET_PDEATHSIG = 1
_prctl = ctypes.CDLL(None, use_errno=True).prctl

IDS_MIN = 16
IDS_MAX = 4096

logger = logging.getLogger(__name__)


class Outlet(asyncio.Transport):
    """The transport of a copied connection: what the client gets goes to the node."""

    def __init__(self, node: socket.socket) -> None:
        super().__init__()
        self._node = node

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Returns when the node has taken it."""
        ipc.send_output(self._node, data)


RUN_MAX = 1024
"""So many values of a sequence are taken from the node at once, by a statement that goes on asking."""


class DistantSequences:
    """`SessionSequences` for a copy: the node's session draws, remembers, and waits for what has to be durable.

    Values come in runs, each twice as long as the one before. What is left in the end goes back (`settle`).
    """

    def __init__(self, inside: Inside) -> None:
        self._ask = inside.ask
        self._runs: dict[int, ValueRun] = {}
        self._left: dict[int, int] = {}
        self._last = 0

    def next_value(self, oid: int, catalog: Catalog) -> int:
        """nextval(oid)."""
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
        """The value that was given last."""
        run = self._runs[oid]
        return run.first + (run.length - self._left[oid] - 1) * run.increment

    def settle(self) -> None:
        """Tell the node what was used, that of lastval() at the end."""
        for oid in sorted(self._runs, key=lambda oid: oid == self._last):
            self._ask("sequence_used", Used(oid, self._value(oid), self._left[oid], self._runs[oid].mark))
        self._runs.clear()
        self._left.clear()

    def has_values(self, oid: int, count: int, catalog: Catalog) -> bool:
        """Whether nextval(oid) can be called: it waits for the node."""
        return True

    def current_value(self, oid: int, catalog: Catalog) -> int:
        """currval(oid)."""
        if oid in self._runs:
            return self._value(oid)
        value: int = self._ask("sequence", "current", oid)
        return value

    def last_value(self, catalog: Catalog) -> int:
        """lastval()."""
        self.settle()
        value: int = self._ask("sequence", "last")
        return value

    @property
    def last_sequence(self) -> int:
        """OID of the sequence that lastval() is about."""
        self.settle()
        oid: int = self._ask("last_sequence")
        return oid

    def set_value(self, oid: int, value: int, is_called: bool, catalog: Catalog) -> int:
        """setval(oid, value, is_called)."""
        self.settle()
        result: int = self._ask("sequence", "set", oid, value, is_called)
        return result


def end_with(parent: int) -> None:
    """The kernel ends this process with the node's, whatever it hangs in."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)  # it ended before we had asked to be told


class Inside:
    """What makes a process that was just forked a copy, and runs its work to its end.

    Args:
        session: whose work it is.
        node: the way to the node, which blocks.
        bytes_max: memory that it may take beyond what the node had.
        transaction_ids: the node's, of which it gets blocks.
        kept: what must not be freed here: RocksDB would take locks for it, which nobody may be left to release.
    """

    def __init__(
        self,
        session: PortableSession,
        node: socket.socket,
        bytes_max: int,
        transaction_ids: TransactionIds | None,
        kept: object,
    ) -> None:
        self._session = session
        self._node = node
        self._ids_count = IDS_MIN
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGPROF):
            signal.signal(number, signal.SIG_DFL)
        _close_files(node.fileno())
        _limit_memory(bytes_max)
        gc.freeze()  # what was there is not looked at, and so not copied
        large_values.release_loop()
        self._kept = kept, session.view.become_copy(partial(self.ask, "relation_bytes"))
        if transaction_ids is not None:
            transaction_ids.draw_from(self._more_ids)
        transaction = session.block.transaction
        if transaction is not None and transaction.claims is not None:
            transaction.claims.ask_node = partial(self.ask, "claim")
        self._sequences = DistantSequences(self)
        session.context.sequences = cast("SessionSequences", self._sequences)
        session.connection.redirect(Outlet(node))
        self._before = Before(session)

    # ── what only the node can do ──────────────────────────────────────────────────────────────────────────────────

    def ask(self, verb: str, *arguments: Any) -> Any:
        """Have the node do something for this session (`Copy` knows the verbs); raises what it raises there."""
        self._session.connection.flush()
        ipc.send(self._node, ipc.QUESTION, (verb, arguments))
        answered, value = ipc.receive(self._node)
        if not answered:
            raise ipc.rebuild_error(value)
        return value

    def _more_ids(self) -> range:
        count = self._ids_count
        self._ids_count = min(2 * count, IDS_MAX)
        ids: range = self.ask("transaction_ids", count)
        return ids

    # ── the work ───────────────────────────────────────────────────────────────────────────────────────────────────

    def run(self, work: Work, signal: Any, *, may_return: bool) -> NoReturn:
        """Drive the work to its end, having got `signal` from it.

        Args:
            may_return: it may begin again in the node, should it write much.
        """
        try:
            while True:
                if may_return and self._before.writes_too_much():
                    raise WritesTooMuch
                if isinstance(signal, Sleep):
                    self.ask("sleep", signal.seconds)
                elif signal is not None and signal is not TICK and signal is not WRITABLE:
                    raise AssertionError(f"{signal} in a copy of the node")
                signal = work.send(None)
        except BaseException as end:
            self.finish(end)

    def finish(self, end: BaseException) -> NoReturn:
        """Tell the node how the work has ended, and end."""
        try:
            try:
                self._tell(end)
            except MemoryError:
                ipc.send(self._node, ipc.FAILURE, ipc.describe_error(ipc.out_of_memory()))
        except OSError:
            pass  # the node has no more use for it
        except BaseException:
            logger.exception("a copy of the node could not tell how its work has ended")
        finally:
            os._exit(0)

    def answer(self, reply: bytes, tag: bytes, *, is_final: bool) -> NoReturn:
        """The end of a statement that ran without being a task: its rows, and its CommandComplete, which may have to wait. Where it is not final,
        it may run again, so that its rows have to wait, too."""
        if is_final:
            self._session.connection.send(reply)
            reply = b""
        self.finish(StopIteration(reply + tag))  # as a task's

    def _tell(self, end: BaseException) -> None:
        self._session.connection.flush()
        self._sequences.settle()
        if (reads := self._before.reads()) is not None:
            ipc.send(self._node, ipc.READS, reads)
        if isinstance(end, StopIteration):
            self._tell_claims()
            for writes in self._before.writes():
                ipc.send(self._node, ipc.WRITES, writes)
            ipc.send(self._node, ipc.RESULT, (self._before.rest(self._session), end.value))
            return
        if isinstance(end, KeyIsBusy):  # the node waits for it, and runs the statement again
            if not isinstance(end, WritesTooMuch):
                self._tell_claims()
            ipc.send(self._node, ipc.FAILURE, ipc.describe_error(end))
            return
        if isinstance(end, DamagedView) and end.is_proven:
            self.ask("damage", str(end))
        ipc.send(self._node, ipc.FAILURE, ipc.describe_error(_error(end)))

    def _tell_claims(self) -> None:
        for claims in self._before.claims():
            ipc.send(self._node, ipc.CLAIMS, claims)


def _error(end: BaseException) -> BorealError:
    """What the client is told."""
    if isinstance(end, BorealError):
        if end.deterministic:
            return end
        # What else goes wrong here may have its reason here, such as too little memory.
        logger.error("a copy of the node could not read the view", exc_info=end)
        return SqlError("XX001", f"the view could not be read: {end}")
    if isinstance(end, MemoryError):
        traceback.clear_frames(end.__traceback__)
        return ipc.out_of_memory()
    if isinstance(end, RecursionError):
        return SqlError("54001", "stack depth limit exceeded")
    logger.error("a statement failed for a reason that is not the client's", exc_info=end)
    return SqlError("XX000", f"internal error: {type(end).__name__}: {end}")


def _close_files(kept: int) -> None:
    """Close the sockets, so that clients and other nodes see it when the node closes them; what the node has locked; and what the event
    loop cannot live without, should anything ever return to it."""
    for entry in os.listdir("/proc/self/fd"):
        number = int(entry)
        try:
            target = os.readlink(f"/proc/self/fd/{entry}")
        except OSError:
            continue  # the directory itself
        if number != kept and (target.startswith("socket:") or target.endswith(("/lock", "[eventpoll]"))):
            os.close(number)


def _limit_memory(bytes_max: int) -> None:
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    limit = pages * resource.getpagesize() + bytes_max
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    if hard == resource.RLIM_INFINITY or limit < hard:
        resource.setrlimit(resource.RLIMIT_AS, (limit, hard))
