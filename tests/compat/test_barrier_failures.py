"""A security barrier view does not fail because of a row that it hides.

Method: combine each FROM item that fails for one row with each way to hide that row. The view must return what
PostgreSQL returns when the row is harmless, so the expectation does not depend on PostgreSQL's plan.
"""

from __future__ import annotations

import re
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


FAILING_SETUP = f"""{SETUP}; INSERT INTO t SELECT g, g FROM generate_series(10, 3000) g; ANALYZE t;
CREATE FUNCTION parse() RETURNS SETOF parsed STABLE LANGUAGE sql AS 'TABLE parsed';
CREATE VIEW positive WITH (security_barrier) AS SELECT who, who n FROM t WHERE s::int > 0"""
FAILING_ITEMS = (
    *ITEMS,
    *ITEMS_COMPUTED_BEFORE_JOINS,
    *GROUPED_ITEMS,
    "parse()",
    "positive",
    "(SELECT who, who n FROM t WHERE s::int > 0) x",
    "(TABLE parsed INTERSECT TABLE parsed) x",
    "(TABLE parsed EXCEPT SELECT 2, 20) x",
    "(WITH c AS MATERIALIZED (TABLE parsed) TABLE c) x",
)
PROBES = (
    "SELECT n FROM v WHERE who = 9",
    "SELECT n FROM v WHERE who = 8",
    "SELECT n FROM v WHERE who = 1 LIMIT 1",
    "SELECT n FROM v ORDER BY who LIMIT 1",
    "SELECT n FROM v ORDER BY who DESC LIMIT 1",
    "SELECT n FROM (VALUES (8)) guess (who) JOIN v USING (who)",
    "SELECT (SELECT max(n) FROM v WHERE who = guess) FROM abs(8) guess",
)


@pytest.mark.long
def test_a_query_does_not_decide_whether_a_view_fails(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require(FAILING_SETUP)
        both.boreal.values("UPDATE t SET s = 'secret' WHERE who = 9 RETURNING who")
        for item, hiding in product(FAILING_ITEMS, (JOINS[0], CONSTANTS[0], "WHERE who + random() < 5")):
            both.require(f"CREATE OR REPLACE VIEW v WITH (security_barrier) AS SELECT who, n FROM {item} {hiding}")
            states = [both.boreal.run(sql).sqlstate for sql in PROBES]
            assert set(states) in ({None}, {"22P02"}), (item, hiding, states)
        both.require("CREATE VIEW w WITH (security_barrier) AS SELECT * FROM t WHERE s::int > 0 AND who + 0 < 5")
        writes = [f"{verb} WHERE who = {who}" for verb in ("UPDATE w SET s = 5", "DELETE FROM w") for who in (1, 8, 9)]
        assert {both.boreal.run(sql).sqlstate for sql in writes} == {"22P02"}
        both.require("UPDATE t SET s = 9 WHERE who = 9")
        for sql in ("SELECT * FROM w WHERE who = 2 FOR UPDATE", *[f"{each} RETURNING *" for each in writes], "TABLE t"):
            seen, right = both.run(sql)
            assert seen == right, sql


ORDINARY = (
    "t WHERE s = current_user",
    "t WHERE s NOT LIKE '412%' AND who > 0",
    "t WHERE who IN (TABLE allowed) AND lower(s) = current_setting('application_name')",
    "t WHERE s = (SELECT s FROM t WHERE who = 1)",
    "t WHERE EXISTS (SELECT FROM keyed WHERE a = who) OR coalesce(s, '') = ''",
    "t, generate_series(1, s::int) WHERE s <> 'secret'",
    "parsed JOIN allowed ON a = who",
    "(SELECT who, sum(s::int) FROM t WHERE s <> 'secret' GROUP BY who) x",
)


def test_an_ordinary_view_is_searched_by_index(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require(FAILING_SETUP)
        for number, body in enumerate(ORDINARY):
            both.require(f"CREATE VIEW v{number} WITH (security_barrier) AS SELECT * FROM {body}")
            for session in both:
                plan = "\n".join(session.values(f"EXPLAIN SELECT * FROM v{number} WHERE who = 2"))
                assert re.search(r"Index Cond: .*who = 2", plan), (body, plan)


TENANT = "current_setting('app.tenant')::int"
TENANT_CONDITIONS = (
    f"tenant = {TENANT}",
    "tenant = tenant()",
    f"tenant IS NOT DISTINCT FROM {TENANT}",
    f"(tenant = {TENANT}) IS NOT FALSE",
    f"(tenant, 0) <= ({TENANT}, pin)",
    f"tenant IS NULL OR tenant IN (0, {TENANT})",
    f"tenant = ANY (ARRAY[{TENANT}])",
    f"EXISTS (SELECT FROM members WHERE a = tenant AND b = {TENANT})",
    f"CASE WHEN current_setting('app.tenant') <> 'x' THEN tenant = {TENANT} END",
    f"true OR tenant = {TENANT}",
)


def test_an_invalid_setting_fails_whether_or_not_a_hidden_row_matches(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect(), pair.connect("sec_reader")
        admin.require(f"""CREATE TABLE t (pin int PRIMARY KEY, tenant int); INSERT INTO t VALUES (1, 1), (4711, 2);
            CREATE TABLE members (a, b) AS VALUES (1, 1), (2, 2); CREATE VIEW v AS TABLE t;
            CREATE FUNCTION tenant() RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN {TENANT}; END$$;
            ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t; GRANT ALL ON t, v, members TO PUBLIC""")
        for condition in TENANT_CONDITIONS:
            admin.require(f"""ALTER POLICY p ON t USING ({condition});
                CREATE OR REPLACE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE {condition}""")
            statements = ("SELECT * FROM {}", "UPDATE {} SET tenant = tenant")
            for tenant, sql, name, pin in product("1x", statements, "tv", (1, 4711, 4712)):
                reader.require(f"SET app.tenant = '{tenant}'")
                seen, right = reader.run(f"{sql.format(name)} WHERE pin = {pin}")
                assert (seen.rows, seen.sqlstate) == (right.rows, right.sqlstate), (condition, tenant, sql, name, pin)
