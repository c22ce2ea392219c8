"""Clients that never retry work in both regions: no job runs twice, conflicts wait, and migrations complete.

Method: the regions are 80 ms apart, with unequal delays and jitter. Each has four clients, which start on new tables,
so every run includes the first conflicts. They stop after a total number of transactions, and the tables must then
match their count. `pytest -m release -s` prints the figures.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from statistics import median

import psycopg
import pytest

from deploy.server.sandbox.faults import Delay
from loadtest.regions.wan import wan_fleet
from tests.cluster.test_cross_region_locks import LAYOUTS, Connection, near_and_far, running
from tests.cluster.test_three_regions import eventually, value

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("cross_region_load"), pytest.mark.timeout(900)]

CLIENTS = 4
WAN = {
    (0, 1): Delay(out_us=33_000, back_us=43_000, jitter_us=4000),
    (0, 2): Delay(out_us=30_000, back_us=30_000, jitter_us=4000),
    (1, 2): Delay(out_us=50_000, back_us=46_000, jitter_us=4000),
}

_SETUP = """
DROP TABLE IF EXISTS branches, tellers, accounts, history, jobs;
CREATE TABLE branches (id int PRIMARY KEY, balance int DEFAULT 0); INSERT INTO branches SELECT generate_series(0, 9);
CREATE TABLE tellers (LIKE branches INCLUDING ALL); INSERT INTO tellers SELECT generate_series(0, 99);
CREATE TABLE accounts (LIKE branches INCLUDING ALL); INSERT INTO accounts SELECT generate_series(0, 99999);
CREATE TABLE history (account int REFERENCES accounts, branch int REFERENCES branches, delta int, at timestamptz);
CREATE TABLE jobs (id int PRIMARY KEY); INSERT INTO jobs SELECT generate_series(1, 1000);
"""
_TPCB_COUNT = """SELECT count(*) FROM history HAVING sum(delta) = ALL (SELECT sum(balance) FROM accounts
    UNION ALL SELECT sum(balance) FROM tellers UNION ALL SELECT sum(balance) FROM branches)"""

Work = Callable[[Connection, random.Random], None]
Regions = list[list[str]]
"""The connection strings of each region."""


@pytest.fixture(scope="module", params=["fleet", "gateways"])
def regions(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Regions]:
    if request.param == "fleet":
        with wan_fleet() as fleet:
            yield [[dsn] for dsn in fleet.create_endpoints()]
        return
    with running(tmp_path_factory.mktemp("regions"), **LAYOUTS[request.param]) as made:
        made.set_wan(WAN)
        yield [[node.dsn for node in nodes] for nodes in near_and_far(made)]


@pytest.fixture
def admin(regions: Regions) -> Iterator[Connection]:
    with psycopg.connect(regions[0][0], autocommit=True) as connection:
        connection.execute(_SETUP)
        yield connection


@dataclass
class Load:
    """The latencies of the commits in each region, and the failures by SQLSTATE."""

    count_max: int
    seconds: tuple[list[float], list[float]] = field(default_factory=lambda: ([], []))
    failures: list[str | None] = field(default_factory=list)

    @property
    def committed_count(self) -> int:
        return sum(map(len, self.seconds))

    def run(self, regions: Regions, work: Work, title: str) -> None:
        started = time.monotonic()

        def client(number: int) -> None:
            chance, nodes = random.Random(number), regions[number % 2]
            with psycopg.connect(nodes[number // 2 % len(nodes)]) as connection:
                while self.committed_count + len(self.failures) < self.count_max:
                    began = time.monotonic()
                    try:
                        work(connection, chance)
                        connection.commit()
                        self.seconds[number % 2].append(time.monotonic() - began)
                    except psycopg.Error as error:
                        self.failures.append(error.sqlstate)
                        connection.rollback()

        with ThreadPoolExecutor(2 * CLIENTS) as pool:
            list(pool.map(client, range(2 * CLIENTS)))
        first, second = [f"{len(each)} commits (p50 {median(each or [0]) * 1000:.0f} ms)" for each in self.seconds]
        rate = self.committed_count / (time.monotonic() - started)
        print(f"\n{title}: {first} and {second}, {rate:.1f}/s, failed: {dict(Counter(self.failures)) or 0}")


def tpcb(connection: Connection, chance: random.Random) -> None:
    account, branch, delta = chance.randrange(100_000), chance.randrange(10), chance.randint(1, 99)
    connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", (delta, account))
    connection.execute("SELECT balance FROM accounts WHERE id = %s", (account,))
    connection.execute("UPDATE tellers SET balance = balance + %s WHERE id = %s", (delta, chance.randrange(100)))
    connection.execute("UPDATE branches SET balance = balance + %s WHERE id = %s", (delta, branch))
    connection.execute("INSERT INTO history VALUES (%s, %s, %s, now())", (account, branch, delta))


def counter(connection: Connection, chance: random.Random) -> None:
    connection.execute("UPDATE branches SET balance = balance + 1 WHERE id = 0")


@pytest.mark.parametrize(
    ("work", "count", "query"),
    [(tpcb, 1100, _TPCB_COUNT), (counter, 200, "SELECT sum(balance) FROM branches")],
    ids=["tpcb", "counter"],
)
def test_contended_writes_wait(regions: Regions, admin: Connection, work: Work, count: int, query: str) -> None:
    load = Load(count)
    load.run(regions, work, work.__name__)
    assert value(admin, query) == load.committed_count
    assert not load.failures
    assert min(map(len, load.seconds)) >= load.committed_count / 4


def test_no_job_is_handed_out_twice(regions: Regions, admin: Connection) -> None:
    handed_out: list[int] = []

    def work(connection: Connection, chance: random.Random) -> None:
        handed_out.append(job := value(connection, "SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"))
        connection.execute("DELETE FROM jobs WHERE id = %s", (job,))

    load = Load(400)
    load.run(regions, work, "queue")
    print(f"{len(handed_out) - len(set(handed_out))} of {len(handed_out)} jobs were handed out twice")
    assert len(handed_out) == len(set(handed_out)) == value(admin, "SELECT 1000 - count(*) FROM jobs")
    assert not load.failures
    assert min(map(len, load.seconds)) >= load.committed_count / 4


@pytest.mark.parametrize("region", [0, 1])
def test_a_migration_completes_under_load(regions: Regions, admin: Connection, region: int) -> None:
    steps = (
        "BEGIN", "ALTER TABLE tellers ADD code text", "UPDATE tellers SET code = id",
        "ALTER TABLE tellers ALTER code SET NOT NULL", "CREATE UNIQUE INDEX ON tellers (code)", "COMMIT",
        "ALTER TABLE history ADD CHECK (delta > 0)", "CREATE INDEX CONCURRENTLY ON history (account)",
    )  # fmt: skip
    load, dsn = Load(10**9), regions[region][-1]
    with ThreadPoolExecutor(1) as pool, psycopg.connect(dsn, autocommit=True) as migration:
        done = pool.submit(load.run, regions, tpcb, "tpcb during a migration")
        try:
            eventually(lambda: load.committed_count > 40, 300)
            began = time.monotonic()
            for sql in steps:
                migration.execute(sql)
            print(f"\nthe migration from region {region + 1} took {time.monotonic() - began:.1f} s")
        finally:
            load.count_max = load.committed_count + 40
        done.result()
    assert value(admin, _TPCB_COUNT) == load.committed_count
    assert not load.failures
