"""Clients for SQL over HTTP: `POST /sql`, and a bridge that lets any PostgreSQL driver use the WebSocket."""

from __future__ import annotations

import asyncio
import http.client
import json
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any
from urllib.parse import quote

import aiohttp


class HttpSql:
    """One HTTP connection that sends requests as `@neondatabase/serverless` does. Use it with `closing`."""

    def __init__(
        self,
        port: int,
        user: str = "postgres",
        password: str = "",
        *,
        host: str = "127.0.0.1",
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.connection = (
            http.client.HTTPSConnection(host, port, timeout=60, context=tls)
            if tls
            else http.client.HTTPConnection(host, port, timeout=60)
        )
        self.headers = {
            "Neon-Connection-String": f"postgresql://{user}:{quote(password, safe='')}@db/postgres?sslmode=require",
            "Neon-Array-Mode": "true",
            "Neon-Raw-Text-Output": "true",
        }

    def close(self) -> None:
        self.connection.close()

    def send(self, body: object, headers: Mapping[str, str] | None = None) -> None:
        """Send a request without waiting for the response. A body of bytes is sent as it is."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.connection.request("POST", "/sql", data, {**self.headers, **(headers or {})})

    def receive(self) -> Any:
        """Return the body of the response, after checking that it is an error exactly if the status is 400."""
        response = self.connection.getresponse()
        answer = json.loads(response.read())
        assert response.status == (400 if "code" in answer else 200), answer
        return answer

    def post(self, body: object, headers: Mapping[str, str] | None = None) -> Any:
        self.send(body, headers)
        return self.receive()

    def rows(self, query: str, *params: object) -> Any:
        """Run one statement and return its rows, or the SQLSTATE if it fails."""
        answer = self.post({"query": query, "params": params})
        return answer.get("code") or answer["rows"]

    def batch(self, *queries: str, headers: Mapping[str, str] | None = None) -> Any:
        """Run a transaction and return the rows of each statement, or the SQLSTATE if it fails."""
        answer = self.post({"queries": [{"query": query, "params": []} for query in queries]}, headers)
        return answer.get("code") or [result["rows"] for result in answer["results"]]


def rows_of(port: int, query: str, *login: str, **options: Any) -> Any:
    """Run one statement on a new connection; see `HttpSql.rows`."""
    with closing(HttpSql(port, *login, **options)) as client:
        return client.rows(query)


@contextmanager
def bridge(url: str, tls: ssl.SSLContext | None = None, server_name: str | None = None) -> Iterator[str]:
    """Forward connections from a local TCP port to the WebSocket at `url`, and yield a connection string for it."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def upward() -> None:
            with suppress(ConnectionError):
                while data := await reader.read(1 << 15):
                    await socket.send_bytes(data)
            await socket.close()

        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(url, ssl=tls or True, server_hostname=server_name) as socket,
        ):
            sending = asyncio.create_task(upward())
            with suppress(ConnectionError), closing(writer):
                async for frame in socket:
                    writer.write(frame.data)
                    await writer.drain()
            await sending

    async def run() -> None:
        await stopped.wait()
        server.close()

    with asyncio.Runner() as runner:
        loop, stopped = runner.get_loop(), asyncio.Event()
        server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0))
        thread = threading.Thread(target=loop.run_until_complete, args=(run(),))
        thread.start()
        try:
            yield f"host=127.0.0.1 port={server.sockets[0].getsockname()[1]} dbname=postgres"
        finally:
            loop.call_soon_threadsafe(stopped.set)
            thread.join()
