"""Large objects work with real clients, concurrent sessions and the tools that move data.

Method: data that libpq and pg_dump write must come back unchanged. sql/large_objects.sql compares the functions with
PostgreSQL's.
"""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import psycopg2
import pytest
from psycopg import errors

from storage.comparison import contents
from storage.erasure import drop_unowned
from storage.view import StorageView
from tests.oracle import Oracle, client
from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = pytest.mark.long

Connection = psycopg.Connection[Any]
DATA = random.Random(1).randbytes(70_000)


def value(connection: Connection, query: str) -> Any:
    return connection.execute(query).fetchall()[0][0]


def run(program: str, *arguments: str, stdin: bytes = b"") -> bytes:
    return subprocess.run([client(program), *arguments], input=stdin, stdout=subprocess.PIPE, check=True).stdout


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        with server.connect() as connection:
            connection.execute("CREATE TABLE writable ()")  # Members of pg_write_all_data may then create objects.
        yield server
        assert server.stop() == 0
        assert server.verify()["ok"]


def test_libpq_reads_what_a_file_would_hold(node: Server, tmp_path: Path) -> None:
    draw = random.Random(2).randrange
    with closing(psycopg2.connect(node.dsn)) as connection, (tmp_path / "model").open("w+b", buffering=0) as model:
        large = connection.lobject(0, "rwb")
        for step in range(120):
            offset, size = draw(8) * 1024 + draw(3), draw(1, 6) * 1024 - draw(3)
            assert large.seek(offset) == model.seek(offset)
            if step % 7 == 0:
                large.truncate(model.truncate(size))
                connection.commit()
                large = connection.lobject(large.oid, "rwb")
            elif step % 2:
                assert large.write(DATA[step:][:size]) == model.write(DATA[step:][:size])
            else:
                assert large.read(size) == model.read(size)


def test_dump_and_restore(node: Server, oracle: Oracle, tmp_path: Path) -> None:
    (tmp_path / "in").write_bytes(DATA)
    first, middle, last = f"{node.dsn} dbname=first", f"{oracle.dsn} dbname=with_blobs", f"{node.dsn} dbname=last"
    run("psql", node.dsn, "-c", "CREATE DATABASE first", "-c", "CREATE DATABASE last")
    oracle.execute("CREATE DATABASE with_blobs")
    script = f"""\\lo_import {tmp_path}/in 'a file'
        \\set oid :LASTOID
        GRANT SELECT ON LARGE OBJECT :oid TO PUBLIC; ALTER LARGE OBJECT :oid OWNER TO pg_monitor"""
    oid = run("psql", first, "-vON_ERROR_STOP=1", stdin=script.encode()).split()[1].decode()
    run("psql", middle, "-vON_ERROR_STOP=1", stdin=run("pg_dump", first))
    run("pg_restore", "-d", last, "--clean", "--if-exists", stdin=run("pg_dump", middle, "-Fc"))
    run("psql", node.dsn, "-c", "CREATE DATABASE copied TEMPLATE last")
    run("psql", node.dsn, "-c", "DROP DATABASE last")
    copied = f"{node.dsn} dbname=copied"
    run("psql", copied, "-c", f"\\lo_export {oid} {tmp_path}/out")
    assert (tmp_path / "out").read_bytes() == DATA
    (listing,) = {run("psql", dsn, "-c", "\\lo_list+") for dsn in (first, middle, copied)}
    assert b"a file" in listing
    assert oid.encode() not in run("psql", node.dsn, "-c", "\\lo_list")
    oracle.execute("DROP DATABASE with_blobs")


def test_retry_after_a_lock_wait_restores_descriptors(node: Server) -> None:
    with node.connect() as one, node.connect() as two, node.connect() as watcher, ThreadPoolExecutor(1) as thread:
        one.execute("SELECT lo_create(1), lo_from_bytea(2, '..')")
        one.execute("BEGIN; SELECT lo_put(2, 0, 'a')")
        two.execute("BEGIN; SELECT lo_open(1, 131072)")
        waiter = thread.submit(value, two, "SELECT lo_open(1, 262144), lowrite(0, 'once'), lo_put(2, 1, 'b')")
        while not (waiter.done() or value(watcher, f"SELECT pg_blocking_pids({two.info.backend_pid}), pg_sleep(0.01)")):
            pass
        assert value(watcher, "SELECT count(*) FROM pg_locks WHERE NOT granted") == 1
        one.execute("COMMIT")
        assert waiter.result() == 1
        assert value(two, "SELECT lo_get(1) || lo_get(2)") == b"onceab"


def test_truncations_that_wait_for_a_writer_do_not_deadlock(node: Server) -> None:
    with node.connect() as writer, node.connect() as one, node.connect() as two, ThreadPoolExecutor(2) as threads:
        oid = value(writer, "SELECT lo_from_bytea(0, 'abcdef')")
        writer.execute(f"BEGIN; SELECT lo_put({oid}, 0, 'x')")
        truncate = f"SELECT lo_truncate(lo_open({oid}, 131072), 2)"
        waiters = [threads.submit(value, each, truncate) for each in (one, two)]
        waiting = "SELECT count(*), pg_sleep(0.01) FROM pg_locks WHERE NOT granted"
        while not (any(each.done() for each in waiters) or value(writer, waiting) == 2):
            pass
        writer.execute("SELECT pg_sleep(1.5); COMMIT")  # longer than deadlock_timeout
        assert [each.result() for each in waiters] == [0, 0]
        assert value(writer, f"SELECT lo_get({oid})") == b"xb"


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    "statements",
    [
        ("SELECT lo_put(3, 9000, 'orphan')", "SELECT lo_unlink(3)"),
        ("SELECT lo_put(3, 9000, 'orphan')", "SELECT lo_truncate(lo_open(3, 131072), 0)"),
        ("COMMENT ON LARGE OBJECT 3 IS 'orphan'", "SELECT lo_unlink(3)"),
        ("SET LOCAL ROLE leaving; SELECT lo_create(4)", "DROP ROLE leaving"),
    ],
)
def test_concurrent_removal_leaves_no_orphans(node: Server, statements: tuple[str, str], order: int) -> None:
    with node.connect() as one, node.connect() as two:
        one.execute("SELECT lo_unlink(oid) FROM pg_largeobject_metadata; SELECT lo_create(3)")
        one.execute("DROP ROLE IF EXISTS leaving; CREATE ROLE leaving IN ROLE pg_write_all_data")
        for connection, statement in zip((one, two), statements[::order], strict=True):
            connection.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {statement}")
        one.execute("COMMIT")
        with pytest.raises(errors.SerializationFailure):
            two.execute("COMMIT")


@pytest.mark.parametrize("call", ["lo_creat(-1)", "lo_create(0)", "lo_create(7)", "lo_from_bytea(0, 'x')"])
def test_a_role_that_cannot_write_cannot_fill_the_disk(node: Server, call: str) -> None:
    with node.connect() as connection:
        connection.execute("SET ROLE pg_read_all_data")
        with pytest.raises(errors.InsufficientPrivilege, match="create a large object"):
            connection.execute(f"SELECT {call}")


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT lo_put({}, 9000, 'x')",
        "SELECT lowrite(lo_open({}, 131072), 'x')",
        "SELECT lo_truncate(lo_open({}, 131072), 0)",
        "SELECT lo_unlink({})",
        "COMMENT ON LARGE OBJECT {} IS 'x'",
        "GRANT ALL ON LARGE OBJECT {} TO PUBLIC",
        "ALTER LARGE OBJECT {} OWNER TO pg_read_all_stats",
    ],
)
def test_an_old_snapshot_does_not_let_a_former_owner_write(node: Server, statement: str) -> None:
    with node.connect() as admin, node.connect() as former:
        oid = value(admin, "SELECT lo_from_bytea(0, 'kept')")
        admin.execute(f"ALTER LARGE OBJECT {oid} OWNER TO pg_monitor")
        former.execute("SET SESSION AUTHORIZATION pg_monitor")
        former.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT lo_get({oid})")
        admin.execute(f"ALTER LARGE OBJECT {oid} OWNER TO postgres")
        with pytest.raises(errors.SerializationFailure):
            former.execute(f"{statement.format(oid)}; COMMIT")


def test_verify_skips_constraints_that_reach_large_objects() -> None:
    checks = "lo_get(o) > ''", "(o).lo_get > ''", "o::bytea > ''", "o::filled > 0", "ARRAY[o]::filled[] <> '{}'"
    with Server() as server:
        with server.connect() as connection:
            connection.execute(f"""
                CREATE DOMAIN filled AS oid CHECK (lo_get(VALUE) > '');
                CREATE DOMAIN indirect AS oid CHECK (VALUE::filled > 0);
                CREATE CAST (oid AS bytea) WITH FUNCTION lo_get(oid);
                CREATE TABLE t (o oid, i indirect, {", ".join([f"CHECK ({each})" for each in checks])});
                SELECT lo_from_bytea(1, 'x'); INSERT INTO t VALUES (1, 1)""")
        assert server.stop() == 0
        assert server.verify()["violations"] == []


def test_function_calls_are_counted_as_statements(node: Server) -> None:
    with closing(psycopg2.connect(node.dsn)) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset()")
        connection.lobject(0, "wb").write(b"x")
        cursor.execute("SELECT calls FROM pg_stat_statements WHERE query LIKE 'SELECT pg_catalog.lowrite%'")
        assert cursor.fetchall() == [(1,)]


def test_only_the_owner_reads_the_past(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE ROLE author IN ROLE pg_write_all_data; CREATE ROLE reader")
        connection.execute("SET ROLE author; SELECT lo_from_bytea(5, 'old')")
        connection.execute("GRANT SELECT ON LARGE OBJECT 5 TO reader")
        begin = f"BEGIN AS OF SYSTEM TIME '{value(connection, 'SELECT clock_timestamp()::text')}'"
        connection.execute("SELECT lo_put(5, 0, 'new')")
        connection.execute(begin)
        assert value(connection, "SELECT lo_get(5)") == b"old"
        connection.execute("SET ROLE reader")
        with pytest.raises(errors.InsufficientPrivilege, match="history"):
            connection.execute("SELECT lo_get(5)")


def test_changes_are_neither_published_nor_undone(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE t (o oid PRIMARY KEY); CREATE PUBLICATION p FOR ALL TABLES")
        connection.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput', true)")
        connection.execute("SELECT lo_from_bytea(0, 'alone')")
        txid = value(connection, "INSERT INTO t VALUES (lo_from_bytea(0, 'x')) RETURNING txid_current()")
        connection.execute("UPDATE t SET o = 1")
        changes = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
        assert value(connection, f"SELECT string_agg(substr(data, 1, 1), '') FROM {changes}") == b"BRICBUC"
        with pytest.raises(errors.FeatureNotSupported, match="large objects"):
            connection.execute(f"SELECT sys.undo_sql({txid})")


def test_restart_keeps_data_and_reuses_no_oid(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE in_same_transaction AS SELECT lo_from_bytea(6, %s)", (DATA,))
        removed = value(connection, "SELECT lo_create(0)")
        connection.execute(f"SELECT lo_unlink({removed})")
    node.kill()
    node.start()
    with node.connect() as connection:
        assert value(connection, "SELECT lo_get(6)") == DATA
        assert removed not in value(connection, "SELECT array_agg(lo_create(0)) FROM generate_series(1, 50)")
        assert value(connection, "SELECT pg_database_size('postgres')") > len(DATA)


@needs_full_node("opens the storage view")
def test_garbage_collection_removes_only_the_objects_of_dropped_databases(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE with_ddl AS SELECT lo_from_bytea(0, 'must stay')")
        connection.execute("CREATE DATABASE gone")
        with node.connect(dbname="gone") as other:
            other.execute("SELECT lo_from_bytea(0, 'must go')")
        connection.execute("DROP DATABASE gone WITH (FORCE)")
    assert node.stop() == 0
    with closing(StorageView(node.data / "view")) as view:
        for _ in range(2):  # The second round follows the step with which erasure looks for rows without a table.
            while view.move() or view.collect(view.snapshot + 1):
                pass
            stored = b"".join(value for _, value in contents(view))
            assert (b"must stay" in stored, b"must go" in stored) == (True, False)
            drop_unowned(view, view.snapshot + 1)
    node.start()
