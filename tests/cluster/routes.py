"""Trace the code path of a statement in a running cluster: `python -m tests.cluster.routes`.

The cluster has three members, one of them a witness. A client sends a point read, BEGIN and COMMIT to the leader and to
the other full member, while both nodes record the functions they call (`traced_node.py`). Calls that do not occur in
every round, such as heartbeats and housekeeping, are omitted.

docs/internals/architecture.md shows the output, `--write` updates it there, and `test_routes.py` checks that it is
current. Run `--write` on an idle machine: under load, timers fire in every round and become part of the route.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mode
from typing import NamedTuple

import psycopg

from tests.local_cluster import LocalCluster
from tests.wan import make_regions

ROUNDS = 20
REST_SECONDS = 0.05
"""Pause between two statements, so that deferred work of the first one can finish."""

MARGIN_SECONDS = 0.003
"""How long tracing continues after a statement. It is short so that no timer fires within it in every round."""

ANSWER_SECONDS_MAX = 60.0

ARRIVALS = ("PostgresConnection.data_received", "PeerReader.feed_data")
"""The functions at which a route begins: the arrival of a message from the client or from another member."""

DOCUMENT = Path(__file__).parent.parent.parent / "docs" / "internals" / "architecture.md"
BEGINNING, END = "<!-- routes -->", "<!-- end of routes -->"

Call = tuple[str, str]


class Route(NamedTuple):
    """The code path that one node executes for a statement.

    Attributes:
        entries: (file, first function called in it), in the order in which the files are entered.
        calls_count: Number of calls to Boreal's own functions.
    """

    statement: str
    node: str
    entries: list[Call]
    calls_count: int


class _Traced:
    def __init__(self, cluster: LocalCluster, name: str) -> None:
        self.name = name
        self._file = cluster.directory / f"{name}.route"
        self._file.touch()
        self._lines_count = 0
        environment = {key: value for key, value in os.environ.items() if not key.startswith("BOREAL_")}
        with cluster.log(name).open("ab") as log:
            self.process = subprocess.Popen(
                [
                    *(sys.executable, "-m", "tests.member", "tests.cluster.traced_node", "start"),
                    *("--config", str(cluster.directory / name / "boreal.toml")),
                ],
                stdout=log,
                stderr=log,
                env=environment | {"TEST_ROUTE": str(self._file)},
            )

    def toggle_tracing(self) -> list[Call]:
        """Start or stop tracing, and return the calls recorded since the first message arrived."""
        self._lines_count += 1
        self.process.send_signal(signal.SIGUSR1)
        deadline = time.monotonic() + ANSWER_SECONDS_MAX
        while len(lines := self._file.read_text().split("\n")) <= self._lines_count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.name} does not say what it has called")
            time.sleep(0.0005)
        calls = [(file, function) for file, function in json.loads(lines[-2])]
        return calls[next((place for place, call in enumerate(calls) if call[1] in ARRIVALS), len(calls)) :]


@contextmanager
def _cluster(directory: Path) -> Iterator[tuple[LocalCluster, list[_Traced]]]:
    cluster = make_regions(directory, regions=3)
    nodes: list[_Traced] = []
    try:
        nodes += [_Traced(cluster, node.name) for node in cluster.nodes]
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        yield cluster, [node for node in nodes if node.name != cluster.nodes[-1].name]
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def measure() -> list[Route]:
    """Trace each statement and return its route on every node that takes part in it."""
    routes = []
    with (
        tempfile.TemporaryDirectory(prefix="boreal-routes-") as directory,
        _cluster(Path(directory) / "c") as (
            cluster,
            nodes,
        ),
    ):
        with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
            connection.execute("CREATE TABLE account (id int PRIMARY KEY, balance int)")
            connection.execute("INSERT INTO account VALUES (1, 0)")
        full = cluster.nodes[:2]
        leader = next(place for place in full if (status := cluster.status(place.name)) is not None and status.leader)
        for place in sorted(full, key=lambda place: place is not leader):
            with psycopg.connect(place.dsn, autocommit=True) as connection:
                seen: dict[tuple[str, str], list[list[Call]]] = {}
                for turn in range(ROUNDS):
                    for statement in (
                        "SELECT balance FROM account WHERE id = 1",
                        "BEGIN",
                        "UPDATE account SET balance = balance + 1 WHERE id = 1",
                        "COMMIT",
                    ):
                        if turn < 2 or statement.startswith("UPDATE"):
                            connection.execute(statement.encode())  # untraced: gets one-time work done
                            continue
                        time.sleep(REST_SECONDS)
                        for node in nodes:
                            node.toggle_tracing()
                        connection.execute(statement.encode())
                        time.sleep(MARGIN_SECONDS)
                        for node in nodes:
                            seen.setdefault((statement, node.name), []).append(node.toggle_tracing())
            where = "at the leader" if place is leader else "at another member"
            for (statement, name), rounds in sorted(seen.items(), key=lambda each: each[0][1] != place.name):
                route = _common(f"{statement.split()[0]} {where}", name, rounds)
                if route.entries and (name == place.name or statement == "COMMIT"):
                    routes.append(route)
    return routes


def _common(statement: str, node: str, rounds: list[list[Call]]) -> Route:
    """Return the route of the calls common to all rounds, in the order of the shortest usual round.

    A round is unusual if the gateway's calls have another order, for example because a read lease has lapsed.
    """
    always = set.intersection(*[set(calls) for calls in rounds])
    orders = [
        tuple(dict.fromkeys(each for each in calls if each in always and each[0].startswith("frontend")))
        for calls in rounds
    ]
    rounds = [calls for calls, order in zip(rounds, orders, strict=True) if order == mode(orders)]
    shortest = [call for call in min(rounds, key=len) if call in always and "<module>" not in call[1]]
    entries: dict[str, str] = {}
    for file, function in shortest:
        entries.setdefault(file, function)
    return Route(statement, node, list(entries.items()), len(shortest))


def as_text(routes: list[Route]) -> str:
    """Format the routes as Markdown for docs/internals/architecture.md."""
    lines = ["| statement | member | files | calls |", "| --- | --- | --- | --- |"]
    lines += [f"| {each.statement} | {each.node} | {len(each.entries)} | {each.calls_count} |" for each in routes]
    for route in routes:
        if route.statement.startswith("COMMIT at another"):
            width = max(len(file) for file, _ in route.entries)
            lines += ["", f"{route.statement}, as executed by {route.node}:", ""]
            lines += [f"    {file:{width}}  {function}" for file, function in route.entries]
    return "\n".join(lines)


def main() -> None:
    """Print the routes. With --write, also update docs/internals/architecture.md."""
    text = as_text(measure())
    print(text)
    if "--write" in sys.argv[1:]:
        before, rest = DOCUMENT.read_text().split(BEGINNING)
        DOCUMENT.write_text(f"{before}{BEGINNING}\n{text}\n{END}{rest.split(END)[1]}")


if __name__ == "__main__":
    main()
