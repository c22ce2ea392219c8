"""The profiles `dsql` and `dsql-strict`, and forced commit failures, as a client sees them.

Each refusal and limit is tried on a strict node, where it must give DSQL's SQLSTATE and message, and on a node with the
profile `dsql`, where it must pass. Limits are tried at the limit and one past it. `dsql_cases.py` has the statements.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest

from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.sql.dsql import rules
from frontend.sql.dsql.transaction import StrictTransaction
from frontend.transaction.write_buffer import INSERT
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding.keys import prefix
from tests.compat.dsql_cases import ACCEPTED, FIXTURE, REFUSED, WARNED, Refused
from tests.compat.dsql_node import OBJECTS_MAX
from tests.server import Server

Connection = psycopg.Connection[Any]
MIB = 1 << 20
OC000 = "change conflicts with another transaction, please retry: (OC000)"
OC001 = "schema has been updated by another transaction, please retry: (OC001)"
ROW_LIMIT = "transaction row limit exceeded"
TWO_DDL = "multiple ddl statements not supported in a transaction"
MIXED = "ddl and dml are not supported in the same transaction"
TOO_OLD = "transaction age limit of 300s exceeded"


def connect(server: Server, **options: Any) -> Connection:
    """Connect through the Unix socket, which needs no token."""
    return psycopg.connect(
        host=str(server.data), port=server.port, user="admin", autocommit=True, **{"dbname": "postgres", **options}
    )


@contextmanager
def running(directory: Path, **settings: str) -> Iterator[Server]:
    server = Server(directory, **settings)
    server.module = "tests.compat.dsql_node"
    server.environment["TEST_CLOCK_FILE"] = str(directory / "clock")
    (directory / "clock").touch()
    server.start()
    try:
        yield server
    finally:
        server.kill()


def with_fixture(factory: pytest.TempPathFactory, profile: str) -> Iterator[Server]:
    with running(factory.mktemp("dsql"), profile=profile) as server:
        with connect(server) as connection:
            for sql in FIXTURE:
                connection.execute(sql)
        yield server


@pytest.fixture(scope="module")
def strict_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    yield from with_fixture(tmp_path_factory, "dsql-strict")


@pytest.fixture(scope="module")
def dsql_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    yield from with_fixture(tmp_path_factory, "dsql")


def session(server: Server) -> Iterator[Connection]:
    with connect(server) as connection:
        yield connection


@pytest.fixture
def strict(strict_node: Server) -> Iterator[Connection]:
    yield from session(strict_node)


@pytest.fixture
def dsql(dsql_node: Server) -> Iterator[Connection]:
    yield from session(dsql_node)


def advance_clock(server: Server, seconds: int) -> None:
    with (server.directory / "clock").open("ab") as file:
        file.write(bytes(seconds))


@contextmanager
def fails(sqlstate: str, message: str) -> Iterator[None]:
    with pytest.raises(psycopg.Error) as caught:
        yield
    assert (caught.value.sqlstate, caught.value.diag.message_primary) == (sqlstate, message)


@contextmanager
def rolled_back(connection: Connection) -> Iterator[None]:
    connection.execute("BEGIN")
    try:
        yield
    finally:
        connection.execute("ROLLBACK")


@contextmanager
def table(connection: Connection, columns: str) -> Iterator[None]:
    """Provide a table `w` that statements can commit to."""
    connection.execute(f"CREATE TABLE w ({columns})")
    try:
        yield
    finally:
        connection.execute("ROLLBACK")
        connection.execute("DROP TABLE w CASCADE")


def one(connection: Connection, sql: str, *parameters: object) -> Any:
    return connection.execute(sql, parameters or None).fetchall()[0][0]


# ── statements ─────────────────────────────────────────────────────────────────────────────────────────────────────

OUTSIDE_BLOCK = ("VACUUM", "CREATE DATABASE", "CREATE INDEX CONCURRENTLY", "DROP INDEX CONCURRENTLY", "SELECT 1 AS OF")


@pytest.mark.parametrize("case", REFUSED, ids=lambda case: case.sql[:60])
def test_refused_statement(strict: Connection, dsql: Connection, case: Refused) -> None:
    for prepare in (False, False, True):  # the second time, the parse and plan caches know the text
        with fails(case.sqlstate, case.message):
            strict.execute(case.sql, prepare=prepare)
    with fails(case.sqlstate, case.message):
        strict.execute(f"SELECT 1; {case.sql}")
    if case.is_supported and case.sql.startswith(OUTSIDE_BLOCK):
        dsql.execute(case.sql)
    elif case.is_supported:
        with rolled_back(dsql):
            dsql.execute(case.sql)


@pytest.mark.parametrize("sql", ACCEPTED, ids=lambda sql: sql[:60])
def test_accepted_statement(strict: Connection, sql: str) -> None:
    with rolled_back(strict):
        strict.execute(sql)
    assert strict.execute("SELECT * FROM sys.dsql_refusals(%s)", [sql]).fetchall() == []


def test_every_rule_on_statements_has_a_case() -> None:
    for rule in (*rules.SYNTAX_RULES, *rules.SCHEMA_RULES):
        pattern = re.escape(rule.message).replace(r"\{\}", ".+")
        messages = [case.message for case in REFUSED if case.sqlstate == rule.sqlstate]
        assert any(re.fullmatch(pattern, each) for each in (WARNED.values() if rule.is_warning else messages)), rule


@pytest.mark.parametrize("sql", WARNED)
def test_unconfirmed_statement_warns_each_time(strict: Connection, sql: str) -> None:
    warnings: list[tuple[str | None, ...]] = []
    strict.add_notice_handler(lambda notice: warnings.append((notice.severity, notice.message_primary)))
    for _ in range(3):
        with rolled_back(strict):
            strict.execute(sql)
    assert warnings == [("WARNING", WARNED[sql])] * 3


def test_a_refusal_aborts_the_transaction(strict: Connection) -> None:
    strict.execute("BEGIN")
    with fails("0A000", "unsupported statement: Listen"):
        strict.execute("LISTEN c")
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        strict.execute("TRUNCATE t")
    assert strict.execute("COMMIT").statusmessage == "ROLLBACK"


def test_statements_of_functions_are_checked(strict: Connection) -> None:
    strict.execute("CREATE FUNCTION hides() RETURNS void LANGUAGE sql AS $a$DO $$ BEGIN RAISE LOG ''; END $$$a$")
    with fails("0A000", "unsupported PL/pgSQL feature: RAISE LOG/DEBUG"):
        strict.execute("SELECT hides()")
    strict.execute("DROP FUNCTION hides")


@pytest.mark.parametrize(
    ("body", "sqlstate", "message"),
    [
        ("TRUNCATE t", "0A000", "unsupported statement: Truncate"),
        ("EXECUTE 'TRUNCATE t'", "0A000", "unsupported statement: Truncate"),
        ("PERFORM pg_notify('c', '')", "0A000", "function pg_notify not supported"),
        ("CREATE TABLE x (); CREATE TABLE y ()", "0A000", TWO_DDL),
        ("CREATE TABLE x (); DELETE FROM t", "0A000", MIXED),
        ("FOR i IN 0..3000 LOOP INSERT INTO t (id, n) VALUES (i, i); END LOOP", "54000", ROW_LIMIT),
    ],
)
def test_statements_of_plpgsql_are_checked(strict: Connection, body: str, sqlstate: str, message: str) -> None:
    with fails(sqlstate, message):
        strict.execute(f"DO $$BEGIN {body}; END$$")


def test_each_transaction_of_a_block_has_its_own_limits(strict: Connection) -> None:
    with table(strict, "id int"):
        insert = "INSERT INTO w SELECT generate_series(1, 3000)"
        strict.execute(f"DO $$BEGIN {insert}; COMMIT; ALTER TABLE w ADD a int; COMMIT; {insert}; END$$")
        assert one(strict, "SELECT count(*) FROM w") == 6000


def test_the_rows_of_a_trigger_count(strict: Connection) -> None:
    body = "BEGIN INSERT INTO t (id, n) VALUES (NEW.id, 0); RETURN NEW; END"
    strict.execute(f"CREATE FUNCTION copies() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
    with table(strict, "id int"):
        strict.execute("CREATE TRIGGER copies AFTER INSERT ON w FOR EACH ROW EXECUTE FUNCTION copies()")
        with rolled_back(strict):
            strict.execute("INSERT INTO w SELECT generate_series(1, 1500)")
        with fails("54000", ROW_LIMIT):
            strict.execute("INSERT INTO w SELECT generate_series(1, 1501)")
    strict.execute("DROP FUNCTION copies")


@pytest.mark.parametrize("first", ["", "SELECT count(*) FROM w"])
@pytest.mark.parametrize(
    "undone", ["INSERT INTO w SELECT repeat('x', 3000) FROM generate_series(1, 3000)", "DROP TABLE w"]
)
def test_rollback_to_a_savepoint_takes_back_what_counts(strict: Connection, first: str, undone: str) -> None:
    insert = "INSERT INTO w SELECT repeat('x', 3000) FROM generate_series(1, 2999); INSERT INTO w VALUES (%s)"
    with table(strict, "a text"):
        strict.execute(f"BEGIN; {first}; SAVEPOINT s; {undone}; ROLLBACK TO s")
        strict.execute(insert % "repeat('x', 5000)")
        strict.execute("SAVEPOINT u")
        with fails("54000", ROW_LIMIT):
            strict.execute("INSERT INTO w VALUES ('')")
        strict.execute("ROLLBACK TO u; COMMIT")
        assert one(strict, "SELECT count(*) FROM w") == 3000


@pytest.mark.parametrize("clause", ["SKIP LOCKED", "NOWAIT"])
def test_two_transactions_lock_the_same_row(strict_node: Server, strict: Connection, clause: str) -> None:
    with table(strict, "id int PRIMARY KEY"), connect(strict_node) as other:
        strict.execute("INSERT INTO w VALUES (1), (2)")
        for connection in (strict, other):
            connection.execute("BEGIN")
            assert one(connection, f"SELECT id FROM w ORDER BY id LIMIT 1 FOR UPDATE {clause}") == 1
        other.execute("DELETE FROM w WHERE id = 1; COMMIT")
        with fails("40001", OC000):
            strict.execute("COMMIT")


def test_index_definitions(strict: Connection) -> None:
    with table(strict, "a text, id int PRIMARY KEY, dropped int, b int UNIQUE"):
        strict.execute("ALTER TABLE w DROP dropped")
        assert one(strict, "SELECT array_agg(indexdef ORDER BY indexname) FROM pg_indexes WHERE tablename = 'w'") == [
            "CREATE UNIQUE INDEX w_b_key ON public.w USING btree_index (b)",
            "CREATE UNIQUE INDEX w_pkey ON public.w USING btree_index (id) INCLUDE (a, b)",
        ]


def test_long_statements_are_checked(strict: Connection) -> None:
    values = ", ".join(f"({number}, 1)" for number in range(1000))
    for sql in (
        f"INSERT INTO t (id, n) VALUES {values} RETURNING pg_notify('c', '')",
        f"SELECT pg_notify('c', '{'x' * (2 * MIB)}')",
    ):
        for prepare in (False, True):
            with fails("0A000", "function pg_notify not supported"):
                strict.execute(sql, prepare=prepare)


def test_an_index_job_can_be_awaited_and_its_index_made_a_constraint(strict: Connection) -> None:
    with table(strict, "id int PRIMARY KEY, n int"):
        strict.execute("INSERT INTO w VALUES (1, 1)")
        assert one(strict, "CALL sys.wait_for_job(%s)", one(strict, "CREATE UNIQUE INDEX ASYNC u ON w (n)"))
        strict.execute("ALTER TABLE w ADD CONSTRAINT u UNIQUE USING INDEX u")  # The job must not hold locks any more.


def test_bare_numeric_is_rounded_to_six_places(strict: Connection, dsql: Connection) -> None:
    for connection, stored in ((strict, "1.123457"), (dsql, "1.1234567")):
        with table(connection, "a numeric"):
            connection.execute("ALTER TABLE w ADD b decimal")
            row = connection.execute("INSERT INTO w VALUES (1.1234567, 1.1234567) RETURNING *").fetchone()
            assert row == (Decimal(stored), Decimal(stored))


def test_versions_and_profile(strict: Connection, dsql: Connection) -> None:
    names = ("boreal.profile", "server_version", "server_version_num", "transaction_isolation")
    assert [one(strict, f"SHOW {name}") for name in names] == ["dsql-strict", "16.15", "160015", "repeatable read"]
    assert (one(strict, "SELECT version()"), strict.info.server_version) == ("PostgreSQL 16", 160015)
    types = "SELECT count(*), count(*) FILTER (WHERE supported_in_index) FROM sys.supported_datatypes()"
    assert strict.execute(types).fetchall() == [(24, 15)]
    dsql.execute("DISCARD ALL")
    assert (one(dsql, "SHOW boreal.profile"), one(dsql, "SHOW transaction_isolation")) == ("dsql", "repeatable read")


# ── transactions ───────────────────────────────────────────────────────────────────────────────────────────────────

DDL = "CREATE TABLE x (a int)"
DML = (
    "INSERT INTO t VALUES (1, 1)",
    "UPDATE t SET n = 1 WHERE id = -1",  # finds no row, as in a migration that is tested on empty tables
    "DELETE FROM t",
    "EXPLAIN ANALYZE DELETE FROM t",
    "WITH d AS (DELETE FROM t RETURNING id) SELECT * FROM d",
)


@pytest.mark.parametrize("prepare", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        (DDL, "CREATE TABLE y (a int)", TWO_DDL),
        ("GRANT SELECT ON t TO r", "CREATE INDEX ASYNC ON t (n)", TWO_DDL),
        ("DROP TABLE IF EXISTS nothing", DDL, TWO_DDL),
        *[(DDL, sql, MIXED) for sql in DML],
        *[(sql, DDL, MIXED) for sql in DML],
    ],
)
def test_ddl_needs_its_own_transaction(
    strict: Connection, dsql: Connection, first: str, second: str, message: str, prepare: bool
) -> None:
    for _ in range(2):  # the second time, a prepared statement takes the fast path
        with rolled_back(strict):
            strict.execute(first, prepare=prepare)
            strict.execute("SELECT count(*) FROM t")
            with fails("0A000", message):
                strict.execute(second, prepare=prepare)
    with fails("0A000", message):
        strict.execute(f"{first}; {second}")
    with rolled_back(dsql):
        dsql.execute(f"{first}; {second}")


def copy_rows(connection: Connection, count: int) -> None:
    with connection.cursor().copy("COPY w (id, n) FROM STDIN") as copy:
        copy.write("".join(f"{number}\t1\n" for number in range(count)))


def test_copy_is_dml(strict: Connection) -> None:
    with table(strict, "id int, n int"), rolled_back(strict), fails("0A000", MIXED):
        strict.execute(DDL)
        copy_rows(strict, 1)


def insert_rows(connection: Connection, count: int) -> None:
    connection.execute("INSERT INTO w SELECT generate_series(1, %s::int), 1", [count])


def insert_values(connection: Connection, count: int) -> None:
    connection.execute("INSERT INTO w VALUES " + ", ".join(f"({number}, 1)" for number in range(count)))


def then_single_rows(prepare: bool) -> Callable[[Connection, int], None]:
    def write(connection: Connection, count: int) -> None:
        with connection.transaction():
            insert_rows(connection, count - 5)
            for number in range(5):
                connection.execute(f"INSERT INTO w VALUES ({-number if not prepare else '%s'}, 1)",
                                   [-number] if prepare else None, prepare=prepare)  # fmt: skip

    return write


def in_workers(connection: Connection, count: int) -> None:
    """Write the rows in two statements that are too long for the node's main process."""
    with connection.transaction():
        for low, high in ((1, 1500), (1501, count)):
            connection.execute(f"INSERT INTO w SELECT generate_series({low}, {high}), 1 /* {'x' * TEXT_HERE_MAX} */")


def update_and_delete(connection: Connection, count: int) -> None:
    insert_rows(connection, 2000)
    try:
        with connection.transaction():
            for _ in range(4):  # on the fast path, such a statement may be undone and run again
                connection.execute("UPDATE w SET n = n + 1 WHERE id BETWEEN %s AND %s", [1, 500], prepare=True)
            connection.execute("DELETE FROM w WHERE id <= %s", [count - 2000])
    finally:
        connection.execute("DELETE FROM w")


WRITERS = {
    "select": insert_rows, "values": insert_values, "copy": copy_rows, "inline": then_single_rows(False),
    "fast path": then_single_rows(True), "workers": in_workers, "update": update_and_delete,
}  # fmt: skip


@pytest.mark.parametrize(
    ("columns", "writer"),
    [*[("id int PRIMARY KEY, n int, UNIQUE (n, id)", name) for name in WRITERS], ("id int, n int", "copy"),
     ("id int, n int", "select")],
)  # fmt: skip
def test_row_limit(strict: Connection, dsql: Connection, columns: str, writer: str) -> None:
    with table(strict, columns):
        with fails("54000", ROW_LIMIT):
            WRITERS[writer](strict, 3001)
        assert one(strict, "SELECT count(*) FROM w") == 0
        WRITERS[writer](strict, 3000)
    with table(dsql, columns):
        WRITERS[writer](dsql, 3001)


def test_an_undone_statement_does_not_count() -> None:
    """A statement on the fast path is undone only if it is slow, which a client cannot arrange."""
    transaction = StrictTransaction(Mock(), 1, int)
    transaction.start(bootstrap_catalog(), 0)
    transaction.begin_dml()
    for _ in range(2):
        transaction.begin_statement()
        transaction.put(prefix(FIRST_USER_STORAGE_ID, 0) + b"key", b"row", INSERT)
    transaction.undo_statement()
    assert transaction.row_count == 1


def test_row_limit_counts_cascades_and_fails_at_the_statement(strict: Connection) -> None:
    with table(strict, "id int PRIMARY KEY, parent int REFERENCES t ON DELETE CASCADE"):
        strict.execute("INSERT INTO t VALUES (1, 1)")
        insert_rows(strict, 3000)
        with rolled_back(strict), fails("54000", ROW_LIMIT):
            strict.execute("DELETE FROM t")
        strict.execute("DELETE FROM w WHERE id = 1")
        strict.execute("DELETE FROM t")


def test_transaction_size_is_checked_at_commit(strict: Connection, dsql: Connection) -> None:
    fill = "BEGIN; INSERT INTO w SELECT generate_series(1, 10), repeat('x', {})"
    with table(strict, "id int PRIMARY KEY, s text"), table(dsql, "id int PRIMARY KEY, s text"):
        strict.execute(fill.format(MIB))
        with fails("54000", "transaction size limit 10mb exceeded"):
            strict.execute("COMMIT")
        strict.execute(fill.format(MIB - 200) + "; COMMIT")
        dsql.execute(fill.format(MIB) + "; COMMIT")


def _value(name: str, shown: str, size: int, value: str = "repeat('x', {})") -> tuple[str, str, int, str]:
    return f"a {name}", f"{value}::{name}", size, f"datatype limit greater than {size} bytes not supported for {shown}"


SIZES = [
    _value("bpchar", "char", 4096),
    _value("varchar", "varchar", 65535),
    _value("text", "text", MIB),
    _value("text", "text", MIB, "(repeat('é', 1000) || repeat('x', {} - 2000))"),
    _value("bytea", "bytea", MIB),
    _value("json", "json", MIB, "to_json(repeat('x', {} - 2))"),
    _value("jsonb", "jsonb", MIB, "to_jsonb(repeat('x', {} - 2))"),
    ("a text PRIMARY KEY", "repeat('x', {})", 1981, "key size too large"),
    # The primary key is part of an index key. Boreal's encoding adds 2 bytes for the second column, and DSQL's 7.
    ("a text PRIMARY KEY, b text UNIQUE", "repeat('x', 500), repeat('x', {})", 1479, "key size too large"),
    # The row's encoding takes 11 bytes.
    ("a text, b text", f"repeat('x', {MIB}), repeat('x', {{}})", MIB - 11, "maximum row size exceeded"),
]


@pytest.mark.parametrize(("columns", "values", "size", "message"), SIZES)
def test_size_limit(strict: Connection, dsql: Connection, columns: str, values: str, size: int, message: str) -> None:
    with table(strict, columns), table(dsql, columns):
        with fails("54000", message):
            strict.execute(f"INSERT INTO w VALUES ({values.format(size + 1)})")
        for connection, allowed in ((strict, size), (dsql, size + 1)):
            with rolled_back(connection):
                connection.execute(f"INSERT INTO w VALUES ({values.format(allowed)})")


@pytest.mark.parametrize(
    ("kind", "create", "existing", "maximum", "message"),
    [
        ("SCHEMA", "", 1, OBJECTS_MAX, "creating more than 1000 schemas is not allowed"),
        ("TABLE", "(a int)", 3, OBJECTS_MAX, "creating more than 1000 tables not allowed"),
        ("VIEW", "AS SELECT 1", 1, OBJECTS_MAX, "creating more than 5000 views not allowed"),
        ("SEQUENCE", "CACHE 1", 1, OBJECTS_MAX, "creating more than 5000 sequences not allowed"),
    ],
)
def test_object_count(strict: Connection, kind: str, create: str, existing: int, maximum: int, message: str) -> None:
    names = [f"o{number}" for number in range(maximum - existing)]
    for name in names:
        strict.execute(f"CREATE {kind} {name} {create}")
    with fails("54000", message):
        strict.execute(f"CREATE {kind} x {create}")
    strict.execute(f"DROP {kind} {', '.join(names)}")


def test_the_real_object_counts_are_those_in_the_messages() -> None:
    assert [rule.maximum for rule in rules.OBJECT_COUNTS] == [1000, 1000, 5000, 5000]


def test_transaction_age(strict_node: Server, strict: Connection) -> None:
    with table(strict, "id int"):
        strict.execute("BEGIN; INSERT INTO w VALUES (1)")
        advance_clock(strict_node, 240)  # a slow machine has a minute left
        strict.execute("COMMIT")
        for first, last in (("INSERT INTO w VALUES (2)", "COMMIT"), ("SELECT 1", "COMMIT"), ("TABLE w", "TABLE w")):
            strict.execute(f"BEGIN; {first}")
            advance_clock(strict_node, 301)
            strict.execute("SELECT 1")
            with fails("54000", TOO_OLD):
                strict.execute(last)
            strict.execute("ROLLBACK")
        assert one(strict, "SELECT count(*) FROM w") == 1


def test_query_memory(strict: Connection) -> None:
    sort = "SELECT count(*) FROM (SELECT repeat('x', 1 << 16) || i FROM generate_series(1, %s::int) i ORDER BY 1) s"
    assert one(strict, sort, 1500) == 1500  # 94 MiB
    with fails("54000", "query requires more than allowed temp space of 131072 KB to execute"):
        one(strict, sort, 4000)


# ── connections ────────────────────────────────────────────────────────────────────────────────────────────────────


def test_an_old_connection_ends_after_its_transaction(strict_node: Server) -> None:
    with ExitStack() as stack:
        idle, busy = (stack.enter_context(connect(strict_node)) for _ in range(2))
        advance_clock(strict_node, 3500)
        busy.execute("BEGIN; SELECT pg_sleep(0.1)")
        idle.execute("SELECT 1")
        advance_clock(strict_node, 101)
        for connection in (idle, busy):
            # libpq passes an error that it reads together with the end of a reply to the notice handler.
            said: list[tuple[str | None, str | None]] = []
            connection.add_notice_handler(lambda each, said=said: said.append((each.sqlstate, each.message_primary)))  # type: ignore[misc]
            with pytest.raises(psycopg.OperationalError) as caught:
                for _ in range(3000):
                    connection.execute("COMMIT" if connection.info.transaction_status else "SELECT 1")
                    time.sleep(0.02)
            said.append((caught.value.sqlstate, caught.value.diag.message_primary))
            assert ("57P01", "terminating connection because it is older than 60 minutes") in said
            if connection is idle:
                busy.execute("SELECT 1")


def test_message_size(strict: Connection, dsql: Connection) -> None:
    def send(connection: Connection, message_bytes: int) -> None:
        size = message_bytes - 20  # the rest of a Bind message with one parameter, one format each way and no names
        assert connection.execute("SELECT length(%b)", [bytes(size)]).fetchall() == [(size,)]

    send(strict, 10 * MIB)
    send(dsql, 10 * MIB + 1)
    with pytest.raises(psycopg.OperationalError):  # the client may see the end of the connection before the error
        send(strict, 10 * MIB + 1)
    assert strict.closed


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"options": "-c default_transaction_read_only=on"}, 'parameter "default_transaction_read_only" not supported'),
        ({"options": "-c statement_timeout=5"}, 'setting configuration parameter "statement_timeout" not supported'),
        ({"dbname": "template1"}, 'database "template1" does not exist'),
    ],
)
def test_refused_connection(strict_node: Server, dsql_node: Server, options: dict[str, str], message: str) -> None:
    with pytest.raises(psycopg.OperationalError, match=f"FATAL: .*{message}"):
        connect(strict_node, **options)
    connect(dsql_node, **options).close()
    connect(strict_node, options="-c search_path=app", application_name="x").close()


def test_a_cancel_request_is_ignored(strict_node: Server, strict: Connection) -> None:
    strict.pgconn.send_query(b"SELECT pg_sleep(0.3)")
    with connect(strict_node) as other:
        other.execute("SELECT 1")
    strict.cancel()
    result = strict.pgconn.get_result()
    assert result is not None
    assert result.status == psycopg.pq.ExecStatus.TUPLES_OK
    assert strict.pgconn.get_result() is None


def test_a_budget_wait_can_be_canceled_and_its_session_ended(strict_node: Server, strict: Connection) -> None:
    strict.execute("CREATE ROLE indebted LOGIN")
    strict.execute("ALTER ROLE indebted SET boreal.dpu_per_minute = 1e-9")
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'DpuBudget'"
    with psycopg.connect(strict_node.dsn, user="indebted", autocommit=True) as role:
        role.execute("SHOW timezone")  # never waits, but runs up a debt
        role.pgconn.send_query(b"SELECT 1")
        while not one(strict, waiting):
            time.sleep(0.01)
        role.cancel()
        result = role.pgconn.get_result()
        assert result is not None
        assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"57014"
        assert role.pgconn.get_result() is None
        assert one(strict, "SELECT sys.terminate_session(%s)", role.info.backend_pid)
        with pytest.raises(psycopg.OperationalError):
            role.execute("SHOW timezone")
    strict.execute("DROP ROLE indebted")


def test_misspelled_parameters_of_boreal_are_refused(dsql_node: Server, dsql: Connection) -> None:
    for start in ("SET", "ALTER ROLE admin SET", "ALTER DATABASE postgres SET"):
        with pytest.raises(psycopg.errors.InvalidName, match="boreal.commit_failure_share"):
            dsql.execute(f"{start} boreal.commit_failure_rate = 1")
    dsql.execute("ALTER ROLE admin RESET boreal.commit_failure_rate")  # an earlier release may have stored it
    with pytest.raises(psycopg.OperationalError, match="reserved prefix"):
        connect(dsql_node, options="-c Boreal.read_only=on")


# ── the profile dsql ───────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("mine", "theirs", "message"),
    [
        ("UPDATE w SET n = n + 1", "UPDATE w SET n = n + 100", OC000),
        ("SELECT * FROM w FOR UPDATE", "UPDATE w SET n = 5 WHERE id = 1", OC000),
        ("SELECT * FROM w FOR UPDATE", "SELECT * FROM w FOR UPDATE", OC000),
        ("INSERT INTO w VALUES (2, 0)", "INSERT INTO w VALUES (2, 1)", OC000),
        ("DELETE FROM w", "ALTER TABLE w ADD a int", OC001),
        ("ALTER TABLE w ADD a int", "UPDATE w SET n = 5", None),
    ],
)  # fmt: skip
def test_nothing_blocks_and_the_last_commit_loses(
    dsql_node: Server, dsql: Connection, mine: str, theirs: str, message: str | None
) -> None:
    with table(dsql, "id int PRIMARY KEY, n int"), connect(dsql_node, options="-c lock_timeout=1") as other:
        dsql.execute("INSERT INTO w VALUES (1, 0)")
        dsql.execute(f"BEGIN; {mine}")
        other.execute(theirs)
        with fails("40001", message) if message else ExitStack():
            dsql.execute("COMMIT")


def test_refusals_of_a_text_and_of_the_schema(dsql: Connection) -> None:
    text = "SELECT 1; CREATE TABLE x (a serial, b text[]); TRUNCATE x"
    assert dsql.execute("SELECT statement, sqlstate, message FROM sys.dsql_refusals(%s)", [text]).fetchall() == [
        (2, "42704", 'type "serial" does not exist'),
        (2, "0A000", "datatype text[] not supported"),
        (3, "0A000", "unsupported statement: Truncate"),
    ]
    assert dsql.execute("SELECT * FROM sys.dsql_refusals('SELEC')").fetchall() == [
        (None, "42601", 'syntax error at or near "SELEC"')
    ]
    with table(dsql, "a bytea PRIMARY KEY, b int[]"):
        assert set(dsql.execute("SELECT * FROM sys.dsql_schema_refusals()")) == {
            ("public", "w", "0A000", "datatype integer[] not supported"),
            ("public", "w_pkey", "0A000", "datatype bytea is not supported in a key"),
        }


# ── forced commit failures ─────────────────────────────────────────────────────────────────────────────────────────


def in_pipeline(connection: Connection, count: int) -> None:
    connection.cursor().executemany("INSERT INTO w VALUES (%s, 1)", [[number] for number in range(count)])


def prepared_row(connection: Connection, count: int) -> None:
    connection.execute("INSERT INTO w VALUES (%s, 1)", [count], prepare=True)


def simple_row(connection: Connection, count: int) -> None:
    connection.execute(f"INSERT INTO w VALUES ({count}, 1)", prepare=False)


@pytest.mark.parametrize("isolation", ["repeatable read", "read committed"])
@pytest.mark.parametrize("write", [simple_row, prepared_row, in_pipeline, insert_rows, copy_rows, WRITERS["fast path"]])
@pytest.mark.parametrize("columns", ["id int, n int", "id int, n int, UNIQUE (id, n) DEFERRABLE INITIALLY DEFERRED"])
def test_forced_failure_on_every_commit_path(
    dsql: Connection, isolation: str, write: Callable[[Connection, int], None], columns: str
) -> None:
    dsql.execute(f"SET default_transaction_isolation = '{isolation}'; SET boreal.commit_failure_share = 1")
    with table(dsql, columns):  # DDL and reads never fail
        for _ in range(3):
            with fails("40001", OC000):
                write(dsql, 10)
        assert one(dsql, "SELECT count(*) FROM w") == 0
        dsql.execute("RESET boreal.commit_failure_share")
        write(dsql, 10)


def test_failure_share_of_the_node_and_a_schema_from_another_profile(tmp_path: Path) -> None:
    with running(tmp_path) as server, connect(server) as connection:
        assert one(connection, "SHOW boreal.profile") == "postgres"
        connection.execute("CREATE TABLE w (id serial PRIMARY KEY, tags text[])")
        connection.execute("ALTER ROLE admin SET default_transaction_isolation = 'read committed'")
        connection.execute("CREATE ROLE r; ALTER DATABASE postgres OWNER TO admin; ALTER ROLE admin NOSUPERUSER")
    with running(tmp_path, profile="dsql-strict", commit_failure_share="0.5") as server, connect(server) as connection:
        assert one(connection, "SHOW transaction_isolation") == "repeatable read"
        connection.execute("ALTER TABLE w ADD n int")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):  # the recipe in docs/reference/dsql.md
            connection.execute("CREATE SCHEMA s AUTHORIZATION r")
        connection.execute("CREATE SCHEMA s CREATE TABLE x (a int)")
        failures = 0
        for _ in range(100):
            try:
                connection.execute("INSERT INTO w DEFAULT VALUES")
            except psycopg.errors.SerializationFailure:
                failures += 1
        assert 20 <= failures <= 80  # six standard deviations
        assert one(connection, "SELECT count(*) FROM w") == 100 - failures
        connection.execute("BEGIN; SET LOCAL boreal.commit_failure_share = 0; DELETE FROM w; COMMIT")
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            connection.execute("SET boreal.commit_failure_share = 1.5")


def test_large_values_in_a_table_that_a_rollback_only_session_has_made(strict_node: Server) -> None:
    with connect(strict_node, options="-c boreal.read_only_session=rollback") as connection:
        connection.execute("BEGIN; CREATE TABLE tried (v text); INSERT INTO tried VALUES (repeat('x', 100000))")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="not supported for text"):
            connection.execute(f"INSERT INTO tried VALUES (repeat('x', {MIB + 1}))")
