"""A replica's membership handling: requested changes, peers' directory identities, and its own removal.

The configuration itself and the rules for changing it are in `journal.raft.membership`.

A node stops with MemberRemoved only when a committed configuration lists its name as removed. It finds that
configuration in an entry that it applies, in its own files at a start, at the end of a catch-up, or in the rejection of
any peer. Being absent from a configuration, or being rejected without that reason, proves nothing: the node may not
have been added yet.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass

from journal.configuration import Added, Change, Configuration, Member, changed, encode_configuration
from journal.errors import DirectoryLost, MemberRemoved
from journal.event import Outcome, Verdict
from journal.proposals.pending import Callback, Waiting
from journal.raft.identity import Identities, replaced_directory_message
from journal.raft.leadership_transfer import TransferCallback
from journal.raft.replication import Timing
from journal.raft.timeouts import TimeoutExtension
from journal.raft.transport import OwnMembership, TurnedAway
from journal.runtime.applier import Applier
from journal.runtime.core import Core
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)


@dataclass
class _Change:
    """A requested membership change. `wanted` is the resulting configuration."""

    what: Change
    member: Member
    callback: Callback
    term: int
    wanted: Configuration


def timing_of(settings: ReplicaSettings, extension: float = 0.0, promised: float = 0.0, *, is_alone: bool) -> Timing:
    """Return the heartbeat and election timing. A single voter can only elect itself, so its timeouts are minimal."""
    if is_alone:
        return Timing(0.001, 0.004, 0.005)

    # The extension raises the shortest timeout. The longest follows only as far as is needed to keep half of the
    # configured range, from which members draw different timeouts to avoid split votes.
    shortest_seconds = settings.election_seconds_min + extension
    middle_seconds = (settings.election_seconds_min + settings.election_seconds_max) / 2
    longest_seconds = max(settings.election_seconds_max, middle_seconds + extension)
    return Timing(settings.heartbeat_seconds, shortest_seconds, longest_seconds, extension, promised)


class Members:
    """Runs membership changes and checks peer identities for one replica.

    Attributes:
        identities: The data directory identity of each member.
        tick_seconds: Interval of the driver's periodic timer.
    """

    def __init__(self, core: Core, applier: Applier) -> None:
        self._lifetime = core.lifetime
        self._settings = core.settings
        self._log = core.log
        self._transport = core.transport
        self._consensus = core.consensus
        self._membership = core.membership
        self._transfer = core.transfer
        self._queue = core.queue
        self._applier = applier
        self._wake = core.wake
        self._change: _Change | None = None
        self._turned_away_at: dict[str, int] = {}  # per peer, the Raft index of its last rejection
        self.identities = Identities(core.environment.disk, core.settings.directory, core.environment.clock.wall_us())
        self._clock_watch = core.clock_watch
        self._extension = TimeoutExtension(core.environment.disk, core.settings, core.environment.clock.monotonic)
        self.tick_seconds = 0.0
        self.retime()

    def on_log_changed(self) -> None:
        """Restore Raft log entries that were deleted without a conflict, and switch to the newest configuration.

        Must be called after each delivered message, and after anything else that may have changed the log.
        """
        self._log.restore_hidden()
        if self._log.memberships_version != self._membership.version:
            self._membership.refresh()
            self.retime()

    def retime(self) -> None:
        """Adapt the Raft timing to the configuration. A single voter needs no election delay and no heartbeats."""
        is_alone, extension = self._membership.is_alone, self._extension
        self._consensus.retime(
            timing_of(self._settings, extension.seconds, extension.promised_seconds, is_alone=is_alone)
        )

        # Timeouts are noticed only at a tick, so ticks must be shorter than the shortest of them.
        self.tick_seconds = 0.002 if is_alone else self._settings.heartbeat_seconds / 4

    def on_round_trip(self) -> None:
        """Adapt the election timeout after a round trip has been measured."""
        distant = filter(self._transport.is_in_other_region, self._consensus.voters)
        longest_seconds = max(map(self._clock_watch.round_trip_seconds, distant), default=0.0)
        if self._extension.follow(longest_seconds):
            self.retime()

    # ---- changes ----------------------------------------------------------------------------------------------------

    @property
    def change_refusal(self) -> str:
        """Return the reason why a membership change cannot start now, or "". On a leader, the reason is temporary."""
        if not self._lifetime.running:
            return "this node is stopping"
        reason = self._membership.refusal()
        if not reason and self._change is not None:  # It may still be in the queue, where Raft cannot see it.
            return "another membership change is in progress"
        return reason

    def change(self, change: Change, member: Member, callback: Callback) -> None:
        """Add a learner, promote a learner that has caught up, demote a voter, or remove a member.

        Only the leader can do this, one change at a time. `callback` receives COMMITTED once the new configuration is
        committed, NOT_LEADER with a reason if nothing was changed, or UNKNOWN if the leadership was lost in the
        meantime.
        """
        # A voter that lags would count toward the majority without being able to acknowledge anything.
        reason = self.change_refusal
        if not reason and change is Change.PROMOTE and not self._consensus.is_caught_up(member.name):
            reason = f"{member.name} has not caught up"

        # This trial rejects an impossible change immediately. `changed` gives the reason as a string.
        term = self._consensus.raftCurrentTerm
        wanted = changed(self._membership.configuration, change, member, self._settings.name, (term, 0))
        if reason or isinstance(wanted, str):
            refusal = Verdict(Outcome.NOT_LEADER, reason=reason or str(wanted))
            self._lifetime.loop.call_soon(callback, refusal)
            return

        # The entry must name its own index, so `entry_at` encodes it again when it is ordered. These bytes give its
        # size.
        assert self._change is None, "membership changes do not overlap"
        self._change = _Change(change, member, callback, term, wanted)
        self._queue.add(Waiting(encode_configuration(wanted), None, self.end_change, late=self))
        self._wake()

    def entry_at(self, index: int) -> bytes | None:
        """Return the configuration entry for the pending change, which is about to be appended at `index`.

        Return None if the change is no longer possible. The callback of `change` then receives the reason.
        """
        change, term = self._change, self._consensus.raftCurrentTerm
        if change is None:  # It has been ended while it was queued.
            return None

        # The checks of `change` are repeated, because an election or a lost connection may have come in between.
        name, member = self._settings.name, change.member
        directory = self._transport.identity_of(member.name)
        wanted: Configuration | str
        if change.term != term or self._membership.is_changing:
            wanted = "the leader changed"
        elif change.what is Change.PROMOTE and not directory:
            wanted = f"{member.name} is not connected"  # the voter's directory identity is unknown
        else:
            wanted = changed(self._membership.configuration, change.what, member, name, (term, index), directory)
        if isinstance(wanted, str):
            self.end_change(Verdict(Outcome.NOT_LEADER, reason=wanted))
            return None

        # `on_applied` recognizes the change by this configuration.
        change.wanted = wanted
        return encode_configuration(wanted)

    def ordered(self) -> None:
        """Activate the new configuration, which has just been appended to this node's log."""
        self.on_log_changed()

    def end_change(self, verdict: Verdict) -> None:
        """Finish the pending membership change, if any, and send `verdict` to its callback."""
        # Clearing it first answers the change only once, and lets the callback begin the next one.
        change, self._change = self._change, None
        if change is not None:
            change.callback(verdict)

    def on_applied(self, index: int) -> None:
        """Handle the committed configuration entry at `index`.

        Raises:
            MemberRemoved: The entry lists this node as removed.
        """
        membership = self._membership
        self._require_not_removed(index)

        # The committed entry is the requested change, unless a new leader has put another in its place.
        if self._change is not None:
            if membership.at(index) == self._change.wanted:
                self.end_change(Verdict(Outcome.COMMITTED))
            else:
                reason = "the membership change was replaced by a new leader"
                self.end_change(Verdict(Outcome.NOT_LEADER, reason=reason))

        # Only the members' directories are checked.
        self.identities.forget_others(but=[member.name for member in membership.at(index).members])

        # Keep the connection for now. A member of 0.2.0 learns of its removal best from the next heartbeats.
        self._lifetime.loop.call_later(2 * self._settings.election_seconds_max, membership.disconnect_removed, index)

    def on_resumed(self) -> None:
        """Handle the configuration from which the applier continues, after a start or a catch-up.

        Raises:
            MemberRemoved: The configuration lists this node as removed.
        """
        self._require_not_removed(self._applier.index)
        self._membership.disconnect_removed(self._applier.index)

    def on_timer(self) -> None:
        """Finish a pending change with UNKNOWN if this node has lost the leadership. The change may still commit."""
        # While the change may still be queued, the queue can give it the more useful verdict NOT_LEADER.
        if self._change is not None and not self._consensus.is_leader and not self._queue.waiting:
            self.end_change(
                Verdict(
                    Outcome.UNKNOWN,
                    reason="the leader changed; check the cluster membership to see whether the change took effect",
                )
            )

    def transfer(self, name: str | None = None, callback: TransferCallback | None = None) -> None:
        """Transfer the leadership to the voter `name`, or to the best candidate if `name` is None.

        `callback` receives None once another member leads, or a verdict if that did not happen within
        `transfer_seconds`.
        """
        self._transfer.begin(name, callback)
        self._wake()

    # ---- peer identities --------------------------------------------------------------------------------------------

    def own_membership(self) -> OwnMembership | None:
        """Return this node's membership record according to its log, or None if it is not a member."""
        own = self._membership.configuration.member(self._settings.name)
        return None if own is None else OwnMembership(own.added, own.peer)

    def identity_refusal(self, name: str, identity: int, added: Added) -> str:
        """Return the reason why the directory `identity` is not accepted as the member `name`, or "" if it is."""
        if self._membership.configuration.member(name) is None:
            # The peer is being removed and receives the log until it learns that. Do not record its identity: the next
            # member with this name has another directory.
            return ""
        if self.has_wrong_directory(name, identity, added):
            return replaced_directory_message(name)
        return self.identities.refusal(name, identity, added)

    def has_wrong_directory(self, name: str, identity: int, added: Added) -> bool:
        """Check whether the log assigns the member's vote to a directory other than `identity`.

        A later addition under the same name is a different member, and gives False.
        """
        member = self._membership.configuration.member(name)

        # The directory is 0 if the log names none, as for a founding member.
        return member is not None and member.directory not in (0, identity) and added <= member.added

    def is_removed(self, name: str) -> bool:
        """Check whether the configuration that this node has applied lists the name as removed."""
        return name in self._membership.at(self._applier.index).removed

    def may_be_added(self, added: Added) -> bool:
        """Check whether this node has yet to apply the Raft entry `added` (term, index), which added a member."""
        return added[1] > self._applier.index

    # ---- this node's own membership ---------------------------------------------------------------------------------

    def _require_not_removed(self, index: int) -> None:
        """Raise MemberRemoved if the configuration as of the committed entry `index` lists this node as removed."""
        if self._settings.name in self._membership.at(index).removed:
            raise MemberRemoved(f"{self._settings.name} was removed from the cluster")

    def on_turned_away(self, name: str, answer: TurnedAway) -> None:
        """Handle a peer's rejection of this node. Stop the node if it was removed or its directory was replaced."""
        if not self._lifetime.running:
            return

        # The log of a restored cluster begins far later, so the removals of its predecessor do not stop its members.
        if answer.is_removed and answer.index >= self._applier.index:
            self._lifetime.fail(MemberRemoved(f"{answer.reason}, as {name} reports"))
            return

        # Only a peer that has applied more can know something new. A joining node expects to be rejected.
        if self._consensus.abstains or answer.index <= self._applier.index:
            return
        if name not in self._turned_away_at:
            logger.error("%s rejected this node as of Raft entry %d: %s", name, answer.index, answer.reason)
        self._turned_away_at[name] = answer.index

        # The peer knows this name as a member with another directory, so this one must not use that member's vote.
        if answer.is_member:
            self._lifetime.fail(DirectoryLost(f"{name} rejected this node: {answer.reason}"))

    @property
    def turned_away_by(self) -> list[str]:
        """Return the peers that have rejected this node and have applied more of the log than it has."""
        return [name for name, index in self._turned_away_at.items() if index > self._applier.index]
