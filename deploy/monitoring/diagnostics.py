"""What is wrong with a node, in sentences: who reads `boreal status` has not to know what its numbers should be.

Each says what is, and what to do or what it means. `alerts.py` has the same as rules for Prometheus.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from deploy.backup.status_file import BackupRecord
    from deploy.monitoring.status import ClusterStatus, MemberStatus, NodeStatus

DISK_MS_MAX = 25
"""A synchronization that takes longer is felt by each COMMIT; good disks take less than one."""
ENTRIES_BEHIND_MAX = 5000
CLOCK_OFFSET_MS_MAX = 100
CERTIFICATE_DAYS_MIN = 30
REFUSED_PER_MINUTE_MAX = 60
DAY_SECONDS = 86_400


def problems_of(
    status: NodeStatus, certificates: Mapping[str, float], backup: BackupRecord | None = None
) -> Iterator[str]:
    """What an operator should look at, the worst first.

    Args:
        certificates: when those that settings name end, seconds since the Unix epoch.
        backup: the last one that was taken of this node.
    """
    if status.waiting_for:
        yield f"This node is not ready. It waits for {status.waiting_for}."
    if status.disk_ms > DISK_MS_MAX:
        yield _of_disk("", status.disk_ms, status.name, status.cluster)
    if status.cluster is not None:
        yield from _of_connections(status.cluster, status.name)
        for member in status.cluster.members:
            if member.name != status.name and member.connected:
                yield from _of_member(member, status.cluster)
        if status.cluster.clock_distrusted:
            yield "This host's clock is wrong by more than it admits, as the other members' clocks say. Look at its time synchronization (chronyc tracking)."
    if backup is not None and backup.is_overdue(time.time()):
        yield (
            f"The last backup, to {backup.target}, is {_age(time.time() - backup.at)} old. See whether `boreal backup` still runs. If it is taken elsewhere now, remove backup.json from the data directory."
        )
    for setting, ends_at in certificates.items():
        days = (ends_at - time.time()) / DAY_SECONDS
        if days <= 0:
            yield f"The certificate in {setting} has ended {-days:.0f} days ago. Renew it, and reload the node."
        elif days < CERTIFICATE_DAYS_MIN:
            yield f"The certificate in {setting} ends in {days:.0f} days. Renew it, and reload the node."
    if status.refused_per_minute > REFUSED_PER_MINUTE_MAX:
        yield (
            f"{status.refused_per_minute} transactions were refused here in the last minute, because others had changed the same rows of {status.refused_for} first. "
            "sys.conflicts says which rows, and who has won."
        )
    if status.journal_held_by:
        yield f"The journal keeps events that are due to go, and grows: {status.journal_held_by} needs them."


def _age(seconds: float) -> str:
    hours = seconds / 3600
    return (
        f"{seconds / 60:.0f} minutes" if hours < 2 else f"{hours:.0f} hours" if hours < 48 else f"{hours / 24:.0f} days"
    )


def _of_disk(whose: str, disk_ms: float, name: str, cluster: ClusterStatus | None) -> str:
    if cluster is None:
        harmed = "Every COMMIT waits for one."
    elif cluster.leader == name:
        harmed = f"Every COMMIT of the cluster waits for one, because {name} leads."
    elif any(member.name == name and member.witness for member in cluster.members):
        harmed = "Nobody waits for them while the full members are well."
    else:
        harmed = f"Clients of {name} wait for them, and those of other nodes do not."
    return f"The disk{whose} is slow: its last writes took {disk_ms:.0f} ms each. {harmed} Look for what else uses it, or whether it fails."


def _of_connections(cluster: ClusterStatus, own_name: str) -> Iterator[str]:
    """Whom this node cannot reach, and what that means."""
    # A member without a vote may be a gateway that nobody uses, and has ended.
    others = [member for member in cluster.members if member.name != own_name and member.voter]
    lost = [member for member in others if not member.connected]
    if len(lost) == len(others) > 1:
        yield (
            f"This node reaches none of the others ({', '.join(member.name for member in others)}). Look at its cable and its network. "
            "Nobody can write here; where the others reach each other, they go on without it."
        )
        return
    for member in lost:
        yield f"{member.name} ({member.host}:{member.port}) cannot be reached from here. Look at that host and its network."
    voters = [member for member in cluster.members if member.voter]
    reached = [member for member in voters if member.name == own_name or member.connected]
    if cluster.has_majority and len(voters) // 2 + 1 == len(reached) < len(voters):
        yield "The cluster goes on, and cannot lose another member: with one less, nobody can write."


def _of_member(member: MemberStatus, cluster: ClusterStatus) -> Iterator[str]:
    if member.disk_ms is not None and member.disk_ms > DISK_MS_MAX:
        yield _of_disk(f" of {member.name}", member.disk_ms, member.name, cluster)
    is_away = not (member.connected or member.voter)  # see `_of_connections`
    if not is_away and member.entries_behind is not None and member.entries_behind > ENTRIES_BEHIND_MAX:
        yield f"{member.name} lags: it has {member.entries_behind:,} entries of the journal less than the leader. Look at its disk and at the network between."
    if member.clock_offset_us is not None and abs(member.clock_offset_us) > CLOCK_OFFSET_MS_MAX * 1000:
        side = "ahead of" if member.clock_offset_us > 0 else "behind"
        yield f"The clock of {member.name} is {abs(member.clock_offset_us) / 1000:.0f} ms {side} this host's. Look at the time synchronization of both."
