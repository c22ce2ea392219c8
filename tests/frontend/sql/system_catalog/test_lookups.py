"""Keyed lookups in system relations, which are answered from a single catalog object.

Goal: a lookup returns the same rows as a full scan, and its cost does not depend on the size of the database.

Method: each lookup runs directly after DDL, when no rows are cached, and is compared with a full scan.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from frontend.sql.system_catalog import registry
from tests.server import Server

KEYS = [
    (f"{relation.schema}.{relation.name}", relation.columns[position][0])
    for relation in registry.all_relations()
    for position in sorted(relation.lookup_keys)
]
SAME_NAMES = """
CREATE SCHEMA one; CREATE SCHEMA two; CREATE SCHEMA three;
CREATE TABLE one.same (id serial PRIMARY KEY); CREATE TYPE two.same AS (a int);
CREATE TABLE three.same_pkey (l int[]); CREATE INDEX same ON three.same_pkey (l);
CREATE TABLE one.pg_class (a int); CREATE VIEW two.pg_class AS SELECT 1; CREATE TEMP TABLE same (a int UNIQUE)
"""


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    """Start a node that forks only for queries of over a second, so that its CPU time includes the test's queries."""
    with Server(slice_ms_max="1000") as server:
        yield server


def test_same_rows_as_a_scan(node: Server) -> None:
    with node.connect(prepare_threshold=None) as connection:
        connection.execute(SAME_NAMES)
        connection.execute((Path(__file__).parent / "schema.sql").read_text())
        for relation, key in KEYS:
            rows = connection.execute(f"SELECT {key}::text, r::text FROM {relation} r").fetchall()
            everything = list(dict.fromkeys(value for value, _ in rows))
            values = list(dict.fromkeys([*everything[:10], *everything[-150:]]))
            for start in range(0, len(values), registry.PARTIAL_LOOKUPS_MAX):
                wanted = values[start : start + registry.PARTIAL_LOOKUPS_MAX]
                connection.execute("CREATE SCHEMA passing")
                connection.execute("DROP SCHEMA passing")
                listed = ", ".join(f"'{value}'" for value in [*wanted, wanted[0]])
                query = f"SELECT {key}::text, r::text FROM {relation} r WHERE {key} IN ({listed})"
                assert f"Index Cond: ({key} = " in str(connection.execute(f"EXPLAIN {query}").fetchall())
                found = connection.execute(query).fetchall()
                assert sorted(found) == sorted(row for row in rows if row[0] in wanted), (relation, key)


@pytest.mark.parametrize(
    "condition",
    [
        "table_name = 'pg_am'::varchar",
        "'pg_am'::text = table_name",
        "table_name::text = 'pg_am'",
        "table_name = ANY ('{pg_am,NULL,pg_am}'::text[])",
        "table_name ~ '^(pg_am)$'",
    ],
)
def test_name_conditions_of_drivers_and_psql_use_a_lookup(node: Server, condition: str) -> None:
    query = f"SELECT column_name FROM information_schema.columns WHERE table_schema = 'pg_catalog' AND {condition}"
    with node.connect() as connection:
        assert "Index Cond: (table_name = " in str(connection.execute(f"EXPLAIN {query}").fetchall())
        assert connection.execute(query).fetchall() == [("oid",), ("amname",), ("amhandler",), ("amtype",)]


@pytest.mark.parametrize(
    ("query", "avoided"),
    [
        ("SELECT objid FROM pg_depend WHERE classid = 1259 AND refobjid = 5", "classid"),
        (
            "SELECT conname FROM pg_constraint c JOIN pg_class t ON c.conrelid = t.oid"
            " WHERE c.contype = 'f' AND t.relname = 'pg_am'",
            "contype",
        ),
    ],
)
def test_one_object_is_not_looked_up_by_its_category(node: Server, query: str, avoided: str) -> None:
    with node.connect() as connection:
        plan = str(connection.execute(f"EXPLAIN {query}").fetchall())
    assert "Index Cond" in plan
    assert f"Index Cond: ({avoided} = " not in plan


def test_cached_rows_reflect_the_current_search_path(node: Server) -> None:
    query = "SELECT column_default FROM information_schema.columns WHERE table_name = 'counted'"
    with node.connect() as connection:
        connection.execute("CREATE SCHEMA hidden; CREATE TABLE hidden.counted (id serial)")
        assert connection.execute(query).fetchall() == [("nextval('hidden.counted_id_seq'::regclass)",)]
        connection.execute("SET search_path = hidden")
        assert connection.execute(query).fetchall() == [("nextval('counted_id_seq'::regclass)",)]


def test_one_table_costs_less_than_all(node: Server) -> None:
    columns = ", ".join(f"c{number} int" for number in range(200))
    one = """SELECT count(*) FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
        LEFT JOIN information_schema.columns s ON s.column_name = a.attname AND s.table_name = c.relname
        WHERE c.relname = 'narrow' AND s.table_schema = 'public' AND a.attnum > 0"""
    with node.connect() as connection:
        connection.execute("CREATE TABLE narrow (a int)")
        connection.execute(";".join(f"CREATE TABLE public.wide{number} ({columns})" for number in range(100)))

        def seconds_after_ddl(query: str, count: int) -> float:
            connection.execute("CREATE SCHEMA passing")
            connection.execute("DROP SCHEMA passing")
            before = node.busy_seconds
            assert connection.execute(query).fetchall() == [(count,)]
            return node.busy_seconds - before

        whole = seconds_after_ddl("SELECT count(*) FROM information_schema.columns WHERE table_name ~ '^wide'", 20_000)
        assert min(seconds_after_ddl(one, 1) for _ in range(3)) < whole / 4
