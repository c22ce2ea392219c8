"""Applications that use a cluster through its printed URL, with psycopg and the real libpq.

A client behaves like a pool of one connection: it keeps its connection after an error unless that has ended, and it has
no timeouts besides those in the URL.
"""

from __future__ import annotations

import math
import time
from itertools import count
from typing import Any, NamedTuple

import psycopg

from tests.simulation.fleet.fleet import Fleet, run_on
from tests.simulation.fleet.system import sockets
from tests.simulation.fleet.system.kernel import Computer, Process, kernel
from tests.simulation.fleet.trace import trace

SCHEMA = """
    CREATE TABLE IF NOT EXISTS orders (id bigint PRIMARY KEY, note text);
    CREATE TABLE IF NOT EXISTS stock (id int PRIMARY KEY, sold int NOT NULL);
    INSERT INTO stock VALUES (1, 0) ON CONFLICT DO NOTHING
"""
REFUSALS = frozenset({"40001", "40P01", "53100", "53300", "57P03"})
"""The errors after which a transaction has certainly not committed."""
DOUBTS = frozenset({None, "08006", "40003", "57P01"})
"""The errors that leave its outcome open. None is a lost connection."""
RETRY_SECONDS = 0.1
RECENT_COUNT = 5

Connection = psycopg.Connection[tuple[Any, ...]]
_order_ids = count(1)


class Ledger:
    """What the clients of one cluster have been told.

    Attributes:
        acknowledged: The orders that have committed, oldest first.
        refused: Those that must not exist.
        sales: Those that have also counted in `stock`.
    """

    def __init__(self, fleet: Fleet, name: str) -> None:
        self.fleet, self.name = fleet, name
        self.acknowledged: list[int] = []
        self.refused: set[int] = set()
        self.sales: set[int] = set()

    def check(self, connection: Connection, wanted: list[int]) -> None:
        """Compare the rows of the cluster, or of a branch, with orders that it must have. Raise psycopg.Error."""
        row = connection.execute("SELECT (SELECT sold FROM stock), array(SELECT id FROM orders)").fetchone()
        assert row is not None
        sold, found = row[0], set(row[1])
        if lost := sorted(set(wanted) - found):
            trace.problem(f"{self.name} has lost {len(lost)} acknowledged commit(s), such as order {lost[0]}")
        if kept := sorted(self.refused & found):
            trace.problem(f"{self.name} has order {kept[0]}, whose commit was refused")
        if sold != len(self.sales & found):
            trace.problem(f"{self.name} has counted {sold} sales, but has the orders of {len(self.sales & found)}")


def query(computer: Computer, url: str, statement: str) -> list[tuple[Any, ...]]:
    """Run one statement on a connection of its own, and return its rows. Raise psycopg.Error or NoAnswer."""

    def run() -> list[tuple[Any, ...]]:
        with psycopg.connect(url, autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    return run_on(computer, run)


class Commit(NamedTuple):
    """A client's successful transaction. `wanted_at` is when it first tried after its previous one."""

    wanted_at: float
    began_at: float
    ended_at: float


class Client:
    """Commits orders from one region until it is stopped.

    Args:
        sale_share: The share of its transactions that are blocks with a row lock, which both regions want.

    Attributes:
        errors: The time and the text of each error.
        waiting_since: Since when it has tried to commit, or infinity.
        refused_since: Since when its present connection has given it only errors, or infinity.
        is_paused: Makes it idle. It keeps its connection if `keeps_connection`.
    """

    def __init__(
        self, ledger: Ledger, region: str, url: str = "", *, pause_seconds: float = 0.2, sale_share: float = 0.0
    ) -> None:
        self.ledger, self.region, self.computer = ledger, region, ledger.fleet.offices[region]
        self.url = url or ledger.fleet.url(ledger.name, region)
        self.pause_seconds, self._sale_share = pause_seconds, sale_share
        self.commits: list[Commit] = []
        self.errors: list[tuple[float, str]] = []
        self.waiting_since = self.refused_since = math.inf
        self.is_paused = self.keeps_connection = self._is_stopped = False
        self._connection: Connection | None = None
        self.process = Process(self.computer, f"client {ledger.name}", self._run)

    def __repr__(self) -> str:
        return f"the client of {self.ledger.name} in {self.region}"

    @property
    def server(self) -> Computer | None:
        """Return the computer to which it is connected."""
        return next((each.peer.computer for each in sockets.endpoints_of(self.process) if each.peer), None)

    def stop(self, seconds_max: float = 120.0) -> None:
        """Let it finish its transaction, and wait for that."""
        self._is_stopped = True
        assert self.process.wait(seconds_max) is not None, f"{self} hangs"

    def longest_gap_seconds(self, since: float, until: float = math.inf) -> float:
        """Return its longest wait for a commit within a period, including one that has not ended."""
        waits = [(each.wanted_at, each.ended_at) for each in self.commits] + [(self.waiting_since, kernel.now)]
        return max(0.0, *(min(end, until) - max(begin, since) for begin, end in waits))

    def _run(self) -> None:
        while not self._is_stopped:
            if self.is_paused:
                self.waiting_since = self.refused_since = math.inf
                if not self.keeps_connection:
                    self._disconnect()
                time.sleep(0.25)
                continue

            self.waiting_since = min(self.waiting_since, kernel.now)
            try:
                self._connection = self._connection or psycopg.connect(self.url, autocommit=True)
                self._order(self._connection)
                self._read(self._connection)
            except psycopg.Error as error:
                self._note(error)
                time.sleep(RETRY_SECONDS)
            else:
                time.sleep(self.pause_seconds * 2 * kernel.chance.random())
        self.waiting_since = math.inf
        self._disconnect()

    def _order(self, connection: Connection) -> None:
        ledger, order, began_at = self.ledger, next(_order_ids), kernel.now
        try:
            if kernel.chance.random() < self._sale_share:
                ledger.sales.add(order)
                with connection.transaction():
                    connection.execute("INSERT INTO orders VALUES (%s)", [order])
                    connection.execute("UPDATE stock SET sold = sold + 1")
            else:
                connection.execute("INSERT INTO orders VALUES (%s)", [order])
        except psycopg.Error as error:
            if error.sqlstate in REFUSALS:
                ledger.refused.add(order)
            raise
        ledger.acknowledged.append(order)
        self.commits.append(Commit(self.waiting_since, began_at, kernel.now))
        self.waiting_since = self.refused_since = math.inf

    def _read(self, connection: Connection) -> None:
        """Sometimes check that a read sees the commits that any client has just been told of."""
        if kernel.chance.random() < 0.25:
            recent, self.waiting_since = self.ledger.acknowledged[-RECENT_COUNT:], kernel.now
            found = connection.execute("SELECT id FROM orders WHERE id = ANY(%s)", [recent]).fetchall()
            if len(found) != len(recent):
                trace.problem(f"{self} reads {found}, although {recent} have committed")
            self.waiting_since = math.inf

    def _note(self, error: psycopg.Error) -> None:
        text = f"{error.sqlstate}: {str(error).splitlines()[0].rpartition('failed: ')[2]}"
        if not self.errors or self.errors[-1][1] != text or kernel.now > self.errors[-1][0] + 1:
            trace(text)
        self.errors.append((kernel.now, text))
        if error.sqlstate not in REFUSALS | DOUBTS:
            trace.problem(f"{self} has got an unexpected error", error)
        self.refused_since = min(self.refused_since, kernel.now)
        if self._connection is None or self._connection.closed:
            self._disconnect()

    def _disconnect(self) -> None:
        self.refused_since = math.inf
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def open_shop(fleet: Fleet, name: str = "shop", **options: Any) -> tuple[str, list[Client]]:
    """Create a cluster with the schema, and start a client in each of its regions. Return its identifier and those."""
    identifier, ledger = fleet.create(name), Ledger(fleet, name)
    regions = list(fleet.offices)[:2]
    query(fleet.offices[regions[0]], fleet.url(name, regions[0]), SCHEMA)
    return identifier, [Client(ledger, region, **options) for region in regions]


def verify(ledger: Ledger, url: str, wanted: list[int], office: Computer | None = None) -> None:
    """Do `Ledger.check` on a connection of its own. Raise psycopg.Error or NoAnswer."""

    def run() -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            ledger.check(connection, wanted)

    run_on(office or next(iter(ledger.fleet.offices.values())), run)
