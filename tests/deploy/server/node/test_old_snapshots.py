"""A transaction may last longer than the journal's conflict window (`conflict_window_seconds`).

Method: run a node with a one-second window while another client commits continuously. Long transactions must still
commit unless they have a real conflict, which is reported like any other.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest

from tests.server import Server

ROWS = 15_000
LASTS_SECONDS = 4

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server(conflict_window_seconds="1") as server, server.connect() as connection:
        connection.execute("create table loaded (id int primary key, t text)")
        connection.execute("create table other (id int primary key, n int)")
        connection.execute("insert into other select n, 0 from generate_series(1, 100) n")
        yield server


@contextmanager
def writing(server: Server) -> Iterator[None]:
    """Update the table `other` continuously from another session."""
    stopped = threading.Event()

    def write() -> None:
        with server.connect() as connection:
            while not stopped.wait(0.01):
                connection.execute("update other set n = n + 1 where id = 1")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def test_long_copy_with_a_concurrent_writer(server: Server) -> None:
    with writing(server), server.connect() as connection, connection.cursor() as cursor:
        with cursor.copy("copy loaded from stdin") as copy:
            for start in range(0, ROWS, ROWS // LASTS_SECONDS):
                copy.write("".join([f"{n}\tx\n" for n in range(start, min(start + ROWS // LASTS_SECONDS, ROWS))]))
                threading.Event().wait(1)
        assert connection.execute("select count(*) from loaded").fetchone() == (ROWS,)


@pytest.mark.parametrize("changes", [False, True], ids=["no conflicting write", "conflicting write"])
def test_a_long_repeatable_read(server: Server, changes: bool) -> None:
    """The transaction has written many rows by the time it ends."""
    with writing(server), server.connect() as connection:
        connection.execute("begin isolation level repeatable read")
        connection.execute("select count(*) from other")
        connection.execute(
            f"insert into other select n, 0 from generate_series({1000 + changes * ROWS}, "
            f"{999 + ROWS + changes * ROWS}) n"
        )
        if changes:
            with server.connect() as faster:
                faster.execute("update other set n = 5 where id = 50")
        threading.Event().wait(LASTS_SECONDS)
        if changes:
            with pytest.raises(psycopg.errors.SerializationFailure):
                connection.execute("update other set n = 6 where id = 50")
                connection.execute("commit")
            connection.execute("rollback")
        else:
            connection.execute("commit")
        assert connection.execute("select n from other where id = 50").fetchone() == (5 if changes else 0,)
