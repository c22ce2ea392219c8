"""Diagnoses a node's problems in plain sentences, so that `boreal status` can be read without knowing normal values.

Each message states the problem and what it means or what to do. `deploy.server.monitoring.alerts` has the equivalent
Prometheus rules.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from deploy.server.backup.status_file import BackupRecord, key_warning
from deploy.server.data.disk_space import DISK_FREE_MIN, is_low
from journal.errors import HistoryDiffers
from journal.process_time import trusted_time
from journal.raft.links import LIMIT_SECONDS_MAX

if TYPE_CHECKING:
    from deploy.server.monitoring.status import NodeStatus
    from journal.runtime.report import ClusterStatus, MemberStatus, SlowLink
    from journal.trusted_time import ClockReport
    from storage.ranges.reports import Overview

DISK_MS_MAX = 25
"""fsync latency above this is noticeable in every COMMIT. Good disks take less than 1 ms."""
ENTRIES_BEHIND_MAX = 5000
CLOCK_OFFSET_MS_MAX = 100
EXPIRY_LAG_SECONDS_MAX = 86_400
"""A host that has been off for a night is no reason for a warning."""
CERTIFICATE_DAYS_MIN = 30
REFUSED_PER_MINUTE_MAX = 60
DISK_FULL_SECONDS_MIN = 6 * 3600
DISK_TREND_SECONDS_MIN = 1800
"""A shorter trend may be only one bulk load."""
HISTORY_PERCENT_MAX = 70
ARCHIVE_LAG_SECONDS_MAX = 300
DAY_SECONDS = 86_400
DISK_SPACE = "disk space"
UNLIMITED_JOURNAL = (
    "The disk is more than half full, and the journal keeps every transaction forever. Set retention_hours or "
    "journal_bytes_max."
)
_FREE_SPACE = "Free space as described in docs/guides/disk-space.md."
NO_STORAGE_NODE = (
    "This member has no tables, and the cluster has no storage node, so gateways cannot read tables. The fleet adds "
    "one when a host has room; see `boreal status`."
)


def problems_of(
    status: NodeStatus, certificates: Mapping[str, float], backup: BackupRecord | None = None
) -> Iterator[str]:
    """Yield a message for each problem that needs an operator's attention, the most severe first.

    Args:
        certificates: Expiry times by setting name, in seconds since the Unix epoch.
        backup: Status of this node's last backup, if there is one.
    """
    # Diverged data, and whatever stops the node from serving, come first.
    for member in status.cluster.members if status.cluster is not None else ():
        if member.differs:
            yield f"{member.name} and this node have committed different transactions. {HistoryDiffers.next_step}"
    if status.waiting_for:
        yield f"This node is not ready. It is waiting for {status.waiting_for}."
    yield from _of_space(status)
    if status.cluster is not None:
        yield from _of_connections(status.cluster, status.name)
        yield from _of_slowness(status.cluster)

    # Slow disks and wrong clocks come next. Clock offsets are relative, so a host whose own clock is known to be wrong
    # gets that one message.
    if status.disk_ms > DISK_MS_MAX:
        yield _of_disk("", status.disk_ms, status.name, status.cluster)
    if status.clock.host_ahead_us:
        yield _of_clock(f"this host ({status.name})", status.clock.host_ahead_us)
    yield from time_problems(status.clock)
    if status.cluster is not None:
        for member in status.cluster.members:
            if member.name != status.name and member.connected:
                yield from _of_member(member, status.cluster, has_wrong_clock=status.clock.host_ahead_us != 0)
        if status.cluster.clock_distrusted and not status.clock.host_ahead_us:
            yield (
                "This host's clock differs from the other members' clocks by more than its error bound. Check its time "
                "synchronization (chronyc tracking)."
            )

    yield from _of_backups(status, backup)
    yield from _of_certificates(certificates)

    # The last two concern the workload, and not the node's health.
    if status.refused_per_minute > REFUSED_PER_MINUTE_MAX:
        yield (
            f"{status.refused_per_minute} transactions on this node failed in the last minute because of write "
            f"conflicts on {status.refused_for}. "
            "Query sys.conflicts for the rows and the winning transactions."
        )
    if status.journal_held_by:
        yield f"The journal is growing because old events cannot be removed. They are held by {status.journal_held_by}."


def _of_backups(status: NodeStatus, backup: BackupRecord | None) -> Iterator[str]:
    """Yield the problems of the archive and of the last backup."""
    # The last backup may be the archive's own, so an archive that is behind is not reported a second time as overdue.
    if status.archive_error or (status.archive_lag_seconds or 0) > ARCHIVE_LAG_SECONDS_MAX:
        yield (
            f"The archive is {duration_text(status.archive_lag_seconds or 0)} behind: "
            f"{status.archive_error or 'uploads are slow, or fail on another member'}. The journal keeps what the "
            "archive lacks, even if that fills the disk."
        )
    elif backup is not None and backup.is_overdue(trusted_time()):
        yield (
            f"The last backup, to {backup.target}, is {duration_text(trusted_time() - backup.at)} old. Check that "
            "`boreal data backup` is still running. If backups now run on another node, remove backup.json from the "
            "data directory."
        )
    if status.archive_warning:
        yield (
            f"The archive is current, but grows more than it should: {status.archive_warning}. If the bucket forbids "
            "deletion, let its own rules expire old objects."
        )

    if backup is not None:
        for damage in backup.damage:
            yield f"Damage in the backup has not been repaired: {damage}."
        if warning := key_warning(backup.target, backup.kms_keys, status.kms_key):
            yield f"{warning} This warning ends with the next backup after that."


def _of_certificates(certificates: Mapping[str, float]) -> Iterator[str]:
    """Yield a problem for each certificate that has expired, or soon will."""
    for setting, ends_at in certificates.items():
        days = (ends_at - time.time()) / DAY_SECONDS
        if days <= 0:
            yield f"The certificate in {setting} expired {-days:.0f} days ago. Renew it and reload the node."
        elif days < CERTIFICATE_DAYS_MIN:
            yield f"The certificate in {setting} expires in {days:.0f} days. Renew it and reload the node."


def fills_disk(journal_bytes: int, free_bytes: int, total_bytes: int) -> bool:
    """Check whether a disk is half full. A journal that takes less than a hundredth of it is not the reason."""
    return 2 * free_bytes < total_bytes <= 100 * journal_bytes


def _of_space(status: NodeStatus) -> Iterator[str]:
    """Yield the problems with disk space, on this node and on the other members."""
    room, seconds = status.disk_room_bytes, status.disk_full_in_seconds
    if status.writes_refused:
        yield f"Writes are refused, because too little disk space is left. {_FREE_SPACE}"

    # A disk that is not full yet is reported if little room is left, or if it will be full soon. That forecast counts
    # only once the trend has lasted, so that a short burst of writes raises no alarm.
    if room == 0 and status.disk_total_bytes:
        yield (
            f"The disk is full: {status.disk_free_bytes >> 20} MB are free, {(status.disk_reserve_bytes or 0) >> 20} "
            f"MB are reserved, and the node needs some room beyond that. {_FREE_SPACE}"
        )
    elif room is not None:
        is_soon = seconds is not None and seconds < DISK_FULL_SECONDS_MIN
        if is_low(room, status.disk_total_bytes) or (is_soon and status.disk_trend_seconds >= DISK_TREND_SECONDS_MIN):
            when = "" if seconds is None else f", which last {duration_text(seconds)} at the recent rate"
            yield f"The disk is filling up: {room >> 20} MB are left{when}. {_FREE_SPACE}"

    for member in status.cluster.members if status.cluster is not None else ():
        if member.is_disk_full and member.name != status.name:
            yield f"The disk of {member.name} is full. {_FREE_SPACE}"

    # History gets a share of the disk. These warnings come before the node gives up its oldest part.
    if status.journal_fills_disk:
        yield UNLIMITED_JOURNAL
    if status.journal_percent > HISTORY_PERCENT_MAX:
        yield (
            f"The journal has {status.journal_percent}% of the size that the disk allows, and begins at "
            f"{status.journal_begins_at}. Above 100% the oldest events are given up. Add disk "
            "space, or lower journal_retention_hours."
        )
    if status.versions_percent > HISTORY_PERCENT_MAX:
        yield (
            f"Old row versions and dropped tables have {status.versions_percent}% of the size that the disk allows. "
            "Above 100% the oldest are given up, with the slots that need them. Add disk space, or lower "
            "retention_hours."
        )


def storage_problems(storage: Overview) -> Iterator[str]:
    """Yield a message for each problem of the ranges and storage nodes, the most severe first."""
    readable = [sum(one.state in ("serving", "leaving") for one in each.replicas) for each in storage.ranges]
    if count := readable.count(0):
        yield (
            f"{count} of {len(readable)} ranges cannot be read, because none of their replicas is serving. Statements "
            "that need them fail. Start the hosts of their storage nodes."
        )
    for node in storage.nodes:
        if not node.is_reachable and (node.replicas or not node.is_draining):
            yield (
                f"Storage node {node.name} ({node.address}) cannot be reached. Its replicas are rebuilt elsewhere "
                "after replica_lost_seconds, if its region has a spare node. "
                "If its host is gone for good, run `boreal fleet drain HOST`."
            )
        elif node.disk_free_bytes is not None and node.disk_free_bytes < DISK_FREE_MIN * (node.disk_total_bytes or 0):
            yield f"The disk of storage node {node.name} is more than {1 - DISK_FREE_MIN:.0%} full. Add a host."
    if count := readable.count(1):
        yield (
            f"{count} of {len(readable)} ranges have only one serving replica. If its disk fails, they must be rebuilt "
            "from the archive or the journal, or restored from a backup."
        )


def duration_text(seconds: float) -> str:
    """Format a duration roughly, such as "3 hours"."""
    if seconds < 120:
        return f"{seconds:.0f} seconds"
    hours = seconds / 3600
    if hours < 2:
        return f"{seconds / 60:.0f} minutes"
    if hours < 48:
        return f"{hours:.0f} hours"
    return f"{hours / 24:.0f} days"


def offset_text(ahead_us: int) -> str:
    """Format a clock's offset from something that the caller names next, such as "3 hours ahead of"."""
    return f"{duration_text(max(abs(ahead_us) / 1e6, 1))} {'ahead of' if ahead_us > 0 else 'behind'}"


def _of_clock(whose: str, ahead_us: int) -> str:
    return (
        f"The clock of {whose} is {offset_text(ahead_us)} the journal's time, and is not used for commit timestamps or "
        "retention. Check its time synchronization (chronyc tracking)."
    )


def time_problems(clock: ClockReport) -> Iterator[str]:
    """Yield a message for each doubt about the trusted time itself."""
    if clock.step_us:
        yield (
            f"The time of day has stepped, and is {offset_text(clock.step_us)} the time that has elapsed. It is "
            f"accepted in {duration_text(clock.step_wait_us / 1e6)}. If it is wrong, correct it before then."
        )
    if clock.is_guess:
        yield "No majority of the voters' clocks agrees, so commit timestamps may be wrong. Synchronize the clocks."
    if clock.expiry_lag_us > EXPIRY_LAG_SECONDS_MAX * 1e6:
        yield (
            f"The time has jumped ahead by {duration_text(clock.expiry_lag_us / 1e6)}. History and backups expire by "
            "the new time after an hour. If it is wrong, correct it before then."
        )
    if clock.journal_ahead_us:
        yield (
            f"Commit timestamps are {offset_text(clock.journal_ahead_us)} the time of day, because a clock has been "
            "wrong. Until it has caught up, look up recent history by position."
        )


def _of_disk(whose: str, disk_ms: float, name: str, cluster: ClusterStatus | None) -> str:
    if cluster is None:
        harmed = "Every COMMIT waits for an fsync."
    elif cluster.leader == name:
        harmed = f"This delays every COMMIT in the cluster, because {name} is the leader."
    elif any(member.name == name and member.witness for member in cluster.members):
        harmed = "This delays no COMMIT while the full members are healthy."
    else:
        harmed = f"This delays only the clients of {name}."
    return (
        f"The disk{whose} is slow: recent fsyncs took {disk_ms:.0f} ms each. {harmed} Check for competing I/O or a "
        "failing disk."
    )


def _of_connections(cluster: ClusterStatus, own_name: str) -> Iterator[str]:
    """Yield messages about unreachable voting members and the consequences for the quorum."""
    # Ignore non-voting members: the quorum does not depend on them.
    others = [member for member in cluster.members if member.name != own_name and member.voter]
    lost = [member for member in others if not member.connected]
    if len(lost) == len(others) > 1:
        yield (
            f"This node cannot reach any other voting member ({', '.join(member.name for member in others)}). Check "
            "its network connection. "
            "It cannot accept writes. If the others can reach each other, they continue without it."
        )
        return
    for member in lost:
        yield (
            f"{member.name} ({member.host}:{member.port}) cannot be reached from this node. Check that host and its "
            "network."
        )
    voters = [member for member in cluster.members if member.voter]
    reached = [member for member in voters if member.name == own_name or member.connected]
    if cluster.has_majority and len(voters) // 2 + 1 == len(reached) < len(voters):
        yield (
            f"{len(reached)} of {len(voters)} voting members are up. One more failure will lose quorum and stop writes."
        )


def _of_slowness(cluster: ClusterStatus) -> Iterator[str]:
    """Yield a message for each slow member, and for each slow link that no slow member explains."""
    explained: list[SlowLink] = []
    for member in cluster.members:
        links = [link for link in cluster.slow_links if member.name in link.ends]
        if member.is_slow and links:
            explained += links
            round_trips = ", ".join(_round_trip_text(link, member.name) for link in links)
            yield (
                f"{member.name} ({member.host}) is slow: its round trips take {round_trips}. {_slow_effect(member)} "
                "Check its network for delay, packet loss and outages."
            )
        elif member.is_slow and (member.disk_ms or 0) <= DISK_MS_MAX:  # `_of_disk` reports a disk that is still slow
            yield f"The disk of {member.name} has recently been slow. {_slow_effect(member)}"

    # Either end of such a link may be at fault, or neither, so the message names the link.
    for link in cluster.slow_links:
        if link not in explained:
            one, other = link.ends
            delayed = [member for member in cluster.members if member.is_delayed and member.name in link.ends]
            effects = "".join(f"The clients of {member.name} are delayed. " for member in delayed)
            yield (
                f"The link between {one} and {other} is slow: round trips take {_round_trip_text(link)}. {effects}"
                "Check the network between them for delay, packet loss and outages."
            )


def _round_trip_text(link: SlowLink, own_name: str = "") -> str:
    """Format a link's round trip, such as "900 ms to n2 (usually 80 ms)". It names the other end of `own_name`."""
    target = "".join(f" to {name}" for name in link.ends if own_name and name != own_name)

    # A link that has always been slow has no usual round trip. A normal one shows that the trouble comes and goes.
    if link.usual_round_trip_ms > 1000 * LIMIT_SECONDS_MAX:
        remark = "since the members started"
    elif link.round_trip_ms < 2 * link.usual_round_trip_ms < 1000 * LIMIT_SECONDS_MAX:
        remark = f"usually {link.usual_round_trip_ms:.0f} ms, but recently much longer"
    else:
        remark = f"usually {link.usual_round_trip_ms:.0f} ms"
    return f"{link.round_trip_ms:.0f} ms{target} ({remark})"


def _slow_effect(member: MemberStatus) -> str:
    if member.role == "leader":
        return "This delays every COMMIT in the cluster, until another member can take over."
    if member.witness:
        return "This delays no COMMIT while the full members are healthy."
    return "Its own clients are delayed, and it gets no read lease until it has been normal for a while."


def _is_offset_certain(member: MemberStatus) -> bool:
    """Check whether a member's clock offset is too large even at best. A delay in one direction looks like one."""
    return abs(member.clock_offset_us or 0) - (member.clock_offset_error_us or 0) > CLOCK_OFFSET_MS_MAX * 1000


def _of_member(member: MemberStatus, cluster: ClusterStatus, *, has_wrong_clock: bool) -> Iterator[str]:
    """Yield the problems of another member. If this host `has_wrong_clock`, offsets from it say nothing."""
    if member.disk_ms is not None and member.disk_ms > DISK_MS_MAX:
        yield _of_disk(f" of {member.name}", member.disk_ms, member.name, cluster)
    if member.entries_behind is not None and member.entries_behind > ENTRIES_BEHIND_MAX:
        yield (
            f"{member.name} is {member.entries_behind:,} journal entries behind the leader. Check its disk and its "
            "network link to the leader."
        )
    if member.clock_ahead_us:
        yield _of_clock(f"{member.name} ({member.host})", member.clock_ahead_us)
    elif not has_wrong_clock and member.clock_offset_us and _is_offset_certain(member):
        side = "ahead of" if member.clock_offset_us > 0 else "behind"
        yield (
            f"The clock of {member.name} is {abs(member.clock_offset_us) / 1000:.0f} ms {side} this host's. Check time "
            "synchronization on both hosts."
        )
