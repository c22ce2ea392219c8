"""Handing the leadership to another member (Raft dissertation §3.10): on drain, to the preferred leader, from a witness, from a slow disk.

    hold: nothing more is ordered ─▶ the successor has the whole log ─▶ lease given up, "stand now" ─▶ deposed: done
                                        └───────────── not within the bound: given up, ordering goes on, in a new term with a lease

What waits meanwhile goes to the successor when it leads (`journal.proposals.queue`), so that a planned transfer fails no transaction.

**A slow disk** holds up every commit of the cluster while its member leads, because a leader takes no turn before its disk has ended
(`journal.runtime.driver`). So it hands over when the disk of another full member has been clearly quicker for `_SLOWER_SECONDS` of writing.
Where all are slow, nobody does. The preferred member does not lead again until its disk has been well for `_RECOVERED_SECONDS`.

**Large transactions** are lost with their leader, and loading much is what makes a disk slow. So a transfer that nobody has asked for waits for those that are
under way, up to `_LARGE_SECONDS_MAX`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from journal.event import Outcome, Verdict
from journal.raft.consensus import Consensus
from journal.raft.disks import Disks
from journal.raft.membership import Membership

logger = logging.getLogger(__name__)

TransferCallback = Callable[[Verdict | None], None]
"""None: another member leads. A Verdict: the transfer was given up, its reason says why."""

_RETRY_SECONDS = 10.0
_SETTLED_SECONDS = 2.0
_SLOWER_SECONDS = 3.0
_RECOVERED_SECONDS = 30.0
_LARGE_SECONDS_MAX = 60.0


class Transfer:
    """The transfers of one replica, one at a time.

    Args:
        has_large: whether large transactions are on their way.

    Attributes:
        holding: nothing may be ordered.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: Consensus,
        membership: Membership,
        disks: Disks,
        *,
        own: str,
        preferred: str,
        timeout_seconds: float,
        has_large: Callable[[], bool],
    ) -> None:
        self._loop = loop
        self._consensus = consensus
        self._membership = membership
        self._disks = disks
        self._own = own
        self._preferred = preferred
        self._timeout = timeout_seconds
        self._has_large = has_large
        self._waits_since = 0.0  # for large transactions; 0: for none
        self._target = ""
        self._asked = False
        self._deadline = 0.0
        self._callback: TransferCallback | None = None
        self._led_since = 0.0
        self._tried_at = -1e9
        self._slower_since = 0.0
        """Since when another member's disk is clearly quicker; 0: it is not."""
        self._preferred_slow_at = -1e9
        self.holding = False

    def begin(self, name: str | None, callback: TransferCallback | None) -> None:
        """See `journal.runtime.members.Members.transfer`. The callback may come within this call."""
        target = name or self._best_successor()
        reason = self._reason_against(target)
        if reason:
            if callback is not None:
                callback(Verdict(Outcome.NOT_LEADER, reason=reason))
            return
        self._target, self._callback, self._asked = target, callback, False
        self._deadline = self._loop.time() + self._timeout
        self.holding = True
        self.step()

    def step(self) -> None:
        """Whatever can be done now; the driver calls it every turn while `holding`."""
        if not self.holding:
            return
        if not self._consensus.is_leader:
            self._end(None)
        elif self._loop.time() > self._deadline:
            self._end(Verdict(Outcome.NOT_LEADER, reason=f"{self._target} did not take over within {self._timeout} s"))
            self._consensus.renew()
        elif not self._asked:
            self._asked = self._consensus.hand_over(self._target)

    def on_timer(self) -> None:
        """Begin the transfers that a node makes by itself."""
        now = self._loop.time()
        if not self._consensus.is_leader:
            self._led_since = self._slower_since = 0.0
            return
        self._led_since = self._led_since or now
        quicker = self._compare_disks(now)
        settled = self._consensus.is_witness or now - self._led_since > _SETTLED_SECONDS
        if self.holding or not settled or now - self._tried_at < _RETRY_SECONDS:
            return
        prefers = self._preferred != self._own and now - self._preferred_slow_at > _RECOVERED_SECONDS
        wanted = quicker or (self._preferred if prefers else "")
        if self._consensus.is_witness and not self._is_near(wanted):
            wanted = self._best_successor()
        if wanted and self._is_near(wanted) and not self._reason_against(wanted) and not self._waits(now):
            self._tried_at = now
            if quicker:
                logger.warning(
                    "this host's disk takes %.0f ms to make the log durable, which every commit waits for; %s is to lead, whose takes %.0f ms",
                    1000 * (self._disks.seconds(self._own) or 0.0),
                    quicker,
                    1000 * (self._disks.seconds(quicker) or 0.0),
                )
            self.begin(wanted, None)

    def _waits(self, now: float) -> bool:
        """Whether large transactions go first."""
        self._waits_since = (self._waits_since or now) if self._has_large() else 0.0
        return self._waits_since > 0 and now - self._waits_since < _LARGE_SECONDS_MAX

    def _compare_disks(self, now: float) -> str:
        """Who is to lead because this member's disk has been slower for long enough, or ""."""
        disks, own = self._disks, self._own
        if disks.is_slower(self._preferred, than=own):
            self._preferred_slow_at = now
        if disks.own_rests() or not disks.is_slow(own):
            self._slower_since = 0.0
            return ""
        successor = self._best_successor()
        if self._is_witness(successor) or not disks.is_slower(own, than=successor):
            self._slower_since = 0.0
            return ""
        self._slower_since = self._slower_since or now
        return successor if now - self._slower_since >= _SLOWER_SECONDS else ""

    def _end(self, result: Verdict | None) -> None:
        callback, self._callback = self._callback, None
        self.holding = False
        if callback is not None:
            callback(result)

    def _reason_against(self, target: str) -> str:
        if not self._consensus.is_leader:
            return "this node is not the leader"
        if self.holding:
            return "another transfer is under way"
        if target == self._own:
            return "this node leads already"
        if target not in self._membership.configuration.voters:
            return f"{target} has no vote" if target else "nobody else has a vote"
        return ""

    def _is_near(self, name: str) -> bool:
        """Whether a member is so close that it would take over within a moment."""
        return bool(name) and self._consensus.is_near(name)

    def _best_successor(self) -> str:
        """The voter that has most of the log, with a good disk if one has; a witness only if there is no other."""
        configuration = self._membership.configuration
        candidates = [
            (
                not member.witness,
                self._consensus.is_near(member.name),
                not self._disks.is_slow(member.name),
                self._consensus.matched_index(member.name),
                member.name,
            )
            for member in configuration.members
            if member.voter and member.name != self._own
        ]
        return max(candidates, default=("",))[-1]

    def _is_witness(self, name: str) -> bool:
        member = self._membership.configuration.member(name)
        return member is not None and member.witness
