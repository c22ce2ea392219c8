"""Goal: an INSERT that locks only the partitions of its rows (`routed_locks`) is still ordered with DDL on them.

Method: one session repeats a prepared INSERT while another locks or alters partitions.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from time import sleep

import psycopg
import pytest

from tests.server import Server
from tests.soak import needs_full_node, soak

pytestmark = [pytest.mark.xdist_group("partition_locks"), needs_full_node("a gateway needs leases to write inline")]

Connection = psycopg.Connection[tuple[object, ...]]
TABLES = """
CREATE TABLE routed_old (k int NOT NULL, v int NOT NULL);
CREATE TABLE routed (k int, v int, PRIMARY KEY (k, v)) PARTITION BY LIST (k);
CREATE TABLE routed_1 PARTITION OF routed FOR VALUES IN (1);
CREATE TABLE routed_2 PARTITION OF routed FOR VALUES IN (2);
ALTER TABLE routed ATTACH PARTITION routed_old DEFAULT
"""
INSERT = "INSERT INTO routed VALUES (%(k)s, %(v)s)"
INSERTS = [
    INSERT,
    f"{INSERT}, (%(k)s, -%(v)s)",
    f"{INSERT} ON CONFLICT DO NOTHING",
    f"{INSERT} ON CONFLICT (k, v) DO UPDATE SET v = 0",
]


@pytest.fixture
def other(boreal: Server) -> Iterator[Connection]:
    with boreal.connect() as connection:
        connection.execute(TABLES)
        yield connection
        connection.execute("DROP TABLE routed")


@pytest.fixture
def db(boreal: Server, other: Connection) -> Iterator[Connection]:
    with boreal.connect(prepare_threshold=0) as connection:
        yield connection


def locked_by(db: Connection, other: Connection, insert: str) -> list[str]:
    """Return the tables that an INSERT into routed_1 locks."""
    db.execute(insert, {"k": 1, "v": 1})
    found = []
    with db.transaction():
        db.execute(insert, {"k": 1, "v": 2})
        for table in ("routed", "routed_1", "routed_2", "routed_old"):
            try:
                with other.transaction():
                    other.execute(f"LOCK ONLY {table} IN SHARE MODE NOWAIT")
            except psycopg.errors.LockNotAvailable:
                found.append(table)
    return found


@pytest.mark.parametrize("insert", INSERTS)
def test_other_partitions_are_free_unless_older_than_the_parent(db: Connection, other: Connection, insert: str) -> None:
    assert locked_by(db, other, insert) == ["routed", "routed_1", "routed_old"]


def test_a_partition_that_is_read_is_locked(db: Connection, other: Connection) -> None:
    assert "routed_2" in locked_by(db, other, f"{INSERT} RETURNING (SELECT v FROM routed_2 WHERE k = 2 AND v = 1)")


@soak
def test_the_switch() -> None:
    with Server(optimizations_off="routed_locks") as server, server.connect() as db, server.connect() as other:
        db.execute(TABLES)
        assert "routed_2" in locked_by(db, other, INSERT)


@pytest.mark.parametrize("insert", INSERTS)
def test_an_insert_waits_for_ddl_and_obeys_it(boreal: Server, db: Connection, other: Connection, insert: str) -> None:
    waits = f"SELECT FROM pg_stat_activity WHERE pid = {db.info.backend_pid} AND wait_event_type = 'Lock'"
    db.execute(insert, {"k": 1, "v": 1})
    with ThreadPoolExecutor(1) as pool, boreal.connect() as observer, other.transaction():
        other.execute("ALTER TABLE routed_2 ADD CHECK (v < 5)")
        inserting = pool.submit(db.execute, insert, {"k": 2, "v": 9})
        while not (inserting.done() or observer.execute(waits).rowcount):
            sleep(0.01)
    assert isinstance(inserting.exception(), psycopg.errors.CheckViolation)


@pytest.mark.parametrize("insert", INSERTS)
@pytest.mark.parametrize(("level", "sqlstate"), [("READ COMMITTED", "23514"), ("REPEATABLE READ", "40001")])
def test_ddl_between_two_inserts(db: Connection, other: Connection, insert: str, level: str, sqlstate: str) -> None:
    def insert_and_commit() -> None:
        db.execute(insert, {"k": 2, "v": 9})
        db.execute("COMMIT")

    db.execute(insert, {"k": 1, "v": 1})
    db.execute(f"BEGIN ISOLATION LEVEL {level}")
    db.execute(insert, {"k": 1, "v": 2})
    other.execute("ALTER TABLE routed_2 ADD CHECK (v < 5)")
    with pytest.raises(psycopg.Error) as raised:
        insert_and_commit()
    assert raised.value.sqlstate == sqlstate
