"""A consumer of the change stream that moves between gateways, and resumes from its last LSN.

It has a replication slot, which it advances by SQL, and reads with the `ChangeReader` behind every stream endpoint. It
applies the changes to tables of its own. Every transaction must come exactly once and in order, every before-image must
be the row that the consumer has, and at the end its tables must equal a replay of the journal.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import closing, suppress
from random import Random

from frontend.stream.changes import Operation, Part, Row
from frontend.stream.cursors import format_lsn, parse_cursor
from frontend.stream.tail import JournalTailer
from storage import waiting
from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.view import StorageView
from tests.simulation.history import History
from tests.simulation.loop import Process
from tests.simulation.scale_out import ScaleOut
from tests.simulation.sql import Gone, Refused, SqlClient

VISIT_SECONDS_MAX = 1.0


class ChangeConsumer:
    """The consumer. `client` is a SQL client for its own use."""

    def __init__(self, scale_out: ScaleOut, history: History, client: SqlClient) -> None:
        self._scale_out = scale_out
        self._cluster = scale_out.cluster
        self._violation = history.violation
        self._client = client
        self._chance = Random(f"{self._cluster.seed}/consumer")
        self._lsn = self._position = 0
        self._tables: defaultdict[int, set[tuple[object, ...]]] = defaultdict(set)  # by OID; all have a primary key
        self._is_going = True

    async def start(self) -> None:
        """Create the slot, and start consuming. Call this before the first table is created."""
        gateways = self._scale_out.gateways
        await self._cluster.wait_for(lambda: all(node.up for node in gateways), 20, "the gateways do not start")
        await self._client.create_schema(["SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')"])
        rows = await (await self._client.connected()).query("SELECT confirmed_flush_lsn FROM pg_replication_slots")
        cursor = parse_cursor(str(rows[0][0]))
        assert cursor is not None
        self._lsn = cursor.lsn
        for work in (self._consume(), self._confirm()):
            self._cluster.loop.create_task(work, context=Process("cdc").context)

    async def finish(self, seconds_max: float) -> None:
        """Wait until the consumer has every event that exists now, and stop advancing the slot."""
        self._is_going = False
        position = max(member.position for member in self._scale_out.members.values())
        await self._cluster.wait_for(lambda: self._position >= position, seconds_max, "the change stream is stuck")

    async def _confirm(self) -> None:
        while self._is_going:
            try:
                connection = await self._client.connected()
                await connection.query(f"SELECT pg_replication_slot_advance('consumer', '{format_lsn(self._lsn)}')")
            except Gone, Refused:
                self._client._leave()
            await asyncio.sleep(0.3)

    async def _consume(self) -> None:
        while True:
            await asyncio.sleep(self._chance.choice((0.02, 0.02, 0.3, 1.0)))
            node = self._chance.choice(self._scale_out.gateways)
            if node.sql is not None and (tail := node.sql.services.backend.stream) is not None:
                self._cluster.trace("cdc", f"continues after position {self._position} at {node.name}")
                reading = node.call(asyncio.ensure_future, self._read(tail, node.name))
                await asyncio.wait([reading], timeout=self._chance.random() * VISIT_SECONDS_MAX + 0.3)
                reading.cancel()

    async def _read(self, tail: JournalTailer, where: str) -> None:
        """Read at one gateway, in its process. An incomplete transaction is discarded, as a consumer would."""
        with suppress(waiting.ReadFailed):
            while tail.log.position < self._position:  # noqa: ASYNC110 - an endpoint waits with a strong read
                await asyncio.sleep(0.02)
            place = await waiting.call(tail.log.find, "lsn", self._lsn)
            parts: list[Part] = []
            with closing(tail.follow(place.position, DATABASE_OID, before_images=True)) as reader:
                while True:
                    for part in await reader.next(0.5):
                        parts.append(part)
                        if not part.more:
                            self._take(parts, where)
                            parts = []

    def _take(self, parts: list[Part], where: str) -> None:
        last = parts[-1]
        if last.lsn != self._lsn or (self._position and last.position != self._position + 1):
            self._violation(
                f"after position {self._position} and LSN {self._lsn}, {where} streams {last.position} at {last.lsn}"
            )
        self._position, self._lsn = last.position, last.end_lsn
        for change in (change for part in parts for change in part.changes):
            self._cluster.count("changes streamed")
            rows = self._tables[change.relation.table.oid]
            if change.operation == Operation.TRUNCATE:
                rows.clear()
                continue
            is_insert = change.operation == Operation.INSERT
            if _row(change.after) in rows if is_insert else _row(change.before) not in rows:
                self._violation(
                    f"{where} streams a change of {change.relation.name} at position {last.position} that does not fit "
                    f"the earlier ones: {change.before} to {change.after}"
                )
            rows.discard(_row(change.before))
            if change.after is not None:
                rows.add(_row(change.after))

    def problems(self, replayed: StorageView) -> list[str]:
        """Compare the consumer's tables with those of a replay."""
        found = []
        for table in replayed.catalogs.tables():
            low, decode = keys.prefix(table.storage, 0), table_decoder(table.columns)
            scan, rows = replayed.store.scan(low, keys.successor(low), replayed.snapshot), set()
            while not scan.done:
                rows |= {_row(decode(value)) for _, value in scan.fetch(1000)}
            if differing := rows ^ self._tables[table.oid]:
                found.append(f"the change stream has left {len(differing)} rows of {table.name} wrong")
        return found


def _row(values: Row | None) -> tuple[object, ...]:
    return tuple(values or ())
