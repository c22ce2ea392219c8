"""Tests of the takeovers of advisory locks (`frontend.locks.takeovers`) by nodes that have no link.

Goal: of two sessions that hold conflicting locks, only the later one can commit, and the earlier one is told.

Method: storage views follow one journal, which decides proposals synchronously with the real adjudicator. Time is
simulated, and a partitioned node neither sends nor receives. The timeouts are those of the module under test.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from frontend.locks.modes import EXCLUSIVE, SHARE
from frontend.locks.peers import LOST_SECONDS
from frontend.locks.table import FIRST_ADVISORY_KEY
from frontend.locks.takeovers import CUT_OFF_SECONDS, Takeovers
from journal.adjudication.adjudicator import Adjudicator
from journal.event import Event, Outcome, Proposal, Verdict
from storage.view import StorageView

KEY = FIRST_ADVISORY_KEY + 1


class Cluster:
    """A simulated cluster, by default of nodes 1 and 2.

    Attributes:
        now: Simulated time in seconds.
        cut_off: The nodes that are partitioned from the journal.
        noticed: The number of each node that has applied another node's takeover, once for each.
    """

    def __init__(self, path: Path, nodes: tuple[int, ...] = (1, 2)) -> None:
        self.now = 1000.0
        self.cut_off: set[int] = set()
        self.numbers = count(1)
        self._adjudicator = Adjudicator()
        self._events: list[Event] = []
        self.views = {node: StorageView(path / str(node)) for node in nodes}
        self.noticed: list[int] = []
        self.takeovers = {node: self._start(node) for node in self.views}

    def _start(self, node: int) -> Takeovers:
        propose, notice = JournalLink(self, node).propose, partial(self.noticed.append, node)
        return Takeovers(self.views[node], propose, lambda: next(self.numbers), lambda: self.now, notice)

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
            for node, takeovers in self.takeovers.items():
                takeovers.maintain(has_quorum=node not in self.cut_off)


class JournalLink:
    """The connection of one node to the journal."""

    def __init__(self, cluster: Cluster, node: int) -> None:
        self._cluster = cluster
        self._node = node

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        callback(self._cluster.propose(self._node, proposal))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, (1, 2, 3))
    yield made
    for view in made.views.values():
        view.close()


class Session:
    """A session whose node's table has granted it a lock."""

    def __init__(self, cluster: Cluster, node: int, mode: int = EXCLUSIVE, key: int = KEY) -> None:
        self.is_lost = False
        self._cluster, self._node, self._key, self._mode = cluster, node, key, mode
        self.holding = cluster.takeovers[node].add(key, mode, partial(setattr, self, "is_lost", True))

    def take_over(self) -> Verdict:
        verdicts: list[Verdict] = []
        self._cluster.takeovers[self._node].take_over(self.holding, self._key, self._mode, verdicts.append)
        return verdicts[0]

    def can_commit(self) -> bool:
        """Propose a write that depends on the lock, and return whether it has committed. See `SessionLocks`."""
        if self.holding.is_lost:
            return False
        txid, snapshot = next(self._cluster.numbers), self._cluster.views[self._node].snapshot
        relying = [(self.holding.identifier, self.holding.version)]
        proposal = Proposal(txid, snapshot, [(b"row %d" % txid, b"value", 0)], dependencies=relying)
        verdict = self._cluster.propose(self._node, proposal)
        assert verdict.committed or verdict.outcome is Outcome.SCHEMA_CONFLICT
        return verdict.committed


def test_a_holder_that_lost_its_lock_cannot_commit(cluster: Cluster) -> None:
    """The holder's node was paused, and does not know yet that the lock was granted to another session."""
    holder, taker = Session(cluster, 1), Session(cluster, 2)
    assert holder.can_commit()
    cluster.cut_off.add(1)
    assert taker.take_over().committed
    cluster.cut_off.clear()
    assert not holder.is_lost
    assert not holder.can_commit()
    assert taker.can_commit()
    assert holder.is_lost


@pytest.mark.parametrize("held", [SHARE, EXCLUSIVE])
@pytest.mark.parametrize("taken", [SHARE, EXCLUSIVE])
def test_only_conflicting_holders_lose_their_locks(cluster: Cluster, held: int, taken: int) -> None:
    holders = [Session(cluster, node, held) for node in ((1, 1, 3) if held == SHARE else (1,))]
    bystander, taker = Session(cluster, 1, key=KEY + 1), Session(cluster, 2, taken)
    assert taker.take_over().committed
    conflicts = EXCLUSIVE in (held, taken)
    assert [(each.is_lost, each.can_commit()) for each in holders] == [(conflicts, not conflicts)] * len(holders)
    assert [(each.is_lost, each.can_commit()) for each in (bystander, taker)] == [(False, True)] * 2
    assert cluster.noticed == [1, 3]


def test_a_takeover_leaves_the_takers_other_lock(cluster: Cluster) -> None:
    """One session holds the lock in both modes."""
    shared, exclusive = Session(cluster, 1, SHARE), Session(cluster, 1)
    assert exclusive.take_over().committed
    assert [(each.is_lost, each.can_commit()) for each in (shared, exclusive)] == [(False, True)] * 2


@pytest.mark.parametrize("is_lagging", [False, True])
def test_the_later_of_two_takeovers_wins(cluster: Cluster, is_lagging: bool) -> None:
    first, second = Session(cluster, 1), Session(cluster, 2)
    cluster.cut_off = {2} if is_lagging else set()
    assert first.take_over().committed
    cluster.cut_off.clear()
    second = second if is_lagging else Session(cluster, 2)
    assert second.take_over().committed
    assert [(each.is_lost, each.can_commit()) for each in (first, second)] == [(True, False), (False, True)]


def test_takeovers_of_different_locks_do_not_conflict(cluster: Cluster) -> None:
    first, second = Session(cluster, 1), Session(cluster, 2, key=KEY + 1)
    cluster.cut_off.add(2)
    assert first.take_over().committed
    cluster.cut_off.clear()
    assert second.take_over().committed
    assert [(each.is_lost, each.can_commit()) for each in (first, second)] == [(False, True)] * 2


def test_an_earlier_takeover_does_not_concern_a_later_holder(cluster: Cluster) -> None:
    taker = Session(cluster, 2)
    assert taker.take_over().committed
    cluster.takeovers[2].remove(taker.holding)
    holder = Session(cluster, 1)
    assert holder.can_commit()
    assert not holder.is_lost


def test_a_released_lock_is_not_lost(cluster: Cluster) -> None:
    holder = Session(cluster, 1)
    cluster.takeovers[1].remove(holder.holding)
    assert Session(cluster, 2).take_over().committed
    assert not holder.is_lost


def test_a_takeover_fails_without_a_quorum(cluster: Cluster) -> None:
    holder = Session(cluster, 2)
    cluster.cut_off.add(1)
    assert not Session(cluster, 1).take_over().committed
    assert holder.can_commit()
    assert not holder.is_lost


def test_a_healthy_node_keeps_its_locks_for_hours(cluster: Cluster) -> None:
    holder = Session(cluster, 1)
    for _ in range(4):
        cluster.pass_seconds(3600)
        assert Session(cluster, 2, key=KEY + 1).take_over().committed
        assert holder.can_commit()
    assert not holder.is_lost


def test_a_partitioned_node_ends_its_holders_before_others_take_their_locks(cluster: Cluster) -> None:
    holder, other = Session(cluster, 1), Session(cluster, 2, key=KEY + 1)
    cluster.pass_seconds(1)
    cluster.cut_off.add(1)
    cluster.pass_seconds(CUT_OFF_SECONDS)
    assert not holder.is_lost
    cluster.pass_seconds((LOST_SECONDS - CUT_OFF_SECONDS) / 2)
    assert [holder.is_lost, other.is_lost] == [True, False]
