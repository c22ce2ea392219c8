"""Usage records are saved, published, merged, bounded and pruned, and budgets refill at their rate.

Method: two `Usage` objects share a storage view, to which a stand-in for the journal applies their proposals. The test
sets the clock and the meters.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from deploy.server.node.usage_saver import UsageSaver
from deploy.tools.cli.usage import GIGABYTE, HOURS_PER_MONTH, storage_by_database
from frontend.services import usage as module
from frontend.services.usage import HOURS_KEPT, OTHER, ROWS_MAX, Account, Usage
from frontend.transaction.meter import Meter
from journal.event import NO_PROVENANCE, Event, Outcome, Proposal, Verdict
from storage import waiting
from storage.catalog.objects import Role
from storage.view import StorageView

HOUR = 500_000
ACCOUNT = Account(20_000, "app", "postgres", "web")


class Cluster:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.view = StorageView(directory / "view")
        self.seconds = HOUR * 3600.0
        self.proposals: list[Proposal] = []
        self.has_quorum = True

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        if self.has_quorum:
            self.proposals.append(proposal)
            position = len(self.proposals)
            self.view.apply(
                [Event(position, position, position, NO_PROVENANCE, [], [], 0, False, [], False, proposal.writes)]
            )
        callback(Verdict(Outcome.COMMITTED if self.has_quorum else Outcome.TOO_OLD))

    def node(self, number: int) -> Usage:
        made = Usage(
            number, int, self.view, self, self.directory / str(number), lambda: self.seconds, bool, is_alone=False
        )
        made.wall_seconds = lambda: self.seconds
        return made


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    made.view.close()


def work(usage: Usage, read: int, account: Account = ACCOUNT) -> None:
    meter = Meter()
    usage.open(meter, account)
    meter.read = read
    usage.close(meter)


def save(usage: Usage) -> None:
    usage.write_files(usage.take_unsaved({"postgres": 7}))


def reads(usage: Usage) -> dict[int, int]:
    return {each.start // 3600 - HOUR: sum(row[5] for row in each.rows) for each in usage.hours() if each.rows}


def test_nodes_see_each_other_across_crashes(cluster: Cluster) -> None:
    first, second = cluster.node(1), cluster.node(2)
    work(first, 100)
    work(second, 20)
    save(first)
    first = cluster.node(1)  # it crashed before it published
    cluster.has_quorum = False
    first.publish()
    assert (reads(first), reads(second)) == ({0: 100}, {0: 20})
    cluster.has_quorum = True
    first.publish()
    work(first, 3)
    assert (reads(first), reads(second)) == ({0: 103}, {0: 120})
    (cluster.directory / "1" / str(HOUR)).write_bytes(b"damaged")
    first = cluster.node(1)
    work(first, 5)
    cluster.seconds += 3600
    work(first, 1)
    save(first)
    first.publish()
    assert reads(second) == {0: 125, 1: 1}
    assert [each.stored for each in second.hours()] == [{"postgres": 7}, None]


def test_idle_node_writes_nothing_and_old_hours_are_pruned(cluster: Cluster) -> None:
    usage = cluster.node(1)
    usage.open(Meter(), ACCOUNT)
    work(usage, 100)
    save(usage)
    usage.publish()
    cluster.seconds += 3600 * (HOURS_KEPT - 1)
    for idle in (usage, cluster.node(1)):
        assert reads(idle) == {0: 100}
        assert not idle.has_unsaved
        idle.publish()
    assert len(cluster.proposals) == 1
    cluster.seconds += 3600
    work(usage, 1)
    save(usage)
    usage.publish()
    assert [file.name for file in (cluster.directory / "1").iterdir()] == [str(HOUR + HOURS_KEPT)]
    cluster.seconds = HOUR * 3600
    assert reads(cluster.node(2)) == {}


def test_largest_record_fits_in_a_proposal(cluster: Cluster) -> None:
    usage = cluster.node(1)
    for role in range(ROWS_MAX + 10):
        work(usage, 1 << 40, Account(20_000 + role, "r" * 63, "d" * 63, "é" * 1000))
    (hour,) = usage.hours()
    assert len(hour.rows) == ROWS_MAX + 1
    assert hour.rows[0][:5] == (0, OTHER, OTHER, OTHER, 10)
    assert len(usage.take_unsaved(None)[HOUR]) < 512 << 10


def test_budget_is_shared_and_refills(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    role: Any = SimpleNamespace(settings={"boreal.dpu_per_minute": "30"})
    monkeypatch.setattr(module, Role.__name__, SimpleNamespace)
    monkeypatch.setattr(type(cluster.view.catalogs), "find", lambda catalogs, oid: role)
    usage, first, second = cluster.node(1), Meter(), Meter()
    usage.open(first, ACCOUNT)
    cluster.seconds += 600  # at most one minute's budget is saved up
    first.seconds += 29
    assert usage.delay_seconds(first) == 0
    first.seconds += 11
    usage.close(first)
    usage.open(second, ACCOUNT)
    assert usage.delay_seconds(second) == 20
    cluster.seconds += 15
    assert usage.delay_seconds(second) == 5
    second.seconds += 3600
    usage.close(second)
    for seconds_left in (7205 - 4000, 0):  # restarts in later hours, between which only another role works
        usage.write_files(usage.take_unsaved(None))
        usage = cluster.node(1)
        cluster.seconds += 2000
        work(usage, 1, ACCOUNT._replace(role_oid=20_001))
        usage.write_files(usage.take_unsaved(None))
        cluster.seconds += 2000
        usage, third = cluster.node(1), Meter()
        usage.open(third, ACCOUNT)
        assert usage.delay_seconds(third) == seconds_left


def test_storage_is_carried_through_idle_hours() -> None:
    sizes = [(1, "a", GIGABYTE), (1, "dropped", GIGABYTE), (12, "a", 3 * GIGABYTE), (20, "a", 0)]
    assert storage_by_database(sizes, range(10, 15)) == {
        "a": (3 * GIGABYTE, (2 + 3 * 3) / HOURS_PER_MONTH),
        "dropped": (0, 2 / HOURS_PER_MONTH),
    }


def test_a_long_measurement_does_not_hold_up_a_save(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    usage, steps = cluster.node(1), iter(range(10_000))

    def measure() -> Generator[None, None, dict[str, int]]:
        for _ in steps:
            yield
        return {"postgres": 7}

    monkeypatch.setattr(usage, "measure_stored", measure)
    work(usage, 5)
    asyncio.run(UsageSaver(usage).save())
    assert reads(cluster.node(1)) == {0: 5}
    assert len([*steps]) > 9000
    asyncio.run(UsageSaver(usage).save())  # the node is idle, and the backlog is gone
    cluster.seconds += 3600
    assert next(cluster.node(1).hours()).stored == {"postgres": 7}
    assert not usage.has_unsaved


def test_storage_that_is_gone_does_not_hold_up_the_last_save(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway stops because its member has been removed, while its periodic save already waits for that member."""
    usage = cluster.node(1)

    def measure() -> Generator[None, None, dict[str, int]]:
        waiting.wait(waiting.Pending())
        yield
        raise AssertionError("the read has ended")

    async def stop() -> None:
        saver = UsageSaver(usage)
        periodic = asyncio.create_task(saver.save())
        await asyncio.sleep(0)
        await saver.save(measure_seconds_max=0.01)
        assert periodic.cancel()

    monkeypatch.setattr(usage, "measure_stored", measure)
    work(usage, 5)
    asyncio.run(stop())
    assert reads(cluster.node(1)) == {0: 5}
