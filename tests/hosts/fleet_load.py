"""The load on one cluster of a fleet: Locust's bank users, and the chaos test's clients, which record a history."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import NamedTuple

import psycopg

from tests.checker.anomalies import check
from tests.cluster.chaos.clients import SCHEMA, KeyedClient, Keys, PulseClient
from tests.cluster.chaos.judgement import read_all
from tests.cluster.chaos.recorder import Recorder
from tests.cluster.chaos.sessions import PsycopgSession

_SUMS = """SELECT count(*), sum(delta), (SELECT sum(balance) FROM bank_accounts),
    (SELECT sum(balance) FROM bank_tellers), (SELECT sum(balance) FROM bank_branches) FROM bank_history"""


class Route(NamedTuple):
    """A way to a cluster through one host."""

    name: str
    dsn: str
    region: str


async def _open(route: Route) -> PsycopgSession:
    session = await PsycopgSession.open(route)
    # The clients record a plain BEGIN as READ COMMITTED, but a login with a token defaults to REPEATABLE READ.
    await session.fetch("SET default_transaction_isolation = 'read committed'")
    return session


class Load:
    """Runs until `stop`. Half of the clients prefer the first route and half the last."""

    def __init__(self, routes: list[Route], locust_dsn: str, log: Path) -> None:
        self.recorder = Recorder()
        self._routes, self._keys, self._is_going = routes, Keys(60, time.monotonic), True
        with psycopg.connect(locust_dsn, autocommit=True) as connection:
            for statement in SCHEMA:
                connection.execute(statement)
            file, options = Path(__file__).with_name("locustfile.py"), ["--headless", "--json", "-u2"]
            command = [sys.executable, "-m", "locust", "-f", file, "--host", locust_dsn, *options]
            with log.open("w") as errors:
                self._locust = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors)
            while connection.execute("SELECT to_regclass('shop_orders')").fetchone() == (None,):
                assert self._locust.poll() is None, log.read_text()
                time.sleep(0.5)
        self._running = ThreadPoolExecutor(1).submit(asyncio.run, self._run())

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for routes in (self._routes, self._routes[::-1]):
                # A pulse stays in its region, or its pauses would include timeouts on the hosts of a lost one.
                near = [each for each in routes if each.region == routes[0].region]
                for kind, own, pause_seconds in ((PulseClient, near, 0.1), (KeyedClient, routes, 0.3)):
                    name = f"{kind.__name__} of {routes[0].name}"
                    client = kind(name, own, _open, self.recorder, pause_seconds, Random(), lambda: self._is_going)
                    client.keys = self._keys
                    group.create_task(client.run())

    def stop(self) -> None:
        self._is_going = False
        self._locust.terminate()
        self._statistics = self._locust.communicate()[0]
        self._running.result()

    def has_committed_since(self, time_us: int) -> bool:
        return bool(self.recorder.commits) and self.recorder.commits[-1][0] > time_us

    def longest_gap_seconds(self, began_us: int, ended_us: int) -> float:
        """Return the longest time between two commits, of which the second is in this interval."""
        times = [time_us for time_us, _ in self.recorder.commits]
        return max(later - earlier for earlier, later in pairwise(times) if began_us < later <= ended_us) / 1e6

    def verify(self, routes: list[Route]) -> None:
        """Check that each route has all acknowledged writes, and that the history has no anomaly."""
        [entry] = [each for each in json.loads(self._statistics) if each["method"] == "SQL"]
        acknowledged = entry["num_requests"] - entry["num_failures"]
        for route in routes:
            with psycopg.connect(route.dsn, autocommit=True) as connection:
                [(count, *sums)] = connection.execute(_SUMS)
                assert count >= acknowledged > 0
                assert len(set(sums)) == 1
                read_all(connection, route.name, self.recorder, range(1, self._keys.newest.stop))
        report = check(self.recorder.keyed)
        print(f"{acknowledged} transfers, errors {dict(self.recorder.refusals)}: {report}")
        assert report.ok, report
        assert not self.recorder.surprises
