"""GET /v1/stream: every committed transaction, in order, for whoever can read JSON.

    request ──Login──▶ role ──Selection──▶ tables that it may read
       └─from─▶ place ──Follower──▶ Parts ──LineEncoder──▶ Lines ──Outlet──▶ client

A stream is one task. It waits for the journal or for its client, whichever is slower, and keeps nothing for either. docs/stream.md has what clients see.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import replace

from aiohttp import web

from frontend.access.audit import note
from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError
from frontend.evaluation.system_information import SenderRow, SessionRow
from frontend.gateway.node_state import Gateway
from frontend.http.auth import Login
from frontend.http.connections import VISITORS
from frontend.http.errors import Refusal
from frontend.http.stream_request import StreamRequest, find_begin, not_retained, parse_request
from frontend.http.stream_writers import Outlet, SocketOutlet, outlet_of
from frontend.session.state.clock import postgres_now
from frontend.stream.changes import Part, TableName
from frontend.stream.cursors import Cursor
from frontend.stream.jsonlines import Line, LineEncoder, Moment, heartbeat
from frontend.stream.relations import Relations
from frontend.stream.selection import Selection
from frontend.stream.snapshot import TableSnapshot
from frontend.stream.tail import STEP_SECONDS, Tail
from frontend.wire.auth.admission import credential_revoked
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.session_contract import Startup
from journal.errors import NodeFatal
from storage.before_images import HistoryRemoved
from storage.catalog.objects import Catalog

STREAMS_MAX = 200
RIGHTS_SECONDS = 0.5
"""How soon a stream ends whose role may not follow it any more."""
SENT_BYTES = 64 << 10
"""What is encoded before others have their turn."""
FAREWELL_SECONDS_MAX = 2.0
QUERY_CHARACTERS_MAX = 1000


class StreamDoor:
    """All streams of a node.

    Args:
        tail: this node's.
        login: says who asks.
        version: of the node.
        registry: gives out process ids.
    """

    def __init__(self, gateway: Gateway, tail: Tail, login: Login, version: str, registry: CancelRegistry) -> None:
        self._registry = registry
        self.gateway = gateway
        self.tail = tail
        self.version = version
        self._login = login
        self._streams: set[Stream] = set()
        self._is_draining = False

    @property
    def routes(self) -> list[web.RouteDef]:
        """For the HTTP application."""
        return [web.get("/v1/stream", self._follow, allow_head=False)]

    @property
    def readers(self) -> list[LoggedIn]:
        """Those who follow."""
        return [stream.reader for stream in self._streams]

    async def drain(self) -> None:
        """End all streams: their clients go on at another node."""
        self._is_draining = True
        ending = [stream.end() for stream in self._streams]
        if ending:
            await asyncio.wait(ending, timeout=FAREWELL_SECONDS_MAX)

    async def _follow(self, request: web.Request) -> web.StreamResponse:
        try:
            self._require_room()
            is_current = await self._catch_up()
            reader, startup = await self._login.enter(request, request.query.get("database"))
            names = [name for name, _ in request.query.items()]
            wanted = parse_request(request.query, names, request.headers.get("Last-Event-ID"))
            self._require_room()
            process_id, secret = self._registry.allocate()
            startup = replace(startup, process_id=process_id)
            stream = Stream(self, reader, startup, request, wanted, is_current=is_current)
        except Refusal as refusal:
            return refusal.response()
        except SqlError as error:
            return Refusal.of(error).response()
        self._streams.add(stream)
        self._registry.register(process_id, secret, stream)
        self.gateway.http_streams[process_id] = stream
        try:
            return await stream.run(request)
        finally:
            self._streams.discard(stream)
            self._registry.release(process_id)
            del self.gateway.http_streams[process_id]

    async def _catch_up(self) -> bool:
        """Have this node know what others know, roles and cursors: whether it does."""
        reads = self.gateway.reads
        if not reads.waits:
            return True
        answered: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        reads.barrier(lambda error: None if answered.done() else answered.set_result(error is None))
        return await answered

    def _require_room(self) -> None:
        if self._is_draining:
            raise Refusal("57P03", "this node is shutting down: ask another one")
        if len(self._streams) >= STREAMS_MAX:
            raise Refusal("53300", f"{STREAMS_MAX} streams are followed at this node already")


class Stream:
    """One client's.

    Raises:
        Refusal, SqlError: it cannot have what it asks for.
    """

    def __init__(
        self,
        door: StreamDoor,
        reader: LoggedIn,
        startup: Startup,
        request: web.Request,
        wanted: StreamRequest,
        *,
        is_current: bool,
    ) -> None:
        self.reader = reader
        self._startup = startup
        self._query = f"GET {request.raw_path[:QUERY_CHARACTERS_MAX]}"
        self._started_us = postgres_now()
        self._checked_catalogs: object = None
        self._error: SqlError | None = None  # why it was ended from outside
        self._history = door.gateway.history
        self._tail = tail = door.tail
        self._outlet: Outlet = outlet_of(request)
        self._heartbeat_seconds = wanted.heartbeat_seconds
        self._selection = Selection(tail.view, reader, wanted.tables, wanted.operations, messages=wanted.messages)
        now_us = time.time_ns() // 1000
        begin = find_begin(tail, wanted, now_us, is_current=is_current)
        self._snapshot_ts = max(begin.before.commit_ts, tail.view.horizon)
        self._relations = Relations(tail.view.catalogs_at(self._snapshot_ts))
        try:
            self._require_tables(wanted.tables or frozenset())
        except SqlError as error:
            self._note("refused", error.message)
            raise
        self._wants_rows = wanted.snapshot or begin.cursor.table > 0
        self._moment = begin.before
        self._cursor = begin.cursor
        self._encoder = LineEncoder(wanted.form, self._selection, begin.cursor, door.version)
        self._follower = tail.follow(begin.position, reader.database, before_images=True, tables=wanted.tables)
        self._heartbeat_due = 0.0
        self._work: asyncio.Task[None] | None = None
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def _require_tables(self, names: frozenset[TableName]) -> None:
        """There are such tables, now or where the stream begins, and the role may read them."""
        relations = (*self._relations.by_oid.values(), *Relations(self._tail.view.catalogs).by_oid.values())
        database = self.reader.database
        known = {(relation.schema, relation.name): relation for relation in relations if relation.database == database}
        for name in sorted(names):
            if name not in known:
                raise Refusal("42P01", f'table "{name[0]}.{name[1]}" does not exist')
            self._selection.shows(known[name])

    def end(self) -> asyncio.Future[None]:
        """Stop, and tell the client so; done when it has been told."""
        if self._work is not None:
            self._work.cancel()
        return self._ended

    def terminate(self, error: SqlError) -> None:
        """Stop, and send the client this error."""
        self._error = error
        self.end()

    def cancel(self) -> None:
        """Stop as for pg_cancel_backend."""
        self.terminate(SqlError("57014", "canceling statement due to user request"))

    def row(self) -> SenderRow:
        """Describe the stream for pg_stat_activity and pg_stat_replication. HTTP clients confirm no positions."""
        startup, started_us = self._startup, self._started_us
        session = SessionRow(
            startup.process_id, *self.reader, "", startup.client_address, startup.client_port, started_us, None,
            started_us, started_us, "active", self._query, (None, None, None), is_sender=True,
        )  # fmt: skip
        state = "streaming" if self._follower.is_at_end else "catchup"
        return SenderRow(session, state, (self._cursor.lsn + 1, None, None, None), (None, None, None), None)

    def _note(self, event: str, reason: str | None = None) -> None:
        startup = self._startup
        note(
            event,
            refused=reason is not None,
            role=startup.user,
            database=startup.database,
            address=startup.client_address,
            process=startup.process_id,
            method=startup.authentication,
            reason=reason,
            statement=self._query,
        )

    async def run(self, request: web.Request) -> web.StreamResponse:
        """Send until somebody ends it."""
        outlet = self._outlet
        work = hearing = None
        try:
            self._note("stream")
            await outlet.open(request)
            self._work = work = asyncio.create_task(self._send_all())
            request.app[VISITORS].welcome(request, work.cancel)
            if isinstance(outlet, SocketOutlet):
                hearing = asyncio.create_task(outlet.hear())
                hearing.add_done_callback(lambda _: work.cancel())
            while not (await asyncio.wait((work,), timeout=RIGHTS_SECONDS))[0]:
                if self._error is not None or self._startup.is_revoked():  # also while the client does not read
                    self.terminate(self._error or credential_revoked())
            await self._say_farewell(request, work)
        finally:
            self._follower.close()
            for task in (work, hearing):
                if task is not None:
                    task.cancel()
            self._ended.set_result(None)
        return outlet.response

    async def _say_farewell(self, request: web.Request, work: asyncio.Task[None]) -> None:
        error = self._error if work.cancelled() else work.exception()
        if isinstance(error, SqlError) and error.sqlstate in ("28000", "42501"):
            self._note("refused", error.message)
        if isinstance(error, ConnectionError) or request.transport is None:
            return  # the client has gone
        if isinstance(error, NodeFatal):
            asyncio.get_running_loop().call_exception_handler({"message": "a stream cannot go on", "exception": error})
            error = Refusal("57P01", "this node stops: ask another one")
        elif isinstance(error, SqlError):
            error = Refusal.of(error)
        if error is not None and not isinstance(error, Refusal):
            raise error
        try:
            await asyncio.wait_for(self._outlet.close(error), FAREWELL_SECONDS_MAX)
        except TimeoutError:  # it does not read
            request.transport.abort()
        except ConnectionError:
            return

    # ── sending ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _send_all(self) -> None:
        now = asyncio.get_running_loop().time
        await self._send_heartbeat()  # names the place from which on the client has everything
        if self._wants_rows:
            await self._send_rows()
        while True:
            try:
                parts = await self._follower.next(min(RIGHTS_SECONDS, max(0.0, self._heartbeat_due - now())))
            except (IndexError, HistoryRemoved):
                raise not_retained(self._tail) from None
            if parts:
                await self._send_parts(parts)
            else:
                self._selection.renew()
            if now() >= self._heartbeat_due:
                await self._send_heartbeat()

    async def _send_parts(self, parts: Sequence[Part]) -> None:
        """HOT."""
        encode = self._encoder.encode
        lines: list[Line] = []
        size = 0
        began = time.monotonic()
        for part in parts:
            for line in encode(part):
                lines.append(line)
                size += len(line.body)
            if size > SENT_BYTES or time.monotonic() - began > STEP_SECONDS:
                await self._send(lines)
                self._passed(part)
                await asyncio.sleep(0)
                lines, size, began = [], 0, time.monotonic()
        await self._send(lines)
        self._passed(parts[-1])

    async def _send(self, lines: Sequence[Line]) -> None:
        if lines:
            catalogs = self._tail.view.catalogs
            if catalogs is not self._checked_catalogs:  # nothing that follows a revocation is sent
                self._checked_catalogs = catalogs
                if self._startup.is_revoked():
                    raise credential_revoked()
            await self._outlet.send(lines)
            self._heartbeat_due = asyncio.get_running_loop().time() + self._heartbeat_seconds

    def _passed(self, part: Part) -> None:
        """The client has what it gets of this part and of all before."""
        if part.more:
            lsn = part.changes[-1].lsn if part.changes else part.lsn + 1
        else:
            lsn = part.commit_lsn
            self._moment = Moment(part.position, part.commit_ts, lsn)
        if lsn > self._cursor.lsn:  # what it had before it came again is read once more
            self._cursor = Cursor(lsn)

    async def _send_rows(self) -> None:
        """The tables as they were behind the last transaction that the client has."""
        moment, cursor = self._moment, self._cursor
        catalog = self._relations.catalogs.of(self.reader.database) or Catalog({}, 0)
        self._selection.move_to(self._relations.catalogs)
        relations = self._selection.snapshot_relations(self._relations.by_oid.values())
        snapshot = TableSnapshot(self._tail, self._snapshot_ts, relations, cursor.table, cursor.key)
        while True:
            try:
                found = await snapshot.next()
            except HistoryRemoved:
                raise not_retained(self._tail) from None
            if found is None:
                break
            self._selection.renew()
            relation, rows = found
            if rows:
                await self._send(self._encoder.rows(moment, relation, catalog, rows))
                self._cursor = Cursor(moment.lsn, table=relation.oid, key=rows[-1][0])
            if asyncio.get_running_loop().time() >= self._heartbeat_due:
                await self._send_heartbeat()
        self._cursor = Cursor(moment.lsn)
        await self._send_heartbeat()  # tells that the rows were all

    async def _send_heartbeat(self) -> None:
        closed_us = None
        if self._follower.position > self._tail.view.frontier.position:
            closed_us = self._history.closed_us()
        await self._outlet.send_heartbeat(heartbeat(self._cursor, self._moment, closed_us))
        self._heartbeat_due = asyncio.get_running_loop().time() + self._heartbeat_seconds
