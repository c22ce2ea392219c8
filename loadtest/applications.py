"""Benchmarks fifty application queries on PostgreSQL and Boreal, using a shop database with 150,000 orders.

    python -m loadtest.applications                       run all queries and print a table
    python -m loadtest.applications --only "order list"   run the queries whose names contain this text
    python -m loadtest.applications --directory DIR       keep the data in DIR and reuse it in the next run
    python -m loadtest.applications --boreal-alone        run without PostgreSQL and without a comparison

Both servers have the same rows and must return the same results. Each query runs on them alternately for several
rounds. The table shows the CPU time of the server's processes and the client's latency, both in ms and the lowest of
all rounds, and the ratios between the servers.
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import psycopg

from loadtest.application_queries import QUERIES, Query
from loadtest.cpu_time import Times, cpu_time_seconds
from loadtest.datasets import loaded_servers
from loadtest.shop import ORDERS, Shop, load
from loadtest.target import Target

Connection = psycopg.Connection[tuple[object, ...]]
SLICE_SECONDS = 0.1
REPEATED_MAX = 50


def connect(target: Target, *, values_in_text: bool) -> Connection:
    """Open an autocommit connection.

    With `values_in_text`, values are interpolated on the client, as in Django. Otherwise statements are prepared.
    """
    return psycopg.connect(
        host=target.host, port=target.port, user="postgres", dbname="postgres", autocommit=True, prepare_threshold=0,
        cursor_factory=psycopg.ClientCursor if values_in_text else psycopg.Cursor,
    )  # fmt: skip


class Side:
    """One server, with one connection for client-side and one for server-side parameter binding."""

    def __init__(self, target: Target) -> None:
        self.target = target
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
        text = query.text.encode()
        walls: list[float] = []
        before, began = cpu_time_seconds(process), time.perf_counter()
        while len(walls) < REPEATED_MAX and (not walls or time.perf_counter() - began < SLICE_SECONDS):
            asked = time.perf_counter()
            session.execute(text, query.values).fetchall()
            walls.append(time.perf_counter() - asked)
        return Times((cpu_time_seconds(process) - before) * 1000 / len(walls), statistics.median(walls) * 1000)


@dataclass
class Line:
    """The results of one query: a row of the output table."""

    mapper: str
    name: str
    boreal: Times
    postgresql: Times | None

    def __str__(self) -> str:
        text = f"{self.mapper:10} {self.name:42} {self.boreal.processor:9.2f} {self.boreal.wall:9.2f}"
        if self.postgresql is None:
            return text
        ours, theirs = self.boreal, self.postgresql
        return f"{text} {theirs.processor:9.2f} {theirs.wall:9.2f} {self.ratio:7.1f} {ours.wall / theirs.wall:7.1f}"

    @property
    def ratio(self) -> float:
        """Return Boreal's CPU time divided by PostgreSQL's, or 0 if PostgreSQL was not measured."""
        return self.boreal.processor / self.postgresql.processor if self.postgresql else 0.0


def compared(queries: list[Query], boreal: Side, postgresql: Side | None, rounds: int) -> Iterator[Line]:
    """Measure each query on both servers alternately. Raise RuntimeError if their results differ."""
    for query in queries:
        ours = boreal.answer(query)
        if postgresql is not None and ours != (theirs := postgresql.answer(query)):
            raise RuntimeError(f"{query.name}: answers differ\nBoreal     {ours[:3]}\nPostgreSQL {theirs[:3]}")
        found: list[list[Times]] = [[], []]
        for _ in range(rounds):
            for side, times in zip((boreal, postgresql), found, strict=True):
                if side is not None:
                    times.append(side.measure(query))
        best = [
            Times(min(each.processor for each in times), min(each.wall for each in times)) if times else None
            for times in found
        ]
        assert best[0] is not None
        yield Line(query.mapper, query.name, best[0], best[1])


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="queries of applications on PostgreSQL and Boreal side by side")
    parser.add_argument("--orders", type=int, default=ORDERS)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per query; the lowest time is reported")
    parser.add_argument("--only", default="", help="run only queries whose names contain this text")
    parser.add_argument("--directory", type=Path, help="keep the data here and reuse it in the next run")
    parser.add_argument("--boreal-alone", action="store_true")
    parser.add_argument("--json", type=Path, help="also write the times to this file")
    arguments = parser.parse_args()
    queries = [query for query in QUERIES if arguments.only in f"{query.mapper} {query.name}"]
    shop = Shop(arguments.orders)
    with loaded_servers(
        f"a shop with {shop.orders} orders", lambda connection: load(connection, shop), arguments.directory,
        boreal_alone=arguments.boreal_alone,
    ) as sides:  # fmt: skip
        print(f"{'':53} {'Boreal':>9} {'':9} {'PostgreSQL':>10} {'':8} {'ratio':>7}")
        print(f"{'':53} {'CPU':>9} {'wall':>9} {'CPU':>9} {'wall':>9} {'CPU':>7} {'wall':>7}")
        boreal, postgresql = Side(sides[0]), Side(sides[1]) if len(sides) > 1 else None
        lines = []
        for line in compared(queries, boreal, postgresql, arguments.rounds):
            lines.append(line)
            print(line, flush=True)
    if postgresql is not None and lines:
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
