"""Tests of change streams across DDL on types and tables.

Goal: every endpoint gets past every transaction, and shows values as their writer saw them.

Method: run fixed and seeded random histories. Every written row gets a new number in its first column. The writer reads
its rows back as text, binary and jsonb at the end of the transaction, or before it drops their table. For a
change log, it reads them after each statement.
"""

from __future__ import annotations

import random
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from io import BytesIO
from itertools import count
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.frontend.http.stream_client import follow, run
from tests.server import Server
from tests.tiers import seeds

Connection = psycopg.Connection[Any]
SEEDS = seeds([0])
_numbers = count(1)

TYPES = """CREATE TYPE public.e AS ENUM ('a'); CREATE DOMAIN public.d AS public.e;
CREATE TYPE public.c AS (x public.e, y numeric); CREATE TYPE public.n AS (x public.c[], y public.d);
CREATE TYPE public.r AS RANGE (subtype = public.e)"""
DROP_TYPES = "DROP TYPE r, n, c, d, e CASCADE"
LAST_LABEL = """CREATE FUNCTION last_label() RETURNS text STABLE LANGUAGE plpgsql AS $$
BEGIN RETURN enum_last(NULL::e); EXCEPTION WHEN unsafe_new_enum_value_usage THEN RETURN enum_first(NULL::e); END $$"""
LABEL = "last_label()::e"
FIELDS = f"jsonb_build_object('x', {LABEL}, 'y', 1.5)"
VALUES = {
    "e": LABEL,
    "d": LABEL,
    "e[]": f"enum_range(NULL, {LABEL})",
    "r": f"r({LABEL}, NULL)",
    "c": f"jsonb_populate_record(NULL::c, {FIELDS})",
    "c[]": f"ARRAY[jsonb_populate_record(NULL::c, {FIELDS})]",
    "n": f"jsonb_populate_record(NULL::n, jsonb_build_object('x', ARRAY[{FIELDS}], 'y', {LABEL}))",
    "regtype": "'e'",
    "numeric": "2.50",
    "text": "'text'",
}


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        yield running


@pytest.fixture
def writer(server: Server) -> Iterator[Connection]:
    """Yield a connection to a new database with the types, the publication p, and a slot of the database's name."""
    name = f"d{next(_numbers)}"
    with server.connect() as first:
        first.execute(f"CREATE DATABASE {name}")
    with server.connect(dbname=name) as connection:
        connection.prepare_threshold = None
        connection.execute(f"{TYPES}; CREATE PUBLICATION p FOR ALL TABLES; CREATE TABLE last (); CREATE SEQUENCE s")
        connection.execute(LAST_LABEL)
        connection.execute(f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")
        yield connection
    with server.connect() as first:
        first.execute(f"DROP DATABASE {name} WITH (FORCE)")


def pgoutput(writer: Connection, *, binary: bool = False) -> Iterator[tuple[bytes, list[Any]]]:
    """Yield the message type and the last tuple of each row change, which must fit the preceding Relation message."""
    widths = {}
    for (data,) in writer.execute(
        "SELECT data FROM pg_logical_slot_peek_binary_changes(current_database(), NULL, NULL, 'proto_version', '1', "
        f"'publication_names', 'p', 'binary', '{binary}')"
    ):
        read = BytesIO(data).read
        kind, oid = read(1), read(4)
        if kind == b"R":
            widths[oid] = data[5:].split(b"\0", 2)[2][1:3]
        elif kind in b"IUD":
            while read(1):
                assert read(2) == widths[oid]
                places = range(*struct.unpack("!H", widths[oid]))
                row = [None if read(1) == b"n" else read(*struct.unpack("!I", read(4))) for _ in places]
            yield kind, row


async def http_rows(server: Server, **parameters: Any) -> list[Any]:
    """Return the new rows of an HTTP stream, up to one without columns."""
    rows: list[Any] = []
    async for line in follow(server, **parameters):
        assert "error" not in line, line
        for change in line.get("changes", [line]):
            if change.get("after") == {}:
                return rows
            rows += filter(None, [change.get("after")])
    raise AssertionError("the stream ended early")


def note_rows(writer: Connection, table: str, seen: dict[str, dict[Any, Any]]) -> None:
    """Record the table's rows that are not yet in `seen`, by endpoint and row number."""
    writer.execute("SET LOCAL search_path = ''")
    for endpoint in ("text", "binary"):
        result = writer.execute(f"TABLE public.{table}", binary=endpoint == "binary").pgresult
        assert result is not None
        for number in range(result.ntuples):
            row = [result.get_value(number, place) for place in range(result.nfields)]
            seen[endpoint].setdefault(row[0], row)
    texts = [f"{name}::text{'[]' * kind.endswith(']')}" for name, kind in columns_of(writer, table).items()]
    for endpoint, columns in ("journal", "*"), ("http", ", ".join(["id", *texts])):
        for (found,) in writer.execute(f"SELECT to_jsonb(q) FROM (SELECT {columns} FROM public.{table}) q"):
            seen[endpoint].setdefault(found["id"], found)
    writer.execute("RESET search_path")


def columns_of(writer: Connection, table: str) -> dict[str, str]:
    query = "SELECT attname, atttypid::regtype::text FROM pg_attribute WHERE attnum > 1 AND NOT attisdropped"
    return dict(writer.execute(f"{query} AND attrelid = 'public.{table}'::regclass ORDER BY attnum").fetchall())


@contextmanager
def published_late(writer: Connection, tables: str = "ALL TABLES") -> Iterator[None]:
    """Run a transaction without a change log, as in an old journal: another session publishes just before COMMIT."""
    with psycopg.connect(writer.info.dsn, autocommit=True) as other:
        other.execute("DROP PUBLICATION p")
        with writer.transaction():
            yield
            other.execute(f"CREATE PUBLICATION p FOR {tables}")


def check(server: Server, writer: Connection, transactions: Iterable[Iterable[str]], is_logged: bool) -> None:
    """Run transactions on the table t, and compare the first appearance of each row at every endpoint."""
    seen: dict[str, dict[Any, Any]] = defaultdict(dict)
    start = int(writer.execute("SELECT pg_export_snapshot()").fetchall()[0][0].split("-")[1], 16)
    written: dict[str, dict[Any, Any]] = defaultdict(dict)
    for statements in transactions:
        with writer.transaction() if is_logged else published_late(writer):
            for statement in statements:
                print(statement)
                if statement == "DROP TABLE t":
                    note_rows(writer, "t", seen)
                writer.execute(statement)
                if is_logged and statement.startswith(("INSERT", "UPDATE")):
                    note_rows(writer, "t", written)
            note_rows(writer, "t", seen)
        print("COMMIT")
    if is_logged:
        seen["http"] = {number: row for number, row in written["http"].items() if number > 0}
        for endpoint in ("text", "binary"):
            seen[endpoint] = {number: row for number, row in written[endpoint].items() if number[0] not in b"-\xff"}
    writer.execute("INSERT INTO last DEFAULT VALUES; SET search_path = ''")
    for form in ("transaction", "debezium", "dsql"):
        rows = run(http_rows(server, database=writer.info.dbname, begin=str(start), format=form))
        assert {row["id"]: row for row in reversed(rows) if row["id"] > 0} == seen["http"]
    for endpoint in ("text", "binary"):
        rows = [row for kind, row in pgoutput(writer, binary=endpoint == "binary") if kind != b"D"]
        assert rows.pop() == []
        assert {row[0]: row for row in reversed(rows) if row[0][0] not in b"-\xff"} == seen[endpoint]
    rows = writer.execute(f"SELECT after, before, key FROM sys.journal WHERE position > {start}").fetchall()
    assert {row["id"]: row for row, _, _ in reversed(rows) if row and row["id"] > 0} == seen["journal"]


def create(*types: str, key: str = "PRIMARY KEY") -> str:
    columns = "".join([f", v{place} {kind}" for place, kind in enumerate(types)])
    return f"CREATE TABLE t (id int {key} DEFAULT nextval('s'){columns})"


def insert(*types: str) -> str:
    return f"INSERT INTO t VALUES ({', '.join(['DEFAULT', *[VALUES[kind] for kind in types]])})"


def random_transaction(writer: Connection, generator: random.Random) -> Iterator[str]:
    choice = generator.choice
    if generator.random() < 0.2:
        drops_types = choice([True, False])
        if not drops_types:
            yield f"ALTER TYPE e ADD VALUE 'l{next(_numbers)}'"
        yield from (insert(*columns_of(writer, "t").values()), "DROP TABLE t", *[DROP_TYPES, TYPES] * drops_types)
        yield create(*generator.sample([*VALUES], 4), key=choice(["PRIMARY KEY", "UNIQUE", ""]))
        return
    if drops_table := generator.random() < 0.15:
        # The journal lacks the table's last definition. Rows with negative numbers need only be decoded without error.
        yield "ALTER TABLE t ALTER id SET DEFAULT -nextval('s')"
    for _ in range(generator.randint(1, 5)):
        columns, new, kind = columns_of(writer, "t"), f"z{next(_numbers)}", choice([*VALUES])
        writes = [insert(*columns.values())] * 3
        writes += ["UPDATE t SET id = DEFAULT", "DELETE FROM t WHERE id = (SELECT min(id) FROM t)"]
        ((label,),) = writer.execute(f"SELECT {LABEL}")
        definitions = [
            f"ALTER TYPE e ADD VALUE '{new}'",
            f"ALTER TYPE e RENAME VALUE '{label}' TO '{new}'",
            f"ALTER TYPE c ADD ATTRIBUTE {new} d",
            f"ALTER TYPE {choice('cn')} DROP ATTRIBUTE IF EXISTS {choice('xy')}",
            f"ALTER TABLE t ADD {new} {kind}",
            f"ALTER TABLE t REPLICA IDENTITY {choice(['FULL', 'DEFAULT'])}",
            "TRUNCATE t",
        ]
        if "regtype" not in columns.values():  # The writer would see a number where the stream still has the name.
            definitions.append(f"{DROP_TYPES}; {TYPES}")
        if columns:
            column = choice([*columns])
            definitions += [
                f"ALTER TABLE t DROP {column}",
                f"ALTER TABLE t RENAME {column} TO {new}",
                f"ALTER TABLE t ALTER {column} TYPE text",
                f"ALTER TABLE t ALTER {column} TYPE {kind} USING {VALUES[kind]}",
            ]
        yield choice(choice([writes, definitions]))
    if drops_table:
        yield f"DROP TABLE t; {choice(['', f'{DROP_TYPES}; {TYPES}'])}"
        yield create(*generator.sample([*VALUES], 4))


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_logged", [False, True])
def test_random_histories(server: Server, writer: Connection, seed: int, is_logged: bool) -> None:
    generator = random.Random(seed)
    writer.execute(create(*generator.sample([*VALUES], 6)))
    check(server, writer, [random_transaction(writer, generator) for _ in range(16)], is_logged)


ADD, RENAME = "ALTER TYPE e ADD VALUE 'b'", "ALTER TYPE e RENAME VALUE 'a' TO 'z'"
HISTORIES = {
    "nested types": [[create(*"cdnr"), insert(*"cdnr")], [RENAME], [insert(*"cdnr")], [ADD], [insert(*"cdnr")]],
    "newer table": [
        [create("regclass"), "INSERT INTO t VALUES (1, 't')"],
        ["CREATE TABLE u ()", "INSERT INTO t VALUES (2, 'u')"],
    ],
    "dropped table": [[create(*"ec")], [ADD], [insert(*"ec"), "DROP TABLE t", "DROP TYPE c CASCADE", create()]],
    "rewritten table": [[create("e"), insert("e")], ["ALTER TABLE t ALTER v0 TYPE text", insert("text"), DROP_TYPES]],
}


@pytest.mark.parametrize("name", HISTORIES)
@pytest.mark.parametrize("is_logged", [False, True])
def test_fixed_histories(server: Server, writer: Connection, name: str, is_logged: bool) -> None:
    check(server, writer, HISTORIES[name], is_logged)


def test_a_type_that_is_altered_and_dropped_does_not_block_a_slot(writer: Connection) -> None:
    writer.execute(create(*"ec"))
    with published_late(writer):
        writer.execute(f"{ADD}; {insert(*'ec')}; DROP TABLE t; {DROP_TYPES}")
    assert [row[1] for binary in (False, True) for _, row in pgoutput(writer, binary=binary)] == [b"a"] * 2


def test_old_rows_pass_the_old_row_filter(writer: Connection) -> None:
    writer.execute(f"{create('int')}; DROP PUBLICATION p; CREATE PUBLICATION p FOR TABLE t WHERE (id > 1)")
    writer.execute("INSERT INTO t VALUES (1), (2)")
    writer.execute(  # The table has no change log while it is outside the publication.
        "ALTER PUBLICATION p DROP TABLE t; ALTER TABLE t RENAME id TO k; ALTER TABLE t ALTER v0 TYPE text; "
        "INSERT INTO t VALUES (3); ALTER PUBLICATION p ADD TABLE t WHERE (k > 1)"
    )
    assert [kind + row[0] for kind, row in pgoutput(writer)] == [b"I2", b"D2", b"I2", b"I3"]


def test_old_rows_of_a_partition_have_the_old_types_of_its_root(writer: Connection) -> None:
    writer.execute(f"{create('e', key='')} PARTITION BY LIST (id)")
    writer.execute("ALTER PUBLICATION p SET (publish_via_partition_root)")
    for number in (1, 2, 3):
        writer.execute(f"CREATE TABLE t{number} PARTITION OF t FOR VALUES IN ({number})")
    writer.execute("INSERT INTO t VALUES (1, 'a'), (2, 'a'), (3, 'a'); DROP TABLE t2; ALTER TABLE t ADD v1 int")
    with published_late(writer, "ALL TABLES WITH (publish_via_partition_root)"):
        writer.execute("ALTER TABLE t ALTER v0 TYPE int USING 7; UPDATE t SET v0 = 8 WHERE id = 1")
    assert [kind + row[0] + row[1] for kind, row in pgoutput(writer)] == [b"I1a", b"I2a", b"I3a", b"D1a", b"I18"]


def test_a_conflict_outlives_the_type_of_its_key(server: Server, writer: Connection) -> None:
    writer.execute("CREATE TABLE t (k e PRIMARY KEY, v int); INSERT INTO t VALUES ('a')")
    with server.connect(dbname=writer.info.dbname) as loser, suppress(errors.SerializationFailure):
        loser.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET v = 1")
        writer.execute("UPDATE t SET v = 2")
        loser.execute("COMMIT")
    writer.execute(f"DROP TABLE t; {DROP_TYPES}")
    assert writer.execute("SELECT key FROM sys.conflicts").fetchall() == [({"k": "a"},)]
