"""Tests of cluster-wide advisory locks: identical wait queues on every node, and the locks of a failed node.

Goal: two sessions never hold conflicting locks, whichever node is partitioned, delayed or killed, and a failed node
does not keep a lock forever.

Method: two storage views follow one journal, which decides proposals synchronously with the real adjudicator. Time is
simulated, and a partitioned node neither sends nor receives. The timeouts are those of the module under test.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from frontend.errors import SqlError
from frontend.services.locks.advisory_locks import AdvisoryLockRequest, LockKey
from frontend.services.locks.cluster_locks import CUT_OFF_SECONDS, GONE_SECONDS, ClusterAdvisoryLocks
from frontend.services.region import Region
from journal.adjudication.adjudicator import Adjudicator
from journal.event import Event, Outcome, Proposal, Verdict
from storage.view import StorageView

KEY = LockKey(5, 0, 1, 1)


class Cluster:
    """A simulated cluster, by default of nodes 1 and 2.

    Attributes:
        now: Simulated time in seconds.
        cut_off: The nodes that are partitioned from the journal.
    """

    def __init__(self, path: Path, nodes: tuple[int, ...] = (1, 2)) -> None:
        self.now = 1000.0
        self.cut_off: set[int] = set()
        self.numbers = count(1)
        self._adjudicator = Adjudicator()
        self._events: list[Event] = []
        self.views = {node: StorageView(path / str(node)) for node in nodes}
        self.locks = {node: self.start(node) for node in self.views}

    def start(self, node: int) -> ClusterAdvisoryLocks:
        """Return the lock manager of a newly started process on `node`."""
        self.views[node].observers = ()
        return ClusterAdvisoryLocks(
            node, lambda: next(self.numbers), self.views[node], JournalLink(self, node), lambda: self.now, Region()
        )

    def propose(self, node: int, proposal: Proposal) -> Verdict:
        if node in self.cut_off:
            return Verdict(Outcome.NOT_LEADER)
        verdict = self._adjudicator.judge(proposal, int(self.now * 1e6))
        if verdict.committed:
            self._events.append(
                Event(
                    verdict.position,
                    verdict.commit_ts,
                    proposal.txid,
                    proposal.provenance,
                    proposal.catalog_changes,
                    proposal.locks,
                    0,
                    False,
                    [],
                    False,
                    proposal.writes,
                )
            )
            self.deliver_events()
        return verdict

    def deliver_events(self) -> None:
        """Apply all pending events on every node that is not partitioned."""
        for node, view in self.views.items():
            if node not in self.cut_off:
                view.apply(self._events[view.frontier.position :])

    def pass_seconds(self, seconds: float) -> None:
        """Advance the clock in steps of half a second, running each node's periodic lock check at every step."""
        for _ in range(round(seconds * 2)):
            self.now += 0.5
            for locks in self.locks.values():
                locks.maintain()


class JournalLink:
    """The connection of one node to the journal."""

    def __init__(self, cluster: Cluster, node: int) -> None:
        self._cluster = cluster
        self._node = node

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        callback(self._cluster.propose(self._node, proposal))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    for view in made.views.values():
        view.close()


class Session:
    """A session on one node that requests the lock when it is created."""

    def __init__(self, cluster: Cluster, node: int, *, is_shared: bool = False) -> None:
        self.locks = cluster.locks[node]
        self.ticket: AdvisoryLockRequest = self.locks.ticket(
            KEY, node << 20 | next(cluster.numbers), is_shared=is_shared
        )
        self.is_lost = False
        self.ticket.on_lost = partial(setattr, self, "is_lost", True)
        self.results: list[SqlError | Verdict] = []
        self.locks.enter(self.ticket, self.results.append)

    @property
    def has_lock(self) -> bool:
        return not self.is_lost and not self.locks.queues().blockers(self.ticket)

    def leave(self) -> None:
        self.locks.leave(self.ticket, self.results.append)


def test_the_order_is_the_same_everywhere(cluster: Cluster) -> None:
    sessions = [Session(cluster, node) for node in (1, 2, 2, 1)]
    for place, session in enumerate(sessions):
        assert [each.has_lock for each in sessions[place:]] == [True] + [False] * (3 - place)
        session.leave()
    assert not any(locks.queues() for locks in cluster.locks.values())
    cluster.pass_seconds(10)
    assert not any(view.observers for view in cluster.views.values()), "no observer remains when no lock is held"


def test_exclusive_lock_waits_for_all_shared_holders(cluster: Cluster) -> None:
    first, second = (Session(cluster, node, is_shared=True) for node in (1, 2))
    alone = Session(cluster, 2)
    assert first.has_lock
    assert second.has_lock
    first.leave()
    assert not alone.has_lock
    second.leave()
    assert alone.has_lock


def test_a_healthy_node_keeps_its_locks(cluster: Cluster) -> None:
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.pass_seconds(10 * GONE_SECONDS)
    assert holder.has_lock
    assert not waiter.has_lock


def test_a_partitioned_node_releases_its_locks_before_others_take_them(cluster: Cluster) -> None:
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.pass_seconds(GONE_SECONDS)
    cluster.cut_off.add(1)
    lost_at = given_at = None
    began = cluster.now
    while given_at is None:
        cluster.pass_seconds(0.5)
        assert cluster.now < began + 2 * GONE_SECONDS
        if holder.is_lost and lost_at is None:
            lost_at = cluster.now
        if waiter.has_lock:
            given_at = cluster.now
    assert lost_at is not None
    assert given_at - lost_at >= (GONE_SECONDS - CUT_OFF_SECONDS) / 2
    cluster.cut_off.clear()
    cluster.deliver_events()
    cluster.pass_seconds(1)
    assert waiter.has_lock
    assert [ticket.process_id for ticket in cluster.locks[1].queues()] == [waiter.ticket.process_id]


def test_a_holder_that_lost_its_lock_cannot_commit(cluster: Cluster) -> None:
    """The holder's node was paused, and does not know yet that the lock was granted to another session."""
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    snapshot = cluster.views[1].snapshot
    cluster.cut_off.add(1)
    for _ in range(round(2 * GONE_SECONDS)):
        cluster.now += 1
        cluster.locks[2].maintain()
    assert waiter.has_lock
    assert holder.has_lock, "as far as it knows"
    cluster.cut_off.clear()
    relying = [(holder.ticket.number, holder.ticket.version)]
    late = Proposal(next(cluster.numbers), snapshot, [(b"row 1", b"late", 0)], dependencies=relying)
    assert cluster.propose(1, late).outcome is Outcome.SCHEMA_CONFLICT
    late = Proposal(next(cluster.numbers), snapshot, [(b"row 1", b"without the lock", 0)])
    assert cluster.propose(1, late).committed
    assert holder.is_lost


def test_a_heartbeat_not_yet_applied_keeps_the_lock(cluster: Cluster) -> None:
    """The node that would take over the locks was itself paused."""
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.pass_seconds(3)
    cluster.cut_off.add(2)
    for _ in range(round(2 * GONE_SECONDS)):
        cluster.now += 1
        cluster.locks[1].maintain()
    cluster.cut_off.clear()
    cluster.locks[2].maintain()
    cluster.deliver_events()
    cluster.pass_seconds(1)
    assert holder.has_lock
    assert waiter.is_lost or not waiter.has_lock


def test_a_restarted_node_holds_no_locks(cluster: Cluster) -> None:
    Session(cluster, 1)
    waiter = Session(cluster, 2)
    cluster.locks[1] = cluster.start(1)
    cluster.pass_seconds(1)
    assert waiter.has_lock


def test_lock_request_fails_without_a_quorum(cluster: Cluster) -> None:
    cluster.cut_off.add(1)
    session = Session(cluster, 1)
    assert isinstance(session.results[0], SqlError)
    assert not cluster.locks[1].queues()


def test_a_failed_release_is_retried(cluster: Cluster) -> None:
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.cut_off.add(1)
    holder.leave()
    assert not waiter.has_lock
    cluster.cut_off.clear()
    cluster.pass_seconds(1)
    assert waiter.has_lock
