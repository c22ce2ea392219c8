"""Tests that each optimization switch changes what a node executes, but not its results.

Method: a node runs in this process. Every switch has statements to which its optimization applies, and they run with
the optimization off and on. For planner and compiler switches, the generated code must differ between off and on, and
be identical in two runs with it on. For the others, a marker (the name of a called function, or a snippet of generated
code) must appear in only one of the two runs.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from types import FrameType
from urllib.request import urlopen

import psycopg
import pytest

from deploy.server.config import Config
from deploy.server.node.server import Node
from deploy.server.node.sql_part import SqlPart
from frontend.columnar import execution
from frontend.sql.compiler.codegen import Module
from frontend.sql.compiler.plan import CompiledPlan
from frontend.sql.executor.state import ExecutionState
from frontend.wire.auth import password_cache
from loadtest.target import free_port
from storage import optimizations
from tests.deploy.server.node.test_secondary_processes import sessions
from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = pytest.mark.slow

TABLES = """
create table t (id int primary key, a int, b int, s text, d date, n numeric, tags int[]);
insert into t select i, i % 500, i % 7, 'v' || i, date '2024-01-01' + i, i % 3, array[i] \
from generate_series(1, 3000) i;
create index on t (a); create index on t (s); create index on t using gin (tags);
create index on t (d) where b > 3; create index on t using gin (to_tsvector('simple', s));
create index on t using gist (point(a, b));
create table u (id int primary key, a int not null, b int);
insert into u select i, i, i % 3 from generate_series(1, 20) i;
create table unread (id int primary key, b int);
insert into unread select i, i from generate_series(1, 1000) i;
create table p (id int) partition by list (id);
create table p1 partition of p for values in (1); create table p2 partition of p default;
create extension vector; create table e as select id, array[id, 1]::vector(2) as v from t;
create index on e using hnsw (v vector_l2_ops);
analyze t; analyze u
"""

CHANGES_CODE = {
    "constant_folding": "select a + (1 + 2) from u",
    "boolean_simplification": "select a from u where b = 1 and b = 1",
    "or_to_in_list": "select a from u where b = 1 or b = 2",
    "partition_pruning": "select id from p where id = 1",
    "or_factoring": "select a from u where (b = 1 and a > 5) or (b = 1 and a < 2)",
    "date_comparisons": "select id from t where d < timestamp '2024-01-05 12:00'",
    "cte_inlining": "with w as (select * from u) select a from w",
    "filter_pushdown": "select * from (select id from u) q where id = 1",
    "subquery_joins": "select id from u where exists (select from t where t.b = u.b)",
    "anti_joins": "select t.id from t left join u on u.b = t.b where u.a is null",
    "outer_join_reduction": "select t.id from t left join u on u.b = t.b where u.a = 1",
    "implied_conditions": "select t.id from t left join u on u.b = t.b where t.b = 1",
    "or_side_conditions": "select t.id from t join u using (a) where (t.b = 1 and u.b = 2) or (t.b = 2 and u.b = 1)",
    "transitive_equalities": "select 1 from u x join t on t.b = x.a join u y on y.a = t.b where x.b = 1 and y.b = 2",
    "limit_pushdown": "select * from (select a + 1 from (select a from u order by b, a) q) r limit 2",
    "negation_pushdown": "select b from t where not (id > 2)",
    "one_time_filters": "select b from t where current_setting('timezone') = 'none'",
    "early_stop": "select id from (select id, row_number() over (order by id) from t) q limit 2",
    "repeated_limits": "select id from t union all select a from t order by 1 limit 2",
    "converted_keys": "select id from t where s like current_setting('timezone') || '%'",
    "compound_bounds": "select a from t where a in (1, 2, 3) order by a limit 2",
    "implied_predicates": "select id from t where d = date '2024-01-07' and b > 4",
    "parameterized_subplans": (
        "select q.* from u join (select a, count(*) from t group by a) q using (a) where u.id = 1"
    ),
    "deduplicated_semi_joins": "select b from t where id in (select b from u)",
    "primary_key_scans": "select a from t where id = 1",
    "index_scans": "select id from t where a = 1",
    "list_scans": "select a from t where id in (1, 2)",
    "prefix_scans": "select a from t where s like 'v123%'",
    "inverted_index_scans": "select a from t where tags @> array[1]",
    "distance_scans": "select id from t order by point(a, b) <-> '(3.1,2.2)' limit 2",
    "skipped_rechecks": "select a from t where to_tsvector('simple', s) @@ 'v7'",
    "or_scans": "select b from t where id = 7 or a = 1",
    "ordered_scans": "select id from t order by id desc limit 2",
    "incremental_sort": "select a, b from t order by a, b limit 2",
    "ordered_groups": "select a, count(*) from t group by a order by a limit 2",
    "min_max_scans": "select max(a) from t",
    "catalog_lookups": "select relkind from pg_class where relname = 'u'",
    "hash_lookups": "select (select count(*) from t where t.b = u.b) from u",
    "hashed_exists": "select exists (select from t where t.b = u.a) from u",
    "join_reordering": "select 1 from t x cross join u y join u z on z.id = x.a and z.id = y.id where z.b = 1",
    "hash_joins": "select 1 from u x join u y using (b)",
    "index_joins": "select t.b from u join t on t.id = u.a",
    "unique_joins": "select 1 from t join u on u.id = t.b",
    "single_row_plans": "select t.s from u join t on t.id = u.a where u.id = 3 order by t.b, u.b",
    "lateral_flattening": "select q.a from u x, lateral (select a from u y where y.b = x.b) q",
    "inline_plans": "select a from u where id = 1",
    "shared_yields": "select t.b from u join t on t.a = u.a",
    "subquery_memoization": "select (select count(*) from u y where y.b < x.b) from u x",
    "hashed_subqueries": "select a in (select b from u) from u",
    "hashed_lists": "select a in (1, 2, 3, 5, 8) from u",
    "invariant_hoisting": "select a + length(current_setting('timezone')) from u",
    "precompiled_patterns": "select id from t where s like '%123'",
    "prepared_operands": "select id from u where jsonb_build_array(a, b) @> '[1]'",
    "top_n_sort": "select b from t order by b limit 2",
    "abbreviated_keys": "select id from u order by jsonb_build_object('a', a, 'b', b), id",
    "numeric_cache": "select sum(n) from t",
}

FRESH = (
    "drop table if exists c",
    "create table c (id int, a int, b int)",
    "insert into c select i, i % 5, i from generate_series(1, 1000) i",
    "create index on c (a)",
    "alter table c add primary key (id)",
)
"""Statements that recreate table `c`, so that none of it is cached."""

WITNESSES = {
    "join_search": ("JoinPlanner._searched", "explain select from t, t v, t w, t x, t y where t.b = v.b and v.b = w.b"),
    "spilling": ("spill_sorted", "set work_mem = 64", "select s from t order by b, id", "reset work_mem"),
    "bulk_inserts": ("insert_many", "insert into c select i from generate_series(2001, 2010) i"),
    "bulk_foreign_keys": (
        "ReferencedKeys.add",
        "alter table c add foreign key (b) references t",
        "insert into c select i, 1, 1 from generate_series(2001, 2010) i",
    ),
    "bulk_unique_checks": ("not Transaction.find", "insert into c select i from generate_series(2001, 2010) i"),
    "exclusion_neighbors": (
        "Exclusion._neighbor",
        "drop table if exists booking",
        "create table booking (id int, during int4range, exclude using gist (during with &&))",
        "insert into booking select i, int4range(i * 37 % 211, i * 37 % 211 + i % 9) from generate_series(1, 150) i"
        " on conflict do nothing returning id",
    ),
    "narrow_updates": ("not old_suffix = key", "update c set b = 0 where id = 1"),
    "single_row_changes": ("not StatementView.__init__", "update c set b = 0 where id = 1 returning *"),
    "write_only_buffers": ("WriteOnlyBuffer.add", "create index on c (b)"),
    "derived_indexes": (
        "Derivation.advance",
        "insert into c select i, i % 5, i from generate_series(1001, 10000) i",
        "create index on c (b)",
        "select id from c where b = 9000",
    ),
    "sorted_loads": (
        "SortedLoader._may_use_files",
        "drop table if exists loaded",
        "create table loaded as select i from generate_series(1, 12000) i",
        "select count(*), sum(i) from loaded",
    ),
    "clustered_keys": ("not row_finder", "truncate c", "select b from c where id = 1"),
    "late_keys": ("not rewrite_rows", "alter table c drop constraint c_pkey", "alter table c add primary key (b)"),
    "recent_writes": ("not RecentVersions.forget", "update c set b = 0 where id = 1"),
    "row_cache": ("ReadCache._count", "select id, b from unread where id in (1, 2)"),
    "range_cache": ("ReadCache._count", "select 1 from c where a = 1 limit 1"),
    "index_pages": ("EntryScan.fetch", "select b from c where a = 1"),
    "row_pages": ("ReadCache.keep_rows", "select b from t where id between 101 and 200"),
    "column_pages": ("ColumnScan.fetch", "select sum(b) from c"),
    "batched_reads": ("VersionedStore._get_ascending", "select b from c where a = 1"),
    "row_hints": ("row_finder", "select b from c where id = 1"),
    "row_counts": ("TableSizes.rows_at", "select count(*) from c"),
    "in_place_arrays": (
        "with_element",
        "create or replace function squares() returns int[] language plpgsql as $$ declare a int[]; b int[]; begin"
        " for i in 1..4 loop b := a; a[i] := i * i; a[1] := i; end loop; return a || b; end $$",
        "select squares()",
    ),
    "jsonb_text_search": ("not members", "select id from u where jsonb_build_object(a, b) ?| array['1', b::text]"),
    "merged_frames": ("_Overlaps.accumulator", "select id, max(b) over (order by id rows 9 preceding) from c"),
    "large_values": (
        "make_patch",
        "drop table if exists wide",
        "create table wide as select 1 as n, repeat('x', 9000) as body",
        "update wide set n = 2",
        "select * from wide",
    ),
    "wide_columns": (
        "ColumnScan._known",
        "drop table if exists wide",
        "create table wide as select repeat('x', 300) || i as body from generate_series(1, 250) i",
        "select max(body) from wide",
        "select min(body) from wide",
    ),
    "plan_variants": ("_Variants._choose", "select id from t where %s::int is null or id = 5"),
    "columnar_queries": (
        "ColumnStore.serve",
        "set boreal.analytics = always",
        "select a, sum(b) from c group by a",
    ),
    "vector_indexes": ("VectorStore.search", "select id from e order by v <-> '[7,1]' limit 1"),
    "vector_kernels": ("_certain", "select v <-> '[7,1]' from e where id = 3"),
    "custom_plans": ("_with_constants", "select count(*) from t x join t y on x.b < y.b where x.id + %s < 0"),
    "partial_catalogs": ("_objects_for", "select attname from pg_attribute where attrelid = 'c'::regclass"),
    "literal_lifting": ("PlanService._plan_lifted", "select b from c where id = 1"),
    "list_lifting": ("Expressions._quantified", "select id from c where b not in (1, 2, 3, 4, 5, 6, 7, 8)"),
    "plan_cache": ("not PlanService._plan", "select b from c where id = 1"),
    "plan_dependencies": (
        "not PlanService._plan",
        "drop table if exists unrelated; create table unrelated ()",
        "select b from c where id = 1",
    ),
    "comment_removal": ("not PlanService._plan", "select b from c where id = 1 /* the second */"),
    "bulk_values": ("literal_rows", "insert into c values " + ", ".join(f"({i}, 1, 1)" for i in range(2001, 2300))),
    "extended_fast_path": (
        "PreparedBatch.take_plan",
        "select b from c where id = %s",
        "select b from c where id = %s",
    ),
    "optimistic_execution": ("Runner.run_short", "select b from c where a = %s", "select b from c where a = %s"),
}
"""For each switch: the marker, then the statements. A marker after "not " appears only with the optimization off."""


class TracedNode:
    """A node on a thread of this process, and a session with it."""

    def __init__(self, directory: str) -> None:
        port = free_port()
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()
        self.node = Node(Config.of(data_directory=directory, pg_port=port, http_port=0))
        asyncio.run_coroutine_threadsafe(self.node.start(), self.loop).result()
        self.connection = psycopg.connect(f"host=127.0.0.1 port={port} user=postgres", autocommit=True)
        self.connection.execute(TABLES)

    def close(self) -> None:
        self.connection.close()
        asyncio.run_coroutine_threadsafe(self.node.stop(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()

    def turn_off(self, names: list[str]) -> None:
        """Set the switches, and discard the plans that were made with others."""
        optimizations.turn_off(names)
        assert self.node.services is not None
        self.node.services.planner.plans.clear()
        self.node.services.planner.prepared_plans.clear()
        self.node.services.planner.bodies.clear()

    def run(self, *statements: str, prepare: bool = False) -> tuple[list[str], set[str], str]:
        """Return the last statement's rows, the functions that were called, and the code that was generated."""
        called: set[str] = set()
        sources: list[str] = []

        def note(frame: FrameType, event: str, argument: object) -> None:
            # Sessions run in callbacks; tasks are the background work of the node.
            if event == "call" and asyncio.current_task(self.loop) is None:
                called.add(frame.f_code.co_qualname)
                if frame.f_code is Module.execute.__code__:
                    sources.append(frame.f_locals["self"].source())

        async def profile(on: bool) -> None:
            sys.setprofile(note if on else None)

        asyncio.run_coroutine_threadsafe(profile(True), self.loop).result()
        try:
            for sql in statements:
                values = [1] if "%s" in sql else None
                cursor = self.connection.execute(sql.encode(), values, prepare=prepare or bool(values))
        finally:
            asyncio.run_coroutine_threadsafe(profile(False), self.loop).result()
        return sorted(map(repr, cursor)) if cursor.description else [], called, "\n".join(sources)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TracedNode]:
    with pytest.MonkeyPatch.context() as patch:
        # New statistics would change plans between two runs.
        patch.setattr(SqlPart, "_analyze", lambda *_: asyncio.Event().wait())
        traced = TracedNode(str(tmp_path_factory.mktemp("switches")))
    yield traced
    traced.close()


@pytest.fixture(autouse=True)
def _all_on_afterwards() -> Iterator[None]:
    yield
    optimizations.turn_off(())


def test_every_switch_is_tested() -> None:
    tested_separately = ["tombstone_skip", "measured_costs", "forking", "password_cache", "shared_position"]
    tested_separately.append("bloom_filters")  # It needs flushed files; see tests/storage/test_size_and_age.py.
    tested_separately.append("storage_pushdown")  # It needs a gateway; see tests/cluster/test_pushdown.py.
    tested_separately += ["feed_shares", "feed_relays"]  # on a cluster, in tests/simulation/test_scale_out.py
    tested_separately.append("direct_reads")  # in tests/deploy/server/node/test_without_messages.py
    tested_separately.append("waits_by_key")  # It needs two regions; see tests/cluster/test_commits_in_flight.py.
    tested_separately.append("plan_warm_up")  # It needs a restart; see tests/frontend/services/test_warm_up.py.
    assert sorted([*CHANGES_CODE, *WITNESSES, *tested_separately]) == sorted(optimizations.NAMES)


@pytest.mark.parametrize("name", CHANGES_CODE)
def test_switch_changes_generated_code(node: TracedNode, name: str) -> None:
    runs = []
    for number, off in enumerate([[], [], [name]]):
        node.turn_off(off)
        rows, _, source = node.run(f"{CHANGES_CODE[name]} -- a new prepared statement: {number}", prepare=True)
        runs.append((rows, source))
    assert runs[0] == runs[1]
    assert runs[2][0] == runs[0][0]
    assert runs[2][1] != runs[0][1]


@pytest.mark.parametrize("name", WITNESSES)
def test_switch_changes_what_is_called(node: TracedNode, name: str) -> None:
    witness, *statements = WITNESSES[name]
    results, seen = [], []
    for off in ([name], []):
        node.turn_off(off)
        for sql in FRESH:
            node.connection.execute(sql.encode())
        if witness == "not PlanService._plan":
            node.run("select b from c where id = 1")
        rows, called, source = node.run(*statements)
        node.connection.execute("reset boreal.analytics")
        results.append(rows)
        text = witness.removeprefix("not ")
        seen.append(text in called or (" " in text and text in source))
    assert seen == ([True, False] if witness.startswith("not ") else [False, True])
    assert results[0] == results[1] or name == "join_search"


@pytest.mark.parametrize(
    ("sql", "has_view"),
    [
        ("delete from u where id = 0 and b = 1", False),
        ("update u set id = id + 100 where id = 0 returning a + 1", False),
        ("update u set b = b where id in (0, -1)", True),
        ("update u set b = b where id < 0", True),
        ("delete from u where id = 0 returning xmin", True),
        ("update u set b = b where id = 0 returning (select b from u where id = 0)", True),
        ("update u set b = t.b from t where u.id = 0 and t.id = 0", True),
        ("with w as (update u set b = 1 where id = 0) update u set b = 2 where id = 0", True),
    ],
)
def test_only_a_change_that_reads_one_row_has_no_statement_view(node: TracedNode, sql: str, has_view: bool) -> None:
    assert (".view()" in node.run(sql)[2]) == has_view


@pytest.mark.parametrize("off", [[], ["tombstone_skip"]])
def test_tombstone_skip(node: TracedNode, off: list[str]) -> None:
    optimizations.turn_off(off)
    node.run(*FRESH, "delete from c where id < 400")
    assert node.node.view is not None
    fronts = node.node.view.store.first_live_keys
    fronts.clear()
    assert node.run("select min(b) from c")[0] == ["(400,)"]
    assert bool(fronts.starts) != bool(off)


@pytest.mark.parametrize("off", [[], ["measured_costs"]])
def test_measured_costs(node: TracedNode, off: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """The planner expects the conditions to leave few rows, but they leave all."""
    estimates: list[float] = []
    estimate = execution.ColumnarPlan._expected

    def noted(plan: execution.ColumnarPlan, state: ExecutionState, compiled: CompiledPlan) -> float:
        estimates.append(estimate(plan, state, compiled))
        return estimates[-1]

    monkeypatch.setattr(execution, "ROWS_MIN", 0)
    monkeypatch.setattr(execution, "MEASURED_SECONDS", math.inf)
    node.turn_off([*off, "forking", "custom_plans"])
    node.run("set boreal.analytics = always", "select count(a), count(b) from t", "reset boreal.analytics")
    monkeypatch.setattr(execution.ColumnarPlan, "_expected", noted)
    conditions = " and ".join(f"{name}.{column} + 0 = {name}.{column}" for name in "xy" for column in "ab")
    sql = f"select count(*) from t x, t y where {conditions} and x.a + y.a < %s -- {off}".encode()
    for value in (1000, 1000, 1001):
        assert node.connection.execute(sql, [value], prepare=True).fetchall() == [(9_000_000,)]
    first, repeated, other = estimates
    assert (repeated > first, other) == (not off, first)


@pytest.mark.parametrize("off", ["", "forking"])
def test_forking(off: str) -> None:
    with Server(slice_ms_max="0", optimizations_off=off) as server, server.connect() as connection:
        assert connection.execute("select count(*) from generate_series(1, 5000)").fetchall() == [(5000,)]
        with urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as answer:
            forked = re.search(rb"^boreal_copies_made_total\S* (\S+)", answer.read(), re.MULTILINE)
    assert forked is not None
    assert bool(float(forked[1])) != bool(off)


@pytest.mark.long
@needs_full_node("it starts a single node with workers")
@pytest.mark.parametrize("off", [pytest.param("shared_position", marks=pytest.mark.release), ""])
def test_shared_position(off: str) -> None:
    """A worker that is not behind reads its cached rows while the main process is stopped."""
    with Server(processes="2", optimizations_off=off) as server, sessions(server, 2) as (main, other):
        main.execute("create table t (id int primary key, a int); insert into t values (1, 7)")
        assert other.execute("select a from t where id = 1").fetchall() == [(7,)]
        os.kill(server.pid, signal.SIGSTOP)
        try:
            with pytest.raises(psycopg.errors.CannotConnectNow) if off else nullcontext():
                assert other.execute("select a from t where id = 1").fetchall() == [(7,)]
        finally:
            os.kill(server.pid, signal.SIGCONT)


@pytest.mark.parametrize(("off", "hashed_count"), [([], 5), (["password_cache"], 6)])
def test_password_cache(monkeypatch: pytest.MonkeyPatch, off: list[str], hashed_count: int) -> None:
    """Only the second attempt repeats a correct password for the same role and verifier."""
    attempts = [("a", "v", "v"), ("a", "v", "v"), ("a", "v", "x"), ("a", "v", "x"), ("a", "new", "v"), ("b", "v", "v")]
    hashed: list[str] = []

    def proves(user: str, stored: str, password: str) -> bool:
        hashed.append(user)
        return password == stored

    async def log_in() -> list[bool]:
        with ThreadPoolExecutor(1) as executor:
            cache = password_cache.PasswordCache(executor)
            return [await cache.proves("local", *attempt) for attempt in attempts]

    monkeypatch.setattr(password_cache, "password_proves", proves)
    optimizations.turn_off(off)
    assert asyncio.run(log_in()) == [True, True, False, False, False, True]
    assert len(hashed) == hashed_count
