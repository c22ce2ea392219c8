"""Latency probes: a point read and a single-row UPDATE, each sent every 5 ms on its own connection.

The probes run in a separate process, so that the hostile client, which reads gigabytes, cannot delay them. They correct
for coordinated omission: a blocked probe misses its next scheduled requests, and each of those is recorded with the
time that it would have waited. A one-second stall therefore counts as two hundred delayed requests, which keeps the
percentiles accurate.

A third probe does not use the database. It only sleeps and writes to the disk, so its delays show stalls of the machine
itself.
"""

from __future__ import annotations

import multiprocessing
import os
import random
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe

import psycopg

from loadtest.target import Target

INTERVAL_SECONDS = 0.005
ROWS = 1000
TABLE = (
    "CREATE TABLE probe (k int PRIMARY KEY, n bigint NOT NULL)",
    f"INSERT INTO probe SELECT i, 0 FROM generate_series(1, {ROWS}) AS i(i)",
)
READ = "SELECT n FROM probe WHERE k = %s"
WRITE = "UPDATE probe SET n = n + 1 WHERE k = %s"
_MACHINE_INTERVAL_SECONDS = 0.02
_RECONNECT_SECONDS = 0.05
_CONNECT_SECONDS_MAX = 10


@dataclass(frozen=True, slots=True)
class Waits:
    """The maximum and p99 latency of one kind of statement, in ms."""

    highest_ms: float
    p99_ms: float

    @classmethod
    def of(cls, seconds: Sequence[float]) -> Waits:
        """Summarize latencies given in seconds. An empty sequence gives zeros."""
        ordered = sorted(seconds) or [0.0]
        return cls(round(1000 * ordered[-1], 1), round(1000 * ordered[len(ordered) * 99 // 100], 1))


class _Prober(threading.Thread):
    """A thread that runs one statement every 5 ms on its own connection, and reconnects if it is lost."""

    def __init__(self, target: Target, statement: str) -> None:
        super().__init__(daemon=True)
        self._target = target
        self._statement = statement
        self._due = time.perf_counter()
        self._since = self._due
        self._waited: list[float] = []

    def run(self) -> None:
        while True:
            try:
                with connect(self._target) as connection:
                    while True:
                        self._probe(connection)
            except psycopg.Error:  # latency keeps accumulating until a statement succeeds
                time.sleep(_RECONNECT_SECONDS)

    def _probe(self, connection: psycopg.Connection[tuple[object, ...]]) -> None:
        time.sleep(max(0.0, self._due - time.perf_counter()))
        connection.execute(self._statement, (random.randint(1, ROWS),))
        now = time.perf_counter()
        while self._due <= now:
            if self._due >= self._since:
                self._waited.append(now - self._due)
            self._due += INTERVAL_SECONDS

    def begin(self) -> None:
        """Discard the recorded latencies and start a new measurement."""
        self._waited = []
        self._since = time.perf_counter()

    def end(self) -> list[float]:
        """Return the latencies in seconds since `begin`, including that of a request that is still waiting."""
        now = time.perf_counter()
        waiting = now - max(self._due, self._since)
        return [*self._waited, waiting] if waiting > INTERVAL_SECONDS else list(self._waited)


class _Machine(threading.Thread):
    """A thread that detects machine stalls by repeatedly sleeping and then writing and fsyncing one byte."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self._since = time.perf_counter()
        self._highest_seconds = 0.0

    def run(self) -> None:
        with tempfile.TemporaryFile(buffering=0) as file:
            while True:
                self._since = time.perf_counter()
                time.sleep(_MACHINE_INTERVAL_SECONDS)
                os.pwrite(file.fileno(), b"x", 0)
                os.fdatasync(file.fileno())
                self._highest_seconds = max(self._highest_seconds, self._late_seconds())

    def _late_seconds(self) -> float:
        return time.perf_counter() - self._since - _MACHINE_INTERVAL_SECONDS

    def begin(self) -> None:
        """Reset the longest stall."""
        self._highest_seconds = 0.0

    def end(self) -> float:
        """Return the longest delay of a sleep and write since `begin`, in seconds."""
        return max(self._highest_seconds, self._late_seconds())


def connect(target: Target) -> psycopg.Connection[tuple[object, ...]]:
    """Open an unencrypted autocommit connection that prepares every statement."""
    return psycopg.connect(
        target.conninfo,
        sslmode="disable",
        connect_timeout=_CONNECT_SECONDS_MAX,
        autocommit=True,
        prepare_threshold=0,
    )


def _serve(pipe: Pipe, target: Target) -> None:
    """Run the probe process, answering "begin" and "end" requests until the pipe is closed."""
    machine = _Machine()
    probers = [_Prober(target, READ), _Prober(target, WRITE)]
    for thread in (machine, *probers):
        thread.start()
    while True:
        try:
            order = pipe.recv()
        except EOFError:
            return
        if order == "begin":
            machine.begin()
            for prober in probers:
                prober.begin()
            pipe.send(None)
        else:
            pipe.send((*(prober.end() for prober in probers), machine.end()))


class Probes:
    """The probe process, which runs until the `with` block ends. Call `begin`, then `end` any number of times."""

    def __init__(self, target: Target) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, other = context.Pipe()
        self._process = context.Process(target=_serve, args=(other, target), daemon=True)
        self._process.start()
        other.close()

    def __enter__(self) -> Probes:
        self.begin()
        return self

    def __exit__(self, *_: object) -> None:
        self._pipe.close()
        self._process.join(5)
        if self._process.is_alive():
            self._process.kill()

    def begin(self) -> None:
        """Start a new measurement."""
        self._pipe.send("begin")
        self._pipe.recv()

    def end(self) -> tuple[list[float], list[float], float]:
        """Return (read latencies, write latencies, longest machine stall) since `begin`, all in seconds."""
        self._pipe.send("end")
        reads, writes, machine = self._pipe.recv()
        return reads, writes, machine
