"""Leadership transfer (Raft dissertation §3.10): on drain, to the preferred leader, off a witness or a slow member.

    pause ordering ─▶ successor has the whole log ─▶ give up the lease, send timeout_now ─▶ stepped down: done
                         └─ timeout: abort and resume ordering, in a new term with a lease

Proposals that queue up in the meantime are forwarded once the successor leads (`journal.proposals.queue`), so a planned
transfer fails no transaction.

**A slow leader** (`journal.raft.slowness`) delays every commit in the cluster. That includes one with a slow disk,
because the driver does not tick while an fsync is in flight (`journal.runtime.driver`). It transfers to a full member
that reaches a majority without delay, and resigns if even the transfer is too slow. A delayed member, even the
preferred leader, gets the leadership only from a leader that must leave and has no other choice.

**A full disk** makes the leader transfer to a full member that has room, and keeps the leadership away from a member
(`journal.raft.free_space`).

**A wrong clock** does not get into commit timestamps (`journal.trusted_time`), but its host can then keep time only by
its peers. The leader transfers to a full member whose clock is right, and no automatic transfer goes to a wrong one.

**Regions.** Without a preferred leader, the leadership goes to the quieter of two distant regions
(`journal.runtime.leases`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from journal.event import Outcome, Verdict
from journal.raft.consensus import CAUGHT_UP_LAG_ENTRIES, Consensus
from journal.raft.disks import FsyncLatencies
from journal.raft.free_space import FreeSpace
from journal.raft.membership import Membership
from journal.raft.slowness import Slowness

logger = logging.getLogger(__name__)

TransferCallback = Callable[[Verdict | None], None]
"""Receives None once this node is no longer the leader, or a Verdict with the reason why the transfer failed."""

_RETRY_SECONDS = 10.0
"""The minimum interval between automatic transfers. Ordering pauses during each attempt."""
_SLOW_RETRY_SECONDS = 4.0
"""The same for a slow leader, which delays every commit anyway. Its links may have lost the last attempt."""
_TENURE_SECONDS_MIN = 2.0
"""How long a full member leads before it considers an automatic transfer."""


class Transfer:
    """Runs the leadership transfers of one replica, one at a time.

    Attributes:
        holding: True during a transfer, when nothing may be ordered.
        has_wrong_clock: Checks whether a member's clock disagrees with the trusted time.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: Consensus,
        membership: Membership,
        disks: FsyncLatencies,
        slowness: Slowness,
        space: FreeSpace,
        *,
        own: str,
        preferred: str,
        timeout_seconds: float,
    ) -> None:
        self._loop = loop
        self._consensus = consensus
        self._membership = membership
        self._disks = disks
        self._slowness = slowness
        self._space = space
        self._own = own
        self._preferred = preferred
        self._timeout = timeout_seconds
        self._target = ""
        self._asked = False  # whether the successor has been sent `timeout_now`
        self._deadline = 0.0
        self._callback: TransferCallback | None = None
        self._led_since = 0.0  # 0 if this node does not lead
        self._tried_at = -1e9
        self.holding = False
        self.has_wrong_clock: Callable[[str], bool] = lambda name: False

    def begin(self, name: str | None, callback: TransferCallback | None) -> None:
        """Start transferring the leadership to the voter `name`, or to the best candidate if `name` is None.

        `callback` receives None once another member leads, or a verdict with the reason if the transfer is rejected or
        times out. It may run within this call.
        """
        target = name or self._best_successor()
        reason = self._reason_against(target)
        if reason:
            if callback is not None:
                callback(Verdict(Outcome.NOT_LEADER, reason=reason))
            return

        assert self._callback is None, "the previous transfer has been answered"
        self._target, self._callback, self._asked = target, callback, False
        # An election between regions takes several round trips.
        self._deadline = self._loop.time() + self._timeout + 2 * self._consensus.timing.extension
        self.holding = True
        self.step()

    def step(self) -> None:
        """Advance the transfer in progress. The driver calls this in every iteration while `holding` is set."""
        if not self.holding:
            return

        if not self._consensus.is_leader:
            self._end(None)
        elif self._loop.time() > self._deadline:
            self._end(Verdict(Outcome.NOT_LEADER, reason=f"{self._target} did not take over within {self._timeout} s"))
            if self._quicker_member():
                # The links are too slow even for a transfer. The others can elect a leader without them.
                self._consensus.resign()
            else:
                # The lease cannot return in this term, because the successor may still start its election.
                self._consensus.renew()
        elif not self._asked:
            # This fails, and is tried again, until the successor has the whole log and no read lease is left.
            self._asked = self._consensus.transfer_leadership(self._target)

    def on_timer(self, quieter: str = "") -> None:
        """Start an automatic leadership transfer if another voter that has caught up should lead instead.

        That is the case if this leader is a witness, is slow, has a wrong clock or a full disk, or is not the
        configured preferred leader, or if there is a `quieter` voter. Attempts are rate-limited.
        """
        now = self._loop.time()
        if not self._consensus.is_leader:
            self._led_since = 0.0
            return

        # A new leader first collects its peers' reports. A witness serves no clients, so it leaves without delay.
        self._led_since = self._led_since or now
        is_settled = now - self._led_since > _TENURE_SECONDS_MIN
        retry_seconds = _SLOW_RETRY_SECONDS if self._slowness.should_hand_over else _RETRY_SECONDS
        if self.holding or not (is_settled or self._consensus.is_witness) or now - self._tried_at < retry_seconds:
            return

        # A witness may have been elected in place of a slow leader, only because the other member lacks a few entries.
        wanted = self._choose_successor(quieter)
        if wanted in self._slowness.members and not is_settled:
            return

        # Ordering pauses until the successor has the whole log, so it must be nearly there.
        if wanted and self._is_caught_up(wanted) and not self._reason_against(wanted):
            self._tried_at = now
            if self._slowness.should_hand_over:
                logger.warning("this member is slow and delays every commit; transferring leadership to %s", wanted)
            self.begin(wanted, None)

    def _choose_successor(self, quieter: str) -> str:
        """Return the member that should lead instead, or ""."""
        # A slow leader's replacement comes first, then the operator's preference. The quieter region counts only
        # without either.
        wanted = self._quicker_member() or (self._preferred if self._preferred != self._own else "")
        if not (wanted or self._preferred or self._disks.is_slow(quieter)):
            wanted = quieter

        # Such a member would only hand the leadership on again.
        is_slow = wanted in self._slowness.delayed or self._has_slower_disk(wanted)
        if is_slow or self._space.is_full(wanted) or self.has_wrong_clock(wanted):
            wanted = ""

        # A leader with a wrong clock or a full disk leaves even if no member is wanted, but only for a better one.
        if self.has_wrong_clock(self._own) and not self._is_caught_up(wanted):
            successor = self._best_successor()
            is_unfit = self._is_witness(successor) or self._space.is_full(successor) or self.has_wrong_clock(successor)
            wanted = "" if is_unfit else successor
        if self._space.is_full(self._own) and not wanted:
            successor = self._best_successor()
            wanted = "" if self._is_witness(successor) or self._space.is_full(successor) else successor

        # A witness leaves for any member that can take over.
        if self._consensus.is_witness and not self._is_caught_up(wanted):
            wanted = self._best_successor()
        return wanted

    def _quicker_member(self) -> str:
        """Return the member that should lead because this one is slow, or ""."""
        if not self._slowness.should_hand_over:
            return ""

        # A witness would hand the leadership back, and an equally slow member gains nothing.
        successor = self._best_successor()
        return successor if self._slowness.could_lead(successor) and not self._is_witness(successor) else ""

    def _has_slower_disk(self, name: str) -> bool:
        """Check whether a member's disk is clearly slower than this leader's, unless the leader itself is slow.

        That member may not count as slow yet, or may run release 0.2.0, which does not judge itself.
        """
        return self._disks.is_slower(name, than=self._own) and not self._slowness.should_hand_over

    def _end(self, result: Verdict | None) -> None:
        # Reset the state first, because the callback may begin another transfer.
        callback, self._callback = self._callback, None
        self.holding = False
        if callback is not None:
            callback(result)

    def _reason_against(self, target: str) -> str:
        """Return the reason why no transfer to `target` can begin now, or ""."""
        if not self._consensus.is_leader:
            return "this node is not the leader"
        if self.holding:
            return "another leadership transfer is in progress"
        if target == self._own:
            return "this node is already the leader"
        if target not in self._membership.configuration.voters:
            return f"{target} has no vote" if target else "there is no other voting member"
        return ""

    def _is_caught_up(self, name: str) -> bool:
        """Check whether a member is responsive and caught up, so that it could take over quickly."""
        consensus = self._consensus
        if not self._slowness.should_hand_over:
            return bool(name) and consensus.is_caught_up(name)

        # To a slow leader, all members seem to lag, because their acknowledgments are late. So is the commit index.
        lag_count = consensus.committed_index - consensus.matched_index(name)
        is_close = consensus.matched_index(name) > 0 and lag_count <= CAUGHT_UP_LAG_ENTRIES
        return consensus.is_caught_up(name) or (is_close and self._slowness.could_lead(name))

    def _best_successor(self) -> str:
        """Return the name of the best voter to take over, or "" if there is no other voter.

        The criteria, in order: not a witness, caught up, no full disk, no wrong clock, not delayed, no slow disk,
        highest match index.
        """
        configuration = self._membership.configuration
        candidates = [
            (
                not member.witness,
                self._is_caught_up(member.name),
                not self._space.is_full(member.name),
                not self.has_wrong_clock(member.name),
                member.name not in self._slowness.delayed,
                not self._disks.is_slow(member.name),
                self._consensus.matched_index(member.name),
                member.name,
            )
            for member in configuration.members
            if member.voter and member.name != self._own
        ]
        return max(candidates, default=("",))[-1]  # the name comes last, and also breaks ties

    def _is_witness(self, name: str) -> bool:
        member = self._membership.configuration.member(name)
        return member is not None and member.witness
