"""Point-in-time status reports about a replica and its peers, built on request for operators."""

from __future__ import annotations

import msgspec

from journal.configuration import Member


class MemberStatus(msgspec.Struct, kw_only=True):
    """One member, as seen by the reporting node.

    Attributes:
        role: `leader`, `follower`, `witness`, or `learner` (non-voting).
        connected: Whether the reporting node can send to the member.
        entries_behind, heard_ms_ago: The member's lag and the age of its last message. Only the leader knows them.
        clock_offset_us: How far the member's clock is ahead of the reporting node's, within ± `clock_offset_error_us`.
            None if unknown.
        disk_ms: The member's recent fsync latency. None if unknown.
        is_disk_full: Whether only the member's reserve of disk space is left.
        region: The member's region label. Empty if unknown.
        runs_sql: Whether the member is known to have the tables and to serve SQL.
        differs: Whether the member and the reporting node have committed different transactions.
        clock_ahead_us: How far the member's clock is ahead of trusted time, or behind if negative. 0 if it agrees.
        is_slow: Whether the member's disk or network is much slower than a majority's (`journal.raft.slowness`).
        is_delayed: Whether the member is slow, or has a slow link to the leader. It then holds no read lease.
        round_trip_ms, usual_round_trip_ms: The recent and the usual round trip from the member to its nearest majority.
            None if unknown.
    """

    name: str
    host: str
    port: int
    role: str
    witness: bool
    voter: bool
    connected: bool
    entries_behind: int | None
    heard_ms_ago: float | None
    clock_offset_us: int | None = None
    clock_offset_error_us: int | None = None
    disk_ms: float | None = None
    region: str = ""
    is_disk_full: bool = False
    runs_sql: bool = False
    differs: bool = False
    clock_ahead_us: int = 0
    is_slow: bool = False
    is_delayed: bool = False
    round_trip_ms: float | None = None
    usual_round_trip_ms: float | None = None


class SlowLink(msgspec.Struct, kw_only=True):
    """A slow or unstable link between the two members `ends`, with its recent and its usual round trip."""

    ends: tuple[str, str]
    round_trip_ms: float
    usual_round_trip_ms: float


class ClusterStatus(msgspec.Struct, kw_only=True):
    """The state of Raft and of the journal, as seen by one member.

    Attributes:
        leader: The leader's name, or None if unknown.
        last_index, committed_index, applied_index: The last Raft entry appended, known to be committed, and applied.
        lease_ms: Remaining duration of the leader lease. None unless this node leads a cluster of several members.
        closed_us: The closed timestamp: this node will publish no further commit at or before it.
        closed_lag_ms: How far the closed timestamp is behind the clock. None if there is none yet.
        clock_error_us: Error bound of this host's clock. None if unknown.
        clock_trusted: Whether the other members' clocks confirm that bound.
        clock_distrusted: Whether comparison with the other members showed this node's clock to be wrong. A clock that
            has not been compared is neither trusted nor distrusted.
        slow_links: The slow links between any two members, as their ends have reported them.
    """

    cluster: str
    leader: str | None
    term: int
    has_majority: bool
    catching_up: bool
    last_index: int
    committed_index: int
    applied_index: int
    lease_ms: float | None
    closed_us: int
    closed_lag_ms: float | None
    clock_error_us: int | None
    clock_trusted: bool
    read_path: str | None
    members: list[MemberStatus]
    clock_distrusted: bool = False
    slow_links: list[SlowLink] = []


def role_of(member: Member, leader: str | None) -> str:
    """Return a member's `MemberStatus.role`, given the leader's name."""
    if member.name == leader:
        return "leader"
    if not member.voter:
        return "learner"
    return "witness" if member.witness else "follower"
