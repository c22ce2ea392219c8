"""Goal: no statement reads more than ten times as many rows as PostgreSQL reads for it.

Method: the statements of `read_shapes.py` run on the same tables in PostgreSQL and in a node that counts its reads,
with literals and with parameters, and must return the same rows. Boreal's count is table rows plus index entries.
PostgreSQL's count is the sum, over the scans in EXPLAIN ANALYZE, of (rows returned + rows removed by the filter) *
loops. Boreal's scans fetch rows in batches, so `ROWS_FLOOR` rows are always allowed: a fiftieth of the smaller table.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

import psycopg
import pytest
from psycopg.pq import ExecStatus

from tests.frontend.sql.counting_node import counter
from tests.frontend.sql.read_shapes import SCHEMA, shapes
from tests.oracle import Oracle
from tests.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("rows_read")]  # create the tables only once

RATIO_MAX = 10
ROWS_FLOOR = 100

_VALUE = re.compile(r"\$\(([^()]*)\)")


class Sides(NamedTuple):
    ours: psycopg.Connection[Any]
    theirs: psycopg.Connection[Any]
    rows_read: memoryview
    size: int


@pytest.fixture(scope="module", params=[5000, pytest.param(50_000, marks=[pytest.mark.long, pytest.mark.release])])
def sides(request: pytest.FixtureRequest, oracle: Oracle, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    count = tmp_path_factory.mktemp("rows_read") / "count"
    count.write_bytes(bytes(8))
    server = Server(forked_workers_max="0")
    server.module = "tests.frontend.sql.counting_node"
    server.environment["TEST_ROWS_READ"] = str(count)
    with server, server.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        # It is about noon in this time zone, so both servers agree on current_date throughout the test.
        zone = f"SET TIME ZONE {12 - datetime.now(UTC).hour}"
        schema = SCHEMA.format(n=request.param)
        for connection in (ours, theirs):
            for statement in (zone, "CREATE SCHEMA rows_read", "SET search_path = rows_read", *schema.split(";")):
                connection.execute(statement.encode())
        theirs.execute("SET max_parallel_workers_per_gather = 0")
        yield Sides(ours, theirs, counter(count), request.param)
        theirs.execute("DROP SCHEMA rows_read CASCADE")


def run(connection: psycopg.Connection[Any], text: str, values: list[bytes | None] | None = None) -> list[Any]:
    """Return a statement's rows as text, and roll back its writes."""
    wire = connection.pgconn
    wire.exec_(b"BEGIN")
    result = wire.exec_(text.encode()) if values is None else wire.exec_params(text.encode(), values)
    wire.exec_(b"ROLLBACK")
    assert result.status in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK), result.error_message
    return [[result.get_value(row, place) for place in range(result.nfields)] for row in range(result.ntuples)]


def scanned(node: dict[str, Any]) -> int:
    """Return the rows that the scans in a plan of EXPLAIN ANALYZE have read."""
    rows = 0
    if "Scan" in node["Node Type"] and ("Relation Name" in node or "Index Name" in node):
        removed = node.get("Rows Removed by Filter", 0) + node.get("Rows Removed by Index Recheck", 0)
        rows = (node["Actual Rows"] + removed) * node["Actual Loops"]
    return rows + sum([scanned(child) for child in node.get("Plans", ())])


def with_parameters(text: str) -> tuple[str, list[bytes | None]]:
    values = [None if value == "NULL" else value.strip("'").encode() for value in _VALUE.findall(text)]
    numbers = iter(range(1, len(values) + 1))
    return _VALUE.sub(lambda _: f"${next(numbers)}", text), values


def comparable(text: str, rows: list[Any]) -> object:
    if text.endswith("-- any"):
        return len(rows)
    while "(" in text:
        text = re.sub(r"\([^()]*\)", "", text)
    return rows if "ORDER BY" in text else sorted(rows, key=str)


@pytest.mark.parametrize("shape", shapes(), ids=lambda shape: shape[:150])
def test_shape(sides: Sides, shape: str) -> None:
    # Both servers must use the same now(), or a row could cross a range boundary between the two runs.
    text = (
        shape.format(n=sides.size)
        .replace("now()", "date_trunc('day', now())")
        .replace("localtimestamp", "current_date::timestamp")
    )
    literal = _VALUE.sub(r"\1", text)
    expected = comparable(text, run(sides.theirs, literal))
    theirs = scanned(json.loads(run(sides.theirs, f"EXPLAIN (ANALYZE, FORMAT JSON) {literal}")[0][0])[0]["Plan"])
    for statement, values in ((literal, None), with_parameters(text)):
        sides.rows_read[0] = 0
        assert comparable(text, run(sides.ours, statement, values)) == expected, statement
        assert sides.rows_read[0] <= max(RATIO_MAX * theirs, ROWS_FLOOR), f"PostgreSQL reads {theirs}: {statement}"


def test_rows_are_counted(sides: Sides) -> None:
    for text, least in (("SELECT sum(plain) FROM event", sides.size), ("SELECT plain FROM event WHERE owner = 5", 20)):
        sides.rows_read[0] = 0
        run(sides.ours, text)
        assert sides.rows_read[0] == least
