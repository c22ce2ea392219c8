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

from deploy.server.data.scrub import PlaceStatus
from journal.runtime.report import ClusterStatus, MemberStatus
from journal.trusted_time import ClockReport
from storage.ranges.reports import Overview

if TYPE_CHECKING:
    from rich.console import RenderableType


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
        versions_begin_at: The time before which old row versions have been removed, or "".
        journal_percent, versions_percent: The size of the journal, and of the old row versions and dropped tables,
            compared with what the disk allows. The oldest are given up above 100.
        writes_refused: Whether the cluster refuses writes for lack of disk space.
        waiting_for: What the node is waiting for before it can be ready.
        disk_ms: Recent fsync latency of the Raft log.
        disk_free_bytes, disk_total_bytes: Space on the file system of the data directory. Both are 0 if unknown.
        disk_room_bytes: The free space beyond the reserve of `disk_reserve_bytes`. None if unknown.
        disk_full_in_seconds: When that will be used up, at the rate of the last `disk_trend_seconds`. None if never,
            or if that period is still too short.
        refused_per_minute: Transactions that failed in the last minute because of write conflicts on `refused_for`.
        refused_for: The table with the most conflicts.
        backup_at, backup_read_at: When this node's backup was last up to date, and last read in full by a command.
        archive_begins, archive_position, archive_error, archive_warning, archive_progress: See `ArchiveState`.
        archive_lag_seconds: The age of the oldest commit that the archive is not known to have.
        kms_key: The KMS key that protects the data directory. Empty if it is not encrypted.
        kind: What the roles make the node (`NodeSettings.kind`). Releases without storage nodes leave it empty.
        member, leader_name: For a gateway or a storage node, the member that it is connected to, and the leader.
        ranges_unreadable: The number of ranges of which a gateway reaches no serving replica.
        replicas, replica_bytes: The number and size of a storage node's range replicas.
        scrub: When each place was last read in full, and the damage that remains there.
        clock: What is wrong with this host's clock or with the journal's time.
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
    versions_begin_at: str = ""
    journal_percent: int = 0
    versions_percent: int = 0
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
    backup_read_at: str = ""
    archive_begins: int | None = None
    archive_position: int | None = None
    archive_lag_seconds: int | None = None
    archive_error: str = ""
    archive_warning: str = ""
    archive_progress: str = ""
    kms_key: str = ""
    kind: str = ""
    member: str = ""
    leader_name: str = ""
    ranges_unreadable: int | None = None
    replicas: int | None = None
    replica_bytes: int | None = None
    scrub: list[PlaceStatus] = []
    clock: ClockReport = ClockReport()
    problems: list[str] = []
    cluster: ClusterStatus | None = None
    storage: Overview | None = None
    member_cluster: ClusterStatus | None = None
    stateless_gateways: list[GatewayStatus] = []


def utc_text(commit_ts: int) -> str:
    """Format a commit timestamp (µs since the Unix epoch) as UTC text. Return "" for 0."""
    return f"{datetime.fromtimestamp(commit_ts / 1e6, UTC):%Y-%m-%d %H:%M:%S} UTC" if commit_ts else ""


def scrub_text(place: PlaceStatus) -> str:
    """Format the time at which a place was last read in full."""
    return (utc_text(round(place.read_at * 1e6)) or "never") + (" (reading now)" if place.is_reading else "")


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


RANGES_SHOWN = 20
"""How many ranges `boreal status` lists, beginning with those that are not at rest."""

_LABELS = {
    "position": "storage view position",
    "resident_bytes": "memory",
    "journal_bytes": "journal size",
    "replica_bytes": "size of replicas",
    "journal_begins": "oldest event position",
    "journal_begins_at": "oldest event time",
    "versions_begin_at": "oldest AS OF time",
    "archive_begins": "oldest archived position",
    "disk_ms": "fsync latency ms",
    "disk_room_bytes": "disk space until full",
    "disk_full_in_seconds": "disk seconds until full",
    "refused_per_minute": "write conflicts per minute",
    "refused_for": "table with most conflicts",
    "backup_at": "last backup",
    "backup_read_at": "backup last read in full",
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
    "clock",
    "cluster",
    "problems",
    "scrub",
    "storage",
    "member_cluster",
    "stateless_gateways",
    "journal_fills_disk",
    "archive_error",
    "archive_warning",
    "journal_percent",
    "versions_percent",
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

    from deploy.server.text_tables import table

    # Every field that has a value is listed, so a new field needs no code here.
    facts = Table(show_header=False, box=None, pad_edge=False)
    facts.add_column(no_wrap=True)
    facts.add_column(overflow="fold")
    for name in status.__struct_fields__:
        value = getattr(status, name)
        if name not in _NOT_LISTED and value not in ("", None):
            facts.add_row(_label(name), decimal(value) if name.endswith("_bytes") else _shown(value))
    for place in status.scrub:
        facts.add_row(f"{place.place} last read in full", scrub_text(place))

    problems = [Text(f"! {problem}", style="bold red") for problem in status.problems]
    storage = _storage_tables(status.storage) if status.storage is not None else []
    cluster = status.cluster
    if cluster is None:
        return Group(*problems, facts, *storage)

    # A member adds its cluster's fields to the same list. The members get a table, whose roles show the leader.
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
    """Render the table of storage nodes and the table of ranges."""
    from rich.filesize import decimal
    from rich.text import Text

    from deploy.server.text_tables import table

    def size(size_bytes: int | None) -> str:
        return "unknown" if size_bytes is None else decimal(size_bytes)

    nodes = table("name", "region", "address", "state", "replicas", "size", "disk free", "load", title="storage nodes")
    for node in storage.nodes:
        if not node.is_reachable:
            state = "unreachable"
        else:
            state = "draining" if node.is_draining else "up"
        nodes.add_row(
            node.name,
            node.region,
            node.address,
            Text(state, style="" if node.is_reachable else "bold red"),
            str(node.replicas),
            size(node.size_bytes),
            size(node.disk_free_bytes),
            "unknown" if node.load is None else f"{node.load:,.0f}/s",
        )

    # Only some ranges fit, so those with a replica that is not serving come first.
    shown = sorted(storage.ranges, key=lambda each: all(one.state == "serving" for one in each.replicas))[:RANGES_SHOWN]
    more = f", {len(shown)} of {len(storage.ranges)} (sys.ranges has all)" if len(shown) < len(storage.ranges) else ""
    ranges = table("name", "begins in", "size", "replicas", title=f"ranges{more}")
    for each in shown:
        replicas = (one.node if one.state == "serving" else f"{one.node} ({one.state})" for one in each.replicas)
        # A range's lowest key is in no table if it is the lowest of all keys, or if its table has been dropped.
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
