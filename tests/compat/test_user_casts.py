"""User-defined casts work across sessions, snapshots and database copies, and unsound ones are refused.

Method: sql/user_casts.sql compares one session with PostgreSQL. The results here follow from the cast's function.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.settings.settings import READ_ONLY_SESSION
from tests.server import Server

SCHEMA = """
CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN feeling AS mood; CREATE TABLE t AS SELECT 'sad'::mood AS m;
CREATE FUNCTION shout(mood) RETURNS text IMMUTABLE STRICT RETURN 'SAD'
"""
CAST = "CREATE CAST (mood AS text) WITH FUNCTION shout"
QUERY = "SELECT m::text FROM t"


@pytest.fixture
def dsn(boreal: Server) -> Iterator[str]:
    with boreal.connect() as admin:
        admin.execute("CREATE DATABASE casts")
        found = psycopg.conninfo.make_conninfo(boreal.dsn, dbname="casts")
        with connect(found) as connection:
            connection.execute(SCHEMA)
        yield found
        admin.execute("DROP DATABASE casts WITH (FORCE)")


def connect(dsn: str, **options: Any) -> psycopg.Connection[Any]:
    return psycopg.connect(dsn, autocommit=True, **options)


def test_prepared_statements_routines_and_as_of_use_the_current_casts(dsn: str) -> None:
    with connect(dsn) as reader, connect(dsn) as writer:
        writer.execute("CREATE FUNCTION f(m mood) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN m::text; END'")
        ((before,),) = writer.execute("SELECT clock_timestamp()")
        for change, expected in (("SELECT", "sad"), (CAST, "SAD"), ("DROP CAST (mood AS text)", "sad")):
            writer.execute(change)
            for query in (QUERY, "SELECT f(m) FROM t", f"{QUERY} AS OF SYSTEM TIME '{before}'"):
                assert reader.execute(query, prepare=True).fetchall() == [(expected,)], query


def test_an_index_keeps_its_cast_and_serves_no_other(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"{CAST}; INSERT INTO t SELECT NULL FROM generate_series(1, 300); ANALYZE t")
        connection.execute("CREATE UNIQUE INDEX CONCURRENTLY shouted ON t ((m::text))")
        assert "shouted" in str(connection.execute(f"EXPLAIN {QUERY} WHERE m::text = 'SAD'").fetchall())
        assert connection.execute(f"{QUERY} WHERE m::text = 'SAD'").fetchall() == [("SAD",)]
        connection.execute("DROP CAST (mood AS text)")
        assert connection.execute(f"{QUERY} WHERE m::text = 'sad'").fetchall() == [("sad",)]
        with pytest.raises(errors.UniqueViolation):
            connection.execute("INSERT INTO t VALUES ('sad')")


DROP = "DROP CAST (mood AS text)"
OTHER = "CREATE FUNCTION sigh(mood) RETURNS text IMMUTABLE RETURN 'oh'; CREATE CAST (mood AS text) WITH FUNCTION sigh"


@pytest.mark.parametrize("index", ["((m::text || v))", "(n) WHERE m::text || v = 'oh7'"])
def test_a_type_change_rebuilds_an_index_whose_cast_has_changed(dsn: str, index: str) -> None:
    query = "SELECT n FROM u WHERE m::text || v = 'oh7' AND n > 0"
    with connect(dsn) as connection:
        connection.execute("CREATE TABLE u AS SELECT m, n, n::varchar(5) AS v FROM t, generate_series(1, 300) n")
        connection.execute(f"{CAST}; CREATE INDEX stale ON u {index}; {DROP}; {OTHER}")
        connection.execute("ALTER TABLE u ALTER v TYPE varchar(9)")
        connection.execute("ANALYZE u")
        assert "stale" in str(connection.execute(f"EXPLAIN {query}").fetchall())
        assert connection.execute(query).fetchall() == [(7,)]


@pytest.mark.parametrize(("before", "after"), [("", CAST), (CAST, DROP), (CAST, f"{DROP}; {OTHER}")])
def test_a_converted_default_takes_no_other_cast(dsn: str, before: str, after: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"{before}; ALTER TABLE t ADD v text DEFAULT 'sad'::mood::text, ADD n serial")
        connection.execute(f"ALTER TABLE t ALTER v TYPE varchar; {after}; ALTER TABLE t ALTER n TYPE int8")
        with pytest.raises(errors.FeatureNotSupported, match="converting a default"):
            connection.execute("ALTER TABLE t ALTER v TYPE text")


def test_a_detached_partition_gets_no_check_with_another_cast(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"""{CAST}; CREATE TABLE p (m mood) PARTITION BY LIST ((m::text));
            CREATE TABLE a PARTITION OF p FOR VALUES IN (''); CREATE TABLE b PARTITION OF p FOR VALUES IN ('SAD')""")
        connection.execute("ALTER TABLE p DETACH PARTITION a CONCURRENTLY")
        for change in (DROP, OTHER):
            connection.execute(change)
            with pytest.raises(errors.FeatureNotSupported, match="partition key"):
                connection.execute("ALTER TABLE p DETACH PARTITION b CONCURRENTLY")


def test_a_copy_of_a_database_has_its_own_casts(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"{CAST}; CREATE VIEW v AS {QUERY}")
        connection.execute("CREATE DATABASE copied_casts TEMPLATE casts")
        connection.execute("DROP FUNCTION shout CASCADE")
        with connect(dsn, dbname="copied_casts") as copy:
            assert copy.execute(f"{QUERY} UNION ALL TABLE v").fetchall() == [("SAD",)] * 2
        connection.execute("DROP DATABASE copied_casts WITH (FORCE)")


def test_a_restored_table_keeps_its_casts(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"ALTER TABLE t ADD CHECK (m::text = 'sad'); {CAST}")
        connection.execute("ALTER TABLE t ADD g text GENERATED ALWAYS AS (m::text) STORED")
        connection.execute("DROP TABLE t")
        ((position,),) = connection.execute("SELECT max(position) FROM sys.schema_changes")
        restore = f"RESTORE TABLE t BEFORE POSITION {position}"
        with pytest.raises(errors.ObjectNotInPrerequisiteState, match="shout"):
            connection.execute(f"DROP FUNCTION shout CASCADE; {restore}")
        connection.execute(f"DROP CAST (mood AS text); {restore}")
        assert connection.execute("INSERT INTO t VALUES ('sad') RETURNING g").fetchall() == [("SAD",)]


def test_a_read_only_session_cannot_write_through_a_cast(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute("CREATE FUNCTION wipe(mood) RETURNS text LANGUAGE sql AS 'DELETE FROM t RETURNING 1'")
        connection.execute("CREATE CAST (mood AS text) WITH FUNCTION wipe")
    with connect(dsn, options=f"-c {READ_ONLY_SESSION}=on") as connection:
        for value in ("m::text", "ARRAY[m]::mood[]::text[]", "m || ''", "quote_literal(m)"):
            with pytest.raises(errors.ReadOnlySqlTransaction):
                connection.execute(f"SELECT {value} FROM t")


def test_unsupported_casts(dsn: str) -> None:
    with connect(dsn) as connection:
        for statement in (
            "CREATE CAST (text AS jsonb) WITHOUT FUNCTION",
            "CREATE CAST (int8 AS timestamp) WITHOUT FUNCTION",
            "CREATE CAST (feeling[] AS int) WITH INOUT",
            "CREATE CAST (mood AS json) WITH FUNCTION to_json",
            "CREATE CAST (int AS text) WITH FUNCTION to_hex(int); SELECT '{1}'::int[]::text[]",
            "DROP CAST (int AS int8)",
        ):
            with pytest.raises(errors.FeatureNotSupported):
                connection.execute(statement)


def test_change_streams_use_output_functions(dsn: str) -> None:
    with connect(dsn) as connection:
        connection.execute(f"{CAST}; CREATE TYPE waits AS RANGE (subtype = interval)")
        connection.execute(
            "CREATE TABLE fees (fee money PRIMARY KEY, w waits, m mood); CREATE PUBLICATION p FOR TABLE fees"
        )
        connection.execute("SELECT pg_create_logical_replication_slot('casts', 'pgoutput')")
        connection.execute("INSERT INTO fees VALUES (1.5, '[01:00,)', 'sad')")
        changes = connection.execute(
            "SELECT data FROM pg_logical_slot_get_binary_changes('casts', NULL, NULL, "
            "'proto_version', '1', 'publication_names', 'p')"
        ).fetchall()
        connection.execute("SELECT pg_drop_replication_slot('casts')")
    assert changes[-2][0].endswith(
        b"".join([b"t" + len(each).to_bytes(4) + each for each in (b"$1.50", b"[01:00:00,)", b"sad")])
    )
