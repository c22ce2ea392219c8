"""Clients that send SQL over the simulated network to the SQL nodes of a simulated cluster.

Each client has its own process, connects to a random node, and reconnects when that node fails. It transfers money
between accounts and inserts a ledger entry in the same transaction. It infers outcomes only as the PostgreSQL protocol
allows. CommandComplete for COMMIT means committed. 40001, 57P03 or any error before COMMIT means not committed. 40003,
or a connection lost during COMMIT, means unknown.

Part of the time, a client runs the allocation workload instead; see tests/checker/allocations.py.

At the end, the ledger must contain every acknowledged transfer exactly once and no rejected one. The balances must
equal the sums of the ledger's entries, which shows that no update was lost, duplicated or partially visible.
"""

from __future__ import annotations

import asyncio
import math
import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from random import Random

from tests.checker import allocations
from tests.simulation.cluster import Cluster
from tests.simulation.history import History
from tests.simulation.loop import Process
from tests.simulation.sql_nodes import SQL_PORT

ACCOUNTS = 6
START = 100
BATCH_ROWS = 60
_ANSWER_SECONDS_MAX = 3.0

SCHEMA = (
    *allocations.SCHEMA,
    "CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)",
    "CREATE TABLE ledger (token text PRIMARY KEY, source int NOT NULL, target int NOT NULL, money int NOT NULL)",
    "CREATE INDEX ledger_source ON ledger (source)",
    "INSERT INTO account SELECT n, 100 FROM generate_series(1, 6) n",
)

INDEXES = (
    ("by_balance", "account (balance)"),
    ("by_token", "ledger (lower(token))"),
    ("by_target", "ledger (target) WHERE money > 3"),
)


class Refused(Exception):
    """The server sent an ErrorResponse."""

    def __init__(self, sqlstate: str, message: str) -> None:
        super().__init__(f"{sqlstate} {message}")
        self.sqlstate = sqlstate


class Gone(Exception):
    """The connection was lost, or the response timed out."""


class Connection:
    """A simple query protocol client on a simulated stream."""

    def __init__(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.node = node
        self._reader = reader
        self._writer = writer

    async def query(self, sql: str) -> list[list[str | None]]:
        """Run `sql` and return the rows of the last statement that returns rows.

        Raises:
            Refused: The server sent an ErrorResponse.
            Gone: The connection was lost, or the response timed out.
        """
        body = sql.encode() + b"\0"
        self._writer.write(b"Q" + struct.pack("!I", len(body) + 4) + body)
        return await self.answer()

    async def answer(self) -> list[list[str | None]]:
        """Read messages up to ReadyForQuery and return the last result's rows. Raises as `query` does."""
        try:
            return await asyncio.wait_for(self._answer(), _ANSWER_SECONDS_MAX)
        except (OSError, asyncio.IncompleteReadError, TimeoutError) as error:
            self._writer.close()
            raise Gone(str(error)) from error

    async def _answer(self) -> list[list[str | None]]:
        rows: list[list[str | None]] = []
        refused: Refused | None = None
        while True:
            head = await self._reader.readexactly(5)
            body = await self._reader.readexactly(int.from_bytes(head[1:], "big") - 4)
            kind = head[:1]
            if kind == b"T":
                rows = []
            elif kind == b"D":
                rows.append(_row(body))
            elif kind == b"E":
                fields = {part[:1]: part[1:].decode() for part in body.split(b"\0") if part}
                refused = Refused(fields[b"C"], fields[b"M"])
            elif kind == b"Z":
                if refused is not None:
                    raise refused
                return rows

    def close(self) -> None:
        """Close the connection."""
        self._writer.close()


def _row(body: bytes) -> list[str | None]:
    values: list[str | None] = []
    position = 2
    for _ in range(int.from_bytes(body[:2], "big")):
        length = struct.unpack_from("!i", body, position)[0]
        position += 4
        if length < 0:
            values.append(None)
        else:
            values.append(body[position : position + length].decode())
            position += length
    return values


class Ledger:
    """The outcome of each transfer as its client saw it: token → "committed", "refused" or "unknown"."""

    def __init__(self, violation: Callable[[str], None], draw_count_max: int) -> None:
        self.outcomes: dict[str, str] = {}
        self.allocations = allocations.Allocations(violation, BATCH_ROWS, draw_count_max)
        self.drawn_position = 0  # It covers the commits of all sequence values that clients have received.


class SqlClient:
    """One SQL client.

    Args:
        cluster: The cluster to whose SQL nodes it connects.
        number: The client's number.
        history: Receives counts and violations.
        ledger: Receives the observed outcomes.
        pause_seconds: Mean time between two transactions.
        going: Returns False when the client should stop.
    """

    def __init__(
        self,
        cluster: Cluster,
        number: int,
        history: History,
        ledger: Ledger,
        pause_seconds: float,
        going: Callable[[], bool],
    ) -> None:
        self._cluster = cluster
        self._name = f"c{number}"
        self._history = history
        self._ledger = ledger
        self._pause_seconds = pause_seconds
        self._going = going
        self._chance = Random(f"{cluster.seed}/sql/{number}")
        self._connection: Connection | None = None
        self._count = 0
        self._works: dict[Callable[[Connection], Awaitable[None]], float] = {  # with their weights
            self._transfer: 10,
            self._allocate: 6,
            self._audit: 4,
            self._define: 1,
        }

    def start(self) -> asyncio.Task[None]:
        """Start the client in its own process."""
        process = Process(self._name)
        return self._cluster.loop.create_task(self.run(), context=process.context)

    async def run(self) -> None:
        """Run transactions until `going` returns False."""
        while self._going():
            await asyncio.sleep(self._chance.expovariate(1.0) * self._pause_seconds)
            try:
                connection = await self.connected()
                await self._chance.choices([*self._works], [*self._works.values()])[0](connection)
            except (Refused, Gone) as error:
                if isinstance(error, Refused) and error.sqlstate.startswith("XX"):
                    self._history.violation(f"{self._name} got an internal error: {error}")
                # The node may not be the leader, so try another one.
                if isinstance(error, Gone) or error.sqlstate != "40001":
                    self._leave()

    async def connected(self) -> Connection:
        """Return the current connection, or connect to a random node. Raises `Gone` on failure."""
        if self._connection is None:
            node = self._chance.choice(self._cluster.sql_nodes)
            try:
                reader, writer = await self._cluster.network.of(self._name).connect(node.name, SQL_PORT, None)
            except OSError as error:
                raise Gone(str(error)) from error
            connection = Connection(node.name, reader, writer)
            await connection.answer()
            self._connection = connection
        return self._connection

    def _leave(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def create_schema(self, statements: Sequence[str] = ()) -> None:
        """Create the schema, retrying each statement on random nodes until it succeeds."""
        for statement in statements or SCHEMA:
            while True:
                try:
                    await (await self.connected()).query(statement)
                    break
                except (Refused, Gone) as error:
                    if isinstance(error, Refused) and error.sqlstate in ("42P07", "42710", "23505"):
                        break
                    self._leave()
                    await asyncio.sleep(0.05)
        self._leave()

    async def _transfer(self, connection: Connection) -> None:
        self._count += 1
        token = f"{self._name}-{self._count}"
        source, target = self._chance.sample(range(1, ACCOUNTS + 1), 2)
        money = self._chance.randrange(1, 9)
        began = self._cluster.loop.time()
        self._ledger.outcomes[token] = "refused"
        committing = False
        try:
            keeps = self._chance.random() < 0.4
            await connection.query(f"BEGIN ISOLATION LEVEL {'REPEATABLE READ' if keeps else 'READ COMMITTED'}")
            # The client computes the new balance from this read, so the row must not change before the write.
            locks = "" if keeps else " FOR UPDATE"
            rows = await connection.query(f"SELECT balance FROM account WHERE id = {source}{locks}")
            if not rows:
                raise Refused("02000", "this node has not seen the accounts yet")
            balance = int(rows[0][0] or 0)
            if self._chance.random() < 0.5:
                await connection.query(f"UPDATE account SET balance = {balance - money} WHERE id = {source}")
            else:
                await connection.query(f"UPDATE account SET balance = balance - {money} WHERE id = {source}")
            await connection.query(f"UPDATE account SET balance = balance + {money} WHERE id = {target}")
            await connection.query(f"INSERT INTO ledger VALUES ('{token}', {source}, {target}, {money})")
            committing = True
            await connection.query("COMMIT")
        except Gone:
            if committing:
                self._told(token, "unknown")
                self._history.unknowns += 1
            raise
        except Refused as error:
            if committing and error.sqlstate == "40003":
                self._told(token, "unknown")
                self._history.unknowns += 1
            else:
                self._history.refusals += 1
                self._cluster.trace(self._name, f"{token} at {connection.node}: {error}")
                if not committing:
                    await connection.query("ROLLBACK")
            raise
        self._told(token, "committed")
        self._history.commits += 1
        self._history.last_commit_began = max(self._history.last_commit_began, began)
        rows = await connection.query(f"SELECT money FROM ledger WHERE token = '{token}'")
        if rows != [[str(money)]]:
            self._history.violation(f"{self._name} at {connection.node} does not see its own commit {token}: {rows}")

    async def _allocate(self, connection: Connection) -> None:
        self._count += 1
        made = self._ledger.allocations
        work = made.choose(self._chance, f"{self._name}_{self._count}")
        where = f"{self._name} at {connection.node}"

        # Members have no strong reads here, so a lagging one may miss a commit. Gateways have them.
        if self._member_positions().get(connection.node, math.inf) < self._ledger.drawn_position:
            work = replace(work, committed_max=0)
        try:
            rows = await connection.query(work.sql)
        except Gone:
            made.unknown(work)
            raise
        except Refused as error:
            self._cluster.trace(self._name, f"{work.sql} at {connection.node}: {error}")
            if error.sqlstate == "40003":
                made.unknown(work)
            else:
                made.refused(work, error.sqlstate, where)
            raise
        self._cluster.trace(self._name, f"{work.sql} at {connection.node}: {len(rows)} rows")
        made.done(work, rows, where)
        self._ledger.drawn_position = max(self._ledger.drawn_position, *self._member_positions().values(), 0)

    def _member_positions(self) -> dict[str, int]:
        """Return the position of each running member."""
        return {node.name: node.replica.frontier.position for node in self._cluster.nodes if node.replica is not None}

    async def _define(self, connection: Connection) -> None:
        """Create or drop an index. Index builds run concurrently with the writers."""
        name, definition = self._chance.choice(INDEXES)
        if self._chance.random() < 0.3:
            await connection.query(f"DROP INDEX IF EXISTS {name}")
        else:
            unique = "UNIQUE " if name == "by_token" else ""
            await connection.query(f"CREATE {unique}INDEX ASYNC IF NOT EXISTS {name} ON {definition}")

    def _told(self, token: str, outcome: str) -> None:
        self._ledger.outcomes[token] = outcome
        self._cluster.trace(self._name, f"{token} {outcome}")

    async def _audit(self, connection: Connection) -> None:
        """Check the total, both row by row in one transaction and with a single query.

        Also check that the accounts and the ledger agree within one snapshot.
        """
        await connection.query("BEGIN ISOLATION LEVEL REPEATABLE READ")
        total = 0
        seen = 0
        for number in range(1, ACCOUNTS + 1):
            for row in await connection.query(f"SELECT balance FROM account WHERE id = {number}"):
                total += int(row[0] or 0)
                seen += 1
        await connection.query("COMMIT")
        if seen and (seen, total) != (ACCOUNTS, ACCOUNTS * START):
            self._history.violation(f"{self._name} at {connection.node}: row by row, {seen} accounts hold {total}")
        rows = await connection.query("SELECT count(*), sum(balance) FROM account")
        # A lagging node may read an older snapshot, provided that it does not present the read as strong.
        if rows not in ([[str(ACCOUNTS), str(ACCOUNTS * START)]], [["0", None]]):
            self._history.violation(f"{self._name} at {connection.node}: accounts hold {rows}")
        await self._check_balances(connection)

    async def _check_balances(self, connection: Connection) -> None:
        wrong = await connection.query(
            "SELECT a.id, a.balance FROM account a WHERE a.balance <> 100"
            " + coalesce((SELECT sum(money) FROM ledger WHERE target = a.id), 0)"
            " - coalesce((SELECT sum(money) FROM ledger WHERE source = a.id), 0)"
        )
        if wrong:
            self._history.violation(f"{self._name} at {connection.node}: balances are not the ledger's: {wrong}")

    async def judge(self) -> None:
        """Compare the final ledger on every node with the outcomes that the clients saw."""
        for node in self._cluster.sql_nodes:
            if node.absent:
                continue
            reader, writer = await self._cluster.network.of(self._name).connect(node.name, SQL_PORT, None)
            connection = Connection(node.name, reader, writer)
            await connection.answer()
            await self._audit(connection)
            rows = await connection.query("SELECT token FROM ledger")
            tokens = [row[0] for row in rows]
            if len(set(tokens)) != len(tokens):
                self._history.violation(f"{node.name}: tokens twice in the ledger")
            present = set(tokens)
            for token, outcome in self._ledger.outcomes.items():
                if outcome == "committed" and token not in present:
                    self._history.violation(f"{node.name}: transfer {token} was acknowledged and is lost")
                if outcome == "refused" and token in present:
                    self._history.violation(f"{node.name}: transfer {token} was refused and is in the ledger")
            unheard = sorted(str(token) for token in present - set(self._ledger.outcomes))
            if unheard:
                self._history.violation(f"{node.name}: transfers that no client made: {unheard[:3]}")
            await self._ledger.allocations.judge(connection.query, node.name)
            connection.close()
