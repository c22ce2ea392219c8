"""Database sessions over real drivers, with a common way to report the two kinds of failure.

    fetch(sql, arguments) ─▶ rows
                          ─▶ Refused: the server returned an error with a SQLSTATE
                          ─▶ Gone: the connection was lost or timed out; the statement may have taken effect

asyncpg uses the extended protocol with cached prepared statements, while psycopg prepares nothing and binds each
statement anew. Together they exercise both code paths of the gateway.
"""

from __future__ import annotations

import asyncio
import os
import socket
from typing import Any, Protocol

import asyncpg
import psycopg

from tests.local_cluster import HOST, NodePlace

ANSWER_SECONDS_MAX = 3.0
CONNECT_SECONDS_MAX = 2.0

Row = tuple[Any, ...]


class Refused(Exception):
    """The server sent an ErrorResponse."""

    def __init__(self, sqlstate: str, message: str) -> None:
        super().__init__(f"{sqlstate} {message}")
        self.sqlstate = sqlstate


class Gone(Exception):
    """The connection was lost or timed out, and cannot be used again."""


class Session(Protocol):
    """The interface that a workload client needs from a driver."""

    async def fetch(self, sql: str, *arguments: object) -> list[Row]:
        """Execute a statement and return its rows. Raises `Refused` or `Gone` on failure."""
        ...

    def close(self) -> None:
        """Close the connection immediately, without a handshake, because the server may be paused."""
        ...


class AsyncpgSession:
    """A `Session` that uses asyncpg."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    @classmethod
    async def open(cls, node: NodePlace) -> AsyncpgSession:
        """Connect to `node`. Raises `Refused` or `Gone` on failure."""
        try:
            return cls(
                await asyncpg.connect(
                    host=HOST,
                    port=node.pg_port,
                    user="postgres",
                    database="postgres",
                    ssl=False,
                    timeout=CONNECT_SECONDS_MAX,
                )
            )
        except _ASYNCPG_ERRORS as error:
            raise _failure(error) from error

    async def fetch(self, sql: str, *arguments: object) -> list[Row]:
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                return [tuple(row) for row in await self._connection.fetch(sql, *arguments)]
        except _ASYNCPG_ERRORS as error:
            raise _failure(error) from error

    def close(self) -> None:
        self._connection.terminate()


class PsycopgSession:
    """A `Session` that uses psycopg 3."""

    def __init__(self, connection: psycopg.AsyncConnection[Row]) -> None:
        self._connection = connection

    @classmethod
    async def open(cls, node: NodePlace) -> PsycopgSession:
        """Connect to `node`. Raises `Refused` or `Gone` on failure."""
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                return cls(await psycopg.AsyncConnection.connect(node.dsn, autocommit=True, prepare_threshold=None))
        except psycopg.Error as error:
            raise _failure(error) from error
        except TimeoutError as error:
            raise Gone("connecting: no answer") from error

    async def fetch(self, sql: str, *arguments: object) -> list[Row]:
        """Execute a statement and return its rows.

        On a timeout, shut down the socket instead of canceling the task, because psycopg would then send a cancel
        request to the server.
        """
        task = asyncio.ensure_future(self._fetch(sql, arguments))
        done, _ = await asyncio.wait({task}, timeout=ANSWER_SECONDS_MAX)
        if not done:
            self._shut()
            await asyncio.wait({task})
        return task.result()

    async def _fetch(self, sql: str, arguments: tuple[object, ...]) -> list[Row]:
        try:
            cursor = psycopg.AsyncRawCursor(self._connection)
            await cursor.execute(sql, arguments or None)
            return await cursor.fetchall() if cursor.description is not None else []
        except psycopg.Error as error:
            raise _failure(error) from error

    def _shut(self) -> None:
        with socket.socket(fileno=os.dup(self._connection.fileno())) as shared:
            shared.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._connection.pgconn.finish()


_ASYNCPG_ERRORS = (asyncpg.PostgresError, asyncpg.InterfaceError, OSError, TimeoutError)


def _failure(error: Exception) -> Refused | Gone:
    """Convert a driver error to `Refused` or `Gone`.

    The drivers themselves raise SQLSTATE class 08 for a lost connection, so that class maps to `Gone`.
    """
    sqlstate = getattr(error, "sqlstate", None)
    return Refused(sqlstate, str(error)) if sqlstate and not sqlstate.startswith("08") else Gone(repr(error))
