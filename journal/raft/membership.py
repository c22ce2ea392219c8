"""Cluster membership: the members, their roles, and single-step configuration changes through the log.

    configuration = the newest membership entry in the log, else the snapshot's, else the startup configuration

A configuration lists all members. It takes effect as soon as it is in the log, committed or not, and is reverted if its
entry is truncated (Raft dissertation §4.1). Successive configurations differ by at most one voter, so every majority of
one overlaps every majority of the other. No term can therefore have two leaders, and no committed entry can be lost.
This relies on two rules, which `Membership.refusal` enforces: no change may start while another is uncommitted, and
none before the leader has committed an entry of its own term. Without the second rule, an older leader's uncommitted
change could reappear, and configurations could differ by two voters.

A member is added as a *learner*. It receives the log but does not vote or count toward a quorum, so its empty disk does
not reduce availability. It is promoted once it has caught up. A *witness* votes and has the log, but has no storage
view. It becomes the leader only if no other member can, and then transfers the leadership immediately.

A configuration also lists the names that have been removed, which cannot be added again. A member that the newest
configuration removes is *leaving*. It remains a peer until that entry is applied, because the entry may yet be
replaced, and the leaving member may then be the leader.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from journal.configuration import Configuration, Member, Peer, decode_configuration
from journal.log.raft_log import RaftLog
from journal.raft.consensus import Consensus
from journal.raft.transport import PeerTransport


class Membership:
    """Tracks the cluster configuration in this replica's log and applies it to the transport and to Raft.

    Args:
        own: This node.
        base: The configuration before the log's first membership entry.
        addresses: Peer addresses that override those in the configuration.

    Attributes:
        configuration: The current configuration.
        index: Raft index of the current configuration's entry; 0 if it does not come from the log.
        is_alone: Whether this node is the only member.
        version: The log's `memberships_version` at the last refresh.
    """

    def __init__(
        self,
        own: Peer,
        base: Configuration,
        addresses: Iterable[Peer],
        log: RaftLog,
        transport: PeerTransport,
        consensus: Consensus,
    ) -> None:
        self._own = own
        self._base = base
        self._addresses = {peer.name: peer for peer in addresses}
        self._log = log
        self._transport = transport
        self._consensus = consensus
        self.version = -1
        self._known: dict[int, Configuration] = {}  # the configurations in the log, by index
        self._leaving: dict[str, Peer] = {}  # removed members that are still sent the log
        self._settled_index = 0  # the members that entries up to this one remove are no longer peers
        self.configuration = base
        self.index = 0
        self.is_alone = False
        self.refresh()

    def refresh(self) -> None:
        """Switch to the newest configuration in the log. Cheap if it has not changed."""
        if self._log.memberships_version == self.version:
            return

        log = self._log
        self.version = log.memberships_version

        # The newest configuration that compaction has removed from the log now precedes the log.
        compacted = [index for index in self._known if index < log.first_index]
        if compacted:
            self._base = self._known[max(compacted)]

        # Read all of them again, because a truncation may have replaced an entry at a known index.
        self._known = {index: decode_configuration(log.entry(index)[0]) for index in log.memberships}
        self.index = max(self._known, default=0)
        self.configuration = self._known.get(self.index, self._base)
        self.is_alone = [member.name for member in self.configuration.members] == [self._own.name]

        # A change begins only when the one before is committed, so only the newest can have a leaving member.
        returned = [name for name in self._leaving if self.configuration.member(name) is not None]
        before = self.at(self.index - 1).members if self.index > self._settled_index else ()
        self._leaving = {
            member.name: self._address(member)
            for member in before
            if self.configuration.member(member.name) is None and member.name != self._own.name
        }

        # The removal was replaced, or a leader of 0.2.0 has added the name again. The directory of a leaving member is
        # not checked, so its connection and its acknowledgments must not count for the member.
        if returned:
            self._use(without=returned)
        self._use()

    def rebase(self, base: Configuration) -> None:
        """Set the configuration that precedes the log's first entry, after the log has been reset."""
        self._base = base
        self._known.clear()
        self.version = -1  # this makes `refresh` run
        self.refresh()

    def at(self, index: int) -> Configuration:
        """Return the configuration as of the applied entry `index`, for use in a Raft snapshot."""
        return self._known.get(max((each for each in self._known if each <= index), default=0), self._base)

    def disconnect_removed(self, index: int) -> None:
        """Disconnect the members that the entries up to `index` have removed. Those entries must be committed."""
        self._settled_index = max(self._settled_index, index)
        if self.index > self._settled_index:
            return

        # A removed member can also be a provisional peer, if it connected before this node had applied its addition.
        self._leaving = {}
        if not all(map(self.configuration.member, self._transport.nodes)):
            self._use()

    @property
    def is_changing(self) -> bool:
        """Return whether the current configuration is not yet known to be committed."""
        return self.index > self._consensus.committed_index

    def refusal(self) -> str:
        """Return the reason why a membership change cannot start now, or "" if it can."""
        if not self._consensus.is_leader:
            return "this node is not the leader"
        if not self._consensus.has_committed_in_term:
            return "the leader has not committed an entry of its term yet"
        if self.is_changing:
            return "another membership change is in progress"
        return ""

    def _address(self, member: Member) -> Peer:
        return self._addresses.get(member.name, member.peer)

    def _use(self, without: Collection[str] = ()) -> None:
        """Give the configuration to the transport and to Raft, as if it lacked the members in `without`."""
        configuration, own = self.configuration, self._own.name
        present = [member for member in configuration.members if member.name not in without]

        # The transport comes first, because Raft takes its node objects from there.
        peers = [self._address(member) for member in present if member.name != own]
        leaving = list(self._leaving.values())
        self._transport.set_peers(peers + leaving)

        member = configuration.member(own)
        self._consensus.is_witness = member is not None and member.witness
        self._consensus.replication.witnesses = frozenset(each.name for each in configuration.members if each.witness)

        # Members that are leaving get the log like learners, and count toward no majority.
        self._consensus.adopt(
            [member.name for member in present if member.voter],
            [*(member.name for member in present if not member.voter), *(peer.name for peer in leaving)],
        )
