"""SQL for clients without TCP, in the forms that `@neondatabase/serverless` uses.

    GET  /v2    WebSocket whose binary messages carry the PostgreSQL protocol
    POST /sql   one statement or one transaction, as JSON

Both run an ordinary session through a `frontend.http.tunnel.Tunnel`. Every POST logs in and gets a new session, so no
state can pass from one request to the next, and a changed password, role or access rule applies immediately. The commit
is sent only after all results have been collected, so that a request that exceeds a limit has no effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from time import perf_counter
from typing import TYPE_CHECKING, cast

import msgspec
from aiohttp import WSMsgType, web

from frontend.errors import SqlError
from frontend.http.auth import basic_credentials, default_user
from frontend.http.connections import CONNECTIONS
from frontend.http.errors import HttpError
from frontend.http.sql_request import Script, login_messages, parse_script, startup_messages
from frontend.http.sql_results import ReplyReader, Result, ServerError, SqlLimits
from frontend.http.tunnel import Tunnel
from frontend.session.state.runner import RETRY_SECONDS_MAX
from frontend.wire.codec import messages
from frontend.wire.listener import Listener

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.wire.connection import PostgresConnection

CLOSE_SECONDS_MAX = 2.0
"""Time that a WebSocket client has to read the last messages of its session."""
RETRY_PAUSE_SECONDS_MAX = 0.02

_FRAME_HEADER_BYTES_MAX = 14
_CLEARTEXT_PASSWORD = messages.AUTHENTICATION_CLEARTEXT_PASSWORD[5:]
_AUTHENTICATION_OK = messages.AUTHENTICATION_OK[5:]


class SqlEndpoint:
    """The handlers of `/sql` and `/v2`.

    Args:
        listener: Returns the node's PostgreSQL listener, or raises SqlError if the node runs no SQL.
    """

    def __init__(self, listener: Callable[[], Listener], limits: SqlLimits) -> None:
        self._listener = listener
        self._limits = limits
        self._websocket_tunnels: set[Tunnel] = set()

    @property
    def routes(self) -> list[web.RouteDef]:
        """Return the routes to add to the HTTP application."""
        return [web.post("/sql", self._post), web.get("/v2", self._websocket, allow_head=False)]

    def close(self) -> None:
        """Close the WebSockets that draining the listener has left open, which are those that never logged in."""
        for tunnel in self._websocket_tunnels:
            tunnel.close()

    async def _post(self, request: web.Request) -> web.Response:
        answer: object
        try:
            answer, status = await _Request(request, self._listener(), self._limits).run(), 200
        except HttpError as error:
            return error.response()
        except ServerError as error:
            answer, status = error.fields, 400  # the driver reads the fields of an error only with this status
        except SqlError as error:
            answer, status = ServerError(messages.error_response(error)[5:]).fields, 400
        return web.Response(body=msgspec.json.encode(answer), status=status, content_type="application/json")

    async def _websocket(self, request: web.Request) -> web.StreamResponse:
        # aiohttp refuses a message of exactly `max_msg_size` bytes.
        socket = web.WebSocketResponse(
            timeout=CLOSE_SECONDS_MAX, max_msg_size=self._limits.request_bytes_max + 1, compress=False
        )
        await socket.prepare(request)
        transport = request.transport
        if transport is None:
            return socket
        try:
            listener = self._listener()
        except SqlError as error:  # sent as a protocol message, because browsers hide the body of a refused upgrade
            await socket.send_bytes(messages.error_response(error, severity="FATAL"))
            return socket
        connections = request.app[CONNECTIONS]
        tunnel: Tunnel = Tunnel(listener, request, lambda: connections.mark_authenticated(request, tunnel.abort))
        self._websocket_tunnels.add(tunnel)
        pumps = [
            asyncio.create_task(pump) for pump in (_to_server(request, socket, tunnel), _to_client(socket, tunnel))
        ]
        try:
            await tunnel.closed.wait()
            _, stalled = await asyncio.wait(pumps, timeout=CLOSE_SECONDS_MAX)
            if stalled:
                transport.abort()
        finally:
            self._websocket_tunnels.discard(tunnel)
            tunnel.abort()
            for pump in pumps:
                pump.cancel()
        return socket


async def _to_server(request: web.Request, socket: web.WebSocketResponse, tunnel: Tunnel) -> None:
    try:
        async for frame in socket:
            if frame.type is WSMsgType.BINARY:
                await tunnel.send(frame.data)
                request.app[CONNECTIONS].release_input(request, len(frame.data) + _FRAME_HEADER_BYTES_MAX)
                del frame  # an idle session would keep its last message
            elif frame.type is WSMsgType.TEXT:
                error = messages.protocol_violation("the PostgreSQL protocol needs binary WebSocket messages")
                tunnel.write(messages.error_response(error, severity="FATAL"))
                break
    finally:
        tunnel.close()


async def _to_client(socket: web.WebSocketResponse, tunnel: Tunnel) -> None:
    try:
        with contextlib.suppress(ConnectionError):  # the client has left
            while data := await tunnel.read():
                await socket.send_bytes(data)
            await socket.close()
    finally:
        tunnel.close()


class _Request:
    """One `POST /sql` and its session."""

    def __init__(self, request: web.Request, listener: Listener, limits: SqlLimits) -> None:
        if request.transport is None:
            raise SqlError("08006", "the client has disconnected")
        self._request = request
        self._limits = limits
        if "Neon-Connection-String" in request.headers:
            self._login = login_messages(request.headers)
        else:
            user, password = basic_credentials(request)
            database = request.query.get("database", "postgres")
            self._login = startup_messages(
                {"user": user or default_user(request), "database": database}, password or ""
            )
        self._tunnel = Tunnel(listener, request)
        self._replies = ReplyReader(self._tunnel, limits)
        self._is_committing = False

    async def run(self) -> Result | dict[str, list[Result]]:
        """Log in, run the statements, commit, and return the body of the response. Raise SqlError or ServerError."""
        request, limits = self._request, self._limits
        # The listener's limits count the client from here on, also during its login.
        request.app[CONNECTIONS].mark_authenticated(request, self._tunnel.abort)
        try:
            async with asyncio.timeout(limits.seconds_max):
                await self._log_in()
                script = parse_script(request.headers, await self._body())
                results = await self._until_committed(script)
        except TimeoutError:
            message = f"the request exceeded the time limit of {limits.seconds_max:g} s"
            if self._is_committing:
                raise SqlError("40003", f"{message} during its commit", hint="It may have committed.") from None
            hint = "The transaction was rolled back. Use a WebSocket, or raise the setting http_sql_seconds_max."
            raise SqlError("57014", message, hint=hint) from None
        finally:
            self._tunnel.abort()
        return {"results": results[1:]} if script.is_batch else results[0]

    async def _log_in(self) -> None:
        startup, password = self._login
        await self._tunnel.send(startup)
        wanted = await self._replies.until(b"R")
        if wanted == _CLEARTEXT_PASSWORD:
            await self._tunnel.send(password)
        elif wanted != _AUTHENTICATION_OK:
            raise SqlError("28000", "password authentication from another machine requires TLS", hint="Use https://")
        await self._replies.until(b"Z")

    async def _body(self) -> bytes:
        """Read the body. Only clients that have logged in get here, so others cannot make the node buffer one."""
        body, bytes_max = bytearray(), self._limits.request_bytes_max
        try:
            while chunk := await self._request.content.readany():
                body += chunk
                if len(body) > bytes_max:
                    hint = "Send less data at a time, or raise the setting http_sql_request_bytes_max."
                    raise SqlError("54000", f"the request exceeds the limit of {bytes_max} bytes", hint=hint)
        except (ConnectionError, web.RequestPayloadError) as error:
            raise SqlError("08P01", f"could not read the request body: {error}") from None
        return bytes(body)

    async def _until_committed(self, script: Script) -> list[Result]:
        """Run the script, and repeat a single statement whose commit has conflicted with another node.

        A session repeats such a statement itself only as long as it has sent no results.
        """
        request, tunnel, replies = self._request, self._tunnel, self._replies
        deadline = perf_counter() + RETRY_SECONDS_MAX
        while True:
            await tunnel.send(script.statements)
            results = await replies.results(script.result_count, as_arrays=script.rows_as_arrays)
            self._is_committing = True
            # The memory guard must not pick a connection during its commit, whose outcome would be unknown.
            request.app[CONNECTIONS].release_input(request, request.content.total_bytes)
            await tunnel.send(script.commit)
            try:
                await replies.until(b"Z")
            except ServerError:
                session = cast("Client", cast("PostgresConnection", tunnel.protocol).session)
                if (
                    script.is_batch
                    or tunnel.is_closing()
                    or not session.block.commit.may_retry
                    or perf_counter() > deadline
                ):
                    raise
            else:
                return results
            self._is_committing = False
            await replies.until(b"Z")
            await asyncio.sleep(random.uniform(0, RETRY_PAUSE_SECONDS_MAX))
