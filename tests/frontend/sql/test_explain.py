"""Goal: EXPLAIN shows the plan that is actually executed, in PostgreSQL's format.

Method: the plans of small statements on the schema of test_executor are compared with hand-written expected output. The
row counts of EXPLAIN ANALYZE are compared with the rows that the statement returns.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.sql.explain.formats import Options, as_xml, as_yaml, render_node
from frontend.sql.explain.plans import PlanDescriber
from frontend.sql.parser.ast import Explain
from frontend.sql.parser.statements import parse
from storage.catalog.objects import Table
from tests.frontend.sql.engine import Engine
from tests.frontend.sql.executor_statements import DATA, SCHEMA
from tests.frontend.sql.oracle_catalog import read_catalog
from tests.frontend.sql.test_executor import split
from tests.oracle import Oracle
from tests.server import Server


@pytest.fixture(scope="module")
def engine(oracle: Oracle, tmp_path_factory: pytest.TempPathFactory) -> Engine:
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute("drop database if exists explain_tests")
        connection.execute("create database explain_tests")
    with psycopg.connect(oracle.dsn.replace("dbname=postgres", "dbname=explain_tests"), autocommit=True) as connection:
        connection.execute(SCHEMA)
        engine = Engine(Path(tmp_path_factory.mktemp("view")) / "v", read_catalog(connection))
    for statement in split(DATA):
        engine.run(statement.rstrip(";"))
    return engine


def options(**chosen: bool) -> Options:
    node = parse("explain select 1")[0].statement
    assert isinstance(node, Explain)
    result = Options(node)
    for name, value in {"costs": False, "timing": False, **chosen}.items():
        setattr(result, name, value)
    return result


def plan_of(engine: Engine, sql: str) -> str:
    compiled = engine.compile(sql)
    return "\n".join(render_node(PlanDescriber(compiled, engine.catalog, engine.statistics).root, options()))


PLANS = [
    ("select * from emp where id = 1", "Index Scan using emp_pkey on emp\n  Index Cond: (id = 1)"),
    ("select * from loose where x = 1", "Seq Scan on loose\n  Filter: (x = 1)"),
    (
        "select id from emp where dept_id = 1 and name = 'x'",
        "Index Scan using emp_dept on emp\n  Index Cond: (dept_id = 1)\n  Filter: (name = 'x'::text)",
    ),
    ("select * from emp order by id desc limit 3", "Limit\n  ->  Index Scan Backward using emp_pkey on emp"),
    ("select id from emp order by name", "Sort\n  Sort Key: name\n  ->  Seq Scan on emp"),
    (
        "select e.id from emp e join dept d on d.id = e.dept_id where e.id = 1",
        "Nested Loop\n  ->  Index Scan using emp_pkey on emp e\n        Index Cond: (id = 1)\n"
        "  ->  Index Scan using dept_pkey on dept d\n        Index Cond: (id = e.dept_id)",
    ),
    (
        "select a.x from loose a left join loose b on a.x = b.y",
        (
            "Hash Left Join\n  Hash Cond: (a.x = b.y)\n  ->  Seq Scan on loose a\n  ->  Hash\n        ->  Seq Scan on "
            "loose b"
        ),
    ),
    ("select x, count(*) from loose group by x", "HashAggregate\n  Group Key: x\n  ->  Seq Scan on loose"),
    ("select 1", "Result"),
    (
        "update emp set salary = 1 where id = 2",
        "Update on emp\n  ->  Index Scan using emp_pkey on emp\n        Index Cond: (id = 2)",
    ),
    (
        "select max(k) from big",
        (
            "Aggregate\n  ->  Limit\n        ->  Index Scan Backward using big_k on big\n              Index Cond: (k "
            "IS NOT NULL)"
        ),
    ),
    (
        "select id from emp where id = 1 or id = 3",
        "Index Scan using emp_pkey on emp\n  Index Cond: (id = ANY ('{1,3}'::integer[]))",
    ),
    (
        "select id from emp where id in (1, 2) and salary > 5",
        "Index Scan using emp_pkey on emp\n  Index Cond: (id = ANY ('{1,2}'::integer[]))\n  Filter: (salary > 5)",
    ),
    (
        "select id from emp where note like 'n%' ",
        "Index Scan using emp_note on emp\n  Index Cond: ((note)::text ~~ 'n%'::text)",
    ),
    (
        "select id from emp where lower(name) = 'x'",
        "Index Scan using emp_lower on emp\n  Index Cond: (lower(name) = 'x'::text)",
    ),
    (
        "select id from emp where active and salary = 400",
        "Index Scan using emp_active on emp\n  Index Cond: (salary = 400)",
    ),
    (
        "select id from emp where active and salary > 400 order by salary",
        "Index Scan using emp_active on emp\n  Index Cond: (salary > 400)",
    ),
    ("select id from emp order by salary desc, id limit 2", "Limit\n  ->  Index Scan using emp_salary on emp"),
    (
        "select b from pair where a = 1 order by b desc",
        "Index Scan Backward using pair_pkey on pair\n  Index Cond: (a = 1)",
    ),
    ("select b from pair where b = 'x'", "Seq Scan on pair\n  Filter: (b = 'x'::text)"),
    (
        "select k from pair p join big b on b.id = p.a where p.a = 1 and p.b = 'x'",
        (
            "Nested Loop\n  ->  Index Scan using pair_pkey on pair p\n        Index Cond: ((a = 1) AND (b = "
            "'x'::text))\n  ->  Index Scan using big_pkey on big b\n        Index Cond: (id = 1)\n        Filter: (id "
            "= p.a)"
        ),
    ),
    (
        "select * from (select dept_id, count(*) c from emp group by dept_id) s where dept_id = 1 and c > 2",
        (
            "HashAggregate\n  Group Key: dept_id\n  Filter: (count(*) > 2)\n  ->  Index Scan using emp_dept on emp\n   "
            "     Index Cond: (dept_id = 1)"
        ),
    ),
    (
        "select id from emp e where exists (select 1 from dept d where d.budget = e.salary and d.budget > 5)",
        (
            "Hash Semi Join\n  Hash Cond: (e.salary = d.budget)\n  ->  Seq Scan on emp e\n  ->  Hash\n        ->  Seq "
            "Scan on dept d\n              Filter: (budget > '5'::numeric)"
        ),
    ),
    (  # each employee has at most one department, so either join order is valid
        "select id from emp e where exists (select 1 from dept d where d.id = e.dept_id and d.budget > 5)",
        "Nested Loop\n  ->  Seq Scan on dept d\n        Filter: (budget > '5'::numeric)\n"
        "  ->  Index Scan using emp_dept on emp e\n        Index Cond: (dept_id = d.id)",
    ),
    (
        "select e.id from emp e left join dept d on d.id = e.dept_id where d.name = 'x'",
        (
            "Nested Loop\n  ->  Index Scan using dept_name_key on dept d\n        Index Cond: (name = 'x'::text)\n  -> "
            " Index Scan using emp_dept on emp e\n        Index Cond: (dept_id = d.id)"
        ),
    ),
    (
        "select q.id from (select id, k from big union all select id, salary from emp) q where q.id = 5",
        (
            "Append\n  ->  Index Scan using big_pkey on big\n        Index Cond: (id = 5)\n  ->  Index Scan using "
            "emp_pkey on emp\n        Index Cond: (id = 5)"
        ),
    ),
    (
        "with q as (select id, k from big) select * from q where id = 7",
        "Index Scan using big_pkey on big\n  Index Cond: (id = 7)",
    ),
    (
        "select v from big where id = (select max(y) from loose)",
        (
            "Index Scan using big_pkey on big\n  Index Cond: (id = $0)\n  InitPlan 1 (returns $0)\n    ->  Aggregate\n"
            "          ->  Seq Scan on loose"
        ),
    ),
    (
        "select x from loose where z = (select max(v) from big)",
        (
            "Seq Scan on loose\n  Filter: (z = $0)\n  InitPlan 1 (returns $0)\n    ->  Aggregate\n          ->  Seq "
            "Scan on big"
        ),
    ),
    (
        "select d.name, (select count(*) from loose where z = d.name and y > 0) from dept d",
        "Seq Scan on dept d\n  SubPlan 1\n    ->  Aggregate\n          ->  Hash Lookup\n                Hash Cond: (z "
        "= d.name)\n"
        "                ->  Seq Scan on loose\n                      Filter: (y > 0)",
    ),
    (
        "select id from big where k > 5 and k < 9 and v = 'v1'",
        "Index Scan using big_k on big\n  Index Cond: ((k > 5) AND (k < 9))\n  Filter: (v = 'v1'::text)",
    ),
    (
        "delete from child_c where parent_id = 3",
        "Delete on child_c\n  ->  Index Scan using child_c_parent on child_c\n        Index Cond: (parent_id = 3)",
    ),
    (
        "select count(*) from emp e, big b, dept d where e.dept_id = d.id and b.id = e.salary",
        (
            "Aggregate\n  ->  Nested Loop\n        ->  Hash Join\n              Hash Cond: (e.dept_id = d.id)\n        "
            "      ->  Seq Scan on emp e\n              ->  Hash\n                    ->  Seq Scan on dept d\n        "
            "->  Index Scan using big_pkey on big b\n              Index Cond: (id = e.salary)"
        ),
    ),
]


class CountingStatistics:
    """A statistics stub that reports 100 rows for every table and counts the calls."""

    asked = 0

    def rows(self, table: Table) -> float:
        self.asked += 1
        return 100.0


def test_only_equality_with_an_array_is_estimated_as_equality(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.execute("create table estimated as select x from generate_series(1, 1000) x")
        connection.execute("analyze estimated")

        def estimate(comparison: str) -> Any:
            query = f"explain (format json) select * from estimated where x {comparison} ('{{1,2}}')"
            plans: Any = connection.execute(query.encode()).fetchall()[0][0]
            return plans[0]["Plan"]["Plan Rows"]

        assert estimate("= any") < 10  # 2 rows match
        assert estimate("<> all") > 990  # 998 rows match
        assert estimate("> any") > 100  # 999 rows match
        connection.execute("drop table estimated")


def test_each_plan_node_is_estimated_once(engine: Engine) -> None:
    """Estimating each subtree repeatedly would take minutes for a hundred UNIONs, as Django's test suite has."""
    compiled = engine.compile(" union ".join(["select id from emp"] * 50))
    statistics = CountingStatistics()
    PlanDescriber(compiled, engine.catalog, statistics)
    assert 50 <= statistics.asked <= 200


@pytest.mark.parametrize(("sql", "expected"), PLANS, ids=[sql for sql, _ in PLANS])
def test_plan(engine: Engine, sql: str, expected: str) -> None:
    assert plan_of(engine, sql) == expected


@pytest.mark.parametrize(
    "sql",
    [
        "select e.id from emp e join dept d on d.id = e.dept_id where e.salary > 100",
        "select 1 limit 1",
        "select id from emp where salary = 100 order by id limit 1",
        (
            "select id, (select name from dept d where d.id = dept_id limit 1) from emp order by name desc limit 3 "
            "offset 1"
        ),
    ],
)
def test_analyze_counts_rows(engine: Engine, sql: str) -> None:
    engine.begin()
    compiled = engine.compile(sql, instrument=True)
    state = engine.state()
    rows: list[Any] = [row for batch in compiled.run(state) for row in batch]
    engine.rollback()
    chosen = options(analyze=True)
    described = PlanDescriber(compiled, engine.catalog, engine.statistics, state=state).root
    assert described["Actual Rows"] == len(rows)
    assert all("actual" in line or ":" in line or "SubPlan" in line for line in render_node(described, chosen))


DOCUMENT = {
    "Plan": {
        "Node Type": "Sort",
        "Total Cost": 0.5,
        "Sort Key": ["a", "b <> 'ä'"],
        "Plans": [{"Node Type": "Result"}, {"Node Type": "Seq Scan", "Ready": True}],
    },
    "Planning Time": 0.1,
}
YAML = """\
- Plan:\x20
    Node Type: "Sort"
    Total Cost: 0.5
    Sort Key:\x20
      - "a"
      - "b <> 'ä'"
    Plans:\x20
      - Node Type: "Result"
      - Node Type: "Seq Scan"
        Ready: true
  Planning Time: 0.1"""
XML = """\
<explain xmlns="http://www.postgresql.org/2009/explain">
  <Query>
    <Plan>
      <Node-Type>Sort</Node-Type>
      <Total-Cost>0.5</Total-Cost>
      <Sort-Key>
        <Item>a</Item>
        <Item>b &lt;&gt; 'ä'</Item>
      </Sort-Key>
      <Plans>
        <Plan>
          <Node-Type>Result</Node-Type>
        </Plan>
        <Plan>
          <Node-Type>Seq Scan</Node-Type>
          <Ready>true</Ready>
        </Plan>
      </Plans>
    </Plan>
    <Planning-Time>0.1</Planning-Time>
  </Query>
</explain>"""


def test_yaml_and_xml_formats_match_postgresql() -> None:
    assert as_yaml(DOCUMENT) == YAML
    assert as_xml(DOCUMENT) == XML


@pytest.mark.parametrize(
    "condition",
    [
        "(x, y) < (1, 2)",
        "greatest(x, y) = least(y, 1)",
        "x is distinct from y",
        "x is not distinct from y",
        "nullif(x, y) = coalesce(y, 1)",
        "(x > y) is not true",
        "case when x > 1 then y else 2 end = 3",
        "case x when 1 then y end = 3",
        "(array[x, y])[1] = 2",
        "(array[x, y])[1:y] = array[x]",
    ],
)
def test_expressions_are_printed_as_in_postgresql(engine: Engine, oracle: Oracle, condition: str) -> None:
    sql = f"select x from loose where {condition}"
    with psycopg.connect(oracle.dsn.replace("dbname=postgres", "dbname=explain_tests")) as connection:
        theirs = [line for (line,) in connection.execute(f"explain (costs off) {sql}".encode())]
    assert plan_of(engine, sql).split("\n") == theirs
