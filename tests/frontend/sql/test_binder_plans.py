"""Goal: bound plans have the shapes that `logical.py` specifies.

The planner, the compiler, DDL and the session rely on these shapes.

Method: statements are bound against a hand-built catalog of two small tables and a view. The tests inspect the plan
nodes rather than printed plans.
"""

from __future__ import annotations

import time
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.sql.binder import NoSystemRelations, bind, bind_expression
from frontend.sql.parser.statements import parse, parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.walk import free_columns, rewrite, substitute, walk
from frontend.types import oids
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Constraint, Index, KeyPart, Table, View
from tests.frontend.fake_context import Superuser


class Context(Superuser):
    """The session settings needed to parse literals."""

    database_name = "postgres"
    time_zone = "UTC"
    date_style = ("ISO", "MDY")
    interval_style = "postgres"

    def get_setting(self, name: str) -> str | None:
        return None


def make_catalog() -> Catalog:
    objects = dict(bootstrap_catalog().objects)
    objects[20] = Table(
        oid=20,
        name="account",
        schema=2200,
        storage=1000,
        version=7,
        columns=(
            Column(number=1, name="id", type=oids.INT4, not_null=True),
            Column(number=2, name="gone", type=oids.INT4, dropped=True),
            Column(number=3, name="owner", type=oids.TEXT, default="'no one'::text"),
            Column(number=4, name="cents", type=oids.INT8, not_null=True),
            Column(number=5, name="twice", type=oids.INT8, default="(cents * 2)", generated=True),
        ),
        row_key=(1,),
        type=21,
        array_type=22,
        indexes=(23, 24),
        constraints=(
            Constraint(oid=25, name="account_pkey", kind="p", columns=(1,), index=23),
            Constraint(oid=26, name="positive", kind="c", columns=(4,), expression="(cents > 0)"),
        ),
        referenced_by=(30,),
    )
    objects[23] = Index(
        oid=23,
        name="account_pkey",
        schema=2200,
        table=20,
        index_id=0,
        key=(KeyPart(number=1),),
        unique=True,
        holds_rows=True,
    )
    objects[24] = Index(
        oid=24,
        name="account_lower",
        schema=2200,
        table=20,
        index_id=1,
        key=(KeyPart(number=0, expression="lower(owner)"),),
        unique=True,
        predicate="(cents > 10)",
    )
    objects[30] = Table(
        oid=30,
        name="entry",
        schema=2200,
        storage=1001,
        version=8,
        columns=(Column(number=1, name="account", type=oids.INT4), Column(number=2, name="amount", type=oids.INT8)),
        constraints=(
            Constraint(oid=31, name="entry_fk", kind="f", columns=(1,), foreign_table=20, foreign_columns=(1,)),
        ),
    )
    objects[40] = View(
        oid=40,
        name="rich",
        schema=2200,
        version=9,
        columns=(Column(number=1, name="id", type=oids.INT4), Column(number=2, name="who", type=oids.TEXT)),
        query="SELECT account.id, account.owner AS who FROM public.account WHERE (account.cents > 1000)",
    )
    return Catalog(objects, 9)


CATALOG = make_catalog()


def bound(text: str, parameter_types: tuple[int, ...] = ()) -> logical.BoundStatement:
    context: Any = Context()
    context.catalog = CATALOG
    return bind(parse(text)[0].statement, CATALOG, ("public",), parameter_types, NoSystemRelations(), context)


def nodes(statement: logical.BoundStatement, kind: type) -> list[Any]:
    return [item for item in walk(statement.plan) if isinstance(item, kind)]


def test_point_select_scans_only_referenced_columns() -> None:
    statement = bound("SELECT cents FROM account WHERE id = $1")
    scan = nodes(statement, logical.Scan)[0]
    assert scan.attributes == (1, 4)
    assert statement.parameters == (oids.INT4,)
    assert statement.relations == ((20, 7),)
    assert not statement.writes
    condition = nodes(statement, logical.Filter)[0].condition
    assert (condition.signature, condition.operator) == ("int4eq(int4,int4)", "=")
    assert (statement.columns[0].table, statement.columns[0].attribute) == (20, 4)


def test_count_star_scans_no_columns() -> None:
    statement = bound("SELECT count(*) FROM account")
    assert nodes(statement, logical.Scan)[0].columns == ()
    aggregate = nodes(statement, logical.Aggregate)[0]
    assert (aggregate.keys, aggregate.grouping_sets, aggregate.aggregates[0].star) == ((), None, True)
    assert aggregate.aggregates[0].signature == "count()"


def test_sort_and_limit_are_below_the_projection() -> None:
    plan = bound("SELECT owner FROM account ORDER BY id LIMIT 3").plan
    assert isinstance(plan, logical.Project)
    assert isinstance(plan.input, logical.Limit)
    assert isinstance(plan.input.input, logical.Sort)


def test_sort_key_with_a_side_effect_is_computed_once() -> None:
    output = bound("SELECT random() AS r FROM account ORDER BY r").plan
    assert isinstance(output, logical.Project)
    assert all(isinstance(each, logical.ColumnRef) for each in output.expressions)
    plan = output.input
    assert isinstance(plan, logical.Sort)
    assert isinstance(plan.input, logical.Project)
    assert isinstance(plan.keys[0].expression, logical.ColumnRef)


def test_view_is_expanded_and_recorded_as_a_dependency() -> None:
    statement = bound("SELECT who FROM rich WHERE id = 5")
    assert {oid for oid, _ in statement.relations} == {20, 40}
    assert (statement.columns[0].table, statement.columns[0].attribute) == (40, 2)
    assert len(nodes(statement, logical.Scan)) == 1


def test_correlated_column_is_a_free_column_of_the_subquery() -> None:
    statement = bound("SELECT (SELECT sum(amount) FROM entry WHERE account = a.id) FROM account a")
    subquery = nodes(statement, logical.ScalarSubquery)[0]
    scan = next(item for item in nodes(statement, logical.Scan) if item.table.name == "account")
    assert free_columns(subquery.plan) == {scan.columns[0].id}
    assert free_columns(statement.plan) == frozenset()


def test_in_list_has_one_comparison() -> None:
    membership = nodes(bound("SELECT 1 FROM account WHERE id IN (1, 2, 3)"), logical.InList)[0]
    assert membership.comparison.signature == "int4eq(int4,int4)"
    assert [item.value for item in membership.items] == [1, 2, 3]


def test_set_returning_call_in_a_select_list_becomes_a_project_set() -> None:
    sets = nodes(bound("SELECT generate_series(1, 3) + 1 FROM account"), logical.ProjectSet)
    assert [type(item) for item in sets[0].expressions] == [logical.SetReturningCall]


def test_lock_targets_are_row_keys() -> None:
    statement = bound("SELECT owner FROM account FOR UPDATE")
    locks = nodes(statement, logical.LockRows)[0]
    scan = nodes(statement, logical.Scan)[0]
    position = scan.attributes.index(logical.ROW_KEY)
    assert locks.targets == (logical.RowLock(scan.columns[position].id, "update", "block", "account"),)
    assert statement.writes


def test_insert_fills_defaults_and_leaves_generated_columns_out() -> None:
    statement = bound("INSERT INTO account (id, cents) VALUES ($1, 5)")
    plan = statement.plan
    assert isinstance(plan, logical.Insert)
    assert plan.values[1] is None
    assert plan.values[4] is None
    assert plan.values[2] == logical.Constant(type=oids.TEXT, value="no one") or isinstance(
        plan.values[2], logical.Cast
    )
    target = plan.target
    assert target.row_ids[1] == 0
    assert target.not_null == (1, 4)
    assert [constraint.name for constraint, _ in target.checks] == ["positive"]
    assert [number for number, _ in target.generated] == [5]
    assert [index.index.name for index in target.indexes] == ["account_pkey", "account_lower"]
    assert [(table.name, constraint.name) for table, constraint in target.referencing] == [("entry", "entry_fk")]
    assert {oid for oid, _ in statement.relations} == {20, 30}


def test_conflict_arbiters_are_inferred() -> None:
    plan = bound(
        "INSERT INTO account (id, cents) VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET cents = excluded.cents"
    ).plan
    assert isinstance(plan, logical.Insert)
    assert plan.on_conflict is not None
    assert plan.on_conflict.arbiters == (23,)
    assert plan.on_conflict.assignments == (
        (4, logical.ColumnRef(type=oids.INT8, id=plan.on_conflict.excluded_ids[3])),
    )
    partial = "INSERT INTO account (id, cents) VALUES (1, 5) ON CONFLICT (lower(owner)) {} DO NOTHING"
    plan = bound(partial.format("WHERE cents > 10 AND id > 0")).plan
    assert isinstance(plan, logical.Insert)
    assert plan.on_conflict is not None
    assert plan.on_conflict.arbiters == (24,)
    with pytest.raises(SqlError, match="there is no unique or exclusion constraint"):
        bound(partial.format("WHERE cents > 5"))


def test_update_scans_row_key_whole_row_and_referenced_columns() -> None:
    plan = bound("UPDATE account SET cents = cents + $1 WHERE id = $2 RETURNING owner").plan
    assert isinstance(plan, logical.Update)
    scan = next(item for item in walk(plan.source) if isinstance(item, logical.Scan))
    assert set(scan.attributes) == {logical.WHOLE_ROW, logical.ROW_KEY, 1, 4}
    assert scan.columns[scan.attributes.index(4)].id == plan.target.row_ids[3]
    assert plan.returning == (logical.ColumnRef(type=oids.TEXT, id=plan.target.row_ids[2]),)


def test_rewrite_reuses_unchanged_nodes() -> None:
    plan = bound("SELECT owner FROM account WHERE id = 1 AND cents > 2").plan
    assert rewrite(plan, lambda expression: None) is plan
    scan = next(item for item in walk(plan) if isinstance(item, logical.Scan))
    replaced = substitute(plan, {scan.columns[0].id: logical.Constant(type=oids.INT4, value=1)})
    assert replaced is not plan
    assert sum(isinstance(item, logical.ColumnRef) for item in walk(replaced)) == 2


@pytest.mark.parametrize(
    ("text", "kind", "sqlstate"),
    [
        ("owner", "DEFAULT", "0A000"),
        ("(SELECT 1)", "DEFAULT", "0A000"),
        ("count(*)", "CHECK", "42803"),
        ("id", "CHECK", "42804"),
        ("nope > 1", "CHECK", "42703"),
        ("now()", "GENERATED AS", "42P17"),
        ("random()", "index expression", "42P17"),
        ("now() > '2020-01-01'", "index predicate", "42P17"),
        ("'2020-01-01'::text::date", "index expression", "42P17"),
        ("$1", "DEFAULT", "42P02"),
    ],
)
def test_invalid_stored_expressions_are_rejected_as_in_postgresql(text: str, kind: Any, sqlstate: str) -> None:
    context: Any = Context()
    context.catalog = CATALOG
    with pytest.raises(SqlError) as refused:
        bind_expression(parse_expression(text), CATALOG, ("public",), context, kind, table=CATALOG.table(20))
    assert refused.value.sqlstate == sqlstate


def test_stored_expression_records_the_columns_it_uses() -> None:
    context: Any = Context()
    context.catalog = CATALOG
    result = bind_expression(
        parse_expression("lower(owner) || id::text"),
        CATALOG,
        ("public",),
        context,
        "index expression",
        table=CATALOG.table(20),
    )
    assert result.columns_used == (1, 3)
    assert result.expression.type == oids.TEXT


def test_binding_a_point_select_is_fast() -> None:
    """The target is at most 300 µs and the measured time is 45 µs, which leaves a margin for a busy machine."""
    context: Any = Context()
    context.catalog = CATALOG
    statement = parse("SELECT cents FROM account WHERE id = $1")[0].statement
    best = 1.0
    for _ in range(50):
        start = time.thread_time()
        bind(statement, CATALOG, ("public",), (), NoSystemRelations(), context)
        best = min(best, time.thread_time() - start)
    assert best < 300e-6
