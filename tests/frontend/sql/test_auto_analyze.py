"""ANALYZE by itself (`frontend.gateway.auto_analyze`).

Goal: a table is looked at once, when its rows have come, and not while it is loaded or for rows that are gone. Method: looks and steps one by one, without time.
"""

from __future__ import annotations

from collections.abc import Callable

from frontend.gateway.auto_analyze import LOOKS_MAX, RESTING_LOOKS, Analyst
from frontend.sql.planner.statistics import Statistics
from storage.catalog.objects import Table
from storage.local.temporary_tables import TemporaryStore
from tests.frontend.sql.ddl_node import Node, TestSession

MANY = "select n from generate_series(1, 3000) n"


class Bench:
    """A table with rows, and who analyzes it."""

    def __init__(self) -> None:
        self.node = Node()
        self.session = TestSession(self.node)
        self.session.execute(f"create table t (a int); insert into t {MANY}")
        self.statistics = Statistics(self.node.view, TemporaryStore(self.node.view.store, 0))
        self.steps: list[Callable[[], None]] = []
        self.analyst = Analyst(self.node.view, self.statistics, self.steps.append)

    @property
    def table(self) -> Table:
        return next(table for table in self.node.view.catalogs.tables() if table.name == "t")

    def looks(self) -> bool:
        """Look, and say whether that has begun something."""
        self.analyst.look()
        return bool(self.steps)

    def rests(self) -> None:
        """Nobody writes until it is analyzed."""
        for _ in range(RESTING_LOOKS):
            assert not self.looks()
        assert self.looks()

    def work(self) -> None:
        while self.steps:
            self.steps.pop()()


def test_a_table_that_rests() -> None:
    bench = Bench()
    bench.rests()
    bench.work()
    analysis = bench.statistics.analysis(bench.table)
    assert analysis is not None
    assert analysis.rows == 3000
    assert not bench.looks()
    assert not bench.looks()


def test_a_table_that_is_loaded() -> None:
    """It is analyzed in the end, even if it never rests."""
    bench = Bench()
    for _ in range(LOOKS_MAX):
        assert not bench.looks()
        bench.session.execute("insert into t values (1)")
    assert bench.looks()


def test_a_table_that_is_written_anew_meanwhile() -> None:
    bench = Bench()
    bench.rests()
    bench.steps.pop()()
    old = bench.table
    bench.session.execute("truncate t")
    bench.work()
    assert bench.statistics.analysis(old) is None
