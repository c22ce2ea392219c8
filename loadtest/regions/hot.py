"""Contention benchmark: both full regions write the same hot rows. Measures abort rates and checks for lost updates.

Sessions in both regions transfer one unit between two random rows out of a hundred, in one transaction and without
retries. Every outcome must be a commit, 40001 or 40P01. The last occurs when two sessions in one region lock the same
two rows in opposite order. The sum of the rows must be unchanged, and their change counts must match the acknowledged
commits.
"""

from __future__ import annotations

import random
import threading
import time
from dataclasses import asdict, dataclass, field

import psycopg

from loadtest.regions.cluster import WAN, Member, three_regions
from loadtest.regions.measure import Times, print_table

ROWS_HOT = 100
START = 1000


@dataclass
class Outcomes:
    """The outcomes of one region's transactions.

    `refused` counts 40001 errors, `others` lists unexpected SQLSTATEs, and `seconds` has the latencies of committed
    transactions.
    """

    node: str
    committed: int = 0
    refused: int = 0
    deadlocks: int = 0
    others: list[str] = field(default_factory=list)
    seconds: list[float] = field(default_factory=list)

    @property
    def abort_rate(self) -> float:
        """Return the fraction of transactions that failed with 40001."""
        return self.refused / max(1, self.committed + self.refused)


def transfer(connection: psycopg.Connection[tuple[object, ...]], source: int, sink: int) -> None:
    """Move one unit from row `source` to row `sink`, and increment the change count of both."""
    with connection.transaction():
        connection.execute("UPDATE hot SET n = n - 1, changes = changes + 1 WHERE id = %s", (source,))
        connection.execute("UPDATE hot SET n = n + 1, changes = changes + 1 WHERE id = %s", (sink,))


def session(member: Member, seed: int, until: float, outcomes: Outcomes, lock: threading.Lock) -> None:
    """Run one client's transfers until `time.monotonic()` reaches `until`, recording them in `outcomes`."""
    chance = random.Random(seed)
    with member.connect() as connection:
        while time.monotonic() < until:
            source, sink = chance.sample(range(1, ROWS_HOT + 1), 2)
            state = None
            began = time.monotonic()
            try:
                transfer(connection, source, sink)
            except psycopg.Error as error:
                state = error.sqlstate or str(error)
            took = time.monotonic() - began
            with lock:
                if state is None:
                    outcomes.committed += 1
                    outcomes.seconds.append(took)
                elif state == "40001":
                    outcomes.refused += 1
                elif state == "40P01":
                    outcomes.deadlocks += 1
                else:
                    outcomes.others.append(state)


def _run_sessions(sessions: int, seconds: float) -> tuple[dict[str, Outcomes], dict[str, object]]:
    """Run this many sessions in each region. Return the outcomes and the table's totals, both by node."""
    with three_regions() as cluster:
        members = {"leader's": cluster.leader, "other": cluster.other}
        with cluster.leader.connect() as connection:
            connection.execute("CREATE TABLE hot (id int PRIMARY KEY, n bigint NOT NULL, changes bigint NOT NULL)")
            connection.execute(f"INSERT INTO hot SELECT i, {START}, 0 FROM generate_series(1, {ROWS_HOT}) AS i(i)")

        regions = {node: Outcomes(node) for node in members}
        lock = threading.Lock()
        until = time.monotonic() + seconds
        threads = [
            threading.Thread(target=session, args=(members[node], 2 * number + place, until, regions[node], lock))
            for number in range(sessions)
            for place, node in enumerate(regions)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        totals: dict[str, object] = {}
        for node in regions:
            with members[node].connect() as connection:
                totals[node] = connection.execute("SELECT sum(n)::bigint, sum(changes)::bigint FROM hot").fetchone()
    return regions, totals


def run(sessions: int, seconds: float) -> dict[str, object]:
    """Run the benchmark, print the results and return them.

    Raises:
        RuntimeError: A transaction had an unexpected outcome, or the totals are wrong.
    """
    regions, totals = _run_sessions(sessions, seconds)

    print(f"{ROWS_HOT} hot rows, {sessions} sessions a region, {seconds:g} s, round trips {WAN}")
    times = {node: Times.of(each.seconds or [0.0]) for node, each in regions.items()}
    print_table(
        ("region", "committed", "a second", "p50 ms", "p99 ms", "40001", "abort rate", "deadlocks", "other outcomes"),
        [
            (
                node,
                *(each.committed, each.committed / seconds, times[node].p50_ms, times[node].p99_ms),
                *(each.refused, f"{100 * each.abort_rate:.1f}%", each.deadlocks, len(each.others)),
            )
            for node, each in regions.items()
        ],
    )

    # A transaction moves an amount between two rows, so the sum stays the same, and each commit adds two changes. The
    # factor shows whether the region without the leader is at a disadvantage.
    expected = (ROWS_HOT * START, 2 * sum(each.committed for each in regions.values()))
    rates = sorted(each.abort_rate for each in regions.values())
    factor = round(rates[1] / rates[0], 2) if rates[0] else float("inf")
    print(f"totals by region {totals}, expected {expected}; abort rates within a factor of {factor}")

    if any(each.others for each in regions.values()):
        raise RuntimeError(
            f"outcomes other than commit, 40001 and 40P01: {[each.others[:10] for each in regions.values()]}"
        )
    if any(found != expected for found in totals.values()):
        raise RuntimeError("the totals are wrong")
    found = [{**asdict(each), "seconds": asdict(times[node])} for node, each in regions.items()]
    return {"regions": found, "totals": totals, "factor": factor}
