"""Automatic ANALYZE (`frontend.gateway.auto_analyze`).

Goal: a table is analyzed once, after its rows have been loaded. It is not analyzed during the load, and no statistics
are stored for rows that no longer exist.

Method: the test triggers each periodic check and each work step explicitly, without a clock.
"""

from __future__ import annotations

from collections.abc import Callable

from frontend.gateway.auto_analyze import IDLE_POLLS, POLLS_MAX, AutoAnalyze
from frontend.sql.planner.statistics import Statistics
from storage.catalog.objects import Table
from storage.local.temporary_tables import TemporaryStore
from tests.frontend.sql.ddl_node import Node, TestSession

MANY = "select n from generate_series(1, 3000) n"


class Bench:
    """A populated table and the auto-analyze job that watches it."""

    def __init__(self) -> None:
        self.node = Node()
        self.session = TestSession(self.node)
        self.session.execute(f"create table t (a int); insert into t {MANY}")
        self.statistics = Statistics(self.node.view, TemporaryStore(self.node.view.store, 0))
        self.steps: list[Callable[[], None]] = []
        self.analyst = AutoAnalyze(self.node.view, self.statistics, self.steps.append)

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
