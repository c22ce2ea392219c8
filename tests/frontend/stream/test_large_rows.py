"""Goal: no row ends a stream, and a consumer learns of every value or table that it does not receive.

Method: a node with little memory stores rows whose text is larger than that. Every endpoint must reach the next row.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import psycopg
import pytest

from tests.frontend.http.stream_client import follow, run
from tests.frontend.http.test_webhooks import wait_for
from tests.frontend.http.webhook_receiver import Receiver
from tests.frontend.stream.test_statement_order import SLOT, Connection, new_database, sent
from tests.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.long]

RANGE_TYPES = "CREATE TYPE r0 AS RANGE (subtype = int4); " + "".join(
    [f"CREATE TYPE r{level + 1} AS RANGE (subtype = r{level}); " for level in range(40)]
)
NESTED_RANGE = "".join([f"r{level}(" for level in range(40, -1, -1)]) + "1" + ", NULL)" * 41
ROWS = {
    "exponents": "CREATE TABLE t AS SELECT 1 AS id, array_fill(0e-16383, '{50000}') AS v",
    "escapes": "CREATE TABLE t AS SELECT 1 AS id, repeat(chr(1), 6000000) AS v",
    "default": "CREATE TABLE t AS SELECT 1 AS id; ALTER TABLE t ADD v numeric[] DEFAULT array_fill(0e-16383, '{9000}')",
    "attributes": "CREATE TYPE c AS (a int); CREATE TABLE t AS SELECT 1 AS id, array_fill(ROW(1)::c, '{9000}') AS v; "
    f"ALTER TYPE c {', '.join([f'ADD ATTRIBUTE a{number} int' for number in range(500)])}",
    "quotes": "CREATE TYPE n0 AS (a text); "
    + "".join([f"CREATE TYPE n{level + 1} AS (a n{level}); " for level in range(32)])
    + f"CREATE TABLE t AS SELECT 1 AS id, {'ROW(' * 33}' '{')' * 33}::n32 AS v",
    "ranges": f"{RANGE_TYPES} CREATE TABLE t AS SELECT 1 AS id, {NESTED_RANGE} AS v",
    "multiranges": f"{RANGE_TYPES} CREATE TABLE t AS SELECT 1 AS id, ARRAY[r40_multirange({NESTED_RANGE})] AS v",
    "ranges in a record": f"{RANGE_TYPES} CREATE TYPE c AS (a r40); "
    f"CREATE TABLE t AS SELECT 1 AS id, ROW({NESTED_RANGE})::c AS v",
    "exponents in a bound": "CREATE TYPE r AS RANGE (subtype = numeric[]); "
    "CREATE TABLE t AS SELECT 1 AS id, r(array_fill(0e-16383, '{9000}'), NULL) AS v",
}


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(memory_bytes=str(512 << 20)) as server:
        yield server


@pytest.fixture
def client(node: Server) -> Iterator[Connection]:
    with new_database(node.dsn) as connection:
        yield connection


async def first_line(node: Server, client: Connection, **parameters: Any) -> Any:
    async for line in follow(node, database=client.info.dbname, **parameters):
        if "heartbeat" not in line:
            return line
    raise AssertionError("the stream ended early")


@pytest.mark.parametrize("kind", ROWS)
def test_every_endpoint_passes_a_large_row(node: Server, client: Connection, kind: str) -> None:
    partial = {"__omitted": ["v"], "id": 1}
    client.execute(ROWS[kind])
    assert run(first_line(node, client, snapshot="true"))["changes"][0]["after"] == partial
    client.execute("CREATE PUBLICATION p FOR TABLE t WHERE (id > 0)")
    client.execute(SLOT)
    for statement in ("UPDATE t SET id = 2", "INSERT INTO t TABLE t", "INSERT INTO t TABLE t RETURNING id"):
        with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="published table"):
            client.execute(statement)
    with closing(Receiver()) as receiver:
        client.execute("SELECT sys.create_webhook('hook', %s)", (receiver.url,))
        client.execute("DELETE FROM t; INSERT INTO t VALUES (2, NULL)")
        wait_for(lambda: any(b'"id":2' in each for each in receiver.bodies))
        client.execute("SELECT sys.drop_webhook('hook')")
        assert b'"before":{"__omitted":["v"],"id":1}' in receiver.bodies[0]
    warnings: list[str] = []
    client.add_notice_handler(lambda notice: warnings.append(f"{notice.severity}: {notice.message_primary}"))
    assert sent(client) == ["B", "D t O(id=1 v=<u>)", "I t N(id=2 v=<n>)", "C"]
    assert [each.partition(" at ")[0] for each in warnings] == ['WARNING: the change to table "public.t"']


def test_a_row_is_measured_with_the_types_of_its_own_transaction(node: Server, client: Connection) -> None:
    ((start,),) = client.execute("SELECT pg_current_wal_lsn()")
    client.execute(ROWS["ranges"])
    client.execute("DROP TABLE t; DROP TYPE r0 CASCADE")
    assert run(first_line(node, client, begin=start))["changes"][0]["after"] == {"__omitted": ["v"], "id": 1}


def test_a_session_cannot_print_a_value_without_bound(client: Connection) -> None:
    client.execute(ROWS["ranges"])
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="cannot be used here"):
        client.execute("DO 'BEGIN PERFORM length(v::text) FROM t; END'")
    assert client.execute("SELECT r2(r1(r0(1, NULL), NULL), NULL)::text").fetchall() == [('["[""[1,)"",)",)',)]


def test_lines_end_by_the_printed_size_of_their_rows(node: Server, client: Connection) -> None:
    ((start,),) = client.execute("SELECT pg_current_wal_lsn()")
    client.execute("CREATE TABLE t AS SELECT array_fill(0e-16383, '{100}') AS v FROM generate_series(1, 400)")
    for parameters in ({"begin": start}, {"snapshot": "true"}):
        (change,) = run(first_line(node, client, **parameters))["changes"]
        assert len(change["after"]["v"]) == 100


def test_a_stream_reports_that_a_table_has_left_it(node: Server, client: Connection) -> None:
    client.execute("CREATE TABLE t ()")
    ((start, oid),) = client.execute("SELECT pg_current_wal_lsn(), 't'::regclass::oid")
    client.execute("ALTER TABLE t RENAME TO u")
    client.execute("CREATE TABLE t ()")
    line = run(first_line(node, client, begin=start, tables="t"))
    assert line["tables"] == [{"table": "public.t", "oid": oid, "left": True}]


def test_the_messages_of_a_transaction_are_limited_to_what_a_stream_can_hold(client: Connection) -> None:
    emit = "SELECT pg_logical_emit_message(true, 'p', repeat('x', 1000000)) FROM generate_series(1, 20)"
    client.execute(f"BEGIN; SAVEPOINT empty; {emit}")
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="32 MB"):
        client.execute(emit)
    client.execute(f"ROLLBACK TO empty; {emit}; ROLLBACK")
