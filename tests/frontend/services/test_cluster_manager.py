"""The cluster's lock manager answers only when it has all locks, and shares a lease again when its table is calm.

Method: messages of two nodes are passed to a manager whose clock and snapshot the test sets.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from frontend.locks.table import UPDATE
from frontend.services.locks.cluster_manager import CALM_SECONDS, REPORT_SECONDS_MAX, ClusterManager
from frontend.transaction.lock_leases import Leases
from frontend.transaction.remote_locks import QUEUES, WRITTEN, Answer, Release, Take
from frontend.transaction.shared_leases import SHARE, Holds, Membership, TakeAny
from tests.frontend.services.test_lock_manager import OTHER_ROW, ROW, STORAGE, Link, Manager, settle

HOLDS_ROW = Holds(1, 0, 0, 0, [(ROW[0], (UPDATE,))], [], False)
RETURNED = Leases([STORAGE], 1)


class Cluster:
    def __init__(self) -> None:
        self.node, self.links = Manager(), {"east": Link(), "west": Link()}
        region: Any = SimpleNamespace(name="east", label="east", links={}, distant_links=self.links, sought=())
        region.wall_us, region.serve = int, lambda *_: None
        self.manager = ClusterManager(region, self.node.locks, lambda: self.node.now)
        for name, link in self.links.items():
            link.region = name
            self.send(name, Membership(name, []))

    def send(self, name: str, *messages: Any) -> list[Answer]:
        answers: list[Answer] = []
        for message in messages:
            self.manager._on_message(cast("Any", self.links[name]), message, answers.append)
        return answers

    def is_shared_after(self, seconds: float) -> bool:
        self.node.now += seconds
        self.manager.maintain()
        return SHARE in dict(self.links["west"].taken())


def test_a_request_waits_for_the_locks_and_commits_of_all_nodes() -> None:
    async def main() -> None:
        cluster = Cluster()
        answers = cluster.send("east", RETURNED, Take(1, 0, 0, 0, [OTHER_ROW, ROW]))
        cluster.send("west", HOLDS_ROW, Leases([STORAGE], 2))
        await settle()
        assert not answers
        cluster.node.view.snapshot = 2
        cluster.manager.frontier.check()
        await settle()
        assert answers == [Answer(2, 1)]

    asyncio.run(main())


def test_a_lease_is_shared_after_the_last_clause_and_the_last_wait_between_regions() -> None:
    cluster = Cluster()
    cluster.send("east", Holds(1, 0, 0, 0, [], [STORAGE], False), RETURNED)
    cluster.send("west", HOLDS_ROW, RETURNED)
    assert not cluster.is_shared_after(2 * CALM_SECONDS)
    cluster.send("east", Release(1, 0))
    assert not cluster.is_shared_after(0.6 * CALM_SECONDS)
    assert cluster.send("east", Take(2, 0, 0, 0, [ROW])) == [Answer(1, 0)]
    assert not cluster.is_shared_after(0.6 * CALM_SECONDS)
    assert cluster.send("west", Take(2, 0, 0, 0, [ROW])) == [Answer(1, 0)]
    assert cluster.is_shared_after(0.6 * CALM_SECONDS)


def test_a_node_that_changes_managers_first_keeps_its_locks_for_a_limited_time() -> None:
    cluster = Cluster()
    cluster.send("west", HOLDS_ROW)
    waiting = cluster.send("east", Take(1, 0, 0, 0, [(ROW[0], UPDATE | QUEUES)]))
    cluster.send("west", Membership("west", None))
    new = cluster.send("east", Take(2, 0, 0, 0, [OTHER_ROW]))
    cluster.manager.maintain()
    assert waiting == new == []
    cluster.node.now += REPORT_SECONDS_MAX + 1
    cluster.manager.maintain()
    assert waiting == new == [Answer(1, 1)]


def test_a_row_that_two_regions_have_reported_is_locked_until_both_release_it() -> None:
    for first, second in (("east", "west"), ("west", "east")):
        for flags in (0, QUEUES):
            cluster = Cluster()
            cluster.send("east", HOLDS_ROW)
            cluster.send("west", HOLDS_ROW)
            answers = cluster.send("east", Take(2, 0, 0, 0, [(ROW[0], UPDATE | flags)]))
            cluster.send(first, Release(1, 0))
            assert Answer(1, 1) not in answers + cluster.send("east", Take(3, 0, 0, 0, [ROW]))
            cluster.send(second, Release(1, 0))
            assert (answers if flags else cluster.send("east", Take(3, 0, 0, 0, [ROW]))) == [Answer(1, 1)]


def test_skip_locked_gets_a_row_that_was_written_since_its_snapshot_last() -> None:
    for snapshot, places in ((0, [1, 0, 2]), (1, [0, 1, 2])):
        cluster = Cluster()
        cluster.send("east", Take(1, 0, 0, 0, [(ROW[0], UPDATE | WRITTEN)]), Release(1, 0))
        requests = [TakeAny(owner, 0, 0, 0, [ROW, OTHER_ROW], snapshot=snapshot) for owner in range(3)]
        assert [each.granted_count for each in cluster.send("west", *requests)] == places


def test_a_manager_that_regains_the_role_has_no_old_locks() -> None:
    cluster = Cluster()
    cluster.send("west", HOLDS_ROW, Membership("west", None))
    cluster.send("east", Membership("east", None), HOLDS_ROW, Membership("east", [1]))
    assert cluster.send("west", Membership("west", []), Take(2, 0, 0, 0, [ROW])) == [Answer(1, 0)]
