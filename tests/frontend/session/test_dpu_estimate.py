"""Plain EXPLAIN VERBOSE estimates the DPUs that EXPLAIN ANALYZE VERBOSE measures.

Method: typical statements on analyzed tables, each explained in both ways inside a transaction that is rolled back.
Compute DPUs are CPU time, which depends on the machine, so they are checked only for a huge join.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from frontend.transaction.dpu import ESTIMATE_KEY
from tests.server import Server

Connection = psycopg.Connection[Any]

FACTOR_MAX = 1.6
"""The factor by which estimated read and write DPUs may differ from measured ones, given good row estimates."""

ROUNDED = {"index lookup": 2.5, "delete": 2.5}
"""The factor for statements whose row estimate the planner rounds, from 10 to 20."""

STATEMENTS = {
    "point read": "SELECT * FROM orders WHERE id = 77",
    "list of keys": "SELECT * FROM orders WHERE id IN (1, 500, 900, 3000)",
    "key range": "SELECT * FROM orders WHERE id BETWEEN 1000 AND 1499",
    "index lookup": "SELECT * FROM orders WHERE customer = 7",
    "count through an index": "SELECT count(*) FROM orders WHERE customer BETWEEN 10 AND 59",
    "full scan": "SELECT sum(amount) FROM orders",
    "count": "SELECT count(*) FROM orders",
    "limit": "SELECT * FROM orders ORDER BY id LIMIT 50",
    "limit after a filter": "SELECT * FROM orders WHERE amount < 10 LIMIT 50",
    "limit after a sort": "SELECT * FROM orders ORDER BY amount LIMIT 50",
    "index join": "SELECT * FROM orders o JOIN customers c ON c.id = o.customer WHERE o.id <= 40",
    "hash join": "SELECT name, sum(amount) FROM orders o JOIN customers c ON c.id = o.customer GROUP BY name",
    "correlated subquery": """SELECT (SELECT max(amount) FROM orders WHERE customer = c.id)
                              FROM customers c WHERE id < 30""",
    "exists": "SELECT id FROM customers c WHERE id <= 20 AND EXISTS (SELECT FROM orders WHERE customer = c.id)",
    "CTE read twice": "WITH o AS (SELECT * FROM orders) SELECT max(amount) FROM o UNION ALL SELECT min(id) FROM o",
    "insert": "INSERT INTO orders VALUES (9000, 1, 5, repeat('x', 200))",
    "bulk insert": "INSERT INTO orders SELECT i, i - 8999, 5, repeat('x', 200) FROM generate_series(9000, 9499) i",
    "update by key": "UPDATE orders SET amount = 1 WHERE id = 77",
    "update of an indexed column": "UPDATE orders SET customer = 2 WHERE id = 77",
    "bulk update": "UPDATE orders SET amount = amount + 1 WHERE id <= 1000",
    "delete": "DELETE FROM orders WHERE customer = 7",
    "merge": """MERGE INTO orders USING generate_series(1, 100) i ON id = i
                WHEN MATCHED THEN UPDATE SET amount = 0""",
}


@pytest.fixture(scope="module")
def connection() -> Iterator[Connection]:
    with Server() as node, node.connect() as connection:
        connection.execute("""
            CREATE TABLE customers (id int PRIMARY KEY, name text UNIQUE);
            CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customers, amount int, note text);
            CREATE INDEX ON orders (customer);
            INSERT INTO customers SELECT i, 'customer ' || i FROM generate_series(1, 500) i;
            INSERT INTO orders
            SELECT i, i % 500 + 1, i * 37 % 100, repeat('x', 150 + i * 7 % 100) FROM generate_series(1, 5000) i;
            CREATE ROLE clerk;
            GRANT INSERT ON orders TO clerk""")
        connection.execute("ANALYZE")
        yield connection


def explain(connection: Connection, sql: str, options: str = "") -> dict[str, Any]:
    with connection.transaction(force_rollback=True):
        document: dict[str, Any] = connection.execute(f"EXPLAIN (VERBOSE, FORMAT JSON{options}) {sql}").fetchall()[0][
            0
        ][0]
    return document


@pytest.mark.parametrize("name", STATEMENTS)
def test_estimate_is_near_the_measurement(connection: Connection, name: str) -> None:
    estimated = explain(connection, STATEMENTS[name])[ESTIMATE_KEY]
    measured = explain(connection, STATEMENTS[name], ", ANALYZE")[ESTIMATE_KEY]
    factor = ROUNDED.get(name, FACTOR_MAX)
    for kind in ("Read", "Write"):
        assert measured[kind] / factor <= estimated[kind] <= measured[kind] * factor, kind


def test_compute_follows_the_cost_of_the_plan(connection: Connection) -> None:
    # 125 billion combinations take hours, at a fraction of a microsecond each.
    sql = "SELECT max(a.amount + b.amount + c.amount) FROM orders a, orders b, orders c"
    assert 5000**3 * 1e-8 < explain(connection, sql)[ESTIMATE_KEY]["Compute"] < 5000**3 * 1e-5


def test_the_statement_does_not_run(connection: Connection) -> None:
    lines = [row[0] for row in connection.execute("EXPLAIN VERBOSE DELETE FROM orders")]
    assert lines[-5] == f"{ESTIMATE_KEY}:"
    assert lines[-2] == f"  Write: {5000 * 2 * 128 * 0.00004883:.5f} DPU"  # a row and an index entry each
    assert connection.execute("SELECT count(*) FROM orders").fetchall() == [(5000,)]


def test_costs_off_leaves_the_estimate_out(connection: Connection) -> None:
    assert ESTIMATE_KEY not in explain(connection, STATEMENTS["point read"], ", COSTS OFF")


def test_a_generic_plan_and_a_temporary_table_have_estimates(connection: Connection) -> None:
    generic = psycopg.ClientCursor(connection).execute(
        "EXPLAIN (VERBOSE, GENERIC_PLAN, FORMAT JSON) SELECT * FROM orders WHERE id = $1"
    )
    expected = explain(connection, STATEMENTS["point read"])[ESTIMATE_KEY]["Read"]
    assert generic.fetchall()[0][0][0][ESTIMATE_KEY]["Read"] == expected
    connection.execute("CREATE TEMPORARY TABLE mine AS SELECT * FROM orders WHERE id <= 100")
    estimated, measured = [explain(connection, "TABLE mine", options)[ESTIMATE_KEY] for options in ("", ", ANALYZE")]
    assert estimated["Read"] == measured["Read"] > 0.03


def test_a_role_without_privileges_gets_no_estimate(connection: Connection) -> None:
    with connection.transaction(force_rollback=True):
        connection.execute("SET LOCAL ROLE clerk")
        for name in ("full scan", "correlated subquery", "bulk update"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                explain(connection, STATEMENTS[name])
        assert explain(connection, STATEMENTS["insert"])[ESTIMATE_KEY]["Write"] > 0
