"""Advisory locks of a cluster: the same queues at every node, and what becomes of a node that is gone.

Goal: no two sessions have a lock, whatever is cut off, late or killed, and it is not lost with a node. Method: views of one journal, which decides at once
with the real adjudicator; time is a number, and a node that is cut off neither hears nor is heard. The bounds are the module's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from frontend.errors import SqlError
from frontend.gateway.advisory_locks import LockKey, Ticket
from frontend.gateway.cluster_locks import CUT_OFF_SECONDS, GONE_SECONDS, JournalledLocks
from journal.adjudication.adjudicator import Adjudicator
from journal.event import Event, Outcome, Proposal, Verdict
from storage.view import View

KEY = LockKey(5, 0, 1, 1)


class Cluster:
    """Nodes 1 and 2.

    Attributes:
        now: seconds.
        cut_off: nodes that are.
    """

    def __init__(self, path: Path) -> None:
        self.now = 1000.0
        self.cut_off: set[int] = set()
        self.numbers = count(1)
        self._adjudicator = Adjudicator()
        self._events: list[Event] = []
        self.views = {node: View(path / str(node)) for node in (1, 2)}
        self.locks = {node: self.start(node) for node in self.views}

    def start(self, node: int) -> JournalledLocks:
        """What a process of this node begins with."""
        self.views[node].observers = ()
        return JournalledLocks(node, lambda: next(self.numbers), self.views[node], Way(self, node), lambda: self.now)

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
            self.hear()
        return verdict

    def hear(self) -> None:
        """Each node that is not cut off has everything."""
        for node, view in self.views.items():
            if node not in self.cut_off:
                view.apply(self._events[view.frontier.position :])

    def pass_seconds(self, seconds: float) -> None:
        """As the nodes live through it."""
        for _ in range(round(seconds * 2)):
            self.now += 0.5
            for locks in self.locks.values():
                locks.settle()


class Way:
    """Of one node to the journal."""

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
    """Of a node: it wants the lock from now on."""

    def __init__(self, cluster: Cluster, node: int, *, is_shared: bool = False) -> None:
        self.locks = cluster.locks[node]
        self.ticket: Ticket = self.locks.ticket(KEY, node << 20 | next(cluster.numbers), is_shared=is_shared)
        self.is_lost = False
        self.ticket.on_lost = partial(setattr, self, "is_lost", True)
        self.results: list[SqlError | Verdict] = []
        self.locks.enter(self.ticket, self.results.append)

    @property
    def has_lock(self) -> bool:
        return not self.is_lost and not self.locks.queues().before(self.ticket)

    def leave(self) -> None:
        self.locks.leave(self.ticket, self.results.append)


def test_the_order_is_the_same_everywhere(cluster: Cluster) -> None:
    sessions = [Session(cluster, node) for node in (1, 2, 2, 1)]
    for place, session in enumerate(sessions):
        assert [each.has_lock for each in sessions[place:]] == [True] + [False] * (3 - place)
        session.leave()
    assert not any(locks.queues() for locks in cluster.locks.values())
    cluster.pass_seconds(10)
    assert not any(view.observers for view in cluster.views.values()), "nobody looks where nobody has a lock"


def test_sharers(cluster: Cluster) -> None:
    first, second = (Session(cluster, node, is_shared=True) for node in (1, 2))
    alone = Session(cluster, 2)
    assert first.has_lock
    assert second.has_lock
    first.leave()
    assert not alone.has_lock
    second.leave()
    assert alone.has_lock


def test_a_living_node_keeps_its_locks(cluster: Cluster) -> None:
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.pass_seconds(10 * GONE_SECONDS)
    assert holder.has_lock
    assert not waiter.has_lock


def test_a_node_that_is_cut_off_lets_go_before_others_take(cluster: Cluster) -> None:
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
    cluster.hear()
    cluster.pass_seconds(1)
    assert waiter.has_lock
    assert [ticket.process_id for ticket in cluster.locks[1].queues()] == [waiter.ticket.process_id]


def test_who_comes_too_late_commits_nothing(cluster: Cluster) -> None:
    """The node stood still, and does not know yet that its lock was given to somebody else."""
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    snapshot = cluster.views[1].snapshot
    cluster.cut_off.add(1)
    for _ in range(round(2 * GONE_SECONDS)):
        cluster.now += 1
        cluster.locks[2].settle()
    assert waiter.has_lock
    assert holder.has_lock, "as far as it knows"
    cluster.cut_off.clear()
    relying = [(holder.ticket.number, holder.ticket.version)]
    late = Proposal(next(cluster.numbers), snapshot, [(b"row 1", b"late", 0)], dependencies=relying)
    assert cluster.propose(1, late).outcome is Outcome.SCHEMA_CONFLICT
    late = Proposal(next(cluster.numbers), snapshot, [(b"row 1", b"without the lock", 0)])
    assert cluster.propose(1, late).committed
    assert holder.is_lost


def test_a_sign_that_was_not_seen_yet_counts(cluster: Cluster) -> None:
    """The node that would take the locks has itself stood still."""
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.pass_seconds(3)
    cluster.cut_off.add(2)
    for _ in range(round(2 * GONE_SECONDS)):
        cluster.now += 1
        cluster.locks[1].settle()
    cluster.cut_off.clear()
    cluster.locks[2].settle()
    cluster.hear()
    cluster.pass_seconds(1)
    assert holder.has_lock
    assert waiter.is_lost or not waiter.has_lock


def test_a_node_that_begins_anew_has_no_locks(cluster: Cluster) -> None:
    Session(cluster, 1)
    waiter = Session(cluster, 2)
    cluster.locks[1] = cluster.start(1)
    cluster.pass_seconds(1)
    assert waiter.has_lock


def test_without_a_majority_there_is_an_error(cluster: Cluster) -> None:
    cluster.cut_off.add(1)
    session = Session(cluster, 1)
    assert isinstance(session.results[0], SqlError)
    assert not cluster.locks[1].queues()


def test_what_cannot_be_given_back_now_is_given_back_later(cluster: Cluster) -> None:
    holder, waiter = Session(cluster, 1), Session(cluster, 2)
    cluster.cut_off.add(1)
    holder.leave()
    assert not waiter.has_lock
    cluster.cut_off.clear()
    cluster.pass_seconds(1)
    assert waiter.has_lock
