"""TPC-C and Wagtail with users in two regions, on a fleet, on PostgreSQL with a synchronous standby, and on Galera.

`python -m loadtest.report --only regions` runs this. The first run installs Wagtail into `build/`.
"""

from __future__ import annotations

import json
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import chain
from pathlib import Path
from typing import cast

import psycopg
from psycopg import IsolationLevel

from loadtest.builds import ROOT
from loadtest.galera import GaleraCluster, Session
from loadtest.postgresql import PostgresServer, client
from loadtest.regions.wan import delayed_port, wan_fleet
from loadtest.replicated import Standby, make_synchronous
from loadtest.report.results import Measurement
from loadtest.target import free_port
from loadtest.tpcc import transactions
from loadtest.tpcc.conditions import violated
from loadtest.tpcc.tables import load
from loadtest.tpcc.values import Scale, TpccRandom

WAGTAIL = "wagtail==8.1.1"
SCALE = Scale(warehouses=4, customers=100, items=2000)
"""Each warehouse has one terminal. The regions have the warehouses alternately."""
ATTEMPTS_MAX = 100
_MARIADB = "mariadb:"
"""Precedes the port in the address of a Galera node. The other addresses are libpq's connection strings."""
_SHOWN = {transactions.new_order: "New-Order", transactions.payment: "Payment"}
_DECK = [*_SHOWN] * 10 + [transactions.order_status, transactions.delivery, transactions.stock_level]

Samples = dict[str, list[float]]
User = Callable[[float], Samples]
"""Works for at least so many seconds, and returns the latencies of each operation in seconds."""


def measure(rounds: int, seconds: float) -> Iterator[Measurement]:
    """Yield median latencies. Raise RuntimeError if a user fails or TPC-C's consistency conditions do not hold."""
    with ExitStack() as stack:
        project = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="boreal-wagtail-")))
        program = _make_project(project)
        primary = stack.enter_context(PostgresServer({"timezone": "UTC"}, port=free_port()))
        # The migrations have hundreds of commits, so they run without delay, and Boreal gets their result.
        subprocess.run([*program, local := f"{primary.dsn} port={primary.port}", "install"], check=True)
        dump = subprocess.check_output([client("pg_dump"), "--no-owner", "--rows-per-insert=100", local])
        galera = stack.enter_context(_galera(program))
        systems = [stack.enter_context(wan_fleet()).create_endpoints(), stack.enter_context(_with_standby(primary))]
        with psycopg.connect(systems[0][0], autocommit=True) as connection:
            connection.execute(re.sub(rb"(?m)^\\(un)?restrict .*", b"", dump), prepare=False)
        for near, _ in systems:
            with psycopg.connect(near, autocommit=True) as connection:
                load(connection, SCALE)
        systems.append(galera)
        for level in (IsolationLevel.READ_COMMITTED, IsolationLevel.REPEATABLE_READ):
            users = [
                [stack.enter_context(_terminal(each[n % 2], n + 1, level)) for n in range(SCALE.warehouses)]
                for each in systems
            ]
            yield from _compare(f"TPC-C {{}}, {level.name.replace('_', ' ').lower()}", users, rounds, seconds)
        for near, _ in systems:
            with _connect(near, IsolationLevel.READ_COMMITTED) as connection:
                if problems := violated(connection):
                    raise RuntimeError(f"TPC-C's consistency conditions do not hold: {problems}")
        users = [[stack.enter_context(_wagtail([*program, each[n], str(n)])) for n in (0, 1)] for each in systems]
        yield from _compare("Wagtail, {}", users, rounds, seconds)


@contextmanager
def _with_standby(primary: PostgresServer) -> Iterator[list[str]]:
    """Give a primary a synchronous standby in the second region, and yield its connection string for each region."""
    assert primary.port is not None
    with delayed_port(primary.port) as far_port, Standby(far_port, "far", primary.settings):
        make_synchronous(primary, ["far"])
        yield [f"host=127.0.0.1 port={port} user=postgres dbname=postgres" for port in (primary.port, far_port)]


@contextmanager
def _galera(wagtail: list[str]) -> Iterator[list[str]]:
    """Run a Galera cluster with the tables of Wagtail and TPC-C, and yield its address for each region."""
    with GaleraCluster() as cluster:
        addresses = [f"{_MARIADB}{port}" for port in cluster.ports]
        subprocess.run([*wagtail, addresses[0], "install"], check=True)
        with Session(cluster.ports[0]) as session:
            session.load_tpcc(SCALE)
        cluster.grow()
        yield addresses


@contextmanager
def _connect(address: str, level: IsolationLevel) -> Iterator[transactions.Connection]:
    if address.startswith(_MARIADB):
        with Session(int(address.removeprefix(_MARIADB))) as session:
            session.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL {level.name.replace('_', ' ')}")
            yield cast(transactions.Connection, session)
        return

    # Preparing a statement would cost PostgreSQL's far users a round trip, which rounds this short do not recover.
    with psycopg.connect(address, autocommit=True, prepare_threshold=None) as connection:
        connection.isolation_level = level
        yield connection


def _compare(title: str, systems: list[list[User]], rounds: int, seconds: float) -> Iterator[Measurement]:
    """Alternate between the users of Boreal, PostgreSQL and Galera. Those with an even index are in the near region."""
    medians: dict[str, list[list[float]]] = {}
    with ThreadPoolExecutor(sum(map(len, systems))) as threads:
        list(threads.map(lambda user: user(0.0), chain(*systems)))  # fills the caches
        for system in [0, 1, 2] * rounds:
            found = list(threads.map(lambda user: user(seconds), systems[system]))
            for side, region in enumerate(("Near", "Far")):
                for name in found[side]:
                    median = statistics.median(one for each in found[side::2] for one in each[name])
                    by_system = medians.setdefault(f"{region}: {title.format(name)}", [[], [], []])
                    by_system[system].append(round(1000 * median, 2))
    for name, (boreal, postgresql, galera) in medians.items():
        yield Measurement(name, "ms", boreal, postgresql, galera=galera)


@contextmanager
def _terminal(address: str, warehouse: int, level: IsolationLevel) -> Iterator[User]:
    chance, cards = TpccRandom(), _DECK[:0]

    def use(seconds: float) -> Samples:
        deadline = time.perf_counter() + seconds
        samples: Samples = {name: [] for name in _SHOWN.values()}
        while True:
            missing = [kind for kind, name in _SHOWN.items() if not samples[name]]
            if (is_late := time.perf_counter() >= deadline) and not missing:
                return samples
            cards[:] = cards or chance.sample(_DECK, len(_DECK))
            kind = missing[0] if is_late else cards.pop()
            taken = _transact(connection, kind(chance, SCALE, warehouse))
            if kind in _SHOWN:
                samples[_SHOWN[kind]].append(taken)

    with _connect(address, level) as connection:
        yield use


def _transact(connection: transactions.Connection, work: transactions.Work) -> float:
    """Return the seconds that a transaction takes, including its retries."""
    began = time.perf_counter()
    for _ in range(ATTEMPTS_MAX):
        try:
            with connection.transaction():
                work(connection)
        except psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected:
            continue
        return time.perf_counter() - began
    raise RuntimeError(f"a transaction has conflicted {ATTEMPTS_MAX} times")


def _make_project(directory: Path) -> list[str]:
    """Create a project from Wagtail's template, and return the command of `wagtail_user.py` in it."""
    binaries = ROOT / "build" / "wagtail" / "bin"
    if not (binaries / "pip").exists():
        subprocess.run([sys.executable, "-m", "venv", binaries.parent], check=True)
    subprocess.run([binaries / "pip", "install", "-q", WAGTAIL, "psycopg[binary]", "PyMySQL"], check=True)
    subprocess.run([binaries / "wagtail", "start", "cms", directory], check=True, stdout=subprocess.DEVNULL)
    return [str(binaries / "python"), str(shutil.copy(Path(__file__).with_name("wagtail_user.py"), directory))]


@contextmanager
def _wagtail(command: list[str]) -> Iterator[User]:
    def use(seconds: float) -> Samples:
        assert process.stdout is not None
        print(seconds, file=process.stdin, flush=True)
        if not (line := process.stdout.readline()):
            raise RuntimeError("a request to Wagtail has failed; its error is above")
        return dict(json.loads(line))

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield use
