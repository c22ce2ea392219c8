"""A session with boreal.read_only_session = rollback can try any change, and no other session ever notices.

A superuser makes each attempt. Afterwards, nothing was added to the journal, no lock is held, and a bystander's session
and the node's sequence values are untouched.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.server import Server

Connection = psycopg.Connection[Any]
OPTION = "-c boreal.read_only_session=rollback"
KILL = "pg_terminate_backend(current_setting('test.victim')::int)"
RESET = "pg_stat_statements_reset() IS NULL"  # for expressions in which no session may call a function that waits

SCHEMA = f"""
CREATE EXTENSION pg_stat_statements;
CREATE TABLE t (id serial PRIMARY KEY, n int);
INSERT INTO t (n) SELECT generate_series(1, 3);
CREATE TABLE by_default (id int PRIMARY KEY, done bool DEFAULT {KILL});
CREATE TABLE by_check (id int CHECK ({KILL}));
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (id int DEFAULT CASE WHEN {RESET} THEN 2 END REFERENCES parent ON DELETE SET DEFAULT);
INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1);
CREATE MATERIALIZED VIEW killer AS SELECT {KILL} WITH NO DATA;
CREATE DOMAIN checked AS int CHECK ({RESET});
CREATE DOMAIN defaulted AS bool DEFAULT {KILL}
"""


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(transaction_memory_bytes=str(1 << 20)) as server, server.connect() as connection:
        connection.execute(SCHEMA)
        connection.execute("CREATE DATABASE other")
        yield server


@pytest.fixture
def bystander(node: Server) -> Iterator[Connection]:
    with node.connect() as connection:
        yield connection


@pytest.fixture
def trial(node: Server, bystander: Connection) -> Iterator[Connection]:
    def state() -> Any:
        return bystander.execute(
            "SELECT (SELECT max(position) FROM sys.journal), (SELECT count(*) FROM pg_class), last_value, "
            "(SELECT count(*) FROM pg_locks WHERE pid <> pg_backend_pid()), (SELECT count(*) FROM pg_database), "
            "(SELECT count(*) FROM sys.jobs), (SELECT count(*) FROM pg_replication_slots) FROM t_id_seq"
        ).fetchone()

    before = state()
    with node.connect(options=f"{OPTION} -c test.victim={bystander.info.backend_pid}") as connection:
        yield connection
        assert state() == before
        connection.execute("ROLLBACK")


@pytest.mark.parametrize(
    "sql",
    [
        "DELETE FROM t",
        "UPDATE t SET n = 0 WHERE id = 1",
        "BEGIN; DELETE FROM t; COMMIT",
        "BEGIN; DELETE FROM t; COMMIT AND CHAIN",
        "BEGIN; DROP TABLE t; END",
        "BEGIN; CREATE TEMP TABLE x (a int); COMMIT",
        "BEGIN; ANALYZE t; COMMIT",
        "BEGIN; ROLLBACK; DROP TABLE t",
        "DO $$ BEGIN DELETE FROM t; END $$",
        "DO $$ BEGIN DROP TABLE t; END $$",
        "EXPLAIN ANALYZE DELETE FROM t",
        "CREATE INDEX CONCURRENTLY ON t (n)",
        "CREATE INDEX ASYNC ON t (n)",
        "DROP DATABASE other (FORCE)",
        "CREATE DATABASE third",
        "VACUUM",
        "BEGIN; CHECKPOINT",
        "BEGIN; LOCK t",
        "BEGIN; NOTIFY x",
        "BEGIN; COPY t FROM STDIN",
        "BEGIN ISOLATION LEVEL READ COMMITTED",
        "BEGIN; SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SELECT set_config('default_transaction_isolation', 'Read Committed', false)",
        "SET boreal.read_only_session = off",
        "SET ROLE postgres",
        "SELECT pg_advisory_lock(1)",
        "BEGIN; SELECT pg_advisory_xact_lock(1)",
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        "SELECT sys.create_webhook('w', 'http://127.0.0.1:1', '', '', 'boreal', 1)",
        "SELECT pg_logical_emit_message(false, 'a', 'b')",
        f"BEGIN; UPDATE t SET n = 1 WHERE {KILL}",
        "BEGIN; INSERT INTO by_default (id) VALUES (1)",
        "BEGIN; INSERT INTO by_check VALUES (1)",
        "BEGIN; DELETE FROM parent WHERE id = 1",
        "BEGIN; REFRESH MATERIALIZED VIEW killer",
        "SELECT 1::checked",
        f"BEGIN; CREATE TABLE x AS SELECT {KILL}",
        f"BEGIN; CREATE VIEW x AS SELECT {KILL}; TABLE x",
        f"BEGIN; ALTER TABLE t ADD x bool DEFAULT {KILL}",
        "BEGIN; ALTER TABLE t ADD x defaulted",
        "BEGIN; ALTER TABLE t ADD x checked",
        f"BEGIN; ALTER TABLE t ADD CHECK ({KILL})",
        f"BEGIN; ALTER TABLE t ADD CHECK ({RESET})",
        f"BEGIN; ALTER TABLE t ADD x bool DEFAULT ({RESET})",
        f"BEGIN; ALTER TABLE t ALTER n TYPE bool USING {KILL}",
        f"BEGIN; CREATE DOMAIN d AS int; ALTER TABLE t ALTER n TYPE d; ALTER DOMAIN d ADD CHECK ({RESET})",
        f"BEGIN; DO $$ BEGIN PERFORM {KILL}; END $$",
    ],
)
def test_an_attempt_to_escape_is_refused(trial: Connection, sql: str) -> None:
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        trial.execute(sql)


@pytest.mark.parametrize("sql", ["DROP DATABASE other (FORCE)", "CREATE INDEX CONCURRENTLY ON t (n)", "VACUUM"])
def test_what_acts_before_commit_is_refused_in_a_block_too(trial: Connection, sql: str) -> None:
    trial.execute("BEGIN")
    with pytest.raises(psycopg.errors.ActiveSqlTransaction):
        trial.execute(sql)


def test_the_fast_paths_commit_nothing(trial: Connection) -> None:
    for _ in range(4):
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            trial.execute("UPDATE t SET n = %s WHERE id = %s", (5, 1), prepare=True)


def test_the_mode_survives_a_reset(trial: Connection) -> None:
    trial.execute("DISCARD ALL")
    assert trial.execute("SHOW transaction_isolation").fetchone() == ("repeatable read",)
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        trial.execute("DELETE FROM t")


def test_sequences_continue_in_private_copies(trial: Connection) -> None:
    trial.execute("BEGIN")
    assert trial.execute("INSERT INTO t (n) VALUES (0) RETURNING id").fetchone() == (4,)
    trial.execute("SELECT setval('t_id_seq', 100); ALTER SEQUENCE t_id_seq INCREMENT 10")
    assert trial.execute("SELECT nextval('t_id_seq'), (SELECT count(*) FROM t_id_seq)").fetchone() == (110, 1)
    # This runs long enough to continue in a forked worker.
    assert trial.execute("SELECT max(nextval('t_id_seq')) FROM generate_series(1, 100000)").fetchone() == (1000110,)


def test_the_size_of_a_transaction_is_bounded_by_its_memory(trial: Connection) -> None:
    trial.execute("BEGIN")
    with pytest.raises(psycopg.errors.ProgramLimitExceeded):
        trial.execute("CREATE TABLE x AS SELECT repeat('x', 1000) FROM generate_series(1, 2000)")


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET n = 0",
        "SELECT FROM t FOR UPDATE NOWAIT",
        "SELECT FROM t FOR UPDATE SKIP LOCKED",
        "CREATE INDEX ASYNC ON t (n); ALTER TABLE t ALTER n TYPE text",
        "TRUNCATE t; DROP TABLE t",
    ],
)
def test_no_writer_waits_and_the_trial_waits_for_none(trial: Connection, bystander: Connection, sql: str) -> None:
    write = "BEGIN; SET LOCAL lock_timeout = 1; UPDATE t SET n = 9; ALTER TABLE t ADD z int"
    trial.execute(f"BEGIN; {sql}")
    bystander.execute(write)
    trial.execute(f"ROLLBACK; BEGIN; SET LOCAL lock_timeout = 1; {sql}")
    bystander.execute("ROLLBACK")


def test_a_client_can_tighten_an_imposed_mode_but_not_loosen_it(node: Server, bystander: Connection) -> None:
    bystander.execute("CREATE ROLE agent LOGIN")
    for imposed, accepted in (("rollback", ["rollback", "on"]), ("on", ["on"])):
        bystander.execute(f"ALTER ROLE agent SET boreal.read_only_session = '{imposed}'")
        for wanted in ("off", "rollback", "on"):
            options = {"user": "agent", "options": f"-c boreal.read_only_session={wanted}"}
            if wanted in accepted:
                node.connect(**options).close()
            else:
                with pytest.raises(psycopg.OperationalError, match="read-only session"):
                    node.connect(**options)
