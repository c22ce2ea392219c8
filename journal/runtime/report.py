"""Point-in-time status reports about a replica and its peers, built on request for operators."""

from __future__ import annotations

from dataclasses import dataclass

from journal.configuration import Member
from journal.reads.clock_skew import ClockOffset


@dataclass(frozen=True)
class MemberReport:
    """The status of one member, as seen by this replica.

    Attributes:
        connected: Whether this node can send to the member.
        entries_behind: Number of the leader's entries that the member is not known to have; None on a follower.
        heard_ms_ago: Age of the newest heartbeat that the member has acknowledged; None on a follower, or if it has
            acknowledged none.
        clock_offset: Offset of the member's clock from this node's; None if unknown.
        disk_seconds: The member's fsync latency; None if unknown.
        is_disk_full: Whether the member has reported that only its reserve of disk space is left.
        region: The member's region label; empty if it has not connected since this node started.
    """

    member: Member
    connected: bool
    entries_behind: int | None
    heard_ms_ago: float | None
    clock_offset: ClockOffset | None = None
    disk_seconds: float | None = None
    region: str = ""
    is_disk_full: bool = False


@dataclass(frozen=True)
class ReplicaReport:
    """The status of one replica.

    Attributes:
        leader: The leader's name, or None if unknown.
        lease_ms: Remaining duration of the leader lease; None unless this node leads a cluster of several members.
        last_index, committed_index, applied_index: The last Raft entry appended, known to be committed, and applied.
        position, commit_ts: Position and commit timestamp of the last event published on this node.
        closed_us: This node will publish no further event at or below this timestamp.
        turned_away_by: Peers that have rejected this node as a non-member and have applied more of the log than it has.
        clock_error_us: Error bound of this host's clock; None if unknown.
        clock_trusted: Whether the other members' clocks confirm that bound (`journal.reads.clock_skew`).
    """

    name: str
    leader: str | None
    term: int
    is_leader: bool
    has_lease: bool
    lease_ms: float | None
    is_voter: bool
    is_catching_up: bool
    last_index: int
    committed_index: int
    applied_index: int
    position: int
    commit_ts: int
    closed_us: int
    clock_error_us: int | None
    members: tuple[MemberReport, ...]
    turned_away_by: tuple[str, ...] = ()
    clock_trusted: bool = False
