"""DDL and a concurrent write have the effect of running one after the other, or one of them fails with 40001.

Method: enumerate each migration of a family against each of its writes, in both orders, at each isolation level, on one
node and in two regions. One transaction runs, the other runs until it ends or waits, and they commit in that order. The
errors and the contents of all tables must be those of a serial order on PostgreSQL. READ COMMITTED may fail with 40001
only between unlinked regions. Finally, `boreal data verify` checks the indexes and constraints of the cases in which
both have committed.

`make test` runs a sample of the pairs on one node, and `make fuzz` draws from all.
"""

from __future__ import annotations

import select
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import permutations, product
from typing import Any, NamedTuple

import psycopg
import pytest
from psycopg import pq

from tests.oracle import Oracle
from tests.region import region
from tests.server import Server
from tests.tiers import share

Connection = psycopg.Connection[Any]
Outcome = tuple[dict[str, str], dict[str, list[str]]]
"""The SQLSTATE of each transaction by its text, or "" if it has committed; and the rows of each table."""

_UNLINKED = "tests.unlinked_regions"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
PARTS = 49

FAMILIES = [
    (
        """CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2), (3);
        CREATE TABLE t (id int PRIMARY KEY, a int CONSTRAINT f REFERENCES p, b int); CREATE INDEX i ON t (b);
        INSERT INTO t VALUES (1, 1, 1), (2, 1, 2)""",
        """ALTER TABLE t ADD n int; UPDATE t SET n = b; ALTER TABLE t DROP b
        ALTER TABLE t ALTER a TYPE int USING a + 1
        ALTER TABLE t RENAME TO o; CREATE TABLE t AS TABLE o; DROP TABLE o
        ALTER TABLE t RENAME TO o; CREATE TABLE t (LIKE o INCLUDING ALL); INSERT INTO t TABLE o
        ALTER TABLE t ADD n int; UPDATE t SET n = id; ALTER TABLE t ALTER n SET NOT NULL
        ALTER TABLE t ADD IF NOT EXISTS b int; CREATE TABLE n AS TABLE t; TRUNCATE t
        ALTER TABLE t ALTER b SET DEFAULT 7; UPDATE t SET b = 7 WHERE b IS NULL
        ALTER TABLE t ADD CHECK (b < 5) NOT VALID; DELETE FROM t WHERE b >= 5
        ALTER TABLE t ADD CONSTRAINT g FOREIGN KEY (b) REFERENCES p NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT g
        ALTER TABLE t ADD CONSTRAINT g CHECK (b < 5) NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT g
        ALTER TABLE t DROP CONSTRAINT f; UPDATE t SET a = 2; ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES p
        DO $$ BEGIN ALTER TABLE t ADD n int; IF (SELECT max(b) FROM t) = 2 THEN DROP TABLE t; END IF; END $$
        LOCK t; CREATE TABLE n AS TABLE t; DROP TABLE t; ALTER TABLE n RENAME TO t
        LOCK t IN SHARE MODE; INSERT INTO p SELECT sum(id + b) FROM t
        ALTER TABLE t ADD n int
        ALTER TABLE t ADD n int DEFAULT 2 REFERENCES p
        ALTER TABLE t ADD n int GENERATED ALWAYS AS (b * 2) STORED
        ALTER TABLE t DROP b
        ALTER TABLE t RENAME b TO n
        ALTER TABLE t ALTER b TYPE bigint USING b * 10
        ALTER TABLE p ALTER id TYPE int USING id * id
        ALTER TABLE t ALTER b SET NOT NULL
        ALTER TABLE t ADD CHECK (b < 5)
        ALTER TABLE t ADD UNIQUE (b)
        ALTER TABLE t ADD EXCLUDE (b WITH =)
        ALTER TABLE t ADD FOREIGN KEY (b) REFERENCES p ON DELETE CASCADE
        ALTER TABLE t DROP CONSTRAINT t_pkey
        ALTER TABLE t DROP CONSTRAINT f
        ALTER TABLE t ALTER b SET STATISTICS 5, SET (fillfactor = 50), CLUSTER ON i
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY n ON t USING (b > 1)
        COMMENT ON TABLE t IS 'a'; GRANT SELECT ON t TO PUBLIC; ALTER INDEX t_pkey RENAME TO j; ANALYZE t
        CREATE UNIQUE INDEX ON t ((b + 1))
        CREATE MATERIALIZED VIEW n AS TABLE t
        DROP INDEX i
        REINDEX TABLE t
        CLUSTER t USING t_pkey
        TRUNCATE p CASCADE
        DROP TABLE p CASCADE""",
        """INSERT INTO t (id, a, b) VALUES (3, 2, 2)
        INSERT INTO t (id) VALUES (3)
        INSERT INTO t (id, b) VALUES (2, 9), (4, 9) ON CONFLICT (id) DO UPDATE SET b = excluded.b
        UPDATE t SET b = 9 WHERE id = 1
        UPDATE t SET id = 5, a = 3 WHERE id = 1
        DELETE FROM t WHERE id = 2
        MERGE INTO t USING p ON t.id = p.id WHEN NOT MATCHED THEN INSERT (id, b) VALUES (p.id, 8)
        DELETE FROM p WHERE id = 2
        UPDATE p SET id = 7 WHERE id = 2
        TRUNCATE t""",
    ),
    (
        """CREATE TABLE t (id int PRIMARY KEY, b int) PARTITION BY RANGE (id); CREATE TABLE d PARTITION OF t DEFAULT;
        CREATE TABLE l PARTITION OF t FOR VALUES FROM (0) TO (10); INSERT INTO t VALUES (1, 1), (2, 2), (30, 1);
        CREATE TABLE x (LIKE t); INSERT INTO x VALUES (11, 1); CREATE TABLE c (a int REFERENCES t)""",
        """ALTER TABLE t ATTACH PARTITION x FOR VALUES FROM (10) TO (20)
        CREATE TABLE n PARTITION OF t FOR VALUES FROM (10) TO (20)
        ALTER TABLE t DETACH PARTITION l
        ALTER TABLE t DETACH PARTITION l; INSERT INTO t TABLE l; DROP TABLE l
        ALTER TABLE t ADD n int; UPDATE t SET n = b; ALTER TABLE t DROP b
        ALTER TABLE t ALTER b TYPE bigint USING b + 1
        ALTER TABLE t ADD CHECK (b < 5)
        CREATE INDEX ON t (b)
        TRUNCATE t, c""",
        """INSERT INTO t (id, b) VALUES (12, 9)
        INSERT INTO l (id, b) VALUES (3, 9)
        INSERT INTO x VALUES (40, 1)
        INSERT INTO c VALUES (1)
        UPDATE t SET id = 13 WHERE id = 1
        DELETE FROM t WHERE id = 2""",
    ),
    (
        """CREATE DOMAIN d AS int; CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2);
        CREATE TABLE t (a int, b d); CREATE TABLE k () INHERITS (t); INSERT INTO t VALUES (1, 1);
        ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES p NOT VALID, ADD CONSTRAINT g CHECK (a < 5) NOT VALID;
        CREATE VIEW v AS SELECT a FROM t;
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.b := 0; RETURN new; END'""",
        """ALTER TABLE t VALIDATE CONSTRAINT f
        ALTER TABLE t VALIDATE CONSTRAINT g
        DROP VIEW v; ALTER TABLE t ALTER a TYPE int USING a + 1; ALTER TABLE t VALIDATE CONSTRAINT f
        CREATE TRIGGER n BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f(); UPDATE ONLY t SET b = 0
        ALTER TABLE t ADD n int; UPDATE t SET n = b; ALTER TABLE t DROP b
        ALTER TABLE k NO INHERIT t; INSERT INTO t TABLE k; DROP TABLE k
        ALTER TABLE t ADD PRIMARY KEY (a)
        CREATE TABLE n () INHERITS (t)
        ALTER DOMAIN d ADD CHECK (VALUE < 5)
        ALTER DOMAIN d SET NOT NULL
        DROP DOMAIN d CASCADE
        CREATE OR REPLACE VIEW v AS SELECT a FROM k""",
        """INSERT INTO t (a, b) VALUES (2, 9)
        INSERT INTO k (a, b) VALUES (2, 9)
        INSERT INTO v VALUES (1)
        UPDATE t SET a = 2
        DELETE FROM p WHERE id = 2""",
    ),
    (
        """CREATE TABLE t (a int) PARTITION BY LIST (a); CREATE TABLE d PARTITION OF t DEFAULT; CREATE TABLE n (a int);
        INSERT INTO t VALUES (1); CREATE VIEW w AS TABLE t; CREATE VIEW v AS TABLE w""",
        """CREATE OR REPLACE VIEW v AS TABLE n; INSERT INTO n TABLE t
        ALTER VIEW v RENAME TO o; CREATE TABLE v AS TABLE o; DROP VIEW o
        ALTER TABLE t RENAME TO o; CREATE TABLE t AS TABLE o""",
        """INSERT INTO v VALUES (2)
        DELETE FROM v""",
    ),
]


class Pair(NamedTuple):
    setup: str
    migration: str
    write: str


PAIRS = [
    Pair(setup, migration.strip(), write.strip())
    for setup, migrations, writes in FAMILIES
    for migration, write in product(migrations.splitlines(), writes.splitlines())
]


def _contents(connection: Connection) -> dict[str, list[str]]:
    named = "SELECT n FROM unnest('{c,d,k,l,n,o,p,t,x}'::text[]) n WHERE to_regclass(n) IS NOT NULL"
    found = {}
    for (name,) in connection.execute(named).fetchall():
        cursor = connection.execute(f"SELECT * FROM ONLY {name}")
        found[name] = [*[each.name for each in cursor.description or ()], *sorted(map(str, cursor.fetchall()))]
    return found


def _serial_outcomes(postgresql: Connection, pair: Pair) -> Iterator[Outcome]:
    """Yield the outcomes of both orders, and of each transaction alone."""
    with postgresql.transaction(force_rollback=True):
        postgresql.execute(f"CREATE SCHEMA serial; SET LOCAL search_path = serial; {pair.setup}")
        for order in permutations([pair.migration, pair.write]):
            errors = dict.fromkeys(order, "40001")
            with postgresql.transaction(force_rollback=True):
                for sql in order:
                    try:
                        with postgresql.transaction():
                            postgresql.execute(sql)
                        errors[sql] = ""
                    except psycopg.Error as error:
                        errors[sql] = str(error.sqlstate)
                    assert not errors[order[0]], f"{sql} fails by itself"
                    yield dict(errors), _contents(postgresql)


def _answer(session: Connection, observer: Connection | None = None) -> str:
    """Return the SQLSTATE of the pending statements, or "". With an observer, stop once they wait for a lock."""
    code, blockers = b"", f"SELECT unnest(pg_blocking_pids({session.info.backend_pid}))"
    while True:
        if not session.pgconn.is_busy():
            if (result := session.pgconn.get_result()) is None:
                break
            code += result.error_field(pq.DiagnosticField.SQLSTATE) or b""
        elif select.select([session], [], [], 0.01)[0]:
            session.pgconn.consume_input()
        elif observer is not None and observer.execute(blockers).fetchall():
            break
    return code.decode()


def _race(sessions: Sequence[Connection], observer: Connection, order: Sequence[str], level: str) -> dict[str, str]:
    """Run two transactions, of which the second may wait for the first, and return their SQLSTATEs."""
    errors = {}
    for session, sql in zip(sessions, order, strict=True):
        session.pgconn.send_query(f"BEGIN ISOLATION LEVEL {level}; {sql}".encode())
        errors[sql] = _answer(session, observer)
    for session, sql in zip(sessions, order, strict=True):
        errors[sql] += _answer(session)
        session.pgconn.send_query(b"COMMIT")
        errors[sql] += _answer(session)
    return errors


def _wrong_cases(nodes: Sequence[Server], oracle: Oracle, pairs: Sequence[Pair]) -> Iterator[str]:
    has_locks = nodes[0].module != _UNLINKED
    with ExitStack() as stack:
        postgresql, *sessions, observer = [
            stack.enter_context(psycopg.connect(each.dsn, autocommit=True, prepare_threshold=None))
            for each in (oracle, nodes[0], nodes[-1], nodes[-1])
        ]
        for number, pair in enumerate(pairs):
            allowed = list(_serial_outcomes(postgresql, pair))
            for place, (level, order) in enumerate(product(LEVELS, permutations([pair.migration, pair.write]))):
                schema = f"s{number}_{place}"
                for session in (*sessions, observer):
                    session.execute(f"SET search_path = {schema}")
                observer.execute(f"CREATE SCHEMA {schema}; {pair.setup}")
                errors = _race(sessions, observer, order, level)
                outcome = errors, _contents(observer)
                if outcome not in allowed or ("40001" in errors.values() and has_locks and level == LEVELS[0]):
                    yield f"{level}: {outcome}"
                if any(errors.values()):
                    observer.execute(f"DROP SCHEMA {schema} CASCADE")


def _check(nodes: Sequence[Server], oracle: Oracle, pairs: Sequence[Pair]) -> None:
    wrong = list(_wrong_cases(nodes, oracle, pairs))
    assert not wrong, "\n".join([f"{len(wrong)} cases are wrong:", *wrong])
    nodes[-1].stop()
    report = nodes[-1].verify()
    assert report["ok"], report


@pytest.mark.long
def test_a_slice(oracle: Oracle) -> None:
    with Server() as node:
        _check([node], oracle, PAIRS[::17])


@pytest.mark.fuzz(5)
@pytest.mark.release
@pytest.mark.parametrize("part", share(range(PARTS), 8))
def test_on_one_node(oracle: Oracle, part: int) -> None:
    with Server() as node:
        _check([node], oracle, PAIRS[part::PARTS])


@pytest.mark.fuzz(5)
@pytest.mark.release
@pytest.mark.parametrize("part", share(range(PARTS), 8))
@pytest.mark.parametrize("module", ["tests.long_timeouts", _UNLINKED])
def test_across_regions(oracle: Oracle, part: int, module: str) -> None:
    with region(2, is_split=True, module=module) as nodes:
        _check(nodes, oracle, PAIRS[part::PARTS])
