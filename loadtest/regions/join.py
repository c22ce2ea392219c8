"""Benchmarks a member with an empty disk that joins a loaded cluster with a long journal and becomes a voter.

pgbench first fills the journal with single-row transactions. Then, under a steady load, one session measures its COMMIT
latency, both before and after `boreal fleet drain` of a member's host, which makes the fleet build a member on its
spare host. There are no WAN delays, because the goal is to measure what catch-up costs the other members.

In production, the new member has its own host, but here it competes with the others for CPU time. With `nice` at its
default of 19, it gets only the CPU time that they leave, which approximates a separate host. A value of 0 shows the
full cost on this machine.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
import threading
import time
from dataclasses import asdict, dataclass
from pathlib import Path

import psycopg

from loadtest.cpu_time import process_tree
from loadtest.postgresql import client
from loadtest.regions.cluster import FleetCluster, Member, one_region_with_a_spare_host
from loadtest.regions.measure import Times, make_tables, print_table, steady_load

FILLED_TABLE = "CREATE TABLE filled (id bigint PRIMARY KEY, n int)"
FILL_CLIENTS = 64
FILL_STEP = 20_000
CLIENTS = 4
JOIN_SECONDS_MAX = 600.0
POLL_SECONDS = 1.0
"""Each look at the status starts a command, whose CPU time would otherwise disturb the measurement."""


@dataclass(frozen=True)
class Joined:
    """The results of a join.

    `vote_seconds` is the time from the drain command until the new member was a voter. `nice` is the new member's
    niceness.
    """

    events: int
    nice: int
    fill_seconds: float
    vote_seconds: float
    before: Times
    during: Times


class Committer:
    """A thread that updates one row repeatedly and measures COMMIT latency until it is stopped.

    Attributes:
        times: (monotonic end time, duration) of each COMMIT, in seconds.
    """

    def __init__(self, member: Member) -> None:
        self.times: list[tuple[float, float]] = []
        self._connection = member.connect()
        self._error: psycopg.Error | None = None
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="committer")
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and wait for it. Raise the database error that ended it early, if any."""
        self._stopped.set()
        self._thread.join()
        self._connection.close()
        if self._error is not None:
            raise self._error

    def between(self, since: float, until: float) -> Times:
        """Summarize the latency of the COMMITs that ended between two monotonic times."""
        return Times.of([seconds for ended, seconds in self.times if since <= ended <= until])

    def _run(self) -> None:
        try:
            while not self._stopped.wait(0.005):
                self._connection.execute("BEGIN")
                self._connection.execute("UPDATE counters SET n = n + 1 WHERE id = 1")
                began = time.monotonic()
                self._connection.execute("COMMIT")
                ended = time.monotonic()
                self.times.append((ended, ended - began))
        except psycopg.Error as error:
            self._error = error


def fill(leader: Member, events: int) -> None:
    """Commit transactions until the journal is at position `events`."""
    with tempfile.TemporaryDirectory(prefix="boreal-fill-") as directory:
        script = Path(directory) / "insert.sql"
        script.write_text(
            "\\set id random(1, 9000000000000000000)\nINSERT INTO filled VALUES (:id, 1) ON CONFLICT DO NOTHING;\n"
        )
        while (missing := events - int(leader.status()["journal_position"])) > 0:
            each = max(1, min(missing, FILL_STEP) // FILL_CLIENTS)
            subprocess.run(
                [
                    *(client("pgbench"), *leader.target.options, "-n", "-f", str(script), "-M", "prepared"),
                    *("-c", str(FILL_CLIENTS), "-j", "1", "-t", str(each), "postgres"),
                ],
                check=True,
                capture_output=True,
                env=leader.target.environment,
            )


def _spare_host(cluster: FleetCluster) -> int:
    """Return the process ID of the host that has no member of the cluster."""
    status = cluster.status()
    used = {node["host"] for node in status["placements"][0]["nodes"]}
    [zone] = [each["host"]["zone"] for each in status["hosts"] if each["host"]["name"] not in used]
    return int((cluster.host_directory(zone) / "lock").read_text())


def _renice(host: int, nice: int) -> None:
    """Set the niceness of a host's processes, which new nodes inherit, and that of their sessions.

    With the kernel's autogroup scheduling, a process's niceness has no effect relative to other sessions.
    """
    for place in process_tree(host):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has exited, or there are no autogroups
            os.setpriority(os.PRIO_PROCESS, int(place.name), nice)
            if not (place / "autogroup").read_text().endswith(f" nice {nice}\n"):
                (place / "autogroup").write_text(str(nice))


def _replace_member(cluster: FleetCluster, founders: set[str], spare_host: int, nice: int) -> None:
    """Drain the host of a member, and wait until its successor votes. Raise RuntimeError if that takes too long."""
    cluster.run("fleet", "drain", cluster.other.host)
    deadline = time.monotonic() + JOIN_SECONDS_MAX
    while _voters(cluster.leader) <= founders:
        if time.monotonic() > deadline:
            raise RuntimeError(f"the new member has no vote after {JOIN_SECONDS_MAX:g} s")
        _renice(spare_host, nice)
        time.sleep(POLL_SECONDS)


def _voters(member: Member) -> set[str]:
    return {each["name"] for each in member.status()["cluster"]["members"] if each["voter"]}


def run(events: int, rate: int, before_seconds: float, nice: int) -> dict[str, object]:
    """Run the benchmark, print the results and return them."""
    with one_region_with_a_spare_host() as cluster:
        leader, spare_host = cluster.leader, _spare_host(cluster)
        make_tables(cluster)
        with leader.connect() as connection:
            connection.execute(FILLED_TABLE)
        began = time.monotonic()
        fill(leader, events)
        fill_seconds = time.monotonic() - began
        held, founders = int(leader.status()["journal_position"]), _voters(leader)
        print(f"{held} events after {fill_seconds:.0f} s", flush=True)

        _renice(spare_host, nice)
        with steady_load(leader.target, rate, CLIENTS):
            committer = Committer(leader)
            try:
                time.sleep(2)
                began = time.monotonic()
                time.sleep(before_seconds)
                asked = time.monotonic()
                _replace_member(cluster, founders, spare_host, nice)
                joined = time.monotonic()
            finally:
                committer.stop()
            found = Joined(
                held,
                nice,
                round(fill_seconds, 1),
                round(joined - asked, 2),
                committer.between(began, asked),
                committer.between(asked, joined),
            )
    print(
        f"a member with an empty disk has a vote after {found.vote_seconds:.1f} s, {held / found.vote_seconds:,.0f} "
        "events/s; "
        f"load {rate} updates/s and one session"
    )
    if nice:
        print(f"the new member runs at nice {nice}, in place of a host of its own")
    print_table(
        ("COMMIT", "count", "p50", "p99", "highest"),
        [
            (name, times.count, times.p50_ms, times.p99_ms, times.highest_ms)
            for name, times in (("before", found.before), ("during", found.during))
        ],
    )
    print(f"p99 during / before: {found.during.p99_ms / found.before.p99_ms:.2f}")
    return asdict(found)
