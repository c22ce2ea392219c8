"""What the neighbours feel: a point read and a one-row UPDATE, each on a connection of its own, every 5 ms.

The probes run in a process of their own, so that nothing the hostile client does (it reads gigabytes) delays them. A probe that
has to wait misses its next turns; each of them counts with the time that it would have waited, so that one stall of a
second weighs as much as it does for two hundred clients, and percentiles mean what they say.

A third probe asks nobody: it sleeps and writes to the disk. What it waits is the machine's doing.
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
    """How long a kind of statement took, in ms."""

    highest_ms: float
    p99_ms: float

    @classmethod
    def of(cls, seconds: Sequence[float]) -> Waits:
        """Of any number of times; none gives zeros."""
        ordered = sorted(seconds) or [0.0]
        return cls(round(1000 * ordered[-1], 1), round(1000 * ordered[len(ordered) * 99 // 100], 1))


class _Prober(threading.Thread):
    """One connection that runs one statement every 5 ms, and connects again when it is lost."""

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
            except psycopg.Error:  # the wait goes on until a statement succeeds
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
        """Forget what was, and count turns from now on."""
        self._waited = []
        self._since = time.perf_counter()

    def end(self) -> list[float]:
        """What turns since `begin` have waited, those that still wait included, in seconds."""
        now = time.perf_counter()
        waiting = now - max(self._due, self._since)
        return [*self._waited, waiting] if waiting > INTERVAL_SECONDS else list(self._waited)


class _Machine(threading.Thread):
    """Sleeps, and writes a byte to the disk, again and again."""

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
        """Forget what was."""
        self._highest_seconds = 0.0

    def end(self) -> float:
        """The longest time that a sleep and a write took too long since `begin`, in seconds."""
        return max(self._highest_seconds, self._late_seconds())


def connect(target: Target) -> psycopg.Connection[tuple[object, ...]]:
    """An autocommit session without encryption, whose statements are prepared."""
    return psycopg.connect(
        host=target.host,
        port=target.port,
        user="postgres",
        dbname="postgres",
        sslmode="disable",
        connect_timeout=_CONNECT_SECONDS_MAX,
        autocommit=True,
        prepare_threshold=0,
    )


def _serve(pipe: Pipe, target: Target) -> None:
    """The process: answers `begin` and `end` until the other end is gone."""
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
    """The probes' process; gone when the `with` block ends. `begin`, then `end` as often as wanted."""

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
        """Count from now on."""
        self._pipe.send("begin")
        self._pipe.recv()

    def end(self) -> tuple[list[float], list[float], float]:
        """Seconds that (reads, writes) have taken since `begin`, and the longest that the machine itself stood still."""
        self._pipe.send("end")
        reads, writes, machine = self._pipe.recv()
        return reads, writes, machine
