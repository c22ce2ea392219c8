"""One row of the table: a hostile statement, what its neighbours felt meanwhile, and how fast it could be ended.

Each statement runs several times beside the probes: once for each way to end it (`ENDINGS`), asked for after 0.3 s, and once to its
end or for as long as a row may take. One that needs less than 0.3 s needs no ending: it is repeated for a second instead, so that
the probes meet it.

Other people's load can make the whole machine stand still. A row that misses its bound while that happened says nothing, and is measured again.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field

import psycopg

from loadtest.noisy_neighbor import client
from loadtest.noisy_neighbor.client import Connection, Ended
from loadtest.noisy_neighbor.nodes import Guard, Node
from loadtest.noisy_neighbor.probe import Probes, Waits, connect
from loadtest.noisy_neighbor.statements import Hostile, Scale

END_AFTER_SECONDS = 0.3
REPEAT_SECONDS = 1.0
UNREAD_SECONDS = 5.0
ENDINGS = ("cancel", "timeout", "terminate", "disconnect")
"""A cancel request, `statement_timeout`, `pg_terminate_backend`, and a client that closes its connection."""
_ENDED_BY_REQUEST = ("57014", "57P01")
_RESTORE_TRIES_MAX = 5
_MACHINE_SHARE = 0.25
"""A row counts if the machine stood still for less than this part of the longest wait."""
_TRIES_MAX = 3


@dataclass(slots=True)
class Row:
    """What was measured; None where it did not apply.

    Attributes:
        reads, writes: of the probes, all runs together.
        machine_ms: the longest time that the machine itself stood still.
        memory_mib: the node's highest, its children included.
        seconds: what the statement took when nobody ended it.
        endings: how long after the request, or the time limit, the statement ended, by `ENDINGS`, in seconds. For "disconnect" that is
            how long the node kept the session.
        answers: what came, without repetition.
        faults: what is not as it should be, in words.
    """

    name: str
    reads: Waits
    writes: Waits
    machine_ms: float = 0.0
    memory_mib: int = 0
    seconds: float | None = None
    endings: dict[str, float] = field(default_factory=dict)
    answers: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Limits:
    """What a row may take, and what it must keep to."""

    run_seconds: float
    give_up_seconds: float
    wait_ms_max: float
    end_seconds_max: float
    memory_mib_max: int


class Measurement:
    """Runs statements on a node beside its probes."""

    def __init__(self, node: Node, probes: Probes, scale: Scale, limits: Limits) -> None:
        self._node = node
        self._probes = probes
        self._scale = scale
        self._limits = limits
        self._reads: list[float] = []
        self._writes: list[float] = []
        self._machine = 0.0

    def measure(self, hostile: Hostile) -> Row:
        """All runs of a statement, a second time if the machine stood still. A node that it takes down is started again."""
        for _ in range(_TRIES_MAX):
            row = self._measure(hostile)
            highest_ms = max(row.reads.highest_ms, row.writes.highest_ms)
            if highest_ms <= self._limits.wait_ms_max or row.machine_ms < _MACHINE_SHARE * highest_ms:
                break
        return row

    def _measure(self, hostile: Hostile) -> Row:
        self._forget()
        row = Row(hostile.name, Waits(0, 0), Waits(0, 0))
        term = self._node.term
        with self._guard() as guard:
            try:
                if hostile.reads:
                    self._run_and_end(hostile, row)
                else:
                    row.endings["disconnect"] = self._leave(hostile, UNREAD_SECONDS)
            except psycopg.OperationalError:  # the node is down, or takes nobody: that is said below
                self._gather()
        row.memory_mib = guard.highest_mib
        row.reads, row.writes, row.machine_ms = self._felt()
        if guard.ended_because:
            row.faults.append(guard.ended_because)
        if self._node.term != term:
            row.faults.append("the members elected a leader")
        self._restart_if_down(row)
        self._judge(hostile, row)
        return row

    def nothing(self) -> Row:
        """The probes alone: what the machine itself does to them."""
        self._forget()
        with self._guard() as guard:
            self._probes.begin()
            time.sleep(3 * REPEAT_SECONDS)
            self._gather()
        return Row("nothing", *self._felt(), guard.highest_mib)

    def _forget(self) -> None:
        self._reads, self._writes, self._machine = [], [], 0.0

    def _felt(self) -> tuple[Waits, Waits, float]:
        return Waits.of(self._reads), Waits.of(self._writes), round(1000 * self._machine, 1)

    def _guard(self) -> Guard:
        limits = self._limits
        seconds_max = 2 * (
            2 * limits.run_seconds + len(ENDINGS) * (limits.give_up_seconds + END_AFTER_SECONDS) + UNREAD_SECONDS
        )
        return Guard(self._node.process, 2 * limits.memory_mib_max, seconds_max)

    # ── the runs ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _run_and_end(self, hostile: Hostile, row: Row) -> None:
        began = time.perf_counter()
        first = self._run(hostile, END_AFTER_SECONDS)
        if first.ending_seconds is None:
            row.seconds = first.seconds
            row.answers.append(first.answer)
            while time.perf_counter() - began < REPEAT_SECONDS:
                row.answers.append(self._run(hostile, self._limits.run_seconds).answer)
            return
        row.endings["cancel"] = first.ending_seconds
        row.answers.append(first.answer)
        if first.answer == client.NO_END:
            return
        limited = self._run(hostile, self._limits.run_seconds, timeout_ms=int(1000 * END_AFTER_SECONDS))
        row.endings["timeout"] = max(0.0, limited.seconds - END_AFTER_SECONDS)
        row.answers.append(limited.answer)
        if limited.answer == client.NO_END:
            return
        with closing(connect(self._node.target)) as administrator:
            terminated = self._run(hostile, END_AFTER_SECONDS, administrator=administrator)
        row.endings["terminate"] = terminated.ending_seconds or 0.0
        row.endings["disconnect"] = self._leave(hostile, END_AFTER_SECONDS)
        whole = self._run(hostile, self._limits.run_seconds)
        row.seconds = whole.seconds
        row.answers.append(whole.answer)
        if whole.ending_seconds is not None:
            row.endings["cancel"] = max(row.endings["cancel"], whole.ending_seconds)

    def _run(
        self,
        hostile: Hostile,
        end_after_seconds: float,
        *,
        administrator: Connection | None = None,
        timeout_ms: int = 0,
    ) -> Ended:
        """In all its sessions at once; the one that ended last.

        Args:
            end_after_seconds: when it is ended, by a cancel request.
            administrator: ends it by `pg_terminate_backend` instead.
        """
        text = hostile.sql(self._scale)
        connections = self._connect(hostile.sessions, timeout_ms)
        end = client.cancel if administrator is None else _terminating(connections, administrator)
        ended: list[Ended] = []

        def run(connection: Connection) -> None:
            ended.append(
                client.run(
                    connection,
                    text,
                    parameters=hostile.parameters() if hostile.parameters else None,
                    copied=hostile.copied(self._scale) if hostile.copied else None,
                    end=end,
                    end_after_seconds=end_after_seconds,
                    give_up_after_seconds=self._limits.give_up_seconds,
                )
            )

        threads = [threading.Thread(target=run, args=(connection,)) for connection in connections]
        self._probes.begin()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self._gather()
        last = max(ended, key=lambda each: (each.ending_seconds or 0.0, each.seconds))
        for connection in connections:
            connection.pgconn.finish()
        if last.answer not in (*_ENDED_BY_REQUEST, client.NO_END, client.LOST):
            self._restore(hostile)
        return last

    def _leave(self, hostile: Hostile, after_seconds: float) -> float:
        """Ask, do not read, and go; then see how many seconds the node keeps the sessions."""
        connections = self._connect(hostile.sessions, 0)
        processes = ",".join(str(connection.info.backend_pid) for connection in connections)
        text = hostile.sql(self._scale)
        parameters = None if hostile.simple_only else hostile.parameters() if hostile.parameters else ()
        with closing(connect(self._node.target)) as watcher:
            self._probes.begin()
            for connection in connections:
                client.send_without_reading(connection, text, parameters)
            time.sleep(after_seconds)
            for connection in connections:
                connection.pgconn.finish()
            went = time.perf_counter()
            while time.perf_counter() - went < self._limits.give_up_seconds:
                found = client.run(
                    watcher,
                    f"SELECT count(*) FROM pg_stat_activity WHERE pid IN ({processes})",
                    end=client.cancel,
                    end_after_seconds=self._limits.give_up_seconds,
                    give_up_after_seconds=END_AFTER_SECONDS,
                )
                if found.answer in ("0", client.NO_END, client.LOST):
                    break
                time.sleep(0.01)
        seconds = time.perf_counter() - went
        self._gather()
        if hostile.undo:  # it may have been done before the client went
            self._restore(hostile)
        return seconds

    def _connect(self, sessions: int, timeout_ms: int) -> list[Connection]:
        connections = [connect(self._node.target) for _ in range(sessions)]
        for connection in connections:
            if timeout_ms:
                connection.execute(f"SET statement_timeout = {timeout_ms}")
        return connections

    def _restore(self, hostile: Hostile) -> None:
        with connect(self._node.target) as connection:
            for statement in hostile.restoring(self._scale):
                for _ in range(_RESTORE_TRIES_MAX):
                    try:
                        connection.execute(statement.encode())
                        break
                    except psycopg.errors.SerializationFailure:  # what was left behind has committed just now
                        continue

    def _gather(self) -> None:
        reads, writes, machine = self._probes.end()
        self._reads += reads
        self._writes += writes
        self._machine = max(self._machine, machine)

    # ── afterwards ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _restart_if_down(self, row: Row) -> None:
        answered = threading.Event()

        def ask() -> None:
            try:
                with connect(self._node.target) as connection:
                    connection.execute("SELECT 1")
                answered.set()
            except psycopg.Error:
                return

        threading.Thread(target=ask, daemon=True).start()
        if not answered.wait(self._limits.give_up_seconds):
            row.faults.append("the node was down or frozen, and was started again")
            self._node.restart()

    def _judge(self, hostile: Hostile, row: Row) -> None:
        limits = self._limits
        for what, waits in (("a read", row.reads), ("a write", row.writes)):
            if waits.highest_ms > limits.wait_ms_max:
                row.faults.append(f"{what} waited {waits.highest_ms:.0f} ms")
        for ending, seconds in row.endings.items():
            if seconds > limits.end_seconds_max:
                row.faults.append(f"{ending} took {seconds:.1f} s")
        if row.memory_mib > limits.memory_mib_max:
            row.faults.append(f"{row.memory_mib} MiB")
        row.answers = [answer for answer in dict.fromkeys(row.answers) if answer not in _ENDED_BY_REQUEST]
        unexpected = _unexpected(row.answers, hostile.expected(self._scale))
        if unexpected:
            row.faults.append(f"answered {', '.join(unexpected)}")


def _terminating(connections: Sequence[Connection], administrator: Connection) -> Callable[[Connection], None]:
    """Ends the sessions by `pg_terminate_backend`, all at the first call, from a connection that was there before them."""
    processes = ",".join(str(connection.info.backend_pid) for connection in connections)
    first = threading.Lock()

    def terminate(_: Connection) -> None:
        if first.acquire(blocking=False):
            client.send_without_reading(
                administrator, f"SELECT count(pg_terminate_backend(p)) FROM unnest(ARRAY[{processes}]) AS p(p)"
            )

    return terminate


def _unexpected(answers: Sequence[str], expected: Sequence[str]) -> list[str]:
    return [answer for answer in answers if answer not in expected]
