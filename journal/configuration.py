"""Cluster membership data types: members, configurations, and configuration changes.

`journal.raft.membership` describes how they are used and why the changes are safe.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from journal.errors import CorruptData
from journal.event import FORMAT_VERSION, EntryKind

MEMBERS_MAX = 32
REMOVED_MAX = 100
"""How many removed names a configuration keeps. An older one no longer stops its node, and could be added again."""


@dataclass(frozen=True)
class Peer:
    """The node name and listen address of another replica."""

    name: str
    host: str
    port: int
    witness: bool = False
    """Whether the node has only the journal role (see `Member`)."""


def split_host(host: str) -> tuple[str, str]:
    """Return the (TLS server name, address) of a peer's host. Nodes that share a port have hosts `NAME@ADDRESS`."""
    name, _, address = host.rpartition("@")
    return name or address, address


Added = tuple[int, int]
"""The (term, index) of the Raft entry that added a member. See `Member.added`."""
FOUNDER: Added = (0, 0)


class Member(msgspec.Struct, array_like=True, frozen=True):
    """One member of the cluster.

    Attributes:
        name: The node name.
        host, port: The address on which the node listens for peers.
        voter: True for a voting member, False for a learner.
        witness: Whether the node has only the journal role.
        added: Term and index of the Raft entry that added the member, or (0, 0) for a founding member. A later addition
            compares greater.
        directory: Identity of the data directory that was granted the vote (`journal.raft.identity`). It is 0 for
            members that have never been promoted.
    """

    name: str
    host: str
    port: int
    voter: bool = True
    witness: bool = False
    added: Added = FOUNDER
    directory: int = 0

    @property
    def peer(self) -> Peer:
        """Return the member's name and address as a `Peer`."""
        return Peer(self.name, self.host, self.port, self.witness)


class Configuration(msgspec.Struct, array_like=True, frozen=True):
    """The members of the cluster, and its former members.

    Attributes:
        members: All members, sorted by name.
        removed: The names that were removed last, newest first. Release 0.2.0 ignores them, and leaves them out of the
            configurations that it writes.
    """

    members: tuple[Member, ...] = ()
    removed: tuple[str, ...] = ()

    def member(self, name: str) -> Member | None:
        """Return the member with this name, or None."""
        return next((member for member in self.members if member.name == name), None)

    @property
    def voters(self) -> list[str]:
        """Return the names of the voting members."""
        return [member.name for member in self.members if member.voter]

    def with_member(self, member: Member) -> Configuration:
        """Return a copy with `member` added, replacing any member of the same name."""
        others = [each for each in self.members if each.name != member.name]
        return configuration_of([*others, member], self.removed)

    def without(self, name: str) -> Configuration:
        """Return a copy that lists the name as removed, and not as a member."""
        others = [member for member in self.members if member.name != name]
        return configuration_of(others, (name, *self.removed)[:REMOVED_MAX])


def configuration_of(members: Iterable[Member], removed: tuple[str, ...] = ()) -> Configuration:
    """Build a configuration from `members`, sorted by name."""
    return Configuration(tuple(sorted(members, key=lambda member: member.name)), removed)


def founding(peers: Iterable[Peer]) -> Configuration:
    """Build the initial configuration of a new cluster, in which all `peers` are voters."""
    return configuration_of(Member(peer.name, peer.host, peer.port, True, peer.witness) for peer in peers)


class Change(enum.Enum):
    """A membership change that an operator can request."""

    ADD = "add"
    """Add the member as a learner."""
    PROMOTE = "promote"
    DEMOTE = "demote"
    """Make a voter a learner again."""
    REMOVE = "remove"
    """Remove the member for good. A name that has not been added yet can be removed too, and then never is added."""


_HEADER = bytes([EntryKind.MEMBERSHIP, FORMAT_VERSION])
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Configuration).decode


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode the Raft entry that makes `configuration` the current one."""
    return _HEADER + _encode(configuration)


def decode_configuration(entry: bytes) -> Configuration:
    """Decode a membership entry written by `encode_configuration`. Raises CorruptData."""
    if entry[:2] != _HEADER:
        raise CorruptData(f"membership entry of unknown format {entry[:2].hex()}")
    try:
        return _decode(memoryview(entry)[2:])
    except msgspec.MsgspecError as error:
        raise CorruptData(f"membership entry of {len(entry)} bytes could not be decoded: {error}") from error


def changed(
    configuration: Configuration, change: Change, member: Member, leader: str, added: Added, directory: int = 0
) -> Configuration | str:
    """Return the configuration after a change, or a message that explains why the change is rejected.

    Args:
        added: Term and index to record for a member that is being added.
        directory: Data directory identity to record for a member that is being promoted.
    """
    result = _after_change(configuration, change, member, leader, added, directory)
    if isinstance(result, Configuration):
        differing_voters = set(result.voters) ^ set(configuration.voters)
        assert len(differing_voters) <= 1, "the majorities before and after a change overlap"
        assert not any(map(result.member, result.removed)), "a removed name is no member"
    return result


def _after_change(
    configuration: Configuration, change: Change, member: Member, leader: str, added: Added, directory: int
) -> Configuration | str:
    # A node stops as soon as it finds its name among the removed ones, which is only right if no name returns.
    if member.name in configuration.removed:
        return f"{member.name} has been removed from the cluster; a new member needs a new name"

    # A new member has an empty log. With a vote, it would count toward the majority before it can acknowledge anything.
    known = configuration.member(member.name)
    if change is Change.ADD:
        if known is not None:
            return f"{member.name} is already a member"
        if len(configuration.members) >= MEMBERS_MAX:
            return f"the cluster already has the maximum of {MEMBERS_MAX} members"
        return configuration.with_member(msgspec.structs.replace(member, voter=False, added=added))

    # The node of a name that was never added may be running, and the request to add it may still be on its way.
    if known is None:
        return configuration.without(member.name) if change is Change.REMOVE else f"{member.name} is not a member"
    if change is Change.PROMOTE:
        if known.voter:
            return f"{member.name} is already a voter"
        return configuration.with_member(msgspec.structs.replace(known, voter=True, directory=directory))

    # Only DEMOTE and REMOVE remain. A leader without a vote would step down before it has committed the change.
    if member.name == leader:
        return f"{member.name} is the leader; transfer the leadership first"
    if change is Change.DEMOTE:
        if not known.voter:
            return f"{member.name} is not a voter"
        return configuration.with_member(msgspec.structs.replace(known, voter=False))
    return configuration.without(member.name)
