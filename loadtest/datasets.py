"""Starts servers with a data set. The data is loaded once and reused by later runs that use the same directory."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg

from loadtest.compare import boreal_server
from loadtest.postgresql import PostgresServer
from loadtest.target import Target, free_port

Connection = psycopg.Connection[tuple[object, ...]]

POSTGRESQL_SETTINGS = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}


@contextmanager
def loaded_servers(
    what: str, load: Callable[[Connection], None], directory: Path | None = None, *, boreal_alone: bool = False
) -> Iterator[list[Target]]:
    """Start Boreal and PostgreSQL, fill each by calling `load`, and yield them in that order.

    Args:
        what: A description of the data set. A directory that holds a different data set raises RuntimeError.
        directory: Where both servers keep their data, or None for temporary directories.
        boreal_alone: Do not start PostgreSQL.
    """
    with ExitStack() as stack:
        homes = [None if directory is None else directory / name for name in ("boreal", "postgresql")]
        servers = [stack.enter_context(boreal_server(kept=homes[0]))]
        if not boreal_alone:
            port = free_port()
            server = stack.enter_context(PostgresServer(POSTGRESQL_SETTINGS, port=port, kept=homes[1]))
            assert server.process is not None
            servers.append(Target("PostgreSQL", "127.0.0.1", port, server.process.pid))
        for target, home in zip(servers, homes, strict=False):
            _load(target, None if home is None else home / "rows", what, load)
        yield servers


def _load(target: Target, note: Path | None, what: str, load: Callable[[Connection], None]) -> None:
    """Load the data set unless the marker file `note` shows that the server already has it."""
    if note is not None and note.exists():
        if note.read_text() != what:
            raise RuntimeError(f"{note.parent} has {note.read_text()}, not {what}")
        return
    began = time.perf_counter()
    with connect(target) as connection:
        load(connection)
        connection.execute("ANALYZE")
    if note is not None:
        note.write_text(what)
    print(f"{target.name}: loading took {time.perf_counter() - began:.1f} s", flush=True)


def connect(target: Target) -> Connection:
    """Open an autocommit connection that does not prepare statements."""
    return psycopg.connect(
        host=target.host, port=target.port, user="postgres", dbname="postgres", autocommit=True, prepare_threshold=None
    )
