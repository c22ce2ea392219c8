"""Benchmarks fifty application queries on PostgreSQL and Boreal, using a shop database with 150,000 orders.

    python -m loadtest.applications                       run all queries and print a table
    python -m loadtest.applications --only "order list"   run the queries whose names contain this text
    python -m loadtest.applications --directory DIR       keep the data in DIR and reuse it in the next run
    python -m loadtest.applications --boreal-alone        run without PostgreSQL and without a comparison
    python -m loadtest.applications --texts traced        a new comment on each statement, and DDL before each round
    python -m loadtest.applications --texts new           statements that neither server has seen before
    python -m loadtest.applications --against 679c49a5    compare the working tree with a commit (`loadtest.builds`)

Both servers have the same rows and must return the same results. Each query runs on them alternately for several
rounds. The table shows the CPU time of the server's processes and the client's latency, both in ms and the lowest of
all rounds, and the ratios between the servers. With --against, the commit takes the place of PostgreSQL, and the last
line gives the median speed of the working tree relative to it, where more than 1 means faster.
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count
from pathlib import Path

import psycopg

from loadtest.application_queries import QUERIES, Query
from loadtest.cpu_time import Times, cpu_time_seconds, lowest
from loadtest.datasets import loaded_builds, loaded_servers
from loadtest.shop import ORDERS, Shop, load
from loadtest.target import Target

Connection = psycopg.Connection[tuple[object, ...]]
SLICE_SECONDS = 0.1
REPEATED_MAX = 50

ENDINGS: dict[str, Callable[[int], str]] = {
    "same": lambda number: "",
    "traced": lambda number: f" /*controller='orders',traceparent='00-{number:032x}-01'*/",
    "new": lambda number: f"{number:b}".replace("0", " ").replace("1", "\n"),
}
"""What the nth statement has after the query's text. Boreal plans a text again if its white space differs."""


def connect(target: Target, *, values_in_text: bool) -> Connection:
    """Open an autocommit connection.

    With `values_in_text`, values are interpolated on the client, as in Django. Otherwise statements are prepared.
    """
    return psycopg.connect(
        target.conninfo, autocommit=True, prepare_threshold=0,
        cursor_factory=psycopg.ClientCursor if values_in_text else psycopg.Cursor,
    )  # fmt: skip


class Side:
    """One server, with one connection for client-side and one for server-side parameter binding."""

    def __init__(self, target: Target, texts: str = "same") -> None:
        self.target = target
        self.processes = [target.process]  # A gateway's also include the other nodes of its cluster.
        self._texts = texts
        self._endings = map(ENDINGS[texts], count())
        self.sessions = {True: connect(target, values_in_text=True), False: connect(target, values_in_text=False)}

    def session(self, query: Query) -> Connection:
        """Return the connection that sends parameters the way the query's ORM does."""
        return self.sessions[query.mapper == "django"]

    def answer(self, query: Query) -> list[str]:
        """Run the query and return its rows as sorted strings, so that both servers' results can be compared."""
        rows = self.session(query).execute(query.text.encode(), query.values).fetchall()
        return sorted(map(repr, rows))

    def measure(self, query: Query) -> Times:
        """Repeat the query for about `SLICE_SECONDS`. Return its mean CPU time and median latency in ms."""
        session = self.session(query)
        process = self.target.process
        if self._texts == "traced":
            session.execute("CREATE TABLE unrelated (id int PRIMARY KEY)", prepare=False)
            session.execute("DROP TABLE unrelated", prepare=False)  # in one transaction, the two would change nothing
        walls: list[float] = []
        before, began = cpu_time_seconds(process), time.perf_counter()
        while len(walls) < REPEATED_MAX and (not walls or time.perf_counter() - began < SLICE_SECONDS):
            text = (query.text + next(self._endings)).encode()
            asked = time.perf_counter()
            session.execute(text, query.values, prepare=self._texts == "same").fetchall()
            walls.append(time.perf_counter() - asked)
        return Times((cpu_time_seconds(process) - before) * 1000 / len(walls), statistics.median(walls) * 1000)


@dataclass
class Line:
    """The results of one query: a row of the output table. `reference` is PostgreSQL or another build of Boreal."""

    mapper: str
    name: str
    boreal: Times
    reference: Times | None = None

    def __str__(self) -> str:
        text = f"{self.mapper:10} {self.name:42} {self.boreal.processor:9.2f} {self.boreal.wall:9.2f}"
        if self.reference is None:
            return text
        theirs = self.reference
        return f"{text} {theirs.processor:9.2f} {theirs.wall:9.2f} {self.ratio:7.2f} {1 / self.speed:7.2f}"

    @property
    def ratio(self) -> float:
        """Return Boreal's CPU time divided by the reference's, or 0 without a reference."""
        return self.boreal.processor / self.reference.processor if self.reference else 0.0

    @property
    def speed(self) -> float:
        """Return the reference's latency divided by Boreal's, or 0 without a reference."""
        return self.reference.wall / self.boreal.wall if self.reference else 0.0


def print_heading(measured: str = "Boreal", reference: str = "PostgreSQL") -> None:
    """Print the heading of a table of `Line`s, with the names of the two servers."""
    print(f"{'':53} {measured:>19} {reference:>19} {'ratio':>15}")
    print(f"{'':53} {'CPU':>9} {'wall':>9} {'CPU':>9} {'wall':>9} {'CPU':>7} {'wall':>7}")


def measure_rounds(query: Query, sides: list[Side], rounds: int) -> list[list[Times]]:
    """Measure a query on the servers alternately, and return each server's times in ms, one per round.

    Raises:
        RuntimeError: The servers returned different results.
    """
    answers = {side.target.name: side.answer(query) for side in sides}
    if len(set(map(tuple, answers.values()))) > 1:
        shown = "".join(f"\n{name:12} {rows[:3]}" for name, rows in answers.items())
        raise RuntimeError(f"{query.name}: answers differ{shown}")
    times: dict[Side, list[Times]] = {side: [] for side in sides}
    for number in range(rounds):
        for side in reversed(sides) if number % 2 else sides:
            times[side].append(side.measure(query))
    return list(times.values())


def _arguments() -> tuple[argparse.Namespace, list[Query]]:
    """Parse the command line, and return it with the queries that it selects."""
    parser = argparse.ArgumentParser(description="queries of applications on PostgreSQL and Boreal side by side")
    parser.add_argument("--orders", type=int, default=ORDERS)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per query; the lowest time is reported")
    parser.add_argument("--only", default="", help="run only queries whose names contain this text")
    parser.add_argument("--directory", type=Path, help="keep the data here and reuse it in the next run")
    parser.add_argument("--texts", choices=ENDINGS, default="same", help="how a query's repetitions differ")
    parser.add_argument("--boreal-alone", action="store_true")
    parser.add_argument(
        "--against",
        metavar="COMMIT",
        help="compare with this commit instead of PostgreSQL; the fixed baseline is 679c49a5",
    )
    parser.add_argument("--json", type=Path, help="also write the times to this file")
    arguments = parser.parse_args()
    if arguments.against and (arguments.directory or arguments.boreal_alone):
        parser.error("--against starts two new nodes; omit --directory and --boreal-alone")
    queries = [query for query in QUERIES if arguments.only in f"{query.mapper} {query.name}"]
    if not queries:
        parser.error(f"no query has {arguments.only!r} in its name; the names are in loadtest/application_queries.py")
    return arguments, queries


def main() -> None:
    """Run the benchmark from the command line."""
    arguments, queries = _arguments()
    fill = partial(load, shop=Shop(arguments.orders))
    with (
        loaded_builds(arguments.against, fill)
        if arguments.against
        else loaded_servers(
            f"a shop with {arguments.orders} orders", fill, arguments.directory, boreal_alone=arguments.boreal_alone
        )
    ) as targets:
        print_heading(targets[0].name, arguments.against or "PostgreSQL")
        sides = [Side(target, arguments.texts) for target in targets]
        lines = []
        for query in queries:
            lines.append(Line(query.mapper, query.name, *map(lowest, measure_rounds(query, sides, arguments.rounds))))
            print(lines[-1], flush=True)

    # Two builds of Boreal are compared by speed. Against PostgreSQL, the measure is CPU time.
    if arguments.against:
        speeds = [line.speed for line in lines]
        print(
            f"median ratio {statistics.median(speeds):.2f} (speed, from {min(speeds):.2f} to {max(speeds):.2f}); "
            f"CPU time per query {statistics.median(line.ratio for line in lines):.2f}"
        )
    elif not arguments.boreal_alone:
        ratios = sorted(line.ratio for line in lines)
        below = sum(ratio <= 3 for ratio in ratios)
        print(
            f"CPU time: median {statistics.median(ratios):.1f} times PostgreSQL's, {below} of {len(ratios)} queries "
            "within 3"
        )
    if arguments.json:
        arguments.json.write_text(json.dumps([{**asdict(line), "ratio": line.ratio} for line in lines], indent=1))


if __name__ == "__main__":
    main()
