"""A reader that waits for older transactions sees the ordinary writers of all members and gateways.

Method: each test has a new database on one cluster of three members and two gateways. As in PostgreSQL, a transaction
that commits must have been listed from its first write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count

import psycopg
import pytest
from psycopg import errors

from tests.cluster.lost_tracking_requests import DEAF
from tests.frontend.session.test_tracked_writers import INSERT, SCHEMA, XIP, Connection, check_waiting_reader, value
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

_numbers = count()


@pytest.fixture(scope="module")
def nodes() -> Iterator[dict[str, Server]]:
    cluster = ScaleOut(members=3, storage_nodes=1, gateways=2, member_roles="frontend,journal,storage")
    for node in (*cluster.members, *cluster.gateways):
        node.module = "tests.cluster.lost_tracking_requests"
    with cluster:
        yield {node.settings["node_name"]: node for node in cluster.nodes}


@pytest.fixture
def connect(nodes: dict[str, Server]) -> Iterator[Callable[[str], Connection]]:
    """Yield a function that connects to the test's database on the node with a given name."""
    database = f"d{next(_numbers)}"
    with nodes["n1"].connect() as connection, ExitStack() as stack:
        connection.execute(f"CREATE DATABASE {database}")

        def opened(name: str) -> Connection:
            return stack.enter_context(closing(psycopg.connect(nodes[name].dsn, dbname=database, autocommit=True)))

        opened("n1").execute(SCHEMA)
        yield opened


@pytest.mark.parametrize(("writer", "reader"), [("g1", "g2"), ("g1", "n2"), ("n3", "g1"), ("n1", "n2"), ("g2", "g2")])
def test_a_reader_waits_for_the_writers_of_another_node(
    connect: Callable[[str], Connection], writer: str, reader: str
) -> None:
    for _ in range(2):  # before and after the first snapshot function
        check_waiting_reader(connect(writer), connect(reader))


@pytest.mark.parametrize("absent", ["g1", "n3"])
def test_a_node_that_missed_the_first_reader_has_no_unlisted_writer(
    connect: Callable[[str], Connection], absent: str
) -> None:
    reader, earlier, later = connect("g2"), connect(absent), connect(absent)
    later.execute(f"SET application_name = '{DEAF}'")
    earlier.execute(f"BEGIN; {INSERT}; SAVEPOINT prevents_replay")
    assert value(reader, XIP) == []

    check_waiting_reader(later, reader)
    with pytest.raises(errors.SerializationFailure):
        earlier.execute("COMMIT")
    later.execute("RESET application_name")
