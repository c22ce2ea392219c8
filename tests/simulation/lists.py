"""The SQL clients of a cluster with storage nodes: the work of `sql.py`, and lists for the history checker.

Every list is one row, padded so that the table spans several ranges. Transactions append to lists and read them by key,
by several keys and by scans in both directions. One kind appends to all lists, which makes it a large transaction.
Every read is strong, so the checker also requires it to see all commits that were acknowledged at any gateway.
"""

from __future__ import annotations

import asyncio
from typing import Any

from tests.checker.anomalies import check
from tests.checker.history import Append, Isolation, Operation, Outcome, ReadList, Transaction
from tests.simulation.sql import ACCOUNTS, SCHEMA, START, Connection, Gone, Refused, SqlClient

LISTS = 16

LIST_SCHEMA = (
    *SCHEMA,
    "CREATE TABLE list (id int PRIMARY KEY, elements text NOT NULL, padding text)",
    f"INSERT INTO list SELECT n, '', repeat('x', 200) FROM generate_series(1, {LISTS}) n",
)

CHURN = (
    "DELETE FROM stub WHERE id % 3 = {} % 3",
    "TRUNCATE stub",
    "UPDATE stub SET client = client || '{}'",
    "UPDATE list SET padding = repeat('y', 3200 - length(padding)) WHERE id = {} % 2 + 7",
    "ALTER TABLE list ALTER COLUMN padding TYPE text USING padding || ''",
    "CREATE INDEX IF NOT EXISTS by_client ON stub (client)",
    "DROP INDEX IF EXISTS by_client",
)
"""Statements that change nothing that a client checks: deletes, values longer than a fragment, and new storage ids."""

_LEVELS = {Isolation.SNAPSHOT: "REPEATABLE READ", Isolation.SERIALIZABLE: "SERIALIZABLE"}


class ListClient(SqlClient):
    """A SQL client that adds its transactions on lists to `transactions`, which all clients share."""

    def __init__(self, transactions: list[Transaction], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._transactions = transactions
        self._session = 0
        self._positions: list[int] = []  # some that the journal has had since the schema was complete
        self._works |= {self._use_lists: 25, self._audit: 2, self._churn: 3, self._count_rows: 2, self._read_past: 2}

    def _leave(self) -> None:
        super()._leave()
        self._session += 1

    def _step(self) -> tuple[str, list[Operation] | None]:
        """Return a random statement, and its appends, or None if it reads."""
        chance = self._chance
        self._count += 1
        low, high = sorted(chance.sample(range(1, LISTS + 1), 2))
        key, value = chance.choice((low, high)), f"{self._name}-{self._count}"
        append = f"UPDATE list SET elements = elements || ' {value}'"
        read = "SELECT id, elements FROM list WHERE id"
        steps: list[tuple[str, list[Operation] | None]] = [
            (f"{append} WHERE id = {key}", [Append(key, value)]),
            (append, [Append(each, value) for each in range(1, LISTS + 1)]),
            (f"{read} = {key}", None),
            (f"{read} IN ({low}, {high})", None),
            (f"{read} BETWEEN {low} AND {high} ORDER BY id {chance.choice(('ASC', 'DESC'))}", None),
        ]
        return chance.choices(steps, (12, 0.7, 12, 5, 3))[0]

    async def _use_lists(self, connection: Connection) -> None:
        steps = [self._step() for _ in range(self._chance.choice((1, 1, 2, 4)))]
        await self._record(connection, steps, self._chance.choice((*_LEVELS, Isolation.SNAPSHOT)))
        appended = [each.key for _, appends in steps for each in appends or ()]
        if appended and self._chance.random() < 0.3:  # immediately, and perhaps at the other gateway
            self._leave()
            read = f"SELECT id, elements FROM list WHERE id = {appended[-1]}"
            await self._record(await self.connected(), [(read, None)], Isolation.SNAPSHOT)

    async def _record(
        self, connection: Connection, steps: list[tuple[str, list[Operation] | None]], isolation: Isolation
    ) -> None:
        """Run the steps as one transaction. A single step at snapshot isolation is sent without BEGIN."""
        operations: list[Operation] = []
        began_us, outcome = self._now_us(), Outcome.ABORTED
        is_block = len(steps) > 1 or isolation is not Isolation.SNAPSHOT
        is_committing = not is_block
        try:
            if is_block:
                await connection.query(f"BEGIN ISOLATION LEVEL {_LEVELS[isolation]}")
            for sql, appends in steps:
                operations += appends or []
                rows = await connection.query(sql)
                operations += [ReadList(int(str(key)), tuple(str(elements).split())) for key, elements in rows]
                if is_block and self._chance.random() < 0.02:  # so that garbage collection and splits overtake it
                    await asyncio.sleep(self._chance.random() * 1.5)
            if is_block:
                is_committing = True
                await connection.query("COMMIT")
            outcome = Outcome.COMMITTED
        except (Gone, Refused) as error:
            if is_committing and (isinstance(error, Gone) or error.sqlstate == "40003"):
                outcome = Outcome.UNKNOWN
            elif not is_committing and isinstance(error, Refused):
                await connection.query("ROLLBACK")
            raise
        finally:
            self._cluster.count(f"list transactions {outcome.value}")
            self._cluster.trace(self._name, f"T{len(self._transactions)} at {connection.node} {outcome.value}")
            self._transactions.append(
                Transaction(
                    client=self._name,
                    process=self._session,
                    began_us=began_us,
                    ended_us=self._now_us(),
                    outcome=outcome,
                    operations=tuple(operations),
                    node=connection.node,
                    isolation=isolation,
                )
            )

    def _now_us(self) -> int:
        return round(self._cluster.loop.time() * 1e6)

    async def _churn(self, connection: Connection) -> None:
        await connection.query(self._chance.choice(CHURN).format(self._chance.randrange(1, LISTS + 1)))

    async def _count_rows(self, connection: Connection) -> None:
        """Compare the sum of the ranges' row counts with a scan, and check that no scan loses or repeats a row."""
        table, key = self._chance.choice((("ledger", "token"), ("pile", "batch || ' ' || number"), ("list", "id")))
        rows = await connection.query(
            f"SELECT (SELECT count(*) FROM {table}), count({key}), count(DISTINCT {key}) FROM {table}"
        )
        if len(set(rows[0])) > 1 or (table == "list" and rows[0][0] != str(LISTS)):
            self._history.violation(f"{self._name} at {connection.node}: the counts of {table} are {rows[0]}")

    async def _read_past(self, connection: Connection) -> None:
        """Read the accounts at ever older positions. Each read must be complete, or fail as too old."""
        self._positions += [node.replica.frontier.position for node in [self._cluster.leader] if node and node.replica]
        for position in self._positions[:-7:-1]:
            rows = await connection.query(f"SELECT count(*), sum(balance) FROM account AS OF POSITION {position}")
            self._cluster.count("reads of the past")
            if rows != [[str(ACCOUNTS), str(ACCOUNTS * START)]]:
                self._history.violation(f"{self._name} at {connection.node}: at {position}, accounts hold {rows}")

    async def judge(self) -> None:
        """Also read every list once more, so that a lost append is found, and check the history."""
        await super().judge()
        self._leave()
        await self._record(await self.connected(), [("SELECT id, elements FROM list", None)], Isolation.SNAPSHOT)
        if len(self._transactions[-1].operations) != LISTS:
            self._history.violation(f"{len(self._transactions[-1].operations)} lists are left")
        report = check(self._transactions)
        if not report.ok:
            self._history.violation(f"{', '.join(sorted(report.names))}: {report.anomalies[0]}")
