"""Benchmarks the first execution of the fifty application queries after a restart, which is also how a cluster wakes.

    python -m loadtest.restarts                      the working tree with and without the warm-up, and PostgreSQL
    python -m loadtest.restarts --against df2fb07a   that commit in place of the working tree without the warm-up

The table shows CPU time in ms, the lowest of all rounds: what the server uses between its start and becoming idle, the
first execution of all queries and of the median one, and the second execution of all.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from loadtest.application_queries import QUERIES
from loadtest.applications import Side
from loadtest.builds import checkout, start_command, wait_until_idle
from loadtest.compare import boreal_server, postgresql_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.datasets import connect
from loadtest.shop import ORDERS, Shop, load
from loadtest.target import Target

Server = Callable[..., AbstractContextManager[Target]]
WITHOUT_WARM_UP: Server = partial(boreal_server, environment={"BOREAL_OPTIMIZATIONS_OFF": "plan_warm_up"})


class Costs(NamedTuple):
    """The columns of the table, in seconds."""

    background: float
    first: float
    median: float
    second: float


def measure(target: Target) -> Costs:
    """Measure a server that has just started."""
    began = cpu_time_seconds(target.process)
    wait_until_idle(target)
    background = cpu_time_seconds(target.process) - began
    side, times = Side(target), []
    for query in [*QUERIES, *QUERIES]:
        began = cpu_time_seconds(target.process)
        side.answer(query)
        times.append(cpu_time_seconds(target.process) - began)
    for session in side.sessions.values():
        session.close()
    first, second = times[: len(QUERIES)], times[len(QUERIES) :]
    return Costs(background, sum(first), statistics.median(first), sum(second))


def compare(servers: list[Server], orders: int = ORDERS, rounds: int = 3) -> list[Costs]:
    """Load each server and run the queries, then restart the servers in turn. Return the lowest costs of each."""
    measured: list[list[Costs]] = [[] for _ in servers]
    with tempfile.TemporaryDirectory(prefix="boreal-restarts-") as directory:
        Path(directory).chmod(0o755)  # PostgreSQL may run as another user.
        for number in range(rounds + 1):
            for place, server in enumerate(servers):
                with server(kept=Path(directory, str(place))) as target:
                    if not number:
                        with connect(target) as connection:
                            load(connection, Shop(orders))
                            connection.execute("ANALYZE")
                    measured[place].append(measure(target))
    return [Costs(*map(min, zip(*each[1:], strict=True))) for each in measured]


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="the first executions of application queries after a restart")
    parser.add_argument("--orders", type=int, default=ORDERS)
    parser.add_argument("--rounds", type=int, default=3, help="restarts of each server")
    parser.add_argument("--against", metavar="COMMIT", help="compare with this commit")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        other = WITHOUT_WARM_UP
        if arguments.against:
            other = partial(boreal_server, start_command(stack.enter_context(checkout(arguments.against))))
        results = compare([boreal_server, other, postgresql_server], arguments.orders, arguments.rounds)
    print(f"{'':12}", *[f"{title:>11}" for title in Costs._fields])
    for name, costs in zip(("Boreal", arguments.against or "no warm-up", "PostgreSQL"), results, strict=True):
        print(f"{name:12}", *[f"{1000 * seconds:11.1f}" for seconds in costs])


if __name__ == "__main__":
    main()
