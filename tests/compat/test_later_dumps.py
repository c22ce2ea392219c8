"""Schemas move between PostgreSQL 18 and Boreal, and the DDL of releases 17 and 18 works with Boreal's own features.

Method: PostgreSQL 18 and its pg_dump are the oracle. A database is dumped, restored into Boreal, dumped again and
restored into PostgreSQL, and must then equal the original. The scripts in sql_later/ compare the statements one by one.
"""

from __future__ import annotations

import difflib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg import errors
from psycopg.conninfo import make_conninfo

from loadtest.postgresql import INSTALLED_LATER
from tests.compat.test_pg_dump import INHERITANCE, PARTITIONS, ROUTINES, SCHEMA
from tests.deploy.tools.importer.harness import new_move
from tests.frontend.http import stream_client
from tests.oracle import Oracle
from tests.server import ScaleOut, Server

NEWER = """
RESET search_path;
CREATE COLLATION simple (provider = builtin, locale = 'C.UTF-8');
CREATE TABLE item (
    id int PRIMARY KEY, name text COLLATE simple, label text COLLATE pg_unicode_fast, own int NOT NULL NO INHERIT,
    net numeric CHECK (net > 0) NOT ENFORCED, gross numeric GENERATED ALWAYS AS (net * 1.2), kind int, later int
) WITH (autovacuum_vacuum_max_threshold = 5);
CREATE TABLE heir (NOT NULL kind) INHERITS (item);
CREATE INDEX ON item (lower(name));
INSERT INTO item (id, name, own, net, kind) SELECT n, 'n' || n % 7, n, n - 5, n % 3 FROM generate_series(1, 200) n;
INSERT INTO heir (id, kind, later) VALUES (1, 1, 1);
ALTER TABLE item ADD CONSTRAINT has_later NOT NULL later NOT VALID;
CREATE TABLE price (id int4range, during daterange, item int REFERENCES item NOT ENFORCED,
    PRIMARY KEY (id, during WITHOUT OVERLAPS)) PARTITION BY LIST (id);
CREATE TABLE other_price PARTITION OF price DEFAULT;
CREATE TABLE sale (id int4range, during daterange, UNIQUE (id, during WITHOUT OVERLAPS) DEFERRABLE,
    FOREIGN KEY (id, PERIOD during) REFERENCES price);
INSERT INTO price VALUES ('[1,2)', '[2026-01-01,2026-02-01)', 999), ('[1,2)', '[2026-02-01,)', 1);
INSERT INTO sale VALUES ('[1,2)', '[2026-01-15,2026-02-15)');
GRANT ALL ON item, price TO pg_monitor;
REVOKE TRUNCATE ON item FROM pg_monitor;
ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO pg_monitor;
"""
NAMED = """
CREATE DOMAIN needed AS int CONSTRAINT present NOT NULL;
CREATE TABLE old_name (a int NOT NULL, b needed NOT NULL);
ALTER TABLE old_name RENAME TO named;
CREATE TABLE named_heir (a int CONSTRAINT own_a NOT NULL) INHERITS (named);
COMMENT ON CONSTRAINT old_name_a_not_null ON named IS 'always';
COMMENT ON CONSTRAINT present ON DOMAIN needed IS 'always';
"""
NOT_NULL = """
SELECT attrelid::regclass::text, attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
WHERE attnotnull AND attnum > 0 AND attrelid >= 16384 AND relkind IN ('r', 'p') ORDER BY 1, 2"""
STATISTICS = """
SELECT attname, null_frac, n_distinct, most_common_vals::text, most_common_freqs, histogram_bounds::text FROM pg_stats
WHERE tablename = 'item' AND schemaname = 'public' AND NOT inherited AND attname IN ('name', 'kind') ORDER BY 1"""


@pytest.fixture(scope="module")
def later() -> Iterator[Oracle]:
    with Oracle(installed=INSTALLED_LATER) as server:
        yield server


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


def run(program: str, dsn: str, *arguments: str, script: str | None = None) -> str:
    """Run a client program of PostgreSQL 18, assert that it succeeds without a warning, and return its stdout."""
    command = [str(INSTALLED_LATER / "bin" / program), "--dbname", dsn, *arguments]
    done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    # pg_dump writes half of a pair of arguments for some ranges, about which PostgreSQL warns too.
    assert not [line for line in done.stderr.splitlines() if "WARNING" in line and "range_empty_frac" not in line]
    return done.stdout


def new_database(server: Oracle | Server, name: str, script: str) -> str:
    """Create a database, run a script in it with psql, and return its connection string."""
    run("psql", server.dsn, "-c", f"CREATE DATABASE {name}")
    run("psql", dsn := make_conninfo(server.dsn, dbname=name), "--set=ON_ERROR_STOP=1", script=script)
    return dsn


def dumped_lines(dsn: str) -> list[str]:
    """Return a dump and the NOT NULL columns. The names and origins of ordinary NOT NULL constraints are left out."""
    text = re.sub(r"(?m) CONSTRAINT \w+(?= NOT NULL,?$)|^    NOT NULL \w+,\n", "", run("pg_dump", dsn))
    text += run("psql", dsn, "-Atc", NOT_NULL)
    return [line for line in text.splitlines() if not line.startswith(("--", "\\restrict", "\\unrestrict"))]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "script"),
    [
        pytest.param("newer", NEWER, id="newer"),
        pytest.param("older", SCHEMA + PARTITIONS + INHERITANCE + ROUTINES, id="older", marks=pytest.mark.release),
    ],
)
def test_round_trip(node: Server, later: Oracle, name: str, script: str) -> None:
    original = new_database(later, name, f"{script}; ANALYZE")
    ours = new_database(node, name, run("pg_dump", original, "--statistics"))
    assert run("psql", ours, "-Atc", STATISTICS) == run("psql", original, "-Atc", STATISTICS)
    again = new_database(later, f"{name}_again", run("pg_dump", ours))
    found = "\n".join(difflib.unified_diff(dumped_lines(original), dumped_lines(again), lineterm=""))
    assert not found, found


@pytest.mark.release
def test_parallel_restore_with_statistics_and_names(node: Server, later: Oracle, tmp_path: Path) -> None:
    original, ours = new_database(later, "named", f"{NEWER}{NAMED} ANALYZE"), new_database(node, "named", "")
    run("pg_dump", original, "--statistics", "-Fc", "-f", archive := str(tmp_path / "archive"))
    run("pg_restore", ours, "--exit-on-error", "-j3", archive)
    assert run("psql", ours, "-Atc", STATISTICS) == run("psql", original, "-Atc", STATISTICS) != ""
    run("psql", ours, "-c", "ALTER TABLE named DROP CONSTRAINT old_name_a_not_null; INSERT INTO named VALUES (NULL, 1)")


@pytest.mark.release
def test_import(node: Server, later: Oracle) -> None:
    with new_move(later, node) as move:
        move.source.execute(NEWER + NAMED)
        program = "--pg-dump", str(INSTALLED_LATER / "bin" / "pg_dump")
        move.pause_when_ready(*program)
        move.source.execute("""
            UPDATE ONLY item SET net = 0, later = 1 WHERE id < 9;
            UPDATE price SET during = '[2026-01-10,2026-02-01)' WHERE item = 999""")
        move.run("--cut-over", *program)
        move.assert_equal()


TEMPORAL = """
CREATE EXTENSION btree_gist;
CREATE TABLE price (id int, during int4range, net int CHECK (net > 0) NOT ENFORCED,
    twice int GENERATED ALWAYS AS (net * 2), PRIMARY KEY (id, during WITHOUT OVERLAPS));
CREATE TABLE sale (id bigint, during int4range, FOREIGN KEY (id, PERIOD during) REFERENCES price);
"""
PRICES = "INSERT INTO price VALUES (1, '[0,10)', -1), (1, '[10,20)', 2)"
RACES = [
    ("INSERT INTO price VALUES (2, '[0,5)')", "INSERT INTO price VALUES (2, '[4,9)')"),
    ("INSERT INTO sale VALUES (1, '[5,15)')", "UPDATE price SET during = '[11,20)' WHERE net = 2"),
    ("INSERT INTO sale VALUES (1, '[5,15)')", "DELETE FROM price WHERE net = -1"),
]


@pytest.mark.release
def test_temporal_keys_hold_across_gateways() -> None:
    """Of two transactions that together would break a key, the second to commit fails, in either order."""
    with ScaleOut(gateways=2) as cluster, cluster.gateways[0].connect() as one, cluster.gateways[1].connect() as two:
        one.execute(TEMPORAL)
        for statements in [*RACES, *[race[::-1] for race in RACES]]:
            one.execute(f"DELETE FROM sale; DELETE FROM price; {PRICES}".encode())
            for connection, statement in zip((one, two), statements, strict=True):
                connection.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {statement}".encode())
            one.execute("COMMIT")
            with pytest.raises(errors.SerializationFailure):
                two.execute("COMMIT")
        two.execute("ALTER TABLE price ALTER twice SET EXPRESSION AS (net * 3)")
        assert one.execute("SELECT twice FROM price WHERE net = 2").fetchall() == [(6,)]


def test_the_planner_uses_restored_statistics(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE skewed AS SELECT n FROM generate_series(1, 400) n")
        connection.execute("""
            SELECT pg_restore_attribute_stats('schemaname', 'public', 'relname', 'skewed', 'attname', 'n',
                'inherited', false, 'most_common_vals', '{7}'::text, 'most_common_freqs', '{0.75}'::real[])""")
        assert " rows=300 " in str(connection.execute("EXPLAIN SELECT * FROM skewed WHERE n = 7").fetchone())


def tuple_data(*values: str | None) -> bytes:
    """Encode a row as pgoutput does."""
    fields = [b"n" if each is None else b"t" + len(each).to_bytes(4) + each.encode() for each in values]
    return len(values).to_bytes(2) + b"".join(fields)


def test_history_and_changes(node: Server) -> None:
    """The expected changes follow from the replica identity, which is the temporal primary key."""
    with psycopg.connect(new_database(node, "history", TEMPORAL + PRICES), autocommit=True) as connection:
        connection.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        connection.execute("SELECT pg_create_logical_replication_slot('history', 'pgoutput')")
        [(before,)] = connection.execute("SELECT clock_timestamp()").fetchall()
        connection.execute("UPDATE price SET during = '[10,30)', net = 3 WHERE net = 2")
        connection.execute("DELETE FROM price WHERE net = -1")
        changes = connection.execute("""
            SELECT data FROM pg_logical_slot_get_binary_changes(
                'history', NULL, NULL, 'proto_version', '1', 'publication_names', 'everything')""").fetchall()
        connection.execute("SELECT pg_drop_replication_slot('history')")
        assert [data[:1] + data[5:] for (data,) in changes if data[:1] in b"IUD"] == [
            b"UK" + tuple_data("1", "[10,20)", None) + b"N" + tuple_data("1", "[10,30)", "3"),
            b"DK" + tuple_data("1", "[0,10)", None),
        ]

        connection.execute("ALTER TABLE price ALTER twice SET EXPRESSION AS (net * 3)")
        assert connection.execute("SELECT twice FROM price").fetchall() == [(9,)]
        earlier = f"SELECT twice FROM price ORDER BY 1 AS OF SYSTEM TIME '{before}'"
        assert connection.execute(earlier.encode()).fetchall() == [(-2,), (4,)]


@pytest.mark.parametrize("publication", ["", "CREATE PUBLICATION prices FOR TABLE price;"], ids=["net", "published"])
def test_a_new_period_is_streamed_as_a_new_key(node: Server, publication: str) -> None:
    """An update in DSQL's format has no old row, so a consumer would otherwise keep both periods."""
    dsn = new_database(node, name := f"periods_{len(publication)}", f"{TEMPORAL} {publication} {PRICES}")
    with psycopg.connect(dsn, autocommit=True) as connection:
        [(start,)] = connection.execute("SELECT pg_current_wal_lsn()").fetchall()
        connection.execute("UPDATE price SET during = '[10,30)' WHERE net = 2")
        connection.execute("UPDATE price SET during = during, net = 3 WHERE net = 2")
        history = """SELECT count(*) FROM sys.journal WHERE key = '{"id": 1, "during": "[10,30)"}'"""
        assert connection.execute(history).fetchall() == [(2,)]

    async def read() -> list[tuple[str, str]]:
        changes = []
        async for line in stream_client.follow(node, database=name, begin=start, format="dsql"):
            if "heartbeat" not in line:
                changes.append((line["op"], (line["after"] or line["before"])["during"]))
                if line["op"] == "u":
                    break
        return changes

    assert stream_client.run(read()) == [("d", "[10,20)"), ("c", "[10,30)"), ("u", "[10,30)")]


@pytest.mark.parametrize(
    ("statement", "feature"),
    [
        ("ALTER DEFAULT PRIVILEGES GRANT SELECT ON LARGE OBJECTS TO PUBLIC", "LARGE OBJECTS"),
        ("ALTER TABLE t ALTER CONSTRAINT t_a_not_null NO INHERIT", "INHERIT"),
        ("ALTER TABLE t ALTER CONSTRAINT t_a_not_null INHERIT", "INHERIT"),
        ("ALTER TABLE t ADD UNIQUE NULLS NOT DISTINCT (b, c WITHOUT OVERLAPS)", "NULLS NOT DISTINCT"),
        ("ALTER TYPE mood DROP VALUE 'sad'", "DROP VALUE"),
        ("ALTER TABLE ONLY t ALTER v SET EXPRESSION AS (a + 1)", "different expressions"),
        ("CREATE TABLE x (v int GENERATED ALWAYS AS (a + 1)) INHERITS (t)", "different expressions"),
        ("SET event_triggers = off", "event_triggers"),
        ("ANALYZE ONLY t", "ANALYZE ONLY"),
        ("CREATE EVENT TRIGGER e ON login EXECUTE FUNCTION f()", "ON login"),
        ("CREATE PUBLICATION p WITH (publish_generated_columns = stored)", "publish_generated_columns"),
    ],
)
def test_the_rest_is_refused_by_name(node: Server, statement: str, feature: str) -> None:
    with node.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("""
            CREATE TABLE t (a int NOT NULL, b int4range, c int4range, v int GENERATED ALWAYS AS (a));
            CREATE TABLE u () INHERITS (t)""")
        with pytest.raises(errors.FeatureNotSupported, match=feature):
            connection.execute(statement.encode())
