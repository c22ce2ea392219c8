"""Automatic ANALYZE (`frontend.services.jobs.auto_analyze`).

Goal: a table is analyzed once, after its rows have been loaded. It is not analyzed during the load, and no statistics
are stored for rows that no longer exist. One analysis serves all nodes of a cluster, also after a restart.

Method: the test triggers each periodic check and each work step explicitly, without a clock.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from pathlib import Path

import pytest

from frontend.services.jobs import auto_analyze
from frontend.services.jobs.auto_analyze import FOLLOWER_POLLS, IDLE_POLLS, POLLS_MAX, AutoAnalyze, Cluster
from frontend.sql.planner.auto_statistics import published_key
from frontend.sql.planner.statistics import Statistics
from storage.catalog.objects import Table
from storage.local.temporary_tables import TemporaryStore
from tests.frontend.sql.ddl_node import Node, TestSession

MANY = "select n from generate_series(1, 3000) n"
IDS = count(1 << 40)


class Bench:
    """A populated table and the auto-analyze job that watches it.

    Args:
        node: The node of another bench, to simulate its restart or a second member with the same journal.
        leads: Whether this member is the leader. None is a single node.
    """

    def __init__(self, node: Node | None = None, directory: Path | None = None, *, leads: bool | None = None) -> None:
        self.node = node or Node()
        self.session = TestSession(self.node)
        if node is None:
            self.session.execute(f"create table t (a int); insert into t {MANY}")
        self.statistics = Statistics(self.node.view, TemporaryStore(self.node.view.store, 0), directory)
        self.steps: list[Callable[[], None]] = []
        cluster = None if leads is None else Cluster(self.node, IDS.__next__, lambda: bool(leads))
        self.analyst = AutoAnalyze(self.node.view, self.statistics, self.steps.append, cluster)

    @property
    def analyzed_rows(self) -> int | None:
        analysis = self.statistics.analysis(self.table)
        return None if analysis is None else analysis.rows

    def analyses_within(self, polls: int) -> int:
        """Run periodic checks and their work, and return how many of them started any."""
        started = 0
        for _ in range(polls):
            started += self.check_starts_analysis()
            self.work()
        return started

    @property
    def table(self) -> Table:
        return next(table for table in self.node.view.catalogs.tables() if table.name == "t")

    def check_starts_analysis(self) -> bool:
        """Run one periodic check and return whether it scheduled any work."""
        self.analyst.poll()
        return bool(self.steps)

    def idle_until_analysis_starts(self) -> None:
        """Run periodic checks without writing to the table, and assert that analysis starts when expected."""
        for _ in range(IDLE_POLLS):
            assert not self.check_starts_analysis()
        assert self.check_starts_analysis()

    def work(self) -> None:
        while self.steps:
            self.steps.pop()()


def test_idle_table_is_analyzed_once() -> None:
    bench = Bench()
    bench.idle_until_analysis_starts()
    bench.work()
    analysis = bench.statistics.analysis(bench.table)
    assert analysis is not None
    assert analysis.rows == 3000
    assert not bench.check_starts_analysis()
    assert not bench.check_starts_analysis()


def test_table_under_continuous_load_is_eventually_analyzed() -> None:
    bench = Bench()
    for _ in range(POLLS_MAX):
        assert not bench.check_starts_analysis()
        bench.session.execute("insert into t values (1)")
    assert bench.check_starts_analysis()


def test_truncate_during_analysis_discards_the_statistics() -> None:
    bench = Bench()
    bench.idle_until_analysis_starts()
    bench.steps.pop()()
    old = bench.table
    bench.session.execute("truncate t")
    bench.work()
    assert bench.statistics.analysis(old) is None


LONG = 2 * (POLLS_MAX + FOLLOWER_POLLS)


def test_single_node_keeps_statistics_across_restarts_without_the_journal(tmp_path: Path) -> None:
    bench = Bench(None, tmp_path)
    frontier = bench.node.view.frontier
    assert bench.analyses_within(LONG) == 1
    assert bench.node.view.frontier == frontier
    for started in (0, 1):  # Changes add up across restarts.
        bench.session.execute("update t set a = -a where a between 1 and 400 + " + str(400 * started))
        bench = Bench(bench.node, tmp_path)
        assert bench.analyzed_rows == 3000
        assert bench.analyses_within(LONG) == started
    assert bench.statistics.activity(bench.table).auto_analyze_count == 2
    bench.session.execute("drop table t")
    Bench(bench.node, tmp_path).analyses_within(1)
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("damage", [lambda data: b"", lambda data: data[:-200] + bytes(8) + data[-192:]])
def test_damaged_file_is_replaced(tmp_path: Path, damage: Callable[[bytes], bytes]) -> None:
    bench = Bench(None, tmp_path)
    bench.analyses_within(LONG)
    (path,) = tmp_path.iterdir()
    path.write_bytes(damage(path.read_bytes()))
    restarted = Bench(bench.node, tmp_path)
    assert restarted.analyzed_rows is None
    assert restarted.analyses_within(LONG) == 1
    assert Bench(bench.node, tmp_path).analyzed_rows == 3000


def test_leader_analyzes_for_the_cluster() -> None:
    leader = Bench(leads=True)
    follower = Bench(leader.node, leads=False)
    assert follower.analyses_within(IDLE_POLLS + FOLLOWER_POLLS) == 0
    version = follower.statistics.version
    assert leader.analyses_within(LONG) == 1
    for other in (follower, Bench(leader.node, leads=True)):
        assert other.analyses_within(LONG) == 0
        assert other.statistics.analysis(other.table) == leader.statistics.analysis(leader.table)
    assert follower.statistics.version > version
    key, view = published_key(leader.table.storage), leader.node.view
    leader.session.execute("truncate t")
    assert leader.analyzed_rows is None
    assert view.store.get(key, view.snapshot) is not None
    leader.analyses_within(1)
    assert view.store.get(key, view.snapshot) is None


@pytest.mark.parametrize(("bytes_max", "repeated"), [(1 << 20, 0), (10, 1)])
def test_follower_analyzes_if_no_result_arrives(bytes_max: int, repeated: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto_analyze, "PUBLISHED_BYTES_MAX", bytes_max)
    follower = Bench(leads=False)
    assert follower.analyses_within(LONG) == 1
    other = Bench(follower.node, leads=False)
    assert other.analyses_within(LONG) == repeated
    assert other.analyzed_rows == follower.analyzed_rows == 3000


def test_newer_of_manual_and_automatic_result_is_used() -> None:
    leader = Bench(leads=True)
    leader.analyses_within(LONG)
    leader.session.execute(f"insert into t {MANY}; analyze t")
    assert leader.analyzed_rows == Bench(leader.node, leads=False).analyzed_rows == 6000
    assert leader.analyses_within(LONG) == 0
    leader.session.execute(f"insert into t {MANY}")
    restarted = Bench(leader.node, leads=True)
    assert restarted.analyses_within(LONG) == 1
    assert leader.analyzed_rows == restarted.analyzed_rows == 9000


def test_publication_conflicts_with_no_transaction() -> None:
    leader = Bench(leads=True)
    leader.session.begin()
    leader.session.execute("update t set a = 0; analyze t")
    assert leader.analyses_within(LONG) == 1
    leader.session.commit()
    column = leader.statistics.column(leader.table, 1)
    assert column is not None
    assert column.distinct == 1
