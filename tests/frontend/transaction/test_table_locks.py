"""DDL and LOCK TABLE have PostgreSQL's lock levels, and COMMIT checks them and the names that were resolved.

Method: a lock level is measured by the modes that LOCK TABLE … NOWAIT still gets, on Boreal and on PostgreSQL.
REPEATABLE READ stands in for another region where that makes no difference. Waits are in `interleavings.txt`, and
`tests/cluster/test_ddl_against_writes.py` enumerates the outcomes.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, nullcontext
from functools import partial
from itertools import product
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.frontend.session.test_cleanup import while_waiting
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]
Sessions = tuple[Connection, Connection]

RR = "BEGIN ISOLATION LEVEL REPEATABLE READ"
MODES = (
    "ACCESS SHARE", "ROW SHARE", "ROW EXCLUSIVE", "SHARE UPDATE EXCLUSIVE", "SHARE", "SHARE ROW EXCLUSIVE", "EXCLUSIVE",
    "ACCESS EXCLUSIVE",
)  # fmt: skip
SETUP = """
CREATE SCHEMA live; CREATE SCHEMA staged; CREATE SEQUENCE s; CREATE TYPE e AS ENUM ('a', 'b');
CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2);
CREATE TABLE t (id int PRIMARY KEY, a int, e e); INSERT INTO t VALUES (1, 1); CREATE TABLE staged.t (LIKE t);
ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES p NOT VALID, ADD CONSTRAINT c CHECK (a > 0) NOT VALID;
CREATE TABLE whole (a int) PARTITION BY LIST (a); CREATE TABLE part PARTITION OF whole FOR VALUES IN (1);
CREATE TABLE loose (a int); CREATE VIEW v AS SELECT id FROM t
"""
WEAK_DDL = [
    "ALTER TABLE t VALIDATE CONSTRAINT f",
    "ALTER TABLE t VALIDATE CONSTRAINT c",
    "ALTER TABLE t ALTER a SET STATISTICS 5, ALTER a SET (n_distinct = 1), SET (fillfactor = 50), CLUSTER ON t_pkey",
    "ALTER TABLE whole ATTACH PARTITION loose FOR VALUES IN (2)",
    "COMMENT ON TABLE t IS 'a'; COMMENT ON COLUMN t.a IS 'a'; COMMENT ON CONSTRAINT c ON t IS 'a'",
    "CREATE STATISTICS ON id, a FROM t",
    "CREATE TABLE child () INHERITS (t)",
]


@contextmanager
def _connect(dsn: str) -> Iterator[Sessions]:
    connect = partial(psycopg.connect, dsn, autocommit=True, options="-c search_path=front,live")
    with connect() as one, connect() as two:
        one.execute(SETUP)
        try:
            yield one, two
        finally:
            two.execute("ROLLBACK")
            one.execute("ROLLBACK; DROP SCHEMA IF EXISTS front, live, staged, retired CASCADE")


@pytest.fixture
def sessions(boreal: Server) -> Iterator[Sessions]:
    with _connect(boreal.dsn) as both:
        yield both


@pytest.mark.parametrize(
    ("migration", "name"),
    [
        ("CREATE OR REPLACE VIEW v AS SELECT a AS id FROM loose; INSERT INTO loose SELECT id FROM t", "v"),
        ("ALTER VIEW v RENAME TO o; CREATE TABLE v AS TABLE o", "v"),
        ("ALTER TABLE whole RENAME TO o; CREATE TABLE whole AS TABLE o", "whole"),
    ],
)
def test_a_migration_conflicts_with_a_write_through_its_relation(sessions: Sessions, migration: str, name: str) -> None:
    one, two = sessions
    two.execute("DELETE FROM t")
    one.execute(f"{RR}; {migration}")
    two.execute(f"INSERT INTO {name} VALUES (1)")
    with pytest.raises(psycopg.errors.SerializationFailure):
        one.execute("COMMIT")


@pytest.mark.parametrize(
    ("sql", "waits"),
    [
        ("SELECT run('SELECT 1') FROM t", False),
        ("INSERT INTO loose VALUES (1); SAVEPOINT s; SELECT run('SELECT run(''TABLE t'') FROM t')", False),
        ("SELECT run('DELETE FROM t WHERE false') FROM t", True),
        ("SELECT run('DELETE FROM t'), run('SELECT run(''TABLE t'') FROM t')", True),
        ("SELECT run('LOCK t IN ROW EXCLUSIVE MODE') FROM t", True),
        ("DELETE FROM t WHERE false; SELECT run('SELECT 1') FROM t, loose", True),
        ("SELECT run('SELECT 1') FROM t; DELETE FROM t WHERE id = 0", True),
        ("SELECT run('DECLARE c CURSOR FOR SELECT run(''SELECT 1'') FROM t')", True),
        ("DECLARE c CURSOR FOR SELECT run('SELECT 1') FROM t", True),
    ],
)
def test_revoke_does_not_wait_for_a_finished_query_with_routines(sessions: Sessions, sql: str, waits: bool) -> None:
    one, two = sessions
    one.execute("CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'")
    one.execute("GRANT SELECT ON t TO PUBLIC")
    two.execute(f"SET lock_timeout = {10 if waits else 30_000}")
    for statement in f"BEGIN; {sql}".split("; "):
        one.execute(statement, prepare=True)
    with pytest.raises(errors.LockNotAvailable) if waits else nullcontext():
        two.execute("REVOKE SELECT ON t FROM PUBLIC")
    one.execute("UPDATE t SET a = 2; COMMIT")


def _refused_modes(sessions: Sessions, sql: str) -> set[tuple[str, str]]:
    one, two = sessions
    one.execute(f"BEGIN; {sql}")
    refused = set()
    for table in ("t", "p", "loose", "whole"):
        for mode in reversed(MODES):
            try:
                two.execute(f"BEGIN; LOCK {table} IN {mode} MODE NOWAIT; ROLLBACK")
                if mode == MODES[-1]:
                    break
            except errors.LockNotAvailable:
                two.execute("ROLLBACK")
                refused.add((table, mode))
    one.execute("ROLLBACK")
    return refused


@pytest.mark.long
def test_lock_levels_are_those_of_postgresql(sessions: Sessions, oracle: Oracle) -> None:
    statements = [
        *[f"LOCK t IN {mode} MODE" for mode in MODES],
        *WEAK_DDL,
        "ALTER TABLE t ADD IF NOT EXISTS a int",
        "ALTER TABLE t ALTER a TYPE bigint",
        "ALTER TABLE t DISABLE TRIGGER USER",
        "ALTER TABLE t DROP CONSTRAINT f",
        "ALTER TABLE t RENAME a TO b",
        "ALTER TABLE loose ADD FOREIGN KEY (a) REFERENCES p",
        "ALTER TABLE loose ADD b int REFERENCES p",
        "ALTER TABLE whole DETACH PARTITION part",
        "CREATE TABLE n (a int REFERENCES p)",
        "CREATE TABLE n PARTITION OF whole DEFAULT",
        "CREATE POLICY n ON t USING (true)",
        "CREATE TRIGGER n BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "CLUSTER t USING t_pkey",
        "TRUNCATE p CASCADE",
        "DROP TYPE e CASCADE",
        "DROP TABLE part",
    ]
    with _connect(oracle.dsn) as theirs:
        for sql in statements:
            assert _refused_modes(sessions, sql) == _refused_modes(theirs, sql), sql
        for sql in ("CREATE INDEX ON t (a)", "REINDEX TABLE t"):  # They also change the table's record.
            assert _refused_modes(sessions, sql) == _refused_modes(theirs, sql) | {("t", "SHARE")}, sql


@pytest.mark.parametrize("begin", ["BEGIN", RR])
def test_weak_ddl_neither_blocks_nor_fails_writers(sessions: Sessions, begin: str) -> None:
    one, two = sessions
    for each in sessions:
        each.execute("SET lock_timeout = '1s'")
    write = "INSERT INTO t VALUES (nextval('s') + 1, 2); INSERT INTO whole VALUES (1)"
    for sql in [*WEAK_DDL, "GRANT SELECT ON t TO PUBLIC", "ALTER INDEX t_pkey RENAME TO k"]:
        one.execute(f"{begin}; {sql}")
        two.execute(write)
        two.execute(f"{begin}; {write}")
        one.execute("COMMIT")
        two.execute(f"{write}; COMMIT")


@pytest.mark.parametrize(
    "ddl",
    [
        "CREATE INDEX ON whole (counted(a))",
        "ALTER TABLE whole ADD CHECK (counted(a) > 0)",
        "ALTER TABLE whole ADD b int GENERATED ALWAYS AS (counted(a)) STORED",
        "ALTER TABLE loose ADD CHECK (counted(a) > 0), ADD FOREIGN KEY (a) REFERENCES p",
        "ALTER TABLE t ALTER a TYPE bigint USING counted(a)",
    ],
)
def test_ddl_reads_each_row_once_despite_a_writer(sessions: Sessions, ddl: str) -> None:
    one, two = sessions
    one.execute(
        """CREATE FUNCTION counted(a int) RETURNS int IMMUTABLE LANGUAGE plpgsql
            AS 'BEGIN RAISE NOTICE ''% %'', a, random(); RETURN a; END';
        CREATE TABLE last PARTITION OF whole DEFAULT; INSERT INTO whole VALUES (1); INSERT INTO loose VALUES (1)"""
    )
    seen: list[str] = []
    two.add_notice_handler(lambda notice: seen.append(str(notice.message_primary).split()[0]))
    one.execute("BEGIN; INSERT INTO last VALUES (2); INSERT INTO p VALUES (3)")
    with while_waiting(one, partial(two.execute, ddl)) as result:
        assert not result.done()
    result.result()
    assert sorted(seen) == (["1", "2"] if "whole" in ddl else ["1"])


def test_ddl_without_the_privilege_does_not_wait(sessions: Sessions) -> None:
    one, two = sessions
    one.execute("BEGIN; INSERT INTO t VALUES (2)")
    two.execute("SET ROLE pg_read_all_data; SET lock_timeout = '1s'")
    for sql in ("ALTER TABLE t ADD b int", "TRUNCATE t", "DROP TABLE t", "CREATE TABLE n (a int REFERENCES t)"):
        with pytest.raises(errors.InsufficientPrivilege):
            two.execute(sql)


@pytest.mark.parametrize(
    ("migration", "conflicts"),
    [
        ("ALTER TABLE t ADD b int; UPDATE t SET b = a; ALTER TABLE t DROP a", True),
        ("ALTER TABLE t RENAME TO o; CREATE TABLE t AS TABLE o; DROP TABLE o CASCADE", True),
        ("CREATE TABLE n AS TABLE v; TRUNCATE t", True),
        ("ALTER TABLE t ADD b int; SELECT a FROM t WHERE id = 2", True),
        ("ALTER TABLE t ADD b int; SAVEPOINT a; TABLE t; ROLLBACK TO a", True),
        pytest.param(f"TABLE t /* {'x' * TEXT_HERE_MAX} */; TRUNCATE t", True, id="forked worker"),
        ("ALTER TABLE t ADD b int DEFAULT 1; INSERT INTO t VALUES (3); TABLE p", False),
        ("TRUNCATE t; TABLE t", False),
        ("SAVEPOINT a; ALTER TABLE t ADD b int; TABLE t; ROLLBACK TO a; INSERT INTO t VALUES (3)", False),
    ],
)
def test_a_migration_conflicts_with_writers_if_it_reads(sessions: Sessions, migration: str, conflicts: bool) -> None:
    one, two = sessions
    for sql in [RR, *migration.split(";")]:
        one.execute(sql)
    two.execute("INSERT INTO t VALUES (2, 2)")
    assert _commit_fails(one) == conflicts


def _commit_fails(connection: Connection) -> bool:
    try:
        connection.execute("COMMIT")
    except errors.SerializationFailure:
        return True
    return False


@pytest.mark.parametrize(
    "ddl",
    [
        "ALTER TABLE t VALIDATE CONSTRAINT f; ALTER TABLE t ALTER a TYPE int USING a + 1",
        "ALTER TABLE t ALTER a TYPE int USING a + 1; ALTER TABLE t VALIDATE CONSTRAINT f",
        "ALTER TABLE t ADD b int DEFAULT 2; ALTER TABLE t ADD CONSTRAINT g FOREIGN KEY (b) REFERENCES p NOT VALID;"
        "ALTER TABLE t VALIDATE CONSTRAINT g",
    ],
)
def test_a_validated_foreign_key_keeps_its_parents(sessions: Sessions, ddl: str) -> None:
    one, two = sessions
    one.execute(f"{RR}; {ddl}")
    two.execute("DELETE FROM p WHERE id = 2")
    assert _commit_fails(one)


SWAP = "ALTER SCHEMA live RENAME TO retired; ALTER SCHEMA staged RENAME TO live"
NEW_SEQUENCE = "ALTER SEQUENCE s RENAME TO o; CREATE SEQUENCE s"


@pytest.mark.parametrize(
    ("ddl", "write", "conflicts"),
    [
        (SWAP, "INSERT INTO live.t VALUES (2)", True),
        (SWAP, "DELETE FROM t", True),
        ("ALTER SCHEMA staged RENAME TO front", "INSERT INTO t VALUES (2)", True),
        ("CREATE SCHEMA front CREATE TABLE t (id int)", "COPY t (id) FROM STDIN", True),
        ("CREATE TABLE staged.p (id int)", "SET search_path = staged, live; INSERT INTO p VALUES (3)", True),
        ("CREATE VIEW staged.p AS SELECT 1", "SET search_path = staged, live; TABLE p; DELETE FROM live.t", True),
        ("CREATE OR REPLACE VIEW v AS TABLE p", "INSERT INTO v VALUES (3)", True),
        (NEW_SEQUENCE, "INSERT INTO loose VALUES (nextval('s'))", True),
        (NEW_SEQUENCE, "INSERT INTO loose SELECT nextval(left('s', id)) FROM t", True),
        ("ALTER TYPE e RENAME TO o; CREATE DOMAIN e AS int", "INSERT INTO loose VALUES (length('a'::e::text))", True),
        ("ALTER TYPE e RENAME VALUE 'a' TO 'z'", "INSERT INTO t VALUES (2, 2, 'a')", True),
        ("ALTER TABLE whole ATTACH PARTITION loose DEFAULT", "DELETE FROM whole; DELETE FROM t", True),
        ("ALTER TYPE e ADD VALUE 'c'", "INSERT INTO t VALUES (2, 2, 'a')", False),
        ("CREATE TABLE staged.p (); CREATE TABLE n (); CREATE SCHEMA retired", "INSERT INTO p VALUES (3)", False),
        (SWAP, "TABLE t", False),
    ],
)
def test_a_writer_depends_on_the_names_it_resolved(sessions: Sessions, ddl: str, write: str, conflicts: bool) -> None:
    one, two = sessions
    one.execute(f"{RR}; SELECT count(*) FROM pg_am")
    two.execute(ddl)
    if write.startswith("COPY"):
        with one.cursor().copy(write) as copy:
            copy.write_row([2])
    else:
        one.execute(write)
    assert _commit_fails(one) == conflicts


@pytest.mark.parametrize(
    ("ddl", "inner"),
    [
        ("ALTER TABLE t ALTER a TYPE bigint USING run(a)", "UPDATE t SET e = 'a'"),
        ("ALTER TABLE t ADD b int DEFAULT run(1)", "DELETE FROM t"),
        ("ALTER TABLE t ADD CHECK (run(a) > 0)", "DELETE FROM v"),
    ],
)
def test_a_function_cannot_write_to_the_table_that_ddl_scans(sessions: Sessions, ddl: str, inner: str) -> None:
    function = "CREATE OR REPLACE FUNCTION run(int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN {}; RETURN $1; END $$"
    with pytest.raises(errors.FeatureNotSupported):
        sessions[0].execute(f"{function.format(inner)}; {ddl}")
    sessions[0].execute(f"{function.format('INSERT INTO p SELECT max(id) + 1 FROM p')}; {ddl}")


@pytest.mark.parametrize("volatility", ["STABLE", "VOLATILE"])
def test_a_function_sees_the_former_rows_during_a_rewrite(sessions: Sessions, oracle: Oracle, volatility: str) -> None:
    script = f"""INSERT INTO loose SELECT generate_series(1, 300);
        CREATE FUNCTION n() RETURNS int {volatility} LANGUAGE plpgsql AS 'BEGIN RETURN max(a) FROM loose; END';
        ALTER TABLE loose ADD b int DEFAULT n() + 0 * random(); ALTER TABLE loose ALTER a TYPE int USING a + n()"""
    with _connect(oracle.dsn) as theirs:
        for each in (theirs[0], sessions[0]):
            each.execute(script)
            assert each.execute("SELECT min(a), min(b), n() FROM loose").fetchall() == [(301, 300, 600)]


@pytest.mark.long
def test_a_bulk_transaction_does_not_conflict_with_unrelated_ddl(sessions: Sessions) -> None:
    one, two = sessions
    one.execute("BEGIN; CREATE TABLE n (id int NOT NULL); INSERT INTO n SELECT generate_series(1, 110000)")
    one.execute("ALTER TABLE n ADD PRIMARY KEY (id)")
    for sql in ("CREATE TABLE o (id serial PRIMARY KEY)", "INSERT INTO o DEFAULT VALUES", "ANALYZE o", "DROP TABLE o"):
        two.execute(sql)
    two.execute(f"{RR}; CREATE TABLE later ()")
    one.execute("COMMIT")
    two.execute("COMMIT")


def test_a_new_foreign_key_does_not_deadlock_with_row_locks(sessions: Sessions) -> None:
    one, two = sessions
    one.execute("BEGIN; TABLE p FOR UPDATE")
    with while_waiting(one, partial(two.execute, "ALTER TABLE loose ADD FOREIGN KEY (a) REFERENCES p")) as result:
        one.execute("TABLE loose FOR UPDATE")
    result.result()


@pytest.mark.parametrize("use", ["SELECT nextval('s')", "SELECT setval('s', 5)"])
@pytest.mark.parametrize(
    "ddl",
    [
        "GRANT USAGE ON ALL SEQUENCES IN SCHEMA live TO PUBLIC",
        "REVOKE ALL ON SEQUENCE s FROM PUBLIC",
        "COMMENT ON SEQUENCE s IS 'a'",
        "CREATE TABLE numbered (a int DEFAULT nextval('s'))",
    ],
)
@pytest.mark.parametrize("order", [1, -1])
def test_ddl_that_keeps_the_values_of_a_sequence_does_not_block_its_use(
    sessions: Sessions, use: str, ddl: str, order: int
) -> None:
    for session, sql in zip(sessions, [use, ddl][::order], strict=True):
        session.execute(f"BEGIN; SET LOCAL lock_timeout = '5s'; {sql}")
    for session in reversed(sessions):
        session.execute("COMMIT")


@pytest.mark.parametrize(
    "change",
    [
        "INSERT INTO loose SELECT count(*) FROM loose",
        "INSERT INTO p SELECT generate_series(10, 30000)",
        "INSERT INTO p VALUES (7); SAVEPOINT s; INSERT INTO p VALUES (8); ROLLBACK TO s",
        "CREATE FUNCTION f() RETURNS int RETURN 1",
        "SELECT setval('s', count(*) + 1) FROM loose",
    ],
)
@pytest.mark.parametrize("mode", ["SHARE UPDATE EXCLUSIVE", "SHARE", "ACCESS EXCLUSIVE"])
@pytest.mark.parametrize("target", ["loose", "whole"])
def test_a_writer_that_lock_table_could_not_block_fails(
    sessions: Sessions, change: str, mode: str, target: str
) -> None:
    holder, writer = sessions
    writer.execute(f"{RR}; INSERT INTO {target} SELECT count(*) + 1 FROM loose")
    holder.execute(f"BEGIN; LOCK loose IN {mode} MODE; {change}; COMMIT")
    conflicts = target == "loose" and mode != "SHARE UPDATE EXCLUSIVE"
    with pytest.raises(errors.SerializationFailure) if conflicts else nullcontext():
        writer.execute("COMMIT")


@pytest.mark.parametrize("option", ["AS int", "CACHE 1", "START 2", "INCREMENT -1", "MAXVALUE 5 CYCLE", "OWNED BY t.a"])
def test_rollback_undoes_the_use_of_an_altered_sequence(sessions: Sessions, oracle: Oracle, option: str) -> None:
    def following(session: Connection, before: str, use: str, end: str) -> Any:
        session.execute(f"DROP SEQUENCE s; CREATE SEQUENCE s; SELECT {before}")
        session.execute(f"BEGIN; SAVEPOINT a; ALTER SEQUENCE s {option}; SAVEPOINT b; SELECT {use}; {end}; COMMIT")
        return session.execute("SELECT last_value, is_called, nextval('s') FROM s").fetchall()

    with _connect(oracle.dsn) as (postgresql, _):
        for case in product(
            ["setval('s', 4), nextval('s')", "setval('s', 5, false)"],
            ["1", "nextval('s')", "setval('s', 2)"],
            ["", "ROLLBACK", "ROLLBACK TO a", "ROLLBACK TO b"],
        ):
            assert following(sessions[0], *case) == following(postgresql, *case), case


def test_an_old_snapshot_reads_the_current_position_of_an_altered_sequence(sessions: Sessions) -> None:
    reader, changer = sessions
    reader.execute(f"{RR}; SELECT nextval('s')")
    changer.execute("ALTER SEQUENCE s RESTART 100; SELECT nextval('s')")
    assert reader.execute("SELECT last_value, pg_sequence_last_value('s') FROM s").fetchall() == [(100, 100)]


def _await_lock(observer: Connection, name: str, statement: Future[Any]) -> None:
    query = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = %s::regclass"
    while not observer.execute(query, [name]).fetchall():
        assert not wait([statement], 0.01).done, statement.exception()


def test_dropping_a_partition_locks_its_parent_first(boreal: Server, oracle: Oracle) -> None:
    for dsn in oracle.dsn, boreal.dsn:
        with ThreadPoolExecutor() as pool, _connect(dsn) as (writer, dropper):
            writer.execute("BEGIN; LOCK ONLY whole IN ROW EXCLUSIVE MODE")
            dropped = pool.submit(dropper.execute, "SET lock_timeout = '2min'; DROP TABLE part")
            _await_lock(writer, "whole", dropped)
            writer.execute("INSERT INTO whole VALUES (1); COMMIT")
            dropped.result()


@pytest.mark.parametrize("write", ["UPDATE live.t SET a = 2 WHERE id = 1", "UPDATE live.t SET a = 2"])
@pytest.mark.parametrize("before", ["", "BEGIN", "BEGIN; INSERT INTO live.loose VALUES (1)"])
def test_a_writer_that_waits_twice_does_not_deadlock_with_ddl(
    boreal: Server, sessions: Sessions, before: str, write: str
) -> None:
    """PostgreSQL would not have locked the referenced table yet. pg-boss does this when it deletes a queue."""
    first, second = sessions
    with ThreadPoolExecutor() as pool, boreal.connect(options="-c lock_timeout=2min") as writer:
        for statement in write, write, "UPDATE live.t SET a = 1", before:  # A cached plan runs inline.
            writer.execute(statement)
        first.execute("BEGIN; LOCK p")
        written = pool.submit(writer.execute, write)
        _await_lock(first, "p", written)
        second.execute("BEGIN; LOCK t")
        first.execute("COMMIT")
        _await_lock(first, "t", written)
        second.execute("LOCK p; COMMIT")
        assert written.result().rowcount == 1
        held = "SELECT count(*) FROM pg_locks WHERE relation = ANY ('{p,t,loose}'::regclass[])"
        assert first.execute(held).fetchall() == [(2 * bool(before) + ("loose" in before),)]
