"""Goal: the 22 TPC-H queries return the same results as in PostgreSQL.

They cover joins of up to eight tables, correlated subqueries and sums of numerics.

Method: TPC-H data at a tiny scale factor is loaded into PostgreSQL and Boreal. Each query runs as written and with
lifted literals. Some predicates are relaxed, because the result would otherwise be empty at this scale. Execution time
is measured by `loadtest.tpch`, not here.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.services.jobs.auto_analyze import AutoAnalyze
from frontend.sql.executor.state import ExecutionState
from frontend.types.registry import type_by_oid
from loadtest import tpch
from loadtest.tpch_queries import TPCH_QUERIES, TpchQuery, text
from storage.catalog.objects import Table
from tests.frontend.sql.engine import Engine
from tests.frontend.sql.oracle_catalog import read_catalog
from tests.oracle import Oracle

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("tpch")]  # create the tables only once

SCALE = 0.002
EASIER = {
    2: ("p_size = 15", "p_size < 15"),
    7: ("n_name = 'GERMANY'", "n_name > 'GERMANY'"),
    8: ("p_type = 'ECONOMY ANODIZED STEEL'", "p_type LIKE 'ECONOMY%'"),
    11: ("n_name = 'GERMANY'", "n_name > 'C'"),
    17: ("AND p_container = 'MED BOX'", ""),
    18: ("> 300", "> 250"),
    19: ("p_brand = ", "p_brand >= "),
    20: ("n_name = 'CANADA'", "n_name > 'C'"),
    21: ("n_name = 'SAUDI ARABIA'", "n_name > 'C'"),
}


def rows_of(connection: psycopg.Connection[Any], query: str) -> list[tuple[str | None, ...]]:
    """Return PostgreSQL's result rows in text format."""
    result = connection.pgconn.exec_(query.encode())
    assert result.status == psycopg.pq.ExecStatus.TUPLES_OK, result.error_message
    columns = range(result.nfields)
    return [
        tuple([None if (value := result.get_value(row, column)) is None else value.decode() for column in columns])
        for row in range(result.ntuples)
    ]


def insert(engine: Engine, table: Table, rows: list[tuple[str | None, ...]]) -> None:
    """Insert all rows with a single compiled plan, and commit."""
    types = [column.type for column in table.columns]
    values = ", ".join([f"${number}" for number in range(1, len(types) + 1)])
    plan = engine.compile(f"INSERT INTO {table.name} VALUES ({values})", types)
    transaction = engine.begin()
    state = ExecutionState(transaction, (), engine.context, deferred=engine.deferred)
    read = [type_by_oid(kind).input for kind in types]
    for row in rows:
        state.parameters = [
            None if value is None else convert(value, -1, engine.context)
            for value, convert in zip(row, read, strict=True)
        ]
        plan.run_inline(state)
    engine.commit()


class Sides:
    """The same TPC-H data in PostgreSQL and in Boreal."""

    def __init__(self, connection: psycopg.Connection[Any], engine: Engine) -> None:
        self.connection = connection
        self.engine = engine


@pytest.fixture(scope="module")
def sides(oracle: Oracle, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    with psycopg.connect(oracle.dsn, autocommit=True) as setup:
        setup.execute("drop database if exists tpch")
        setup.execute("create database tpch")
    with psycopg.connect(oracle.dsn.replace("dbname=postgres", "dbname=tpch"), autocommit=True) as connection:
        tpch.load(connection, SCALE)
        connection.execute("ANALYZE")
        engine = Engine(Path(tmp_path_factory.mktemp("view")) / "v", read_catalog(connection))
        tables = [item for item in engine.catalog.objects.values() if isinstance(item, Table)]
        for table in tables:
            insert(engine, table, rows_of(connection, f"SELECT * FROM {table.name}"))
        for _ in AutoAnalyze(engine.view, engine.statistics, lambda step: None).analyze(tables):
            pass
        yield Sides(connection, engine)
    with psycopg.connect(oracle.dsn, autocommit=True) as setup:
        setup.execute("drop database tpch")


@pytest.mark.parametrize("question", TPCH_QUERIES, ids=lambda question: f"{question.number}: {question.name}")
def test_query_result_matches_postgresql(sides: Sides, question: TpchQuery) -> None:
    asked = text(question, 1.0)
    if question.number in EASIER:
        given, easier = EASIER[question.number]
        assert given in asked
        asked = asked.replace(given, easier)
    expected = rows_of(sides.connection, asked)
    assert expected
    assert any(value is not None for value in expected[0])
    for lifted in (False, True):
        assert sides.engine.run(asked, lifted=lifted).rows == expected
