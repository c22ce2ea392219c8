"""GET /v1/stream: change data capture (CDC) over HTTP. Sends every committed transaction, in order, as JSON.

    request ──Login──▶ role ──Selection──▶ tables that the role may read
       └─from─▶ start point ──ChangeReader──▶ Parts ──LineEncoder──▶ Lines ──StreamWriter──▶ client

Each stream is one task. It runs at the pace of the journal or of its client, whichever is slower, and has no queue
between them. docs/reference/change-streams.md describes the client interface.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Sequence
from dataclasses import replace
from functools import partial

from aiohttp import web

from frontend.access.audit import note
from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError
from frontend.evaluation.system_information import SenderRow, SessionRow
from frontend.http.auth import Login
from frontend.http.connections import CONNECTIONS
from frontend.http.errors import HttpError
from frontend.http.stream_request import StreamRequest, StreamStart, find_begin, not_retained, parse_request
from frontend.http.stream_writers import StreamWriter, WebSocketWriter, writer_for
from frontend.services.node_state import Services
from frontend.services.time_lookups import objection
from frontend.session.state.clock import postgres_now
from frontend.session.state.identity import check_in_region, has_regional_limit
from frontend.stream.changes import Part, TableName
from frontend.stream.cursors import Cursor
from frontend.stream.jsonlines import CommitPoint, Line, LineEncoder, heartbeat
from frontend.stream.relations import Relations
from frontend.stream.selection import Selection
from frontend.stream.snapshot import TableSnapshot
from frontend.stream.tail import STEP_SECONDS, JournalTailer
from frontend.wire.auth.admission import credential_revoked
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.session_contract import Startup
from journal.callbacks import result_of
from journal.errors import DamagedHistory, NodeFatal
from journal.process_time import trusted_time
from storage import waiting
from storage.before_images import HistoryRemoved
from storage.catalog.catalog import Catalog

STREAMS_MAX = 200
PRIVILEGE_CHECK_SECONDS = 0.5
"""Interval at which a stream rechecks its role's privileges and credentials."""
SENT_BYTES = 64 << 10
"""Number of bytes that a stream encodes before it sends them and yields to the event loop."""
CLOSE_SECONDS_MAX = 2.0
QUERY_CHARACTERS_MAX = 1000


class StreamEndpoint:
    """The /v1/stream endpoint, which manages all HTTP change streams of a node.

    Args:
        tail: This node's source of decoded changes.
        login: Authenticates requests.
        version: The node's software version.
        registry: Allocates process IDs.
    """

    def __init__(
        self, services: Services, tail: JournalTailer, login: Login, version: str, registry: CancelRegistry
    ) -> None:
        self._registry = registry
        self.services = services
        self.tail = tail
        self.version = version
        self._login = login
        self._streams: set[Stream] = set()
        self._is_draining = False

    @property
    def routes(self) -> list[web.RouteDef]:
        """Return the routes to add to the HTTP application."""
        return [web.get("/v1/stream", self._follow, allow_head=False)]

    @property
    def readers(self) -> list[LoggedIn]:
        """Return the role and database of each open stream."""
        return [stream.reader for stream in self._streams]

    async def drain(self) -> None:
        """End all streams and reject new ones, so that clients resume on another node."""
        self._is_draining = True
        ending = [stream.end() for stream in self._streams]
        if ending:
            await asyncio.wait(ending, timeout=CLOSE_SECONDS_MAX)

    async def _follow(self, request: web.Request) -> web.StreamResponse:
        try:
            self._require_capacity()
            is_current = await self._catch_up()
            reader, startup = await self._login.enter(request, request.query.get("database"))
            names = [name for name, _ in request.query.items()]
            wanted = parse_request(request.query, names, request.headers.get("Last-Event-ID"))
            history = self.services.backend.history
            now_us = round(trusted_time() * 1e6) if history.host_ahead_us() else time.time_ns() // 1000
            objects = partial(objection, self.tail.view, history)
            find = partial(find_begin, self.tail, wanted, now_us, is_current=is_current, objection=objects)
            begin = await waiting.call(find)
            self._require_capacity()
            process_id, secret = self._registry.allocate()
            startup = replace(startup, process_id=process_id)
            stream = Stream(self, reader, startup, request, wanted, begin)
        except HttpError as refusal:
            return refusal.response()
        except SqlError as error:
            return HttpError.of(error).response()
        except (waiting.ReadFailed, DamagedHistory) as error:
            return _unavailable(error).response()
        self._streams.add(stream)
        self._registry.register(process_id, secret, stream)
        self.services.sessions.http_streams[process_id] = stream
        try:
            return await stream.run(request)
        finally:
            self._streams.discard(stream)
            self._registry.release(process_id)
            del self.services.sessions.http_streams[process_id]

    async def _catch_up(self) -> bool:
        """Wait until this node has applied all committed transactions. Return False if that fails.

        Otherwise the node might not recognize a role or a cursor that came from another node.
        """
        reads = self.services.backend.reads
        return not reads.waits or await result_of(reads.barrier) is None

    def _require_capacity(self) -> None:
        if self._is_draining:
            raise HttpError("57P03", "this node is shutting down: connect to another node")
        if len(self._streams) >= STREAMS_MAX:
            raise HttpError("53300", f"this node has reached its limit of {STREAMS_MAX} streams")


def _unavailable(error: waiting.ReadFailed | DamagedHistory) -> HttpError:
    return HttpError(error.sqlstate, str(error), "Resume from the last cursor, here or at another node.")


class Stream:
    """The change stream of one HTTP client. Work that grows with the catalog or the rows runs in `waiting.call`.

    Raises:
        SqlError: The role may not log in or connect.
    """

    def __init__(
        self,
        endpoint: StreamEndpoint,
        reader: LoggedIn,
        startup: Startup,
        request: web.Request,
        wanted: StreamRequest,
        begin: StreamStart,
    ) -> None:
        self.reader = reader
        self._startup = startup
        self._query = f"GET {request.raw_path[:QUERY_CHARACTERS_MAX]}"
        self._started_us = postgres_now()
        self._checked_catalogs: object = None
        self._error: SqlError | None = None  # set by `terminate`
        self._services = endpoint.services
        self._history = endpoint.services.backend.history
        self._tail = tail = endpoint.tail
        self._writer: StreamWriter = writer_for(request)
        self._heartbeat_seconds = wanted.heartbeat_seconds
        self._selection = Selection(tail.view, reader, wanted.tables, wanted.operations, messages=wanted.messages)
        self._snapshot_ts = max(begin.before.commit_ts, tail.view.horizon)
        self._catalogs = tail.view.history.catalogs_at(self._snapshot_ts)
        self._last_commit = begin.before
        # A client that resumes from the first heartbeat must still get the snapshot. No table has an OID below 1.
        self._cursor = begin.cursor._replace(table=begin.cursor.table or int(wanted.snapshot))
        self._encoder = LineEncoder(wanted.form, self._selection, begin.cursor, endpoint.version)
        self._change_reader = tail.follow(begin.position, reader.database, before_images=True, tables=wanted.tables)
        self._heartbeat_due = 0.0
        self._sending: Sequence[Line] = ()
        self._work: asyncio.Task[None] | None = None
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def _require_tables(self, names: frozenset[TableName]) -> None:
        """Require that each table exists, now or at the stream's start, and that the role may read it."""
        first = Relations(self._catalogs)
        relations = (*first.by_oid.values(), *Relations(self._tail.view.catalogs, first).by_oid.values())
        database = self.reader.database
        known = {(relation.schema, relation.name): relation for relation in relations if relation.database == database}
        for name in sorted(names):
            if name not in known:
                raise HttpError("42P01", f'table "{name[0]}.{name[1]}" does not exist')
            self._selection.shows(known[name])

    def end(self) -> asyncio.Future[None]:
        """Stop the stream. The returned future completes once the response has been closed."""
        if self._work is not None:
            self._work.cancel()
        return self._ended

    def terminate(self, error: SqlError) -> None:
        """Stop, and send the client this error."""
        self._error = error
        self.end()

    def cancel(self) -> None:
        """Stop the stream and send the client error 57014. This implements pg_cancel_backend."""
        self.terminate(SqlError("57014", "canceling statement due to user request"))

    def row(self) -> SenderRow:
        """Describe the stream for pg_stat_activity and pg_stat_replication. HTTP clients confirm no positions."""
        startup, started_us = self._startup, self._started_us
        session = SessionRow(
            startup.process_id, *self.reader, "", startup.client_address, startup.client_port, started_us, None,
            started_us, started_us, "active", self._query, (None, None, None), is_sender=True,
            principal=startup.principal,
        )  # fmt: skip
        state = "streaming" if self._change_reader.is_at_end else "catchup"
        return SenderRow(session, state, (self._cursor.lsn + 1, None, None, None), (None, None, None), None)

    def _held_bytes(self) -> int:
        return self._change_reader.held_bytes + sum(len(line.body) for line in self._sending)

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
            principal=startup.principal,
            reason=reason,
            statement=self._query,
        )

    async def run(self, request: web.Request) -> web.StreamResponse:
        """Send changes until the client disconnects, an error occurs or the stream is stopped."""
        writer = self._writer
        work = receiving = None
        try:
            try:
                if self._change_reader.tables:
                    await waiting.call(self._require_tables, self._change_reader.tables)
                if has_regional_limit(self._services, self.reader) and (refusal := await self._refusal_in_region()):
                    raise refusal
            except HttpError as error:
                return error.response()
            except SqlError as error:
                self._note("refused", error.message)
                return HttpError.of(error).response()
            self._note("stream")
            try:
                await writer.open(request)
            except ConnectionResetError:  # the client gave up while this node was paused or busy
                return writer.response
            self._work = work = asyncio.create_task(self._send_all())
            request.app[CONNECTIONS].mark_authenticated(request, work.cancel, self._held_bytes)
            if isinstance(writer, WebSocketWriter):
                receiving = asyncio.create_task(writer.receive_until_closed())
                receiving.add_done_callback(lambda _: work.cancel())
            while not (await asyncio.wait((work,), timeout=PRIVILEGE_CHECK_SECONDS))[0]:
                if self._error is not None or self._startup.is_revoked():  # checked even if the client is stalled
                    self.terminate(self._error or credential_revoked())
            await self._close_response(request, work)
        finally:
            self._change_reader.close()
            self._sending = ()
            for task in (work, receiving):
                if task is not None:
                    task.cancel()
            self._ended.set_result(None)
        return writer.response

    def _refusal_in_region(self) -> Awaitable[SqlError | None]:
        return result_of(lambda done: check_in_region(self._services, self, self._startup, done, is_stream=True))

    async def _close_response(self, request: web.Request, work: asyncio.Task[None]) -> None:
        error = self._error if work.cancelled() else work.exception()
        if isinstance(error, SqlError) and error.sqlstate in ("28000", "42501"):
            self._note("refused", error.message)
        if isinstance(error, ConnectionError) or request.transport is None:
            return  # the client has disconnected
        if isinstance(error, NodeFatal):
            asyncio.get_running_loop().call_exception_handler(
                {"message": "fatal error in a change stream", "exception": error}
            )
            error = HttpError("57P01", "this node is stopping: connect to another node")
        elif isinstance(error, SqlError):
            error = HttpError.of(error)
        elif isinstance(error, waiting.ReadFailed | DamagedHistory):
            error = _unavailable(error)
        if error is not None and not isinstance(error, HttpError):
            raise error
        try:
            await asyncio.wait_for(self._writer.close(error), CLOSE_SECONDS_MAX)
        except TimeoutError:  # the client is not reading
            request.transport.abort()
        except ConnectionError:
            return

    # ── Sending ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _send_all(self) -> None:
        now = asyncio.get_running_loop().time
        await self._send_heartbeat()  # gives the client a cursor for the start point
        if self._cursor.table:
            await self._send_rows()
        while True:
            try:
                parts = await self._change_reader.next(
                    min(PRIVILEGE_CHECK_SECONDS, max(0.0, self._heartbeat_due - now()))
                )
            except IndexError, HistoryRemoved:
                raise await waiting.call(not_retained, self._tail) from None
            if parts:
                await self._send_parts(parts)
            else:
                await waiting.call(self._selection.renew)
            if now() >= self._heartbeat_due:
                await self._send_heartbeat()

    async def _send_parts(self, parts: Sequence[Part]) -> None:
        """Encode and send `parts`, yielding to the event loop between batches. Hot path."""
        left = list(reversed(parts))
        while left:
            # The watchdog can preempt such a call.
            lines, last = await waiting.call(self._encoder.encode_some, left, SENT_BYTES, STEP_SECONDS)
            await self._send(lines)
            self._advance_cursor(last)
            if left:
                await asyncio.sleep(0)

    async def _send(self, lines: Sequence[Line]) -> None:
        if lines:
            catalogs = self._tail.view.catalogs
            if catalogs is not self._checked_catalogs:  # never send changes committed after a revocation
                self._checked_catalogs = catalogs
                if self._startup.is_revoked():
                    raise credential_revoked()
            self._sending = lines
            await self._writer.send(lines)
            self._sending = ()
            self._heartbeat_due = asyncio.get_running_loop().time() + self._heartbeat_seconds

    def _advance_cursor(self, part: Part) -> None:
        """Advance the stream's cursor past `part`, after its selected changes have been sent."""
        if part.more:
            lsn = part.changes[-1].lsn if part.changes else part.lsn + 1
        else:
            lsn = part.commit_lsn
            self._last_commit = CommitPoint(part.position, part.commit_ts, lsn)
        if lsn > self._cursor.lsn:  # a resumed stream rereads parts that the client already has
            self._cursor = Cursor(lsn)

    async def _send_rows(self) -> None:
        """Send the initial snapshot: the tables' rows as of the last transaction that the client has."""
        commit, cursor = self._last_commit, self._cursor
        catalog = self._catalogs.of(self.reader.database) or Catalog({}, 0)
        self._selection.move_to(self._catalogs)
        by_oid = (await waiting.call(Relations, self._catalogs)).by_oid
        relations = await waiting.call(self._selection.snapshot_relations, by_oid.values())
        snapshot = TableSnapshot(self._tail, self._snapshot_ts, catalog, relations, cursor.table, cursor.key)
        while True:
            try:
                found = await snapshot.next()
            except HistoryRemoved:
                raise await waiting.call(not_retained, self._tail) from None
            if found is None:
                break
            await waiting.call(self._selection.renew)
            relation, rows = found
            if rows:
                relation = await waiting.call(self._selection.still_visible, by_oid[relation.oid])
                await self._send(await waiting.call(self._encoder.rows, commit, relation, catalog, rows))
                self._cursor = Cursor(commit.lsn, table=relation.oid, key=rows[-1][0])
            if asyncio.get_running_loop().time() >= self._heartbeat_due:
                await self._send_heartbeat()
        self._cursor = Cursor(commit.lsn)
        await self._send_heartbeat()  # signals the end of the snapshot

    async def _send_heartbeat(self) -> None:
        closed_us = None
        if self._change_reader.position > self._tail.view.frontier.position:
            closed_us = self._history.closed_us()
        await self._writer.send_heartbeat(heartbeat(self._cursor, self._last_commit, closed_us))
        self._heartbeat_due = asyncio.get_running_loop().time() + self._heartbeat_seconds
