"""Goal: plan traversal visits every field, and the debug checks detect rewrites that break an invariant.

Method: the traversed fields of each node class are compared with its type annotations. Valid plans are corrupted by
hand in the way that a faulty rewrite would corrupt them.
"""

from __future__ import annotations

import dataclasses
import re
from dataclasses import replace

import pytest

from frontend.sql.compiler.row_locks import LockedRow
from frontend.sql.plan import logical, physical, walk
from frontend.sql.plan.nodes import NODE_CLASSES
from frontend.sql.plan.vector_search import VectorScan
from frontend.sql.planner import invariants
from frontend.sql.planner.optimizer import plan
from tests.frontend.sql.test_binder_plans import CATALOG
from tests.frontend.sql.test_binder_plans import bound as bind_text
from tests.server import Server


def plans(sql: str) -> tuple[logical.Plan, logical.Plan]:
    """Return the bound plan and the final one."""
    statement = bind_text(sql)
    return statement.plan, plan(statement, CATALOG).plan


def test_every_field_that_can_hold_a_node_is_traversed() -> None:
    names = {kind.__name__ for kind in NODE_CLASSES} - {"Column"} | {"Any"}
    skipped = {
        (kind, field.name)
        for kind in NODE_CLASSES
        for field in dataclasses.fields(kind)
        if field.init
        if names.intersection(re.findall(r"\w+", str(field.type))) and field.name not in walk.child_fields(kind)
    }
    describing: set[tuple[type, str]] = {(physical.AccessPath, "conditions"), (physical.ColumnCondition, "condition")}
    describing |= {(logical.Append, "sorted_by"), (physical.ColumnarScan, "plan")}
    describing |= {(VectorScan, "distance"), (physical.DistanceOrder, "key"), (physical.DistanceOrder, "distance")}
    describing |= {(physical.TidPath, "conditions"), (physical.TidPath, "answered")}  # as in any AccessPath
    compiled_separately = (logical.WriteTarget, "triggers"), (physical.AccessPath, "answered"), (LockedRow, "scan")
    assert skipped == {(logical.Constant, "value"), *compiled_separately, *describing}


def test_a_copy_of_a_node_does_not_inherit_its_summary() -> None:
    negation = logical.Not(type=16, operand=logical.ColumnRef(type=16, id=1))
    assert (walk.references(negation), walk.contains(negation, logical.Constant)) == ({1}, False)
    constant = logical.Constant(type=16, value=True)
    for copy in (walk.substitute(negation, {1: constant}), dataclasses.replace(negation, operand=constant)):
        assert (walk.references(copy), walk.contains(copy, logical.Constant)) == (set(), True)


@pytest.mark.parametrize(
    "sql",
    [
        "WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n + 1 FROM r) SELECT (SELECT max(id) FROM account), n FROM r",
        "SELECT owner, rank() OVER (ORDER BY (SELECT 1)) FROM account a JOIN account b USING (owner) WHERE a.id = 1",
        "UPDATE account SET cents = CASE WHEN id IN (1, 2) THEN 0 END WHERE EXISTS (SELECT FROM account LIMIT 1)",
    ],
)
def test_traversals_agree_with_and_without_summaries(sql: str) -> None:
    for tree in plans(sql):
        expected = [*walk.walk(tree, int)]  # With a `stop`, the traversal uses no summaries.
        for node in [None, *reversed(expected)]:
            walk.references(node)
            assert [*map(id, walk.walk(tree))] == [*map(id, expected)]
        copied = walk.rewrite_plans(tree, lambda node: replace(node, columns=()))
        outer = [node for node in walk.walk(copied, logical.Expression) if isinstance(node, logical.Plan)]
        assert not any(node.columns for node in outer)


def test_a_subquery_in_an_index_key_is_found() -> None:
    _, planned = plans("SELECT owner FROM account WHERE id = (SELECT max(cents)::int FROM account)")
    assert not any(isinstance(item, logical.Filter) for item in walk.walk(planned))
    assert sum(isinstance(item, logical.Scan) for item in walk.walk(planned)) == 2


def test_lateral_join_evaluated_only_once_is_detected() -> None:
    bound, planned = plans("SELECT * FROM account a, LATERAL generate_series(1, a.id)")
    broken = walk.rewrite_plans(
        planned, lambda node: replace(node, lateral=False) if isinstance(node, physical.NestedLoop) else node
    )
    with pytest.raises(AssertionError, match="depends on the left side"):
        invariants.check(bound, broken)


def test_correlated_cte_treated_as_constant_is_detected() -> None:
    bound, planned = plans("SELECT (WITH w AS MATERIALIZED (SELECT a.id) SELECT (SELECT id FROM w)) FROM account a")
    broken = walk.rewrite_plans(
        planned,
        lambda node: replace(node, version=None) if isinstance(node, logical.CteScan) else node,
        subqueries=True,
    )
    with pytest.raises(AssertionError, match="taken for constant"):
        invariants.check(bound, broken)


def test_duplicated_volatile_call_is_detected() -> None:
    bound, planned = plans("SELECT id FROM account WHERE random() < 0.5")
    broken = walk.rewrite_plans(
        planned, lambda node: replace(node, input=node) if isinstance(node, logical.Filter) else node
    )
    with pytest.raises(AssertionError, match="was copied"):
        invariants.check(bound, broken)


@pytest.mark.parametrize(
    "targets", ["random(), random()", "sum(random()), sum(random())", "sum(random()) OVER (), sum(random()) OVER ()"]
)
def test_volatile_call_that_is_lost_is_detected(targets: str) -> None:
    bound, planned = plans(f"SELECT {targets} FROM account")
    invariants.check(bound, planned)
    _, second = filter(walk.is_volatile_call, walk.walk(planned))
    constant = logical.Constant(type=second.type, value=0.5)
    with pytest.raises(AssertionError, match="was lost"):
        invariants.check(bound, walk.rewrite(planned, lambda item: constant if item is second else None))


@pytest.mark.parametrize("guard", ["cents > 0", "cents + 0 > (SELECT min(cents) FROM account)"])
def test_condition_pushed_below_a_security_barrier_is_detected(guard: str) -> None:
    bound, _ = plans(f"SELECT * FROM (SELECT owner FROM account WHERE {guard}) v WHERE owner::int = 7")
    user, view = [item for item in walk.walk(bound, walk.SUBQUERIES) if isinstance(item, logical.Filter)]
    secured = walk.rewrite_plans(bound, lambda node: replace(node, security=True) if node is view else node)
    invariants.check(secured, secured)
    (project,) = [item for item in walk.walk(user.input, logical.Filter) if isinstance(item, logical.Project)]
    pushed = walk.substitute(user.condition, {project.columns[0].id: project.expressions[0]})
    below = replace(view, input=logical.Filter(columns=view.columns, input=view.input, condition=pushed))
    with pytest.raises(AssertionError, match="passed a security barrier"):
        invariants.check(secured, walk.rewrite_plans(bound, lambda node: below if node is view else node))


@pytest.mark.long
def test_a_with_check_is_not_taken_for_the_folded_policy() -> None:
    """The index expression precedes the WITH CHECK condition, which equals the policy before it was folded."""
    with Server(optimizations_off="boolean_simplification") as server, server.connect() as connection:
        connection.execute("""
            CREATE TABLE t (id int PRIMARY KEY, a int, s text); CREATE INDEX ON t (lower(s)); INSERT INTO t VALUES (1);
            CREATE VIEW v WITH (security_invoker) AS SELECT * FROM t WHERE true;
            CREATE POLICY p ON t USING (NULL::int IS NULL OR a = NULL::int OR a = 1);
            ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE pg_write_all_data""")
        assert connection.execute("UPDATE v SET s = 'x'").rowcount == 1
