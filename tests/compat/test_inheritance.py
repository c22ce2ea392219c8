"""Table inheritance, where a script cannot compare it (see sql/inheritance.sql): history, CDC and concurrent DDL.

Method: pgoutput's messages are compared with PostgreSQL's. For features that PostgreSQL lacks, the expected rows are
those that the test has written.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.compat.test_partitions import published
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]

TABLES = """
CREATE TABLE top (k int PRIMARY KEY, v text);
CREATE TABLE sub (extra text DEFAULT 'e', v text, k int PRIMARY KEY);
ALTER TABLE sub INHERIT top;
INSERT INTO top VALUES (1, 'a'); INSERT INTO sub (k, v) VALUES (1, 'a'), (2, 'b')
"""
ROWS = "SELECT tableoid::regclass::text, k, v FROM top ORDER BY 1, 2"
AT_FIRST = [("sub", 1, "a"), ("sub", 2, "b"), ("top", 1, "a")]


@pytest.fixture
def db(boreal: Server) -> Iterator[Connection]:
    with boreal.connect() as admin:
        admin.execute("CREATE DATABASE heirs")
        with boreal.connect(dbname="heirs") as connection:
            connection.execute(TABLES)
            yield connection
        admin.execute("DROP DATABASE heirs WITH (FORCE)")
        admin.execute("DROP ROLE IF EXISTS heir")


def test_messages(boreal: Server, oracle: Oracle) -> None:
    setup = f"""
        CREATE SCHEMA streamed; SET search_path = streamed; {TABLES};
        CREATE PUBLICATION tree FOR TABLE top WITH (publish_via_partition_root);
        CREATE PUBLICATION own FOR TABLE ONLY top;
        CREATE PUBLICATION filtered FOR TABLE top (k) WHERE (k < 2)
    """
    changes = ("UPDATE top SET v = 'c'", "DELETE FROM top WHERE k = 2", "TRUNCATE top")
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        expected = published(theirs, setup, changes, ("tree", "own", "filtered"))
        assert all(expected.values())
        assert published(ours, setup, changes, ("tree", "own", "filtered")) == expected


def test_as_of_reads_the_children_of_its_time(db: Connection) -> None:
    db.execute("CREATE ROLE heir; GRANT SELECT ON top TO heir")
    [(time,)] = db.execute("SELECT clock_timestamp()").fetchall()
    past = f"{ROWS.partition(' ORDER')[0]} AS OF SYSTEM TIME '{time}'".encode()
    db.execute("CREATE TABLE late () INHERITS (top); INSERT INTO late VALUES (3)")
    db.execute("SET ROLE heir")
    assert sorted(db.execute(past).fetchall()) == AT_FIRST
    db.execute("RESET ROLE; ALTER TABLE sub NO INHERIT top")
    assert sorted(db.execute(past).fetchall()) == AT_FIRST
    db.execute("SET ROLE heir")
    with pytest.raises(errors.InsufficientPrivilege, match="history"):  # The role has lost the rows of `sub`.
        db.execute(past)


@pytest.mark.parametrize("change", ["UPDATE top SET v = 'c'", "INSERT INTO top VALUES (2, 'b')", "DELETE FROM top"])
@pytest.mark.parametrize("has_key", [True, False])
def test_undo_changes_each_row_in_its_own_table(db: Connection, change: str, has_key: bool) -> None:
    if not has_key:
        db.execute("ALTER TABLE top DROP CONSTRAINT top_pkey")
    with db.transaction():
        db.execute(change.encode())
        [(txid,)] = db.execute("SELECT txid_current()").fetchall()
    db.execute("\n".join([line for (line,) in db.execute("SELECT sys.undo_sql(%s)", [txid])]).encode())
    assert db.execute(ROWS).fetchall() == AT_FIRST
    assert db.execute("SELECT DISTINCT extra FROM sub").fetchall() == [("e",)]


def test_a_copy_of_the_database_has_its_own_hierarchy(boreal: Server) -> None:
    with boreal.connect() as admin:
        admin.execute("CREATE DATABASE forebears")
        with boreal.connect(dbname="forebears") as original:
            original.execute(TABLES)
        admin.execute("CREATE DATABASE offspring TEMPLATE forebears")
        admin.execute("DROP DATABASE forebears")
        with boreal.connect(dbname="offspring") as copy:
            assert copy.execute(ROWS).fetchall() == AT_FIRST
            copy.execute("DROP TABLE sub")
        admin.execute("DROP DATABASE offspring")


def test_rows_keep_their_own_columns_in_a_join_that_spills(db: Connection) -> None:
    db.execute("INSERT INTO sub SELECT i, repeat('v', 200), i FROM generate_series(3, 3000) i; SET work_mem = 64")
    db.execute("SET enable_nestloop = off; ANALYZE top")
    db.execute("UPDATE top SET v = 'new' FROM generate_series(3, 9000) i WHERE k + 0 = i")
    assert db.execute("SELECT count(*) FROM sub WHERE v = 'new' AND extra = k::text").fetchall() == [(2998,)]


def test_a_function_in_ddl_cannot_read_a_half_changed_tree(db: Connection) -> None:
    db.execute("CREATE FUNCTION seen() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN count(v) FROM top; END'")
    with pytest.raises(errors.ObjectInUse):
        db.execute("ALTER TABLE top ALTER v TYPE bigint USING seen()")


def test_cascade_cannot_take_a_column_from_a_child_alone(db: Connection) -> None:
    db.execute("""
        CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN 1; ALTER TABLE top ADD g int GENERATED ALWAYS AS (k) STORED;
        CREATE TABLE other (g int GENERATED ALWAYS AS (f(k)) STORED) INHERITS (top)
    """)
    with pytest.raises(errors.InvalidTableDefinition, match="must have all columns"):
        db.execute("DROP FUNCTION f CASCADE")


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE VIEW cast_up AS SELECT (sub::top).k FROM sub",
        "CREATE VIEW cast_up AS SELECT (low::top).k FROM low",
        "ALTER TABLE low ADD CHECK ((low::top).k > 0)",
        "CREATE INDEX ON sub (((sub::top).k))",
    ],
)
def test_a_child_stays_while_a_definition_casts_its_rows_to_the_parent(db: Connection, definition: str) -> None:
    db.execute("CREATE TABLE low () INHERITS (sub); CREATE VIEW plain AS SELECT low.k FROM low, top")
    with db.transaction(force_rollback=True):
        db.execute("ALTER TABLE sub NO INHERIT top")
    db.execute(definition.encode())
    with pytest.raises(errors.FeatureNotSupported, match="would not keep its meaning"):
        db.execute("ALTER TABLE sub NO INHERIT top")


@pytest.mark.parametrize(
    "pair",
    [
        ("ALTER TABLE top ADD z int", "CREATE TABLE late () INHERITS (sub)"),
        ("ALTER TABLE top ADD extra text", "ALTER TABLE sub DROP extra"),
        ("ALTER TABLE top ADD CHECK (k < 5)", "INSERT INTO sub (k) VALUES (5)"),
        ("DROP TABLE sub", "CREATE TABLE late () INHERITS (sub)"),
        ("ALTER TABLE one INHERIT sub", "ALTER TABLE top INHERIT two"),
        ("ALTER TABLE one INHERIT sub", "ALTER TABLE one DROP v"),
    ],
)
def test_statements_that_would_break_the_tree_together_conflict(
    boreal: Server, db: Connection, pair: tuple[str, str]
) -> None:
    db.execute("CREATE TABLE one (LIKE sub); CREATE TABLE two () INHERITS (one)")
    if "two" in pair[1]:
        db.execute("ALTER TABLE top ADD extra text")
    with boreal.connect(dbname="heirs") as other:
        for connection, sql in zip((db, other), pair, strict=True):
            connection.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {sql}".encode())
        db.execute("COMMIT")
        with pytest.raises(errors.SerializationFailure):
            other.execute("COMMIT")
