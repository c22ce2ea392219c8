"""Goal: a set of publications publishes the same changes as PostgreSQL's pgoutput plugin sends for it.

Method: the same DDL runs on both systems, and random changes are made in PostgreSQL. For each set of publications, the
output of pgoutput must equal, row for row, the result of filtering the same changes with `Publications`.
"""

from __future__ import annotations

import random
import struct
import time
import timeit
from collections.abc import Iterator, Sequence
from typing import Any

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.stream.publications import Publications, PublishedTable
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Table
from tests.frontend.sql.ddl_node import Node, TestSession
from tests.oracle import Oracle

DEFINITIONS = """
CREATE TABLE wide (id int PRIMARY KEY, gone int, a int, b text, double int GENERATED ALWAYS AS (a * 2) STORED, c int);
ALTER TABLE wide DROP COLUMN gone;
ALTER TABLE wide REPLICA IDENTITY FULL;
CREATE TABLE narrow (id int PRIMARY KEY, a int, b text, double int GENERATED ALWAYS AS (a * 2) STORED, c int);
CREATE TABLE other (id int PRIMARY KEY);
CREATE PUBLICATION everything FOR ALL TABLES;
CREATE PUBLICATION inserts_of_all FOR ALL TABLES WITH (publish = 'insert');
CREATE PUBLICATION pair FOR TABLE wide, narrow;
CREATE PUBLICATION no_truncate FOR TABLE wide WITH (publish = 'insert, update, delete');
CREATE PUBLICATION small FOR TABLE wide WHERE (a < 5);
CREATE PUBLICATION large FOR TABLE wide WHERE (a >= 15 AND b IS NOT NULL);
CREATE PUBLICATION small_deleted FOR TABLE wide WHERE (a < 3 OR double = 20 AND c IN (1, 2)) WITH (publish = 'delete');
CREATE PUBLICATION named FOR TABLE wide WHERE (b LIKE 'x%' AND NOT (c = 1)), narrow (a, id, b) WHERE (id < 500);
CREATE PUBLICATION listed FOR TABLE narrow (id, a, b), other (id);
CREATE PUBLICATION all_listed FOR TABLE narrow (id, a, b, c);
CREATE PUBLICATION by_schema FOR TABLES IN SCHEMA public, TABLE wide WHERE (a < 3);
CREATE PUBLICATION nothing;
"""
SETS = [
    ["everything"],
    ["pair"],
    ["small"],
    ["small", "large"],
    ["small", "small_deleted"],
    ["large", "small_deleted", "no_truncate"],
    ["small", "inserts_of_all"],
    ["small", "named"],
    ["named", "listed"],
    ["pair", "all_listed"],
    ["by_schema"],
    ["by_schema", "small"],
    ["small_deleted"],
    ["nothing"],
    ["nothing", "large", "large"],
]

Row = list[Any]
Change = tuple[str, str, Row | None, Row | None]
"""(operation, table, old row, new row). Rows are indexed by attribute number - 1."""


@pytest.fixture(scope="module")
def catalog() -> Catalog:
    session = TestSession(Node())
    session.execute(DEFINITIONS)
    return session.catalog


@pytest.fixture(scope="module")
def publisher(oracle: Oracle) -> Iterator[psycopg.Connection[Any]]:
    """Yield a connection to a separate database, because some publications are FOR ALL TABLES."""
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute("CREATE DATABASE published")
        with psycopg.connect(oracle.dsn, dbname="published", autocommit=True) as publisher:
            publisher.execute(DEFINITIONS)
            yield publisher
        connection.execute("DROP DATABASE published WITH (FORCE)")


def random_changes(seed: int, count: int) -> list[Change]:
    """Return random changes to both tables that are valid in the returned order."""
    random_ = random.Random(seed)
    rows: dict[str, dict[int, Row]] = {"wide": {}, "narrow": {}}
    changes: list[Change] = []

    def row(table: str, key: int) -> Row:
        a = random_.choice([None, *range(20)])
        values = [
            a,
            random_.choice([None, "x", "xy", "z"]),
            None if a is None else a * 2,
            random_.choice([None, 1, 2, 3]),
        ]
        return [key, None, *values] if table == "wide" else [key, *values]

    for key in range(count):
        table = random_.choice(("wide", "narrow"))
        existing = rows[table]
        operation = random_.choices("IUDT", (5, 5, 2, 0.1))[0] if existing else "I"
        if operation == "T":
            existing.clear()
            changes.append(("T", table, None, None))
            continue
        old = None if operation == "I" else existing.pop(random_.choice(list(existing)))
        new_key = key if old is None else old[0]
        new = None if operation == "D" else row(table, new_key)
        if new is not None:
            existing[new[0]] = new
        changes.append((operation, table, old, new))
    return changes


def statement(change: Change) -> tuple[str, list[Any]]:
    operation, table, old, new = change
    if operation == "T":
        return f"TRUNCATE {table}", []
    if operation == "D":
        return f"DELETE FROM {table} WHERE id = %s", [old[0] if old else None]
    assert new is not None
    values = [new[0], *new[-4:-2], new[-1]]
    if operation == "I":
        return f"INSERT INTO {table} (id, a, b, c) VALUES (%s, %s, %s, %s)", values
    return f"UPDATE {table} SET a = %s, b = %s, c = %s WHERE id = %s", [*values[1:], values[0]]


def text(row: Sequence[Any], columns: Sequence[int]) -> list[str | None]:
    return [None if row[number - 1] is None else str(row[number - 1]) for number in columns]


def expected(change: Change, published: PublishedTable | None) -> tuple[object, ...] | None:
    """Return the change that a subscriber receives, or None if it receives nothing.

    An update that moves a row out of the row filter becomes a delete, and one that moves it in becomes an insert.
    """
    operation, table, old, new = change
    if published is None:
        return None
    if operation == "T":
        return (operation, table) if published.truncates else None
    if operation == "D":
        assert old is not None
        seen = published.deletes and (published.delete_filter is None or published.delete_filter(old))
        return (operation, table, str(old[0])) if seen else None
    assert new is not None
    if operation == "U":
        if not published.updates:
            return None
        if published.update_filter is not None:
            assert old is not None
            before, after = published.update_filter(old), published.update_filter(new)
            if not (before or after):
                return None
            if not after:
                return ("D", table, str(old[0]))
            operation = "U" if before else "I"
    elif not published.inserts or (published.insert_filter is not None and not published.insert_filter(new)):
        return None
    return (operation, table, *text(new, published.columns))


def decode(messages: Sequence[bytes]) -> Iterator[tuple[object, ...]]:
    """Yield the changes in pgoutput messages, in the format that `expected` returns."""
    names: dict[int, str] = {}
    for message in messages:
        kind = chr(message[0])
        if kind == "T":
            for place in range(struct.unpack_from(">I", message, 1)[0]):
                yield (kind, names[struct.unpack_from(">I", message, 6 + 4 * place)[0]])
        if kind not in "RIUD":
            continue
        (relation,) = struct.unpack_from(">I", message, 1)
        if kind == "R":
            names[relation] = message[5:].split(b"\0")[1].decode()
            continue
        tuples = {}
        place = 5
        while place < len(message):
            label, (count,) = chr(message[place]), struct.unpack_from(">H", message, place + 1)
            place += 3
            values: list[str | None] = []
            for _ in range(count):
                value = None
                if message[place] == ord("t"):
                    (length,) = struct.unpack_from(">I", message, place + 1)
                    value = message[place + 5 : place + 5 + length].decode()
                    place += 4 + length
                place += 1
                values.append(value)
            tuples[label] = values
        yield (kind, names[relation], *(tuples["N"] if "N" in tuples else next(iter(tuples.values()))[:1]))


def test_rows_as_pgoutput_sends_them(publisher: psycopg.Connection[Any], catalog: Catalog) -> None:
    tables = {item.name: item for item in catalog.objects.values() if isinstance(item, Table)}
    publisher.execute("SELECT pg_create_logical_replication_slot('published', 'pgoutput')")
    changes = random_changes(1, 1500)
    with publisher.transaction():
        for change in changes:
            publisher.execute(*statement(change))
    for names in SETS:
        sent = publisher.execute(
            (
                "SELECT data FROM pg_logical_slot_peek_binary_changes('published', NULL, NULL, 'proto_version', '1', "
                "'publication_names', %s)"
            ),
            [",".join(names)],
        ).fetchall()
        theirs = list(decode([data for (data,) in sent]))
        publications = Publications(catalog, names)
        ours = [said for change in changes if (said := expected(change, publications.table(tables[change[1]])))]
        assert ours == theirs, names
        assert bool(ours) == (names != ["nothing"])
    with pytest.raises(psycopg.errors.FeatureNotSupported) as refused:
        publisher.execute(
            "SELECT data FROM pg_logical_slot_peek_binary_changes('published', NULL, NULL, 'proto_version', '1', "
            "'publication_names', 'pair,listed')"
        )
    with pytest.raises(SqlError) as ours_refused:
        Publications(catalog, ["pair", "listed"]).table(tables["narrow"])
    assert ours_refused.value.sqlstate == "0A000"
    assert str(ours_refused.value) == refused.value.diag.message_primary
    publisher.execute("SELECT pg_drop_replication_slot('published')")


def test_no_such_publication(catalog: Catalog) -> None:
    with pytest.raises(SqlError, match='publication "absent" does not exist') as refused:
        Publications(catalog, ["small", "absent"])
    assert refused.value.sqlstate == "42704"


def test_an_error_in_a_filter_is_raised() -> None:
    session = TestSession(Node())
    session.execute("CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t WHERE (10 / a > 1)")
    (table,) = [item for item in session.catalog.objects.values() if isinstance(item, Table)]
    published = Publications(session.catalog, ["p"]).table(table)
    assert published is not None
    test = published.insert_filter
    assert test is not None
    assert [test([2]), test([None]), test([20])] == [True, False, False]
    with pytest.raises(SqlError) as refused:
        test([0])
    assert refused.value.sqlstate == "22012"


def test_cached_table_is_refreshed_after_alter_table() -> None:
    session = TestSession(Node())
    session.execute("CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t")

    def table() -> Table:
        return next(item for item in session.catalog.objects.values() if isinstance(item, Table))

    publications = Publications(session.catalog, ["p"])
    before = publications.table(table())
    assert before is publications.table(table())
    assert before is not None
    assert before.columns == (1,)
    session.execute("ALTER TABLE t ADD COLUMN b int")
    after = publications.table(table())
    assert after is not None
    assert after.columns == (1, 2)


def test_filters_are_fast(catalog: Catalog) -> None:
    """The target is about a microsecond per row. The filter is compared with an equivalent hand-written predicate."""
    table = next(item for item in catalog.objects.values() if item.name == "wide" and isinstance(item, Table))
    published = Publications(catalog, ["large"]).table(table)
    assert published is not None
    row = [1, None, 17, "x", 34, 1]
    names = {"row": row, "test": published.insert_filter, "by_hand": lambda row: row[2] >= 15 and row[3] is not None}
    # Alternating short runs in CPU time are equally affected by other processes.
    timers = [timeit.Timer(f"{name}(row)", timer=time.thread_time, globals=names) for name in ("test", "by_hand")]
    compiled, written = map(min, zip(*[[each.timeit(2000) for each in timers] for _ in range(50)], strict=True))
    assert compiled < 5 * written
