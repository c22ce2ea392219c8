"""Starts servers with a data set. The data is loaded once and reused by later runs that use the same directory."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg

from loadtest.builds import ROOT, checkout, wait_until_idle
from loadtest.compare import boreal_server, build_server, postgresql_server
from loadtest.target import Target

Connection = psycopg.Connection[tuple[object, ...]]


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
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True)  # The node would make it unreadable for PostgreSQL's user.
    with ExitStack() as stack:
        homes = [None if directory is None else directory / name for name in ("boreal", "postgresql")]
        # Results are compared with PostgreSQL's, which has the locale C.
        servers = [stack.enter_context(boreal_server(environment={"BOREAL_LOCALE": "C"}, kept=homes[0]))]
        if not boreal_alone:
            servers.append(stack.enter_context(postgresql_server(homes[1])))
        for target, home in zip(servers, homes, strict=False):
            _load(target, None if home is None else home / "rows", what, load)
        wait_until_idle(servers[0])
        yield servers


@contextmanager
def loaded_builds(commit: str, load: Callable[[Connection], None]) -> Iterator[list[Target]]:
    """Start Boreal from the working tree and from `commit`, fill each with `load`, and yield them in that order."""
    with checkout(commit) as tree, build_server(ROOT, "working tree") as new, build_server(tree, commit) as old:
        for target in (new, old):
            _load(target, None, "", load)
            wait_until_idle(target)
        yield [new, old]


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
