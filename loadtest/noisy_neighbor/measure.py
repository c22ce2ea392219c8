"""Measures one hostile statement: its effect on the latency of other sessions, and how quickly it can be ended.

Each statement runs several times while the probes are active. It runs once for each way of ending it (`ENDINGS`),
requested after 0.3 s, and once to completion or to the time limit. A statement that takes less than 0.3 s is not
interrupted. It is repeated for one second instead, so that the probes overlap with it.

Unrelated load can stall the whole machine. A measurement that exceeds its latency limit during such a stall is
inconclusive and is repeated.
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
"""The ways to end a statement: cancel request, `statement_timeout`, `pg_terminate_backend` and client disconnect."""
_ENDED_BY_REQUEST = ("57014", "57P01")
_RESTORE_TRIES_MAX = 5
_MACHINE_SHARE = 0.25
"""A measurement is conclusive if the machine's longest stall is below this fraction of the highest latency."""
_TRIES_MAX = 3


@dataclass(slots=True)
class Row:
    """The measurements for one statement. A value is None if it does not apply.

    Attributes:
        reads, writes: The probes' latencies over all runs.
        machine_ms: The longest stall of the machine itself.
        memory_mib: Peak memory of the node and its child processes.
        seconds: Duration of the statement when it was left to run.
        endings: For each of `ENDINGS`, the seconds from the request or timeout until the statement ended. For
            "disconnect", this is how long the node kept the session.
        answers: The distinct results.
        faults: Descriptions of exceeded limits and other problems.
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
    """The time allowed for measuring a statement, and the limits that the node must meet."""

    run_seconds: float
    give_up_seconds: float
    wait_ms_max: float
    end_seconds_max: float
    memory_mib_max: int


class Measurement:
    """Runs hostile statements on a node while the probes measure latency."""

    def __init__(self, node: Node, probes: Probes, scale: Scale, limits: Limits) -> None:
        self._node = node
        self._probes = probes
        self._scale = scale
        self._limits = limits
        self._reads: list[float] = []
        self._writes: list[float] = []
        self._machine = 0.0

    def measure(self, hostile: Hostile) -> Row:
        """Perform all runs of a statement, and repeat them if the machine stalled. Restart the node if it fails."""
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
                    row.endings["disconnect"] = self._disconnect(hostile, UNREAD_SECONDS)
            except psycopg.OperationalError:  # the node is down or refuses connections; reported below
                self._gather()
        row.memory_mib = guard.highest_mib
        row.reads, row.writes, row.machine_ms = self._latencies()
        if guard.ended_because:
            row.faults.append(guard.ended_because)
        if self._node.term != term:
            row.faults.append("the members elected a leader")
        self._restart_if_down(row)
        self._judge(hostile, row)
        return row

    def baseline(self) -> Row:
        """Run the probes without a hostile statement, to measure the machine's baseline."""
        self._forget()
        with self._guard() as guard:
            self._probes.begin()
            time.sleep(3 * REPEAT_SECONDS)
            self._gather()
        return Row("nothing", *self._latencies(), guard.highest_mib)

    def _forget(self) -> None:
        self._reads, self._writes, self._machine = [], [], 0.0

    def _latencies(self) -> tuple[Waits, Waits, float]:
        return Waits.of(self._reads), Waits.of(self._writes), round(1000 * self._machine, 1)

    def _guard(self) -> Guard:
        limits = self._limits
        seconds_max = 2 * (
            2 * limits.run_seconds + len(ENDINGS) * (limits.give_up_seconds + END_AFTER_SECONDS) + UNREAD_SECONDS
        )
        return Guard(self._node.process, 2 * limits.memory_mib_max, seconds_max)

    # ── Runs ─────────────────────────────────────────────────────────────────────────────────────────────────────────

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
        row.endings["disconnect"] = self._disconnect(hostile, END_AFTER_SECONDS)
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
        """Run the statement concurrently in all its sessions and return the outcome that took longest to end.

        Args:
            end_after_seconds: Time after which the statement is canceled.
            administrator: If set, this connection ends the statement with `pg_terminate_backend` instead.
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

    def _disconnect(self, hostile: Hostile, after_seconds: float) -> float:
        """Send the statement, never read its results, and disconnect after `after_seconds`.

        Return the number of seconds for which the node then keeps the sessions.
        """
        connections = self._connect(hostile.sessions, 0)
        processes = ",".join(str(connection.info.backend_pid) for connection in connections)
        text = hostile.sql(self._scale)
        parameters = None  # This selects the simple query protocol.
        if not hostile.simple_only:
            parameters = hostile.parameters() if hostile.parameters else ()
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
        if hostile.undo:  # the statement may have committed before the disconnect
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
                    except psycopg.errors.SerializationFailure:  # an abandoned statement has just committed
                        continue

    def _gather(self) -> None:
        reads, writes, machine = self._probes.end()
        self._reads += reads
        self._writes += writes
        self._machine = max(self._machine, machine)

    # ── Evaluation ───────────────────────────────────────────────────────────────────────────────────────────────────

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
    """Return a callback whose first call ends all of `connections` with `pg_terminate_backend`.

    It uses the `administrator` connection, which was opened before them.
    """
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
