"""Measures what idle multi-region clusters cost, and how many round trips their first statements take.

    python -m loadtest.idle one --baseline 326d8b6d      the CPU time of idle hosts, and of one idle cluster
    python -m loadtest.idle wake --baseline 326d8b6d     the first statements of a sleeping cluster
    python -m loadtest.idle many --clusters 200          idle clusters with open connections, and the loss of a region

Segments are counted for the whole network namespace, so run it in one of its own. Each run starts a fleet with one host
in each of three regions on this machine, `ROUND_TRIP_MS` apart, and prints one JSON object for each build. CPU time is
in percent of one core, and includes the simulation of the delay.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from loadtest.builds import ROOT, checkout
from loadtest.cpu_time import process_tree
from loadtest.fleet import REGIONS, LocalFleet, Pair
from loadtest.service import Figures

ROUND_TRIP_MS = 100
SETTLE_SECONDS = 30.0
"""How long after the last statement a measurement begins."""
MEASURED_SECONDS = 60.0
"""A whole period of all periodic work."""
LAST_RUN_SECONDS = 150.0
"""How long after its last statement a paused cluster may still run once more."""
RECOVERY_SECONDS_MAX = 120.0
WAKES = 5
READ, WRITE = "SELECT count(*) FROM t", "INSERT INTO t VALUES (1)"

Connection = psycopg.Connection[tuple[Any, ...]]


class DistantFleet(LocalFleet):
    """A `LocalFleet` with delay between its regions."""

    flags = (*LocalFleet.flags, "--wan", ",".join([f"{ROUND_TRIP_MS}ms"] * 3))

    def open(self, pair: Pair) -> Connection:
        """Connect to a cluster in the first region."""
        return self.connect(pair[0])

    def idle_figures(self) -> tuple[float, float]:
        """Return the CPU time of all hosts and nodes (% of a core), and the machine's TCP segments per second.

        A thread that exits in the meantime does not count.
        """
        time.sleep(SETTLE_SECONDS)
        before, segments_count = self.cpu_seconds(), _sent_segments_count()
        time.sleep(MEASURED_SECONDS)
        used_seconds = sum(seconds - before.get(thread, 0.0) for thread, seconds in self.cpu_seconds().items())
        return 100 * used_seconds / MEASURED_SECONDS, (_sent_segments_count() - segments_count) / MEASURED_SECONDS

    def cpu_seconds(self) -> dict[Path, float]:
        """Return the CPU time of each thread of all hosts and nodes, by its directory in /proc."""
        found = {}
        for place in process_tree(self.process.pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has just exited
                for thread in (place / "task").iterdir():
                    found[thread] = int((thread / "schedstat").read_text().split()[0]) / 1e9
        return found

    def kill(self) -> None:
        """Kill all hosts and nodes. An overloaded fleet would take minutes to stop."""
        for place in [*process_tree(self.process.pid)]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(place.name), signal.SIGKILL)

    def memory_bytes(self) -> int:
        """Return the memory of all hosts and nodes, in which shared pages count once."""
        total = 0
        for place in process_tree(self.process.pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has just exited
                lines = (place / "smaps_rollup").read_text().splitlines()
                total += sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))
        return total


def _sent_segments_count() -> int:
    """Return how many TCP segments with data this network namespace has sent. Run the fleet alone in it."""
    names, values = [line.split() for line in Path("/proc/net/netstat").read_text().splitlines()[:2]]
    return int(values[names.index("TCPOrigDataSent")])


@contextlib.contextmanager
def _fleet(tree: Path, **settings: object) -> Iterator[DistantFleet]:
    with tempfile.TemporaryDirectory(prefix="boreal-idle-") as directory:
        fleet = DistantFleet(Path(directory), **settings)
        fleet.tree = tree
        with fleet:
            yield fleet


def _round_trips(began: float) -> float:
    return (time.perf_counter() - began) * 1000 / ROUND_TRIP_MS


def measure_idle(tree: Path) -> Figures:
    """Measure a default fleet without clusters, and then with one that has an idle connection."""
    with _fleet(tree) as fleet:
        empty_percent, empty_rate = fleet.idle_figures()
        with fleet.open(fleet.create_pairs(1)[0]) as connection:
            connection.execute(WRITE)
            percent, rate = fleet.idle_figures()
            began = time.perf_counter()
            connection.execute(WRITE)
            write_round_trips = _round_trips(began)
    return {
        "hosts_cpu_percent": empty_percent,
        "hosts_segments_per_second": empty_rate,
        "cluster_cpu_percent": percent - empty_percent,
        "cluster_segments_per_second": rate - empty_rate,
        "write_after_idle_round_trips": write_round_trips,
    }


def measure_waking(tree: Path) -> Figures:
    """Measure the median time from connecting to a sleeping cluster to the end of one statement."""
    figures = {}
    with _fleet(tree, idle_seconds=0.5) as fleet:
        [pair] = fleet.create_pairs(1)
        for prefix in ("", "region_down_"):
            if prefix:
                fleet.wait_for_sleep()
                _kill_region(fleet, REGIONS[1])
            for name, statement in (("read", READ), ("write", WRITE)):
                samples = []
                for _ in range(WAKES):
                    fleet.wait_for_sleep()
                    time.sleep(2.0)  # A member does not vote for an election timeout after its last stop.
                    login, began = fleet.login(pair[0]), time.perf_counter()
                    with psycopg.connect(**login, autocommit=True) as connection:
                        connection.execute(statement.encode())
                        samples.append(_round_trips(began))
                figures[f"{prefix}first_{name}_round_trips"] = statistics.median(samples)
    return figures


def _kill_region(fleet: DistantFleet, region: str) -> None:
    """Kill the host of a region other than the first, and with it its nodes."""
    os.kill(int((fleet.data / "hosts" / f"{region}a" / "lock").read_text()), signal.SIGKILL)


def measure_many(tree: Path, cluster_count: int) -> Figures:
    """Measure idle clusters that are awake. Then kill the region of their leaders, and commit in all of them."""
    limits = {"awake_max": cluster_count + 1, "awake_bytes_max": cluster_count << 27, "idle_seconds": 600}
    with _fleet(tree, **limits) as fleet, contextlib.ExitStack() as stack:
        empty_bytes = fleet.memory_bytes()
        connections: list[Connection] = []
        while missing_count := min(cluster_count - len(connections), 2):
            connections += [stack.enter_context(fleet.open(each)) for each in fleet.create_pairs(missing_count, side=1)]
        time.sleep(LAST_RUN_SECONDS)
        cpu_percent, rate = fleet.idle_figures()
        cluster_mib = (fleet.memory_bytes() - empty_bytes) / cluster_count / (1 << 20)
        figures = {"cpu_percent": cpu_percent, "segments_per_second": rate, "memory_per_cluster_mib": cluster_mib}
        figures["processes"] = len([*process_tree(fleet.process.pid)])
        print(f"before the loss of a region: {figures}", file=sys.stderr, flush=True)

        def commit(connection: Connection) -> int:
            for failures_count in range(100):
                with contextlib.suppress(psycopg.errors.CannotConnectNow, psycopg.errors.StatementCompletionUnknown):
                    connection.execute(WRITE)
                    return failures_count
            raise TimeoutError("a cluster does not commit")

        _kill_region(fleet, REGIONS[1])
        began = time.perf_counter()
        with ThreadPoolExecutor(cluster_count) as pool:
            ended, waiting = wait([pool.submit(commit, each) for each in connections], RECOVERY_SECONDS_MAX)
            committed = [each for each in ended if each.exception() is None]
            figures["lost_sessions"] = len(ended) - len(committed)
            figures |= {"waited_seconds": time.perf_counter() - began, "clusters_that_have_committed": len(committed)}
            if waiting:
                fleet.kill()
    return figures | {"failed_statements": sum(each.result() for each in committed)}


def main() -> None:
    """Parse the arguments, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurement", choices=("one", "wake", "many"))
    parser.add_argument("--clusters", type=int, default=200, help="number of clusters for `many`")
    parser.add_argument("--baseline", metavar="COMMIT", help="measure this commit too")
    arguments = parser.parse_args()
    many = partial(measure_many, cluster_count=arguments.clusters)
    measurements: dict[str, Callable[[Path], Figures]] = {"one": measure_idle, "wake": measure_waking, "many": many}

    with contextlib.ExitStack() as stack:
        trees = {"this build": ROOT}
        if arguments.baseline:
            trees[arguments.baseline] = stack.enter_context(checkout(arguments.baseline))
        for name, tree in trees.items():
            figures = measurements[arguments.measurement](tree)
            print(json.dumps({"build": name} | {key: round(value, 2) for key, value in figures.items()}), flush=True)


if __name__ == "__main__":
    main()
