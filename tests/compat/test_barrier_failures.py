"""A security barrier view does not fail because of a row that it hides.

Method: combine each FROM item that fails for one row with each way to hide that row. The view must return what
PostgreSQL returns when the row is harmless, so the expectation does not depend on PostgreSQL's plan.
"""

from __future__ import annotations

from itertools import product

import pytest

from tests.compat.random_security.sessions import Pair
from tests.oracle import Oracle
from tests.server import Server

SETUP = """CREATE TABLE t (who int PRIMARY KEY, s text); INSERT INTO t VALUES (9, '9'), (1, '1'), (2, '20'), (3, NULL);
CREATE TABLE keyed (a int PRIMARY KEY); INSERT INTO keyed VALUES (1), (2), (3), (4);
CREATE TABLE allowed AS TABLE keyed UNION ALL SELECT 2;
CREATE VIEW parsed AS SELECT who, s::int n FROM t;
CREATE VIEW barrier WITH (security_barrier) AS TABLE parsed;
CREATE VIEW series AS SELECT who, n FROM t, generate_series(s::int, s::int + 1) n"""
ITEMS = (
    "parsed",
    "barrier",
    "t CROSS JOIN generate_series(s::int, 21) n",
    "t JOIN t u USING (who) CROSS JOIN CAST(u.s AS int) n",
    "t CROSS JOIN LATERAL (SELECT max(a + s::int) n FROM keyed) x",
)
ITEMS_COMPUTED_BEFORE_JOINS = (
    "series",
    "t LEFT JOIN CAST(s AS int) n ON true",
    "(TABLE parsed UNION ALL TABLE series UNION ALL VALUES (1, 7), (9, 7)) x",
    "((SELECT a who, a n FROM keyed ORDER BY 1 LIMIT 2) UNION ALL TABLE parsed) x",
    "(TABLE barrier UNION ALL TABLE barrier) x",
    "abs(1) k CROSS JOIN LATERAL (TABLE parsed UNION ALL SELECT k, k) x",
    "(SELECT who, s::int n FROM t ORDER BY who) x",
)
GROUPED_ITEMS = (
    "(SELECT who, max(s::int) n FROM t GROUP BY who) x",
    "(SELECT who, max(s::int) OVER (PARTITION BY who) n FROM t) x",
    "(SELECT DISTINCT * FROM parsed) x",
    "(TABLE parsed UNION TABLE series) x",
)
CONSTANTS = ("WHERE who < (SELECT max(a) FROM allowed)", "JOIN abs(1) ON who = ANY (ARRAY(TABLE allowed))")
CONDITIONS = (
    *CONSTANTS,
    "WHERE who IN (TABLE allowed)",
    "WHERE who IN (TABLE keyed)",
    "WHERE who IN (TABLE keyed UNION SELECT 5)",
    "WHERE who NOT IN (SELECT a + 5 FROM allowed)",
    "WHERE EXISTS (SELECT FROM allowed WHERE a = who + 1)",
    "WHERE NOT EXISTS (SELECT FROM allowed WHERE a + 5 = who)",
    "WHERE who = 1 OR who IN (TABLE allowed)",
    "WHERE who + random() < 5",
    "WHERE random() < 2 AND who IN (TABLE allowed)",
)
JOINS = ("JOIN allowed ON a = who", ", keyed WHERE a = who")
CASES = [
    *product(ITEMS, CONDITIONS + JOINS),
    *product(ITEMS_COMPUTED_BEFORE_JOINS, CONDITIONS),
    *product(GROUPED_ITEMS, CONSTANTS),
]


@pytest.mark.long
def test_a_hidden_row_causes_no_error(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require(SETUP)
        assert both.boreal.values("UPDATE t SET s = 'secret' WHERE who = 9 RETURNING who") == ["9"]
        for item, hiding in CASES:
            both.require(f"CREATE OR REPLACE VIEW v WITH (security_barrier) AS SELECT who, n FROM {item} {hiding}")
            for sql in ("TABLE v ORDER BY 1, 2", "SELECT n FROM v WHERE who = 9"):
                seen, right = both.run(sql)
                assert seen == right, (item, hiding, sql)
