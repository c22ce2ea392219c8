"""Who belongs, as this replica has to do with it: changes that were asked for, other members' directories, and its own place.

The configuration itself, and the rules of its change, are `journal.raft.membership`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from journal.configuration import Added, Change, Configuration, Member, changed, encode_configuration
from journal.environment import Environment
from journal.errors import MemberRemoved, NodeFatal
from journal.event import Outcome, Verdict
from journal.log.raft_log import RaftLog
from journal.proposals.pending import Callback, Waiting
from journal.proposals.queue import ProposalQueue
from journal.raft.consensus import Consensus
from journal.raft.identity import Identities, another_directory
from journal.raft.leadership_transfer import Transfer, TransferCallback
from journal.raft.membership import Membership
from journal.raft.replication import Timing
from journal.raft.transport import PeerTransport, Standing, TurnedAway
from journal.runtime.applier import Applier
from journal.runtime.lifecycle import Lifetime
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)


@dataclass
class _Change:
    """A change of the members that was asked for; `wanted` is what comes of it."""

    what: Change
    member: Member
    callback: Callback
    term: int
    wanted: Configuration


def timing_of(settings: ReplicaSettings, *, is_alone: bool) -> Timing:
    """Heartbeats and elections. A single voter can only elect itself: no reason to wait."""
    if is_alone:
        return Timing(0.001, 0.004, 0.005)
    return Timing(settings.heartbeat_seconds, settings.election_seconds_min, settings.election_seconds_max)


class Members:
    """Of one replica.

    Args:
        wake: has the driver take a turn.

    Attributes:
        identities: which directory speaks for which member.
        tick_seconds: how often the driver looks at the time.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        settings: ReplicaSettings,
        environment: Environment,
        log: RaftLog,
        transport: PeerTransport,
        consensus: Consensus,
        membership: Membership,
        transfer: Transfer,
        queue: ProposalQueue,
        applier: Applier,
        wake: Callable[[], None],
    ) -> None:
        self._lifetime = lifetime
        self._settings = settings
        self._log = log
        self._transport = transport
        self._consensus = consensus
        self._membership = membership
        self._transfer = transfer
        self._queue = queue
        self._applier = applier
        self._wake = wake
        self._change: _Change | None = None
        self._turned_away: dict[str, TurnedAway] = {}
        self.identities = Identities(environment.disk, settings.directory, environment.clock.wall_us())
        self.tick_seconds = 0.0
        self.retime()

    @property
    def configuration(self) -> Configuration:
        """Who belongs."""
        return self._membership.configuration

    def settle(self) -> None:
        """After each message that was delivered, and whatever else may have changed the log: use the configuration that it has now."""
        self._log.settle()
        if self._log.memberships_version != self._membership.version:
            self._membership.refresh()
            self.retime()

    def retime(self) -> None:
        """The configuration may be another one: a single voter takes no time for elections, and has no heartbeats."""
        is_alone = self._membership.is_alone
        self._consensus.retime(timing_of(self._settings, is_alone=is_alone))
        self.tick_seconds = 0.002 if is_alone else self._settings.heartbeat_seconds / 4

    # ---- changes ----------------------------------------------------------------------------------------------------

    @property
    def change_refusal(self) -> str:
        """Why no change can begin at this moment, or ""; at a leader it is a matter of time only."""
        reason = self._membership.refusal() if self._lifetime.running else "this node is stopping"
        return reason or ("another change is under way" if self._change is not None else "")

    def change(self, change: Change, member: Member, callback: Callback) -> None:
        """Add a learner, promote one that has caught up, or remove a member; at the leader only, one change at a time.

        `callback(verdict)`: COMMITTED when the new configuration is; NOT_LEADER, with a reason, if there is no change;
        UNKNOWN if the leadership was lost on the way."""
        reason = self.change_refusal
        if not reason and change is Change.PROMOTE and not self._consensus.is_near(member.name):
            reason = f"{member.name} has not caught up"
        term = self._consensus.raftCurrentTerm
        wanted = changed(self._membership.configuration, change, member, self._settings.name, (term, 0))
        if reason or isinstance(wanted, str):
            refusal = Verdict(Outcome.NOT_LEADER, reason=reason or str(wanted))
            self._lifetime.loop.call_soon(callback, refusal)
            return
        self._change = _Change(change, member, callback, term, wanted)
        self._queue.add(Waiting(encode_configuration(wanted), None, self.end_change, late=self))
        self._wake()

    def entry_at(self, index: int) -> bytes | None:
        """The entry of the change that is about to be ordered at this index; None if it cannot be, and the caller of `change` is told why."""
        change, term = self._change, self._consensus.raftCurrentTerm
        if change is None:
            return None
        name, member = self._settings.name, change.member
        directory = self._transport.identity_of(member.name)
        wanted: Configuration | str
        if change.term != term or self._membership.is_changing:
            wanted = "the leader changed"
        elif change.what is Change.PROMOTE and not directory:
            wanted = f"{member.name} is not connected"  # it is not known which directory's the vote would be
        else:
            wanted = changed(self._membership.configuration, change.what, member, name, (term, index), directory)
        if isinstance(wanted, str):
            self.end_change(Verdict(Outcome.NOT_LEADER, reason=wanted))
            return None
        change.wanted = wanted
        return encode_configuration(wanted)

    def ordered(self) -> None:
        """The change is in this node's log, and so in force."""
        self.settle()

    def end_change(self, verdict: Verdict) -> None:
        """Tell the caller of `change`, if one is under way."""
        change, self._change = self._change, None
        if change is not None:
            change.callback(verdict)

    def on_applied(self, index: int) -> None:
        """A configuration is committed."""
        membership = self._membership
        if self._change is not None:
            won = membership.at(index) == self._change.wanted
            reason = "" if won else "another leader's configuration took its place"
            self.end_change(Verdict(Outcome.COMMITTED if won else Outcome.NOT_LEADER, reason=reason))
        self.identities.forget_others(but=[member.name for member in membership.at(index).members])
        if index != membership.index:
            return
        if not membership.is_member:
            raise MemberRemoved(f"{self._settings.name} was removed from the cluster")
        # A member that has left learns it with the next heartbeats.
        self._lifetime.loop.call_later(2 * self._settings.election_seconds_max, membership.drop_leavers, index)

    def on_timer(self) -> None:
        """A change that a former leader has ordered may be committed or not."""
        if self._change is not None and not self._consensus.is_leader and not self._queue.waiting:
            self.end_change(Verdict(Outcome.UNKNOWN, reason="the leader changed; look at the configuration"))

    def transfer(self, name: str | None = None, callback: TransferCallback | None = None) -> None:
        """Hand the leadership to a voter, or to the best one. `callback(None)` when another member leads;
        `callback(verdict)` if that did not happen within `transfer_seconds`."""
        self._transfer.begin(name, callback)
        self._wake()

    # ---- who speaks for a member ------------------------------------------------------------------------------------

    def standing(self) -> Standing | None:
        """What this node's log says of it; None: nothing."""
        own = self._membership.configuration.member(self._settings.name)
        return None if own is None else Standing(own.added, own.peer)

    def identity_refusal(self, name: str, identity: int, added: Added) -> str:
        """Why a directory does not speak for a member, or ""."""
        if self._membership.configuration.member(name) is None:
            return ""  # It is leaving, and gets the log until it knows; its directory is not that of the member that is added next.
        if self.is_disowned(name, identity, added):
            return another_directory(name)
        return self.identities.refusal(name, identity, added)

    def is_disowned(self, name: str, identity: int, added: Added) -> bool:
        """Whether the log says that the member's vote belongs to another directory; a later addition is another member."""
        member = self._membership.configuration.member(name)
        return member is not None and member.directory not in (0, identity) and added <= member.added

    def may_be_added(self, added: Added) -> bool:
        """Whether a member of this addition may be one that this node has not heard of yet."""
        return added[1] > self._applier.index

    # ---- whether this node belongs ----------------------------------------------------------------------------------

    def on_turned_away(self, name: str, answer: TurnedAway) -> None:
        """A peer says that this node does not belong. It may only be behind itself; or this node has yet to be added."""
        if not self._lifetime.running or self._consensus.abstains or answer.index <= self._applier.index:
            return
        if name not in self._turned_away:
            logger.error("%s says, as of Raft entry %d: %s", name, answer.index, answer.reason)
        self._turned_away[name] = answer
        if answer.is_member:
            self._lifetime.fail(NodeFatal(f"{name} says: {answer.reason}"))
            return
        # Of two majorities of successive configurations one member is in both: so it cannot have been added again unknown to them.
        # But a node that joins may have caught up before it is added.
        voters = self._consensus.voters
        if self._membership.is_member and sum(each in voters for each in self.turned_away_by) > len(voters) // 2:
            self._lifetime.fail(MemberRemoved(f"{self._settings.name} was removed from the cluster while it was away"))

    @property
    def turned_away_by(self) -> list[str]:
        """Who says so, and knows more than this node."""
        return [name for name, answer in self._turned_away.items() if answer.index > self._applier.index]
