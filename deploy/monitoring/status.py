"""The node status that `GET /status` returns and `boreal status` prints, as JSON or as tables.

A node reports its own state and whether it can reach the other members. Only the leader knows their progress, so query
the leader for lag and heartbeat age. Nodes import this module to serve the status, so dependencies needed only for
printing are imported lazily.
"""

from __future__ import annotations

import os
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import msgspec

from journal.runtime.report import ReplicaReport
from storage.ranges.reports import Overview

if TYPE_CHECKING:
    from rich.console import RenderableType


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


class GatewayStatus(msgspec.Struct):
    """A stateless gateway that holds a lease. One that was killed keeps it until it expires."""

    name: str
    region: str


class NodeStatus(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The status of one node. `cluster` is None for a single node, a gateway and a storage node.

    Attributes:
        journal_begins, journal_begins_at: Position and time of the oldest retained event. 0 and "" if there is none.
        journal_bytes: Total size of the retained events.
        journal_held_by: What prevents removing events that are beyond the retention limits.
        journal_fills_disk: Whether the journal is kept forever, on a disk that is half full.
        writes_refused: Whether the cluster refuses writes for lack of disk space.
        waiting_for: What the node is waiting for before it can be ready.
        disk_ms: Recent fsync latency of the Raft log.
        disk_free_bytes, disk_total_bytes: Space on the file system of the data directory. Both are 0 if unknown.
        disk_room_bytes: The free space beyond the reserve of `disk_reserve_bytes`. None if unknown.
        disk_full_in_seconds: When that will be used up, at the rate of the last `disk_trend_seconds`. None if never,
            or if that period is still too short.
        refused_per_minute: Transactions that failed in the last minute because of write conflicts on `refused_for`.
        refused_for: The table with the most conflicts.
        backup_at: When this node's backup was last up to date.
        kms_key: The KMS key that protects the data directory. Empty if it is not encrypted.
        kind: What the roles make the node (`Config.kind`). Releases without storage nodes leave it empty.
        member, leader_name: For a gateway or a storage node, the member that it is connected to, and the leader.
        ranges_unreadable: The number of ranges of which a gateway reaches no serving replica.
        replicas, replica_bytes: The number and size of a storage node's range replicas.
        gateways, gateway_load: On a host with `fork_gateways`, its gateway processes and `boreal_gateway_load`.
        problems: Messages about conditions that need an operator's attention.
        storage: The key ranges and the storage nodes, if the cluster has any.
        member_cluster: For a gateway or a storage node, the `cluster` of its `member`. None if that does not answer.
        stateless_gateways: Those of all regions. A witness knows of none.
    """

    ready: bool
    draining: bool
    leader: bool
    name: str
    node_id: int
    region: str
    roles: tuple[str, ...]
    version: str
    position: int
    journal_position: int
    sessions: int
    transactions_open: int
    uptime_seconds: float
    resident_bytes: int
    journal_begins: int = 0
    journal_begins_at: str = ""
    journal_bytes: int = 0
    journal_held_by: str = ""
    journal_fills_disk: bool = False
    writes_refused: bool = False
    waiting_for: str = ""
    disk_ms: float = 0.0
    disk_free_bytes: int = 0
    disk_total_bytes: int = 0
    disk_reserve_bytes: int | None = None
    disk_room_bytes: int | None = None
    disk_full_in_seconds: int | None = None
    disk_trend_seconds: int = 0
    refused_per_minute: int = 0
    refused_for: str = ""
    backup_at: str = ""
    kms_key: str = ""
    kind: str = ""
    member: str = ""
    leader_name: str = ""
    ranges_unreadable: int | None = None
    replicas: int | None = None
    replica_bytes: int | None = None
    gateways: int | None = None
    gateway_load: float | None = None
    problems: list[str] = []
    cluster: ClusterStatus | None = None
    storage: Overview | None = None
    member_cluster: ClusterStatus | None = None
    stateless_gateways: list[GatewayStatus] = []


def cluster_status(
    report: ReplicaReport, *, cluster: str, now_us: int, has_majority: bool, read_path: str | None
) -> ClusterStatus:
    """Build the cluster status from the replica's report."""
    members = [
        MemberStatus(
            name=each.member.name,
            host=each.member.host,
            port=each.member.port,
            role=_role(each.member.name == report.leader, each.member.voter, each.member.witness),
            witness=each.member.witness,
            voter=each.member.voter,
            connected=each.connected,
            entries_behind=each.entries_behind,
            heard_ms_ago=each.heard_ms_ago,
            clock_offset_us=each.clock_offset.offset_us if each.clock_offset else None,
            clock_offset_error_us=each.clock_offset.error_us if each.clock_offset else None,
            disk_ms=None if each.disk_seconds is None else round(each.disk_seconds * 1000, 1),
            region=each.region,
            is_disk_full=each.is_disk_full,
        )
        for each in report.members
    ]
    return ClusterStatus(
        cluster=cluster,
        leader=report.leader,
        term=report.term,
        has_majority=has_majority,
        catching_up=report.is_catching_up,
        last_index=report.last_index,
        committed_index=report.committed_index,
        applied_index=report.applied_index,
        lease_ms=report.lease_ms,
        closed_us=report.closed_us,
        closed_lag_ms=round((now_us - report.closed_us) / 1000, 1) if report.closed_us else None,
        clock_error_us=report.clock_error_us,
        clock_trusted=report.clock_trusted,
        read_path=read_path,
        members=members,
    )


def utc_text(commit_ts: int) -> str:
    """Format a commit timestamp (µs since the Unix epoch) as UTC text. Return "" for 0."""
    return f"{datetime.fromtimestamp(commit_ts / 1e6, UTC):%Y-%m-%d %H:%M:%S} UTC" if commit_ts else ""


def fetch_status(url: str, *, ca_file: str | None = None, seconds_max: float = 15.0) -> NodeStatus:
    """Fetch the status of a running node over HTTP.

    Args:
        url: May include a role, as in `https://mona@10.0.1.1:8433`. The password comes from the URL or PGPASSWORD.
        ca_file: CA certificate for verifying the node. None means the system's trust store.

    Raises:
        OSError: The node is unreachable or rejects the request.
        ValueError: The response is not a node status.
    """
    import base64
    import http.client
    import ssl
    import urllib.request
    from urllib.parse import unquote, urlsplit

    parts = urlsplit(url)
    address = parts._replace(netloc=parts.netloc.rpartition("@")[2], path=f"{parts.path.rstrip('/')}/status")
    request = urllib.request.Request(address.geturl())
    if parts.username:
        password = os.environ.get("PGPASSWORD", "") if parts.password is None else unquote(parts.password)
        login = base64.b64encode(f"{unquote(parts.username)}:{password}".encode()).decode()
        request.add_header("Authorization", f"Basic {login}")
    context = ssl.create_default_context(cafile=ca_file) if parts.scheme == "https" else None
    try:
        with urllib.request.urlopen(request, timeout=seconds_max, context=context) as response:
            return msgspec.json.decode(response.read(), type=NodeStatus)
    except http.client.HTTPException as error:
        raise ValueError("the URL is invalid, or the response is not HTTP") from error


def _role(leads: bool, voter: bool, witness: bool) -> str:
    if leads:
        return "leader"
    if not voter:
        return "learner"
    return "witness" if witness else "follower"


RANGES_SHOWN = 20
"""How many ranges `boreal status` lists, beginning with those that are not at rest."""

_LABELS = {
    "position": "storage view position",
    "resident_bytes": "memory",
    "journal_bytes": "journal size",
    "replica_bytes": "size of replicas",
    "journal_begins": "oldest event position",
    "journal_begins_at": "oldest event time",
    "disk_ms": "fsync latency ms",
    "disk_room_bytes": "disk space until full",
    "disk_full_in_seconds": "disk seconds until full",
    "refused_per_minute": "write conflicts per minute",
    "refused_for": "table with most conflicts",
    "backup_at": "last backup",
    "kms_key": "encrypted with key",
    "member": "connected to member",
    "replicas": "range replicas",
    "lease_ms": "leader lease ms",
    "closed_us": "closed timestamp us",
    "closed_lag_ms": "closed timestamp age ms",
    "clock_distrusted": "clock disagrees with members",
}
"""Labels for the fields whose JSON names do not explain themselves."""
_NOT_LISTED = (
    "cluster",
    "problems",
    "storage",
    "member_cluster",
    "stateless_gateways",
    "journal_fills_disk",
    "writes_refused",
    "disk_trend_seconds",
)


def _label(field: str) -> str:
    return _LABELS.get(field, field.removesuffix("_bytes").replace("_", " "))


def render(status: NodeStatus) -> RenderableType:
    """Render a status for the terminal: problems, the node's fields, and a table of members for a cluster."""
    from rich.console import Group
    from rich.filesize import decimal
    from rich.table import Table
    from rich.text import Text

    from deploy.text_tables import table

    facts = Table(show_header=False, box=None, pad_edge=False)
    facts.add_column(no_wrap=True)
    facts.add_column(overflow="fold")
    for name in status.__struct_fields__:
        value = getattr(status, name)
        if name not in _NOT_LISTED and value not in ("", None):
            facts.add_row(_label(name), decimal(value) if name.endswith("_bytes") else _shown(value))
    problems = [Text(f"! {problem}", style="bold red") for problem in status.problems]
    storage = _storage_tables(status.storage) if status.storage is not None else []
    cluster = status.cluster
    if cluster is None:
        return Group(*problems, facts, *storage)
    for name in cluster.__struct_fields__:
        if name not in ("members", "leader"):
            facts.add_row(_label(name), _shown(getattr(cluster, name)))
    headings = ("name", "role", "address", "reachable", "behind", "last seen ms", "clock offset µs")
    members = table(*headings, title="members, as this node sees them")
    for member in cluster.members:
        members.add_row(
            member.name,
            member.role,
            f"{member.host}:{member.port}",
            Text("yes") if member.connected else Text("no", style="bold red"),
            _shown(member.entries_behind),
            _shown(member.heard_ms_ago),
            _shown_offset(member),
        )
    return Group(*problems, facts, "", members, *storage)


def _storage_tables(storage: Overview) -> list[RenderableType]:
    from rich.filesize import decimal
    from rich.text import Text

    from deploy.text_tables import table

    def size(size_bytes: int | None) -> str:
        return "unknown" if size_bytes is None else decimal(size_bytes)

    nodes = table("name", "region", "address", "state", "replicas", "size", "disk free", title="storage nodes")
    for node in storage.nodes:
        state = "unreachable" if not node.is_reachable else "draining" if node.is_draining else "up"
        nodes.add_row(
            node.name,
            node.region,
            node.address,
            Text(state, style="" if node.is_reachable else "bold red"),
            str(node.replicas),
            size(node.size_bytes),
            size(node.disk_free_bytes),
        )
    shown = sorted(storage.ranges, key=lambda each: all(one.state == "serving" for one in each.replicas))[:RANGES_SHOWN]
    more = f", {len(shown)} of {len(storage.ranges)} (sys.ranges has all)" if len(shown) < len(storage.ranges) else ""
    ranges = table("name", "begins in", "size", "replicas", title=f"ranges{more}")
    for each in shown:
        replicas = (one.node if one.state == "serving" else f"{one.node} ({one.state})" for one in each.replicas)
        begins_in = each.begins_in or ("(first range)" if each is storage.ranges[0] else "(dropped table)")
        ranges.add_row(each.name, Text(begins_in), size(each.size_bytes), ", ".join(replicas))
    return ["", nodes, "", ranges]


def _shown_offset(member: MemberStatus) -> str:
    if member.clock_offset_us is None:
        return "–"
    return f"{member.clock_offset_us:+d} ± {member.clock_offset_error_us}"


def _shown(value: object) -> str:
    if value is None:
        return "–"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        return ", ".join(value)
    return str(value)
