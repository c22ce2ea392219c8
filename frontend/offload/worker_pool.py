"""The node's side: making copies, a bounded number, one after the other; listening to them; ending them.

A fork takes 3 to 20 ms, for which everybody waits, and slows the node for as long again. So forks take at most one part in `FORK_SHARE` of
the time, in order of arrival, and at most `copies_max` copies work at once: a statement that cannot have one goes on in slices here, or waits if it may not run here at all. Only what has
outstayed in the middle of a slice, and is no task that could wait, is copied at once; above `copies_max` its copy is
stopped until it is its turn, and above `CROWD` times that number the statement is refused.

**No role takes all workers.** Both limits also apply to each login role, with a quarter of `copies_max` (at least one
worker) kept for the others. A statement whose role has used its share does not hold up those behind it in the queue.

**Copies that hang.** A thread of RocksDB may hold a lock at the moment of the fork, which nobody will release in the copy. The view is
set up so that reading takes no such lock (storage/view.py), except where RocksDB has changed its state while the fork went on. So a copy
reads something before all else; one that does not come back from it is ended, and the next one made. Should a copy hang later all the
same, it is found to sleep without ever waking, and is ended; the statement gets an error that says to try again.
"""

from __future__ import annotations

import logging
import os
import pickle
import signal
import socket
import sys
import weakref
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING, Any, NoReturn

from frontend.errors import SqlError
from frontend.offload import ipc
from frontend.offload.interruptible import Left, at_work, copy_left_to, works_for_all
from frontend.offload.tasks import TICK, WRITABLE, Signal, TaskRunner, in_line
from frontend.offload.worker import Inside, end_with
from frontend.sql.executor.state import Sleep
from frontend.transaction.locks import Claimed, KeyIsBusy
from journal.errors import BorealError
from storage.encoding.versions import DamagedView

if TYPE_CHECKING:
    from types import FrameType

    from frontend.offload.interfaces import PortableSession
    from frontend.offload.interruptible import Work
    from frontend.sql.ddl.sequence_allocator import Used, ValueRun
    from journal.proposals.transaction_ids import TransactionIds
    from storage.view import View

FORK_SHARE = 10
FORK_PAUSE_SECONDS = (0.04, 0.25)
"""Between one fork and the next: at least, at most."""
CROWD = 16
LISTEN_SECONDS = 1.0
"""A silent copy is looked at so often."""
SILENCE_MAX = 3
"""So many looks in a row at a copy that sleeps and has not run at all mean that it hangs."""
REAP_SECONDS = 0.02
NICENESS = 5
"""Where every core is wanted, a copy gets a quarter of the time that the node does, which serves all the others."""
ALIVE_SECONDS = 0.005
"""A copy that has not read by then, and does not run, never will."""
FORKS_MAX = 5

logger = logging.getLogger(__name__)


class Copies:
    """All copies of this node.

    Args:
        copies_max: how many may work at once; 0: none is ever made.
        bytes_max: memory that one may take beyond what it shares with the node.
        always: every statement that can goes into a copy at once: for tests of this very machinery.
        transaction_ids: the node's, of which copies get blocks.

    Attributes:
        enabled: whether work may leave: not in copies, nor where a gateway is alone (simulation, tools).
        inside: in a copy: its own side.
        made, hung: counters for the metrics.
    """

    def __init__(
        self,
        copies_max: int = 0,
        bytes_max: int = 1 << 30,
        *,
        always: bool = False,
        transaction_ids: TransactionIds | None = None,
    ) -> None:
        self.enabled = copies_max > 0
        self.always = always
        self.inside: Inside | None = None
        self.running: set[Copy] = set()
        self.made = 0
        self.hung = 0
        self.transaction_ids = transaction_ids
        self._copies_max = copies_max
        self._share = max(copies_max - max(copies_max // 4, 1), 1)  # of one role
        self._bytes_max = bytes_max
        self._next_at = 0.0
        self._stopped: deque[Copy] = deque()
        self._blocked: set[Copy] = set()  # they wait for their client or for another session
        self._queue: dict[TaskRunner, int] = {}  # in order of arrival, with the OID of each one's role

    # ── may one be made? ───────────────────────────────────────────────────────────────────────────────────────────

    def has_room(self, role: int) -> bool:
        """Check whether a worker may be forked now for a role (OID), for work that can as well go on in the node."""
        return perf_counter() >= self._next_at and role not in self._full([role]) and self._first_in_queue() is None

    def is_waiting(self, tasks: TaskRunner) -> bool:
        """Check whether a session's statement waits for a place among the workers."""
        return tasks in self._queue or any(copy.tasks is tasks for copy in self._stopped)

    def _full(self, roles: Iterable[int]) -> set[int]:
        """Return those of the roles for which no further worker may run now."""
        working = Counter([copy.role for copy in self.running - self._blocked if not copy.is_stopped])
        is_full = working.total() >= self._copies_max
        return {role for role in roles if is_full or working[role] >= self._share}

    def _first_in_queue(self) -> TaskRunner | None:
        full = self._full(self._queue.values())
        return next((tasks for tasks, role in self._queue.items() if role not in full), None)

    def admission(self, tasks: TaskRunner, role: int) -> Generator[Signal, None, None]:
        """Wait until a worker may be forked for a role (OID)."""
        self._queue[tasks] = role
        try:
            while self._first_in_queue() is not tasks:
                yield Sleep(LISTEN_SECONDS)  # woken by `_call_next`
            while (seconds := self._next_at - perf_counter()) > 0:
                yield Sleep(seconds)
        finally:
            del self._queue[tasks]
            self._call_next()

    def _call_next(self) -> None:
        """Give free places to stopped workers, and then to the queue."""
        for copy in list(self._stopped):
            if not self._full([copy.role]):
                self._stopped.remove(copy)
                copy.go_on()
        if (first := self._first_in_queue()) is not None:
            first.wake()

    def _stop(self, copy: Copy) -> None:
        copy.stop()
        self._stopped.append(copy)

    # ── making one ─────────────────────────────────────────────────────────────────────────────────────────────────

    def leave(self, frame: FrameType | None) -> None:
        """Whatever is at work in these frames goes on in a copy, if it can: returns in the copy, and where it cannot. What works for all sessions gives way, and goes
        on here.

        Raises:
            Left: in the node.
            SqlError: 53000, there are too many copies already.
        """
        if not self.enabled or copy_left_to(sys.exc_info()[1]) is not None:
            return  # what runs now only cleans up behind `Left`
        session = at_work(frame)
        if session is None or session.tasks.node_waits:
            return
        if any(copy.tasks is session.tasks and copy.is_unwinding for copy in self.running):
            return  # generators that `Left` closes on its way do not see it in exc_info
        if session.tasks.is_running_here:
            if works_for_all(frame):
                session.tasks.give_way()
                return
            # Others are served between one fork and the next.
            while (seconds := self._next_at - perf_counter()) > 0:
                session.tasks.give_way(seconds)
        copy = self.fork(session)
        if copy is not None:
            raise copy.left()

    def fork(self, session: PortableSession) -> Copy | None:
        """Copy the node as it stands. None: this is the copy.

        Raises:
            SqlError: 53000, there are too many already.
        """
        role = session.context.login_role_oid
        own_count = sum(copy.role == role for copy in self.running)
        if len(self.running) >= self._copies_max * CROWD or own_count >= self._share * CROWD:
            raise SqlError(
                "53000",
                "too many statements are long or heavy at this moment",
                hint="Try again later, or raise copies_max.",
            )
        began = perf_counter()
        transaction = session.block.transaction
        overflow = transaction.overflow if transaction is not None else None
        spilled = overflow.prepare_copy() if overflow is not None else None
        process, connection, kept = self._fork(session.view)
        if not process:
            try:
                self.enabled = False
                self.inside = Inside(
                    session, connection, self._bytes_max, self.transaction_ids, (kept, spilled, self.running)
                )
                session.replies.away = self.inside
            except BaseException:
                logger.exception("a copy of the node could not be set up")
                os._exit(1)
            return None
        connection.setblocking(False)
        now = perf_counter()
        if not self.always:
            least, most = FORK_PAUSE_SECONDS
            self._next_at = now + min(max((now - began) * FORK_SHARE, least), most)
        self.made += 1
        logger.debug("copy %d made in %.1f ms", process, (now - began) * 1e3)
        copy = Copy(self, session, process, connection)
        if self._full([role]):
            self._stop(copy)
        self.running.add(copy)
        return copy

    def _fork(self, view: View) -> tuple[int, socket.socket, object]:
        """Fork, until the copy can read: its process, the way to it, and what it has to keep. In the copy: 0, and the way to the node."""
        parent = os.getpid()
        attempt = 1
        while True:
            kept = view.prepare_copy()
            here, there = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            process = os.fork()
            if not process:
                try:
                    end_with(parent)
                    os.nice(NICENESS)
                    here.close()
                    view.try_read()
                    there.send(bytes((ipc.ALIVE,)))
                except BaseException:
                    logger.exception("a copy of the node cannot read")
                    os._exit(1)
                return 0, there, kept
            there.close()
            if _goes_on(process, here) or attempt == FORKS_MAX:
                return process, here, kept
            attempt += 1
            self.hung += 1
            here.close()
            os.kill(process, signal.SIGKILL)
            os.waitpid(process, 0)

    def go_on_inside(self, work: Work, signal: Any = None, *, may_return: bool = True) -> None:
        """In a copy: drive the work to its end there (`Inside.run`), and never return. In the node: nothing."""
        if self.inside is not None:
            self.inside.run(work, signal, may_return=may_return)

    def end_inside(self, end: BaseException) -> None:
        """In a copy: tell how the work has ended, and never return. In the node: nothing."""
        if self.inside is not None:
            self.inside.finish(end)

    def set_blocked(self, copy: Copy, is_blocked: bool) -> None:
        """Note whether a worker waits for its client to read, or for another session. Meanwhile it takes no place.

        Otherwise the holder of a lock could wait for a place that the waiters for that lock occupy.
        """
        if is_blocked:
            self._blocked.add(copy)
            self._call_next()
        else:
            if not copy.is_stopped and self._full([copy.role]):  # its place was given away meanwhile
                self._stop(copy)
            self._blocked.discard(copy)

    def forget(self, copy: Copy) -> None:
        """The process has ended."""
        self.running.discard(copy)
        self._blocked.discard(copy)
        if copy in self._stopped:
            self._stopped.remove(copy)
        self._call_next()


class Copy:
    """One copy of the node, as its session sees it.

    Attributes:
        role: OID of the login role whose share it counts against.
        tasks: of its session.
        is_stopped: it waits for a place.
    """

    def __init__(self, copies: Copies, session: PortableSession, process: int, connection: socket.socket) -> None:
        self.role = session.context.login_role_oid
        self.tasks = session.tasks
        self._copies = copies
        self._session = session
        self._process = process
        self._socket = connection
        self._loop = session.connection.loop
        self._open = True
        self.is_stopped = False
        self._is_followed = False
        self._left: weakref.ref[Left] | None = None
        self._status: int | None = None  # how the process has ended
        self._processor_ticks = -1
        self._silent_count = 0

    def stop(self) -> None:
        """It waits for its turn."""
        self.is_stopped = True
        os.kill(self._process, signal.SIGSTOP)

    def go_on(self) -> None:
        """It is its turn."""
        self.is_stopped = False
        os.kill(self._process, signal.SIGCONT)

    def left(self) -> Left:
        """Return the exception that unwinds the statement in the node. Its handler must call `follow` before the loop runs."""
        left = Left(self)
        self._left = weakref.ref(left)
        self._loop.call_soon(self.end_unless_followed)
        return left

    @property
    def is_unwinding(self) -> bool:
        """Tell whether that exception is on its way to the handler. One that Python has ignored no longer exists."""
        return not self._is_followed and self._left is not None and self._left() is not None

    def end_unless_followed(self) -> None:
        """Python ignores what is raised while it frees something. Then the work has gone on in the node, and the copy is one too many."""
        if not self._is_followed:
            self.end()

    def follow(self) -> Work:
        """Hand on what the copy says, until it ends; returns or raises what its work did.

        Raises:
            KeyIsBusy: the work has to wait for another transaction, and begin again.
        """
        self._is_followed = True
        session, connection = self._session, self._session.connection
        parts: list[bytes] = []
        busy: KeyIsBusy | None = None
        try:
            while True:
                packet = self._receive()
                if packet is None:
                    since = perf_counter()
                    self._loop.add_reader(self._socket.fileno(), self._readable)
                    yield Sleep(LISTEN_SECONDS)
                    self._loop.remove_reader(self._socket.fileno())
                    if perf_counter() - since >= LISTEN_SECONDS:
                        self._require_life()
                    continue
                if not packet:
                    yield from self._explain_end()
                kind = packet[0]
                if kind == ipc.ALIVE:  # it took its time
                    continue
                parts.append(packet[1:])
                if kind == ipc.PART:
                    yield TICK
                    continue
                if kind == ipc.OUTPUT:
                    if (
                        connection.write_paused
                    ):  # before it, not after: the client need not have read the last row for the statement to end
                        self._copies.set_blocked(self, True)
                        while connection.write_paused:
                            yield WRITABLE
                        self._copies.set_blocked(self, False)
                    for part in parts:
                        connection.send(part)
                    parts = []
                    yield TICK
                    continue
                value = pickle.loads(parts[0] if len(parts) == 1 else b"".join(parts))
                parts = []
                transaction = session.block.transaction
                if kind == ipc.QUESTION:
                    yield from self._answer(*value)
                elif kind == ipc.READS:
                    assert transaction is not None
                    transaction.reads += value[0]
                    transaction.ranges += value[1]
                elif kind == ipc.CLAIMS:
                    assert transaction is not None
                    assert transaction.claims is not None
                    if busy is None:
                        busy = transaction.claims.take_again(value, transaction)
                    else:
                        busy.then += value
                    yield TICK
                elif kind == ipc.FAILURE:
                    error = ipc.rebuild_error(value)
                    if busy is not None and isinstance(error, KeyIsBusy):
                        busy.then.append((error.key, error.strength))
                    raise busy or error
                elif busy is not None and transaction is not None and not transaction.told:  # else COMMIT decides
                    raise busy
                elif kind == ipc.WRITES:
                    assert transaction is not None
                    transaction.take_writes(*value)
                    yield TICK
                else:
                    rest, result = value
                    rest.take(session)
                    return result
        finally:
            self.end()

    def end(self) -> None:
        """Whatever the copy does, it ends now."""
        if not self._open:
            return
        self._open = False
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()
        if self._status is None:
            os.kill(self._process, signal.SIGKILL)  # it is not reaped yet, so the number is still its own
        self._reap()

    def _reap(self) -> None:
        if self._has_ended():
            self._copies.forget(self)
        else:
            self._loop.call_later(REAP_SECONDS, self._reap)

    def _has_ended(self) -> bool:
        if self._status is None:
            process, status = os.waitpid(self._process, os.WNOHANG)
            if process:
                self._status = os.waitstatus_to_exitcode(status)
        return self._status is not None

    # ── what it says ───────────────────────────────────────────────────────────────────────────────────────────────

    def _receive(self) -> bytes | None:
        """The next packet; b"" when the copy has ended, None while it says nothing."""
        try:
            return self._socket.recv(ipc.PACKET_BYTES)
        except BlockingIOError:
            return None
        except ConnectionResetError:
            return b""

    def _readable(self) -> None:
        self._loop.remove_reader(self._socket.fileno())
        in_line(self._loop, self._wake)

    def _wake(self) -> None:
        if self._open:
            self._session.tasks.wake()

    def _answer(self, verb: str, arguments: tuple[Any, ...]) -> Generator[Signal, None, None]:
        """Do for the copy what only the node can do."""
        answer: tuple[bool, Any]
        if verb == "sleep":
            yield Sleep(*arguments)
            answer = True, None
        elif verb == "wait":
            method, *rest = arguments
            answer = yield from self._sleeping(getattr(self._session.context.system, method)(*rest))
        else:
            answer = _answer_of(partial(getattr(self, f"_do_{verb}"), *arguments))
        for packet in ipc.packets_of(ipc.ANSWER, answer):
            while True:
                try:
                    self._socket.sendmsg(packet)
                    break
                except BlockingIOError:  # the copy has not read the ones before
                    yield Sleep(REAP_SECONDS)

    def _sleeping(self, waiting: Generator[float, None, Any]) -> Generator[Signal, None, tuple[bool, Any]]:
        """The answer of something that waits; its seconds become signals of the session's task."""
        is_blocked = False
        try:
            while True:
                is_right, value = _answer_of(lambda: next(waiting))
                if not is_right:
                    return False, value
                if not is_blocked:
                    is_blocked = True
                    self._copies.set_blocked(self, True)
                yield Sleep(value)
        except StopIteration as end:
            return True, end.value
        finally:
            waiting.close()
            if is_blocked and self._open:
                self._copies.set_blocked(self, False)

    def _do_transaction_ids(self, count: int) -> range:
        ids = self._copies.transaction_ids
        assert ids is not None
        return ids.block(count)

    def _do_claim(self, key: Claimed, strength: int) -> bool:
        """NOWAIT, SKIP LOCKED."""
        transaction = self._session.block.transaction
        assert transaction is not None
        assert transaction.claims is not None
        return transaction.claims.take(key, transaction, strength)

    def _do_told(self) -> None:
        """The client is about to get rows of a statement that could have run again."""
        transaction = self._session.block.transaction
        assert transaction is not None
        transaction.told = True

    def _do_relation_bytes(self, low: bytes, high: bytes) -> int:
        return self._session.view.approximate_bytes(low, high)

    def _do_damage(self, message: str) -> NoReturn:
        """Its files are the node's: the node stops as if it had read them itself."""
        raise DamagedView(message)

    def _do_set_parameter(self, name: str, value: str | None, local: bool) -> str:
        return self._session.context.set_setting(name, value, local)

    def _do_last_sequence(self) -> int:
        return self._session.context.sequences.last_sequence

    def _do_system(self, method: str, *arguments: Any) -> Any:
        """Something about the node's sessions or its journal; it may have to wait, and does so in this session's task."""
        return getattr(self._session.context.system, method)(*arguments)

    def _do_sequence_run(self, oid: int, count: int) -> ValueRun:
        """nextval, several times; the copy has looked whether it may. It may have to wait, and does so in this session's task."""
        context = self._session.context
        return context.sequences.next_run(oid, count, context.sequence_catalog(oid))

    def _do_sequence_used(self, used: Used) -> None:
        context = self._session.context
        context.sequences.used(used, context.sequence_catalog(used.oid))

    def _do_sequence(self, method: str, *arguments: Any) -> int:
        """currval, lastval, setval; they may have to wait, and do so in this session's task."""
        value: int = getattr(self._session.context, f"{method}_sequence_value")(*arguments)
        return value

    # ── how it is ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _require_life(self) -> None:
        """End a copy that waits for a lock which nobody will release."""
        if self.is_stopped:
            return
        state, ticks = _activity(self._process)
        if state != "S" or ticks != self._processor_ticks:
            self._processor_ticks = ticks
            self._silent_count = 0
            return
        self._silent_count += 1
        if self._silent_count >= SILENCE_MAX:
            self._copies.hung += 1
            logger.error("copy %d of the node hangs, and is ended", self._process)
            raise SqlError(
                "58000", "the process that ran this statement did not go on", hint="Run the statement again."
            )

    def _explain_end(self) -> Generator[Signal, None, NoReturn]:
        """It has ended without a last word: because there was no memory (then C++ aborts, or the kernel kills), or by a fault."""
        while not self._has_ended():
            yield Sleep(REAP_SECONDS)
        if self._status in (-signal.SIGABRT, -signal.SIGKILL):
            raise ipc.out_of_memory()
        logger.error("copy %d of the node has ended with status %s", self._process, self._status)
        raise SqlError("XX000", f"internal error: the process that ran this statement ended with status {self._status}")


def _answer_of(call: Callable[[], Any]) -> tuple[bool, Any]:
    """Whether it has gone well, and its result or error."""
    try:
        return True, call()
    except BorealError as error:
        if not error.deterministic:
            raise
        return False, ipc.describe_error(error)


def _goes_on(process: int, connection: socket.socket) -> bool:
    """Whether a new copy has read, or could not yet for want of a processor."""
    connection.settimeout(ALIVE_SECONDS)
    try:
        connection.recv(1)
    except TimeoutError:
        return _activity(process)[0] != "S"
    return True


def _activity(process: int) -> tuple[str, int]:
    """State (R, S, D …) and processor time (clock ticks) of a process."""
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return fields[0], int(fields[11]) + int(fields[12])
