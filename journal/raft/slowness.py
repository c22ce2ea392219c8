"""Decides which members are slow. Leases, leadership transfers and the status all follow this one judgment.

    own links (`journal.raft.links`), own disk ─▶ `Health`, in each answer to a clock probe ─▶ every member
    the reports of all members ─▶ slow links ─▶ slow members ─▶ delayed members

Every member judges its own links and its own disk, with hysteresis, and tells all others. All members then draw the
same conclusions from the same reports, so a slow member finds that it is the slow one, and does not blame its peers.

- A **link** is slow if either of its ends says so.
- A **disk** is slow if it has been clearly slower than the disks of a majority for `DISK_SECONDS` of writing.
- A **member** is slow if its disk is, or if it needs a slow link to reach a majority while another voter does not. One
  slow link among three voters thus makes no member slow, and neither does a fault of all links or all disks.
- A member is **delayed** if it is slow, or if it has a slow link to a leader that can commit without it.

A slow leader hands over (`journal.raft.leadership_transfer`). A delayed member gets no read lease
(`journal.runtime.leases`), so that no commit waits for it, and no automatic transfer. The judgment only chooses among
actions that are safe at any time, so a wrong one costs latency and nothing else.

On saturated links, the hand-over waits behind old heartbeats, each of which would put off an election. So the others
drop the messages of a leader with a slow network while its round trip to a majority exceeds `STALE_SECONDS`.

A member of release 0.2.0 reports nothing. Its links are judged by their other ends.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Iterable

from journal.raft.consensus import Consensus
from journal.raft.disks import FRESH_SECONDS, FsyncLatencies
from journal.raft.links import Hysteresis, Link
from journal.raft.messages import Health, LinkReport, LinkState
from journal.raft.transport import PeerTransport

logger = logging.getLogger(__name__)

DISK_SECONDS = 3.0
STALE_SECONDS = 5.0
_JUDGE_SECONDS = 0.25
_STALLS_COUNT = 80
"""The number of timer ticks whose stalls count as recent: two seconds with the default heartbeat."""
_NO_HEALTH = Health({}, has_slow_disk=False, stall_seconds=0.0, running_seconds=math.inf, received_bytes=0)

Pair = tuple[str, str]
"""The names of a link's two ends, in sorted order."""


def _pair(one: str, other: str) -> Pair:
    return (one, other) if one < other else (other, one)


class Slowness:
    """One member's judgment of all members. The attributes are replaced up to four times a second, and cheap to read.

    Attributes:
        members: The names of the slow members, which may include this one.
        delayed: The names of the members whose clients wait longer than they would at another member. It includes
            `members`.
        links: The slow links.
    """

    def __init__(
        self,
        own: str,
        monotonic: Callable[[], float],
        transport: PeerTransport,
        consensus: Consensus,
        disks: FsyncLatencies,
    ) -> None:
        self._own = own
        self._monotonic = monotonic
        self._transport = transport
        self._consensus = consensus
        self._disks = disks
        self.members: frozenset[str] = frozenset()
        self.delayed: frozenset[str] = frozenset()
        self.links: dict[Pair, LinkReport] = {}

        # This member's own measurements.
        self._started_at = self._ticked_at = self._judged_at = monotonic()
        self._stalls: deque[float] = deque([0.0], maxlen=_STALLS_COUNT)
        self._own_links: dict[str, Link] = {}
        self._disk = Hysteresis()
        self._disk_normal_at = self._started_at

        # What the members have reported.
        self._reports: dict[str, tuple[Health, float]] = {}  # with the time of arrival
        self._all_links: dict[Pair, LinkReport] = {}

    # ---- queries ----------------------------------------------------------------------------------------------------

    @property
    def has_slow_disk(self) -> bool:
        """Return whether this member's own disk delays commits now. One that has recovered, or is idle, does not."""
        return self._disk.is_slow and self._disk_normal_at < self._judged_at

    @property
    def has_troubled_network(self) -> bool:
        """Return whether this member's links to a majority delay its clients now, whichever end is at fault."""
        now, voters = self._monotonic(), self._consensus.voters - {self._own}
        troubled = {name for name, link in self._own_links.items() if link.is_troubled(now)}
        return len(voters - troubled) < self._others_needed(self._own)

    @property
    def should_hand_over(self) -> bool:
        """Return whether this member, as the leader, delays commits that another member would not."""
        # Unlike a disk, a link still counts after it has recovered, because one that flaps may fail again at any time.
        return self.has_slow_disk or self._has_slow_network(self._own)

    def could_lead(self, name: str) -> bool:
        """Check whether a member is not delayed, and is known to reach a majority without a slow link."""
        return name not in self.delayed and self._reaches_majority(name, LinkState.DOUBTFUL)

    def is_stale(self, name: str) -> bool:
        """Check whether the messages of a peer are too old to show that it still leads, and others could do better."""
        if name not in self.members or name not in self._own_links:
            return False

        # A follower that ignored the leader on its own would only fall behind, and could not take over.
        majority_seconds, _ = self.majority_seconds(name) or (0.0, 0.0)
        own_seconds = self._own_links[name].waited_seconds(self._monotonic())
        return min(own_seconds, majority_seconds) > STALE_SECONDS and self._has_slow_network(name)

    def majority_seconds(self, name: str) -> tuple[float, float] | None:
        """Return the recent and the usual round trip from a member to its nearest majority, or None if unknown."""
        links = [link for link in self._links_to_voters(name) if link.state is not LinkState.SILENT]
        needed = self._others_needed(name)
        if not 0 < needed <= len(links):
            return None
        recent, usual = sorted(link.recent_seconds for link in links), sorted(link.usual_seconds for link in links)
        return recent[needed - 1], usual[needed - 1]

    # ---- probes -----------------------------------------------------------------------------------------------------

    def on_asked(self, name: str, number: int) -> None:
        """Note that a clock probe to a peer is due."""
        if name not in self._own_links:
            self._own_links[name] = Link()
        self._own_links[name].on_asked(number, self._monotonic())

    def health(self, asker: str) -> Health:
        """Return this member's report, for the answer to a probe from the peer `asker`."""
        now = self._monotonic()
        return Health(
            self._own_reports(now),
            has_slow_disk=self._disk.is_slow,
            stall_seconds=self._stall_seconds(now),
            running_seconds=now - self._started_at,
            received_bytes=self._transport.received_bytes.get(asker, 0),
        )

    def on_answer(self, name: str, number: int, health: Health | None) -> None:
        """Record a peer's answer to the probe `number`. `health` is None if the peer's release reports none."""
        now, health = self._monotonic(), health or _NO_HEALTH
        self._reports[name] = health, now
        if name not in self._own_links:
            return  # The probe was an earlier process's.

        majorities = filter(None, map(self.majority_seconds, self._consensus.voters))
        self._own_links[name].on_answered(
            number,
            now,
            peer_started_at=now - health.running_seconds,
            stall_seconds=health.stall_seconds + self._stall_seconds(now),
            carried_bytes=health.received_bytes + self._transport.received_bytes.get(name, 0),
            majority_seconds=min((usual_seconds for _, usual_seconds in majorities), default=0.0),
        )

    def resume(self) -> None:
        """Count a pause of all members neither against their links nor as a stall."""
        self._ticked_at = self._monotonic()
        for link in self._own_links.values():
            link.forget_probes()

    def _stall_seconds(self, now: float) -> float:
        """Return the longest recent delay of this member's timer, including one that has not ended yet."""
        return max(*self._stalls, now - self._ticked_at - self._consensus.timing.heartbeat / 4)

    def _own_reports(self, now: float) -> dict[str, LinkReport]:
        reports = {name: link.report(now) for name, link in self._own_links.items()}
        return {name: report for name, report in reports.items() if report is not None}

    # ---- the judgment -----------------------------------------------------------------------------------------------

    def on_timer(self) -> None:
        """Measure the event loop's delay, and renew the judgment if that is due. Call it four times per heartbeat."""
        now = self._monotonic()
        self._stalls.append(max(0.0, now - self._ticked_at - self._consensus.timing.heartbeat / 4))
        self._ticked_at = now
        if now - self._judged_at >= _JUDGE_SECONDS:
            self._judged_at = now
            self._judge_disk(now)
            self._judge(now)

    def _judge_disk(self, now: float) -> None:
        """Compare this member's disk with the slowest of the fastest majority."""
        disks, own, voters = self._disks, self._own, self._consensus.voters
        faster_count = sum(disks.is_slower(own, than=name) for name in voters)

        # An idle member's latency is stale, and delays no commit.
        if 2 * faster_count > len(voters) and not disks.own_is_idle():
            self._disk.on_late(now, is_conclusive=now - self._disk_normal_at >= DISK_SECONDS)
        else:
            self._disk_normal_at = now
            self._disk.on_normal(now)

    def _judge(self, now: float) -> None:
        """Derive `links`, `members` and `delayed` from the current reports."""
        # Nothing of a removed member counts any longer.
        peers = self._transport.nodes
        for known in (self._own_links, self._reports):
            for name in known.keys() - peers.keys():
                del known[name]

        # A member that hears no peer has learned nothing, in particular not that its own links have recovered.
        fresh = {name: health for name, (health, at) in self._reports.items() if now - at < FRESH_SECONDS}
        if self._reports and not fresh:
            return

        reported = {name: health.links for name, health in fresh.items()} | {self._own: self._own_reports(now)}
        self._all_links = self._merged(reported)
        self.links = {pair: link for pair, link in self._all_links.items() if link.state is LinkState.SLOW}

        slow = {name for name, health in fresh.items() if health.has_slow_disk}
        if self._disk.is_slow:
            slow.add(self._own)
        slow.update(filter(self._has_slow_network, _ends(self.links)))
        self._log_changes(slow)
        self.members = frozenset(slow)
        self.delayed = self.members | self._far_from_leader()

    def _merged(self, reported: dict[str, dict[str, LinkReport]]) -> dict[Pair, LinkReport]:
        """Combine the reports of both ends of each link that a voter has. The worse and the longer memory count."""
        voters, names = self._consensus.voters, {self._own, *self._transport.nodes}
        merged: dict[Pair, LinkReport] = {}
        for name, links in reported.items():
            for peer, link in links.items():
                if peer in names and (name in voters or peer in voters):
                    other = merged.get(_pair(name, peer), link)
                    merged[_pair(name, peer)] = LinkReport(
                        max(link.state, other.state),
                        max(link.recent_seconds, other.recent_seconds),
                        min(link.usual_seconds, other.usual_seconds),
                    )
        return merged

    def _has_slow_network(self, name: str) -> bool:
        """Check whether a member needs a slow link to reach a majority, while another voter does not."""
        if name not in _ends(self.links) or self._reaches_majority(name, LinkState.DOUBTFUL):
            return False

        # If all links degrade, or recover, they are not all judged in the same second. A member is therefore first
        # blamed only in comparison with links that are beyond doubt.
        worst = LinkState.DOUBTFUL if name in self.members else LinkState.NORMAL
        return any(self._reaches_majority(voter, worst) for voter in self._consensus.voters)

    def _far_from_leader(self) -> set[str]:
        """Return the members that have a slow link to a leader that can commit without them."""
        leader = self._consensus.leader_name
        if leader is None or not self._reaches_majority(leader, LinkState.DOUBTFUL):
            return set()
        far = _ends(pair for pair in self.links if leader in pair) - {leader}

        # If the leader's other links are doubtful, the leader itself may be about to turn out slow. Until that is
        # known, no further member is singled out.
        return far if self._reaches_majority(leader, LinkState.NORMAL) else far & self.delayed

    def _reaches_majority(self, name: str, worst: LinkState) -> bool:
        """Check whether a member is known to reach a majority of the voters by links that are no worse than `worst`."""
        return sum(link.state <= worst for link in self._links_to_voters(name)) >= self._others_needed(name)

    def _links_to_voters(self, name: str) -> list[LinkReport]:
        pairs = [_pair(name, voter) for voter in self._consensus.voters if voter != name]
        return [self._all_links[pair] for pair in pairs if pair in self._all_links]

    def _others_needed(self, name: str) -> int:
        """Return how many other voters a member needs for a majority."""
        voters = self._consensus.voters
        return len(voters) // 2 + (name not in voters)

    def _log_changes(self, slow: set[str]) -> None:
        for name in sorted(slow - self.members):
            cause = "network" if self._has_slow_network(name) else "disk"
            logger.warning("%s is slow because of its %s; it should neither lead nor hold a read lease", name, cause)
        for name in sorted(self.members - slow):
            logger.info("%s no longer counts as slow", name)


def _ends(pairs: Iterable[Pair]) -> set[str]:
    return {name for pair in pairs for name in pair}
