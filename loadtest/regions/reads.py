"""Measures strong reads in both regions under a write load, on each read path, and checks that none is stale.

In addition to the background load, a writer in each region increments one row, once per transaction. The writers run in
this process, so the last acknowledged values are known before each read starts. A read is stale if it returns less than
a value acknowledged before it started. The reading session does not write, because a session always sees its own
commits.

With `skewed_ms`, the clock of the reader's node is skewed beyond its configured error bound, once while the node is
running and once before it starts. The node must detect this from the other members' clocks and ask the leader instead
(`journal/reads/clock_skew.py`). Once the clock is corrected, the node must trust it again. No read may be stale at any
time.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass

import psycopg

from loadtest.regions.cluster import WAN, Regions
from loadtest.regions.measure import CLOCKS, ROWS, Times, make_tables, print_table, steady_load

NODES = ("n1", "n2")
RATES = {"n1": 60, "n2": 60}
CLIENTS = 4
DETECTION_SECONDS_MAX = 15.0
SKEWED = "plain by clock"

SETTINGS = {
    "plain": ROWS["plain"].settings,
    "plain by clock": {**CLOCKS, "read_path": "clock"},
    "fast": ROWS["fast"].settings,
    "clock": ROWS["clock"].settings,
}


@dataclass(frozen=True)
class Cell:
    """The read latency and the number of stale reads for one setting at one node."""

    setting: str
    node: str
    path: str
    read: Times
    stale: int


@dataclass(frozen=True)
class Detection:
    """How quickly a node on the `clock` read path reacted to clock skew.

    Attributes:
        distrusted_ms: Time from the command that skewed the clock until the node stopped using it for reads.
        trusted_ms: Time from the command that corrected the clock until the node used it again.
        reads, stale: Total and stale reads between the first command and the detection.
    """

    distrusted_ms: float
    trusted_ms: float
    reads: int
    stale: int


class Writer:
    """A thread that increments one counter row at one node until it is stopped.

    Attributes:
        acknowledged: The last value that was committed and acknowledged.
        error: The database error that ended the thread early, if any.
    """

    def __init__(self, cluster: Regions, node: str, number: int) -> None:
        self._connection = cluster.connect(node)
        self._number = number
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"writer-{node}")
        found = self._connection.execute("SELECT n FROM counters WHERE id = %s", (number,)).fetchone()
        assert found is not None
        self.acknowledged = int(found[0])
        self.error: psycopg.Error | None = None
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and wait for it. Raise the database error that ended it early, if any."""
        self._stopped.set()
        self._thread.join()
        self._connection.close()
        if self.error is not None:
            raise self.error

    def _run(self) -> None:
        try:
            while not self._stopped.is_set():
                value = self.acknowledged + 1
                self._connection.execute("UPDATE counters SET n = %s WHERE id = %s", (value, self._number))
                self.acknowledged = value
        except psycopg.Error as error:
            self.error = error


@contextmanager
def writers(cluster: Regions) -> Iterator[list[Writer]]:
    """Run one `Writer` at each full node during the `with` block."""
    running = [Writer(cluster, node, number) for number, node in enumerate(NODES, 1)]
    try:
        yield running
    finally:
        for writer in running:
            writer.stop()


def read(cluster: Regions, node: str, running: list[Writer], count: int) -> tuple[Times, int]:
    """Run `count` single-statement reads at `node`. Return (latencies, number of stale reads)."""
    times = []
    stale = 0
    with cluster.connect(node) as connection:
        for _ in range(count):
            before = [writer.acknowledged for writer in running]
            began = time.perf_counter()
            found = connection.execute("SELECT n FROM counters ORDER BY id").fetchall()
            times.append(time.perf_counter() - began)
            stale += any(int(row[0]) < value for row, value in zip(found, before, strict=True))
            time.sleep(0.001)
    return Times.of(times), stale


def read_path(cluster: Regions, node: str) -> str:
    """Return the read path that `node` is currently using."""
    with cluster.connect(node) as connection:
        found = connection.execute("SHOW boreal.read_path").fetchone()
    return str(found[0]) if found else ""


@contextmanager
def load(cluster: Regions) -> Iterator[list[Writer]]:
    """Run background updates and a `Writer` at both nodes during the `with` block, and yield the writers."""
    with ExitStack() as stack:
        for node in NODES:
            stack.enter_context(steady_load(cluster.nodes[node].target, RATES[node], CLIENTS))
        yield stack.enter_context(writers(cluster))


def measure(cluster: Regions, name: str, count: int, nodes: Sequence[str] = NODES) -> list[Cell]:
    """Measure reads at each of `nodes` while both regions are under load."""
    cells = []
    with load(cluster) as running:
        time.sleep(1)
        for node in nodes:
            times, stale = read(cluster, node, running, count)
            cells.append(Cell(name, node, read_path(cluster, node), times, stale))
    return cells


def measure_skewed(cluster: Regions, name: str, count: int, skewed_ms: float) -> tuple[Detection, list[Cell]]:
    """Measure reads with n2's clock skewed at run time and, after correcting it, skewed from startup."""
    skew = f"{skewed_ms:g}ms"
    with load(cluster) as running:
        time.sleep(1)
        distrusted_ms, reads, stale = set_clock(cluster, running, skew, "index")
        times, later = read(cluster, "n2", running, count)
        cells = [Cell(f"{name}, n2 set {skew} off", "n2", read_path(cluster, "n2"), times, later)]
        trusted_ms, *_ = set_clock(cluster, running, "0ms", "clock")
    cluster.verb("kill", "n2")
    cluster.verb("skew", "n2", "--by", skew)
    cluster.verb("revive", "n2")
    cells += measure(cluster, f"{name}, n2 started {skew} off", count, ("n2",))
    return Detection(distrusted_ms, trusted_ms, reads, stale), cells


def set_clock(cluster: Regions, running: list[Writer], skew: str, path: str) -> tuple[float, int, int]:
    """Skew n2's clock by `skew` and read until n2 switches to read path `path`.

    Return (elapsed ms, number of reads, number of stale reads).
    """
    began = time.perf_counter()
    order = threading.Thread(target=cluster.verb, args=("skew", "n2", "--by", skew), name="skew")
    order.start()
    reads = stale = 0
    while read_path(cluster, "n2") != path:
        if time.perf_counter() - began > DETECTION_SECONDS_MAX:
            raise RuntimeError(f"n2's clock was set {skew} off, and it does not read by {path}")
        stale += read(cluster, "n2", running, 10)[1]
        reads += 10
    took = time.perf_counter() - began
    order.join()
    return round(1000 * took, 1), reads, stale


def run(settings: Sequence[str], count: int, skewed_ms: float) -> dict[str, object]:
    """Run the benchmark, print the results and return them.

    Raises:
        RuntimeError: A read was stale, or a skewed clock was not detected.
    """
    background = " and ".join(f"{rate} updates/s at {node}" for node, rate in RATES.items())
    print(f"strong reads, {count} each, with {background} and two writers; round trips {WAN}; in ms")
    cells: list[Cell] = []
    detection: Detection | None = None
    skewed: list[Cell] = []
    for name in settings:
        with Regions(SETTINGS[name]) as cluster:
            make_tables(cluster)
            cells += measure(cluster, name, count)
            if name == SKEWED and skewed_ms:
                detection, skewed = measure_skewed(cluster, name, count, skewed_ms)
                cells += skewed
    print_table(
        ("setting", "region", "path", "reads", "p50", "p99", "highest", "stale"),
        [
            (
                cell.setting,
                "leader's" if cell.node == "n1" else "other",
                cell.path,
                *(cell.read.count, cell.read.p50_ms, cell.read.p99_ms, cell.read.highest_ms, cell.stale),
            )
            for cell in cells
        ],
    )
    if detection is not None:
        print(
            f"n2 read by its wrong clock for at most {detection.distrusted_ms} ms after it was skewed, "
            f"{detection.stale} of "
            f"{detection.reads} reads stale; and by the right one again {detection.trusted_ms} ms after it was "
            "corrected"
        )
        if any(cell.path == "clock" for cell in skewed):
            raise RuntimeError("a node read by a clock that is wrong")
    if any(cell.stale for cell in cells) or (detection is not None and detection.stale):
        raise RuntimeError("a strong read was stale")
    return {"cells": [asdict(cell) for cell in cells], "detection": asdict(detection) if detection else None}
