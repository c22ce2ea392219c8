"""Goal: a replication slot sends the messages that PostgreSQL sends, and the HTTP stream can deliver an outbox.

Method: the same transactions run on both servers, and their decoded pgoutput messages are compared. The transactions
are all sequences of up to three writes to one key, and scripts for DDL, triggers, partitions and large transactions.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BytesIO
from itertools import count, product
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.frontend.http.stream_client import follow, run
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import SEED

Connection = psycopg.Connection[Any]
SLOT = "SELECT pg_create_logical_replication_slot(current_database(), 'pgoutput')"
_numbers = count()

pytestmark = pytest.mark.long


@contextmanager
def new_database(dsn: str) -> Iterator[Connection]:
    name = f"statement_order_{next(_numbers)}"
    with psycopg.connect(dsn, autocommit=True) as first:
        first.execute(f"CREATE DATABASE {name}")
        try:
            with psycopg.connect(dsn, dbname=name, autocommit=True, prepare_threshold=None) as connection:
                yield connection
        finally:
            first.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def ours(boreal: Server) -> Iterator[Connection]:
    with new_database(boreal.dsn) as connection:
        yield connection


@pytest.fixture
def theirs(oracle: Oracle) -> Iterator[Connection]:
    with new_database(oracle.dsn) as connection:
        yield connection


class Fields(BytesIO):
    def number(self, size: int) -> int:
        return int.from_bytes(self.read(size))

    def name(self) -> str:
        return b"".join(iter(lambda: self.read(1), b"\0")).decode()

    def value(self) -> str:
        return self.read(self.number(4)).decode() if (kind := self.read(1)) == b"t" else f"<{kind.decode()}>"


def sent(connection: Connection, publication: str = "p") -> list[str]:
    """Return the slot's messages as text, with the names from the Relation messages that precede them."""
    found, tables = [], {}
    for (data,) in connection.execute(
        "SELECT data FROM pg_logical_slot_peek_binary_changes(current_database(), NULL, NULL, 'proto_version', '1', "
        f"'publication_names', '{publication}', 'messages', 'true')"
    ):
        kind, fields = chr(data[0]), Fields(data[1:])
        if kind == "R":
            oid, _, name, _ = fields.number(4), fields.name(), fields.name(), fields.read(1)
            tables[oid] = name, [(fields.read(1), fields.name(), fields.read(8))[1] for _ in range(fields.number(2))]
        elif kind in "IUD":
            text, columns = tables[fields.number(4)]
            while image := fields.read(1).decode():
                assert fields.number(2) == len(columns)
                text += f" {image}({' '.join([f'{column}={fields.value()}' for column in columns])})"
            found.append(f"{kind} {text}")
        elif kind == "T":
            table_count, options = fields.number(4), fields.number(1)
            found.append(f"T {options} {sorted(tables[fields.number(4)][0] for _ in range(table_count))}")
        elif kind == "M":
            found.append(f"M {data[1]} {data[10:]!r}")
        elif kind != "Y":
            found.append(kind)
    return found


WRITES = (
    "INSERT INTO t VALUES (1, 1, 0)",
    "INSERT INTO t VALUES (1, 1, 5) ON CONFLICT (id) DO UPDATE SET v = t.v + 10",
    "UPDATE t SET v = v + 1 WHERE id = 1",
    "UPDATE t SET u = -u WHERE id = 1",
    "UPDATE t SET id = 2, u = 2 WHERE id = 1",
    "UPDATE t SET id = 1, u = 1 WHERE id = 2",
    "DELETE FROM t WHERE id = 1",
    "TRUNCATE t",
)
SHAPES = (
    "{0}; {1}; {2}",
    "{0}; INSERT INTO other VALUES (0); {1}; SELECT pg_logical_emit_message(true, 'm', ''); {2}",
    "{0}; SAVEPOINT s; {1}; ROLLBACK TO s; {2}",
    "SAVEPOINT s; {0}; {1}; ROLLBACK TO s; {2}",
)
TABLE = "CREATE TABLE t (id int PRIMARY KEY, u int NOT NULL, v int)"
TABLES = {
    "key": (TABLE, "id = 1"),
    "full": (f"{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL", "v % 2 = 0"),
    "index": (f"{TABLE}; CREATE UNIQUE INDEX i ON t (u); ALTER TABLE t REPLICA IDENTITY USING INDEX i", "u = 1"),
    "later key": (
        "CREATE TABLE t AS SELECT 9 AS id, 9 AS u, 9 AS v; COMMIT; ALTER TABLE t ADD PRIMARY KEY (id)",
        "id = 2",
    ),
    "partitions": (
        f"{TABLE} PARTITION BY LIST (id); CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1); "
        "CREATE TABLE t2 (v int, u int NOT NULL, id int NOT NULL); ALTER TABLE t ATTACH PARTITION t2 DEFAULT",
        "id = 1",
    ),
}


@pytest.mark.fuzz(3)
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", TABLES)
def test_all_short_sequences_of_writes(ours: Connection, theirs: Connection, kind: str) -> None:
    definition, condition = TABLES[kind]
    publications = {
        "p": "ALL TABLES",
        "inserts": "TABLE t, other WITH (publish = 'insert')",
        "filtered": f"TABLE t WHERE ({condition}), other WITH (publish_via_partition_root)",
        "listed": f"TABLE t {'' if kind == 'full' else '(id, u)'}, other WITH (publish_via_partition_root)",
    }
    bodies = ["; ".join(writes) for length in (1, 2) for writes in product(WRITES, repeat=length)]
    bodies += [shape.format(*writes) for shape in SHAPES for writes in product(WRITES, repeat=3)]
    cases = [*product(("", WRITES[0]), bodies)]
    cases = cases[([*TABLES].index(kind) + SEED) % 41 :: 41]
    for connection in ours, theirs:
        connection.execute(f"{definition}; CREATE TABLE other (n int)")
        for name, tables in publications.items():
            connection.execute(f"CREATE PUBLICATION {name} FOR {tables}")
        connection.execute(SLOT)
        for start, body in cases:
            connection.execute("DELETE FROM t WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO other VALUES (1)")
            connection.execute(start)
            with suppress(errors.UniqueViolation), connection.transaction():
                connection.execute(body)
    wrong = {}
    for name in publications:
        outputs = [", ".join(sent(each, name)).split("I other N(n=1)")[1:] for each in (ours, theirs)]
        wrong |= {case: (name, a, b) for case, a, b in zip(cases, *outputs, strict=True) if a != b}
    assert not wrong, f"{len(wrong)} of {len(cases)} cases differ, such as {next(iter(wrong.items()))}"


SCHEMA = """CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, '1');
CREATE TABLE child (id int PRIMARY KEY, t int REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE, n int);
INSERT INTO child VALUES (1, 1, 0); CREATE TABLE outbox (id int PRIMARY KEY, v text);
CREATE TABLE r (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE r2 PARTITION OF r DEFAULT;
CREATE TABLE r1 PARTITION OF r FOR VALUES FROM (0) TO (10);
CREATE PUBLICATION p FOR ALL TABLES;
CREATE PUBLICATION named FOR TABLE t, outbox, r WITH (publish_via_partition_root)"""
EVENT = "INSERT INTO outbox VALUES (1, 'event'); DELETE FROM outbox"
TWO, THREE = "INSERT INTO t VALUES (2, '2')", "INSERT INTO t VALUES (3, '3')"
SCRIPTS = {
    "outbox": EVENT,
    "parent first": f"UPDATE child SET n = 1; {TWO}; UPDATE child SET t = 2",
    "actions": "UPDATE t SET id = 3; DELETE FROM t",
    "truncate": f"{TWO}; TRUNCATE t RESTART IDENTITY CASCADE; TRUNCATE outbox, r; TRUNCATE r1; {THREE}",
    "rewrite": f"{TWO}; ALTER TABLE t ALTER v TYPE int USING v::int + 5; UPDATE t SET v = v + 1 WHERE id = 1",
    "rewrite first": "ALTER TABLE t ALTER v TYPE int USING 5; ALTER TABLE t REPLICA IDENTITY FULL; DELETE FROM t",
    "columns": f"{TWO}; ALTER TABLE t ADD w text; UPDATE t SET w = v WHERE id = 1; ALTER TABLE t DROP v; {THREE}",
    "renames": f"ALTER TABLE t RENAME v TO w; {TWO}; ALTER TABLE t RENAME w TO v; {THREE}; ALTER TABLE t RENAME TO u",
    "undone DDL": f"SAVEPOINT s; ALTER TABLE t ADD w int; {TWO}; ROLLBACK TO s; ALTER TABLE t ADD x int; {THREE}",
    "drop": f"{TWO}; DROP TABLE t CASCADE",
    "never committed": "CREATE TYPE e AS ENUM ('a'); CREATE TABLE n AS SELECT 'a'::e; DROP TABLE n; DROP TYPE e",
    "detach": "INSERT INTO r VALUES (1); ALTER TABLE r DETACH PARTITION r1; INSERT INTO r1 VALUES (2)",
    "attach": "CREATE TABLE r3 (LIKE r); INSERT INTO r3 VALUES (20); "
    "ALTER TABLE r ATTACH PARTITION r3 FOR VALUES FROM (20) TO (30); INSERT INTO r VALUES (21)",
    "routing": "INSERT INTO r SELECT g + g % 2 * 10 FROM generate_series(1, 9) g; UPDATE r SET id = 50 WHERE id = 2",
    "publication": f"{TWO}; ALTER PUBLICATION named SET TABLE child; {THREE}; UPDATE child SET n = 2",
    "scale of a key": "CREATE TABLE n (k numeric PRIMARY KEY); INSERT INTO n VALUES (1.0); COMMIT; UPDATE n SET k = 1",
    "merge": "MERGE INTO t USING (VALUES (1), (2)) s (n) ON id = n WHEN MATCHED THEN UPDATE SET id = 7 "
    "WHEN NOT MATCHED THEN INSERT VALUES (n)",
    "trigger": f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {EVENT}; RETURN NEW; END $$; "
    "CREATE TRIGGER a AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f(); "
    "CREATE TRIGGER b BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f(); COMMIT; INSERT INTO t VALUES (2), (3)",
    "caught error": f"DO $$ BEGIN {TWO}; {TWO}; EXCEPTION WHEN unique_violation THEN {EVENT}; END $$",
    "immediate message": f"{TWO}; SELECT pg_logical_emit_message(false, 'm', 'x')",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_scripts(ours: Connection, theirs: Connection, name: str) -> None:
    for connection, statements in product((ours, theirs), (SCHEMA, SLOT, f"BEGIN; {SCRIPTS[name]}; COMMIT")):
        connection.execute(statements)
    for publication in ("p", "named"):
        assert sent(ours, publication) == sent(theirs, publication)


def test_copy_spilling_and_forked_workers(theirs: Connection, tmp_path: Path) -> None:
    with Server(tmp_path, slice_ms_max="0", transaction_memory_bytes="65536") as node, new_database(node.dsn) as ours:
        for connection in ours, theirs:
            connection.execute(f"{SCHEMA}; CREATE TABLE plain (id int, v text)")
            connection.execute(SLOT)
            for table in ("plain", "t"):
                with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                    copy.write("".join([f"{number}\tx\n" for number in range(5000, 10, -1)]))
            for statement in (
                "BEGIN",
                "INSERT INTO outbox SELECT g, md5(g::text) FROM generate_series(1, 2500) g",
                "SAVEPOINT s; UPDATE outbox SET v = ''; ROLLBACK TO s",
                "SELECT pg_logical_emit_message(true, 'm', 'x')",
                "UPDATE outbox SET id = id + 5000",
                "DELETE FROM outbox",
                "INSERT INTO outbox VALUES (1, repeat('x', 3000000))",
                "TRUNCATE outbox; COMMIT",
            ):
                connection.execute(statement)
        is_equal = sent(ours) == sent(theirs)  # pytest would take minutes to describe a difference
        assert is_equal


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_publication_changes_while_a_writer_is_open(boreal: Server, ours: Connection, level: str) -> None:
    """The slot's snapshot does not include the open transaction, so the slot must send all of it."""
    ours.execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    with boreal.connect(dbname=ours.info.dbname) as writer:
        writer.execute(f"BEGIN ISOLATION LEVEL {level}; INSERT INTO t VALUES (2); DELETE FROM t WHERE id = 1")
        ours.execute("CREATE PUBLICATION p FOR ALL TABLES")
        ours.execute(SLOT)
        writer.execute("INSERT INTO t VALUES (3)")
        ours.execute("DROP PUBLICATION p")
        writer.execute("DELETE FROM t WHERE id = 3")
        ours.execute("CREATE PUBLICATION p FOR ALL TABLES")
        writer.execute("COMMIT")
    assert sent(ours) == ["B", "D t K(id=1)", "I t N(id=2)", "I t N(id=3)", "D t K(id=3)", "C"]


def test_a_retried_statement_is_sent_once(boreal: Server, ours: Connection) -> None:
    ours.execute(f"{SCHEMA}; {TWO}")
    ours.execute(SLOT)
    with boreal.connect(dbname=ours.info.dbname) as waiter:
        ours.execute("BEGIN; UPDATE t SET v = 'a' WHERE id = 2")
        waiter.pgconn.send_query(b"UPDATE t SET v = v || 'b'")
        while not ours.execute(f"SELECT pg_blocking_pids({waiter.info.backend_pid})").fetchall()[0][0]:
            pass
        ours.execute("COMMIT")
        assert len([*iter(waiter.pgconn.get_result, None)]) == 1
    assert sent(ours)[3:] == ["B", "U t N(id=1 v=1b)", "U t N(id=2 v=ab)", "C"]


def test_a_copy_that_has_waited_is_sent_once(boreal: Server, ours: Connection) -> None:
    ours.execute(SCHEMA)
    ours.execute(SLOT)
    with boreal.connect(dbname=ours.info.dbname) as waiter:
        ours.execute(f"BEGIN; {THREE}")
        waiter.pgconn.exec_(b"COPY t FROM STDIN")
        waiter.pgconn.put_copy_data(b"2\ta\n3\tb\n")
        waiter.pgconn.put_copy_end()
        while not ours.execute(f"SELECT pg_blocking_pids({waiter.info.backend_pid})").fetchall()[0][0]:
            pass
        ours.execute("ROLLBACK")
        assert len([*iter(waiter.pgconn.get_result, None)]) == 1
    assert sent(ours) == ["B", "I t N(id=2 v=a)", "I t N(id=3 v=b)", "C"]


@pytest.mark.parametrize("hiding", ["UPDATE n SET v = ''", "TRUNCATE n", "ALTER TABLE n DROP v", ""])
def test_a_grant_does_not_expose_what_its_transaction_has_removed(ours: Connection, hiding: str) -> None:
    role = ours.info.dbname
    ours.execute(f"CREATE ROLE {role} REPLICATION; CREATE PUBLICATION p FOR ALL TABLES")
    ours.execute(SLOT)
    ours.execute(f"CREATE TABLE n AS SELECT 'secret' AS v; {hiding}; GRANT SELECT ON n TO {role}; SET ROLE {role}")
    if hiding:
        with pytest.raises(errors.InsufficientPrivilege):
            sent(ours)
    else:
        assert sent(ours) == ["B", "I n N(v=secret)", "C"]
    ours.execute(f"RESET ROLE; DROP TABLE n; DROP ROLE {role}")


def test_a_role_receives_the_rows_of_a_dropped_table_that_it_could_read(ours: Connection) -> None:
    role = ours.info.dbname
    ours.execute(f"{SCHEMA}; CREATE ROLE {role} REPLICATION; GRANT SELECT ON t TO {role}")
    ours.execute(SLOT)
    ours.execute(f"{TWO}; REVOKE ALL ON t FROM {role}; {THREE}; DELETE FROM t WHERE id = 3; DROP TABLE t CASCADE")
    ours.execute(f"SET ROLE {role}")
    assert sent(ours) == ["B", "I t N(id=2 v=2)", "C"]
    ours.execute(f"RESET ROLE; DROP ROLE {role}")


@pytest.mark.parametrize(
    ("form", "expected"),
    [("transaction", "insert delete insert update truncate"), ("debezium", "c d c d c t"), ("dsql", "c d c d c t")],
)
def test_the_http_stream_delivers_an_outbox(boreal: Server, ours: Connection, form: str, expected: str) -> None:
    ours.execute(SCHEMA)
    ((start,),) = ours.execute("SELECT pg_current_wal_lsn()")
    ours.execute(f"{EVENT}; {TWO}; UPDATE t SET id = 3 WHERE id = 2")
    ours.execute("TRUNCATE outbox")

    async def read() -> list[str]:
        operations, cursors = [], set()
        async for line in follow(boreal, database=ours.info.dbname, begin=start, format=form):
            if "heartbeat" not in line:
                assert line["cursor"] not in cursors
                cursors.add(line["cursor"])
                operations += [change["op"] for change in line.get("changes", [line])]
                if operations[-1].startswith("t"):
                    break
        return operations

    assert run(read()) == expected.split()
