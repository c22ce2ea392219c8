"""Clients that make nodes allocate sequence values, keys, tables, columns and large transactions.

`tests.checker.allocations` generates the statements and checks the results.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random

import psycopg

from tests.checker.allocations import Allocations
from tests.cluster.chaos.sessions import AsyncpgSession, Gone, PsycopgSession, Refused, Session
from tests.local_cluster import NodePlace

BATCH_ROWS = 8000
EXPLAINED = frozenset({"40001", "40003", "53100", "53400", "57P01", "57P03"})
"""SQLSTATEs that faults or contention explain.

`Allocations` checks separately that allocating values never conflicts.
"""


class DrawingClient:
    """A client that runs allocation statements, and moves to the next gateway after any error but a conflict.

    Args:
        name: Unique client name, usable as an SQL identifier.
        nodes: The gateways, in the order in which the client uses them.
        made: The record of allocations that all clients share.
        going: Returns False when the client should stop.
    """

    def __init__(
        self,
        name: str,
        nodes: Sequence[NodePlace],
        made: Allocations,
        pause_seconds: float,
        dice: Random,
        going: Callable[[], bool],
    ) -> None:
        self._name = name
        self._nodes = nodes
        self._made = made
        self._pause_seconds = pause_seconds
        self._dice = dice
        self._going = going
        self._place = 0
        self._session: Session | None = None
        self._count = 0
        self.problems: list[str] = []

    async def run(self) -> None:
        """Run statements until `going` returns False."""
        while self._going():
            await asyncio.sleep(self._dice.expovariate(1.0) * self._pause_seconds)
            try:
                if self._session is None:
                    kind = self._dice.choice((AsyncpgSession, PsycopgSession))
                    self._session = await kind.open(self._nodes[self._place])
                await self._work(self._session)
            except (Refused, Gone) as error:
                if isinstance(error, Refused) and error.sqlstate not in EXPLAINED:
                    self.problems.append(f"{self._name} at {self._nodes[self._place].name}: {error}")
                if isinstance(error, Gone) or error.sqlstate != "40001":
                    self._leave()
        self._leave()

    def _leave(self) -> None:
        if self._session is not None:
            self._session.close()
            self._session = None
        self._place = (self._place + 1) % len(self._nodes)

    async def _work(self, session: Session) -> None:
        self._count += 1
        work = self._made.choose(self._dice, f"{self._name}_{self._count}")
        where = f"{self._name} at {self._nodes[self._place].name}"
        try:
            rows = await session.fetch(work.sql)
        except Gone:
            self._made.unknown(work)
            raise
        except Refused as error:
            if error.sqlstate in ("40003", "57P01"):
                self._made.unknown(work)
            else:
                self._made.refused(work, error.sqlstate, where)
            raise
        self._made.done(work, rows, where)


async def judge(nodes: Sequence[NodePlace], made: Allocations) -> None:
    """Check the recorded allocations against every gateway at the end of a run."""
    for node in nodes:
        with psycopg.connect(node.dsn, autocommit=True) as connection:

            async def query(
                sql: str, connection: psycopg.Connection[tuple[object, ...]] = connection
            ) -> list[tuple[object, ...]]:
                return connection.execute(sql.encode()).fetchall()

            await made.judge(query, node.name)
