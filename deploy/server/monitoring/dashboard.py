"""The Grafana dashboard, from which `python -m deploy.tools.cli.reference` generates dashboard.json.

Each panel's description says what to check when its values are unusual. Conditions that are always a problem are in
`deploy.server.monitoring.alerts`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

WIDTH = 24
"""Number of columns in Grafana's grid."""
HEIGHT = 7
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
CHOSEN = '{instance=~"$instance"}'


class Panel(NamedTuple):
    """One dashboard panel, with a series for each instance and query.

    Attributes:
        unit: Grafana's name for the unit.
        queries: PromQL expressions by legend.
    """

    title: str
    unit: str
    about: str
    queries: Mapping[str, str]
    kind: Literal["timeseries", "stat"] = "timeseries"


def _now(name: str) -> str:
    return f"{name}{CHOSEN}"


def _rate(name: str) -> str:
    return f"rate({name}{CHOSEN}[$__rate_interval])"


def _per_instance(operator: str, name: str) -> str:
    """Combine the series of the nodes on each host of `boreal serve`."""
    return f"{operator} by (instance) ({_now(name)})"


def _durations(histogram: str) -> dict[str, str]:
    """Return the queries for the median and the 99th percentile of a histogram."""
    buckets = f"sum by (instance, le) ({_rate(histogram + '_bucket')})"
    return {
        f"{_INSTANCE} {legend}": f"histogram_quantile({share}, {buckets})"
        for legend, share in (("median", 0.5), ("p99", 0.99))
    }


_INSTANCE = "{{instance}}"

ROWS = {
    "Health": [
        Panel(
            "Ready",
            "bool_yes_no",
            "Whether each node is serving clients and can commit writes. If one is not, run `boreal status` "
            "for the reason.",
            {_INSTANCE: f"{_now('boreal_ready')} and {_now('boreal_disk_size_bytes')}"},  # without a host's nodes
            "stat",
        ),
        Panel(
            "Last backup",
            "dateTimeFromNow",
            "When the backup was last up to date. A host shows the oldest of those that it takes.",
            {_INSTANCE: f"1000 * {_now('boreal_backup_timestamp_seconds')}"},
            "stat",
        ),
        Panel(
            "Certificate expiry",
            "dateTimeFromNow",
            "The earliest certificate expiry on each node. Renew the certificate before then and reload the node.",
            {_INSTANCE: f"1000 * min by (instance) ({_now('boreal_certificate_expires_timestamp_seconds')})"},
            "stat",
        ),
    ],
    "Fleet": [
        Panel(
            "Hosts",
            "percentunit",
            "The share of the scraped hosts that reach each host. Start or drain a host that none reaches.",
            {"{{region}} {{host}}": f"avg by (region, host) ({_now('boreal_host_up')})"},
        ),
        Panel(
            "Clusters",
            "short",
            "All clusters, awake or not. `boreal status` names those that are degraded or unavailable.",
            {"{{kind}} {{health}}": f"max by (kind, health) ({_now('boreal_clusters')}) > 0"},
        ),
        Panel(
            "Nodes",
            "short",
            "The nodes on each host. Its log says why one is failing. A locked one lacks its KMS key.",
            {"{{instance}} {{state}}": f"{_now('boreal_host_nodes')} > 0"},
        ),
        Panel(
            "Quotas",
            "percentunit",
            "The ten quotas that are closest to their limit. `boreal fleet quota` changes them.",
            {"{{account}} {{quota}}": f"topk(10, max by (account, quota) ({_now('boreal_account_quota_ratio')}))"},
        ),
    ],
    "Clients": [
        Panel(
            "Transactions",
            "ops",
            "Transactions per second on each node, including read-only transactions.",
            {"{{instance}} {{outcome}}": f"sum by (instance, outcome) ({_rate('boreal_transactions_total')})"},
        ),
        Panel(
            "Sessions",
            "short",
            "Connected sessions. Use pg_stat_activity to find long-running transactions.",
            {
                _INSTANCE: _per_instance("sum", "boreal_sessions"),
                "{{instance}} in a transaction": _per_instance("sum", "boreal_transactions_open"),
                "{{instance}} waiting for a lock": _per_instance("sum", "boreal_lock_waiting"),
            },
        ),
        Panel(
            "Errors",
            "ops",
            "Errors sent to clients, by SQLSTATE. 40001 is a serialization failure that the client must retry; "
            "sys.conflicts shows the conflicting keys.",
            {"{{instance}} {{sqlstate}}": f"sum by (instance, sqlstate) ({_rate('boreal_errors_total')}) > 0"},
        ),
    ],
    "Latency": [
        Panel(
            "COMMIT",
            "s",
            "A COMMIT waits for an fsync on a quorum of members and for the network round trip. If it takes "
            "longer than both together, check event loop lag.",
            _durations("boreal_commit_seconds"),
        ),
        Panel(
            "Disk",
            "s",
            "fsync latency of the Raft log, which every COMMIT waits for. Good disks take less than a millisecond.",
            _durations("boreal_log_synchronization_seconds"),
        ),
        Panel(
            "Event loop lag",
            "s",
            "How long a request waits for the node's event loop. More than a few milliseconds means that the "
            "node has more work than one core can handle. Add a node, or look for long statements.",
            _durations("boreal_loop_wait_seconds"),
        ),
    ],
    "Members": [
        Panel(
            "Replication lag",
            "s",
            "Time from a transaction's commit until a member applies it. Clock skew also shows up here.",
            _durations("boreal_replication_lag_seconds"),
        ),
        Panel(
            "Entries behind",
            "short",
            "How many log entries each member is behind the leader. Only the leader reports this.",
            {"{{cluster}} {{member}}": f"topk(10, {_now('boreal_member_entries_behind')})"},
        ),
        Panel(
            "Unreachable members",
            "short",
            "Number of members that each node cannot send to.",
            {_INSTANCE: f"sum by (instance) (1 - {_now('boreal_member_connected')})"},
        ),
    ],
    "Gateways and storage nodes": [
        Panel(
            "Feed lag",
            "s",
            "How far each is behind the journal. Reads wait for a storage node that lags. Check its CPU usage.",
            {_INSTANCE: _per_instance("max", "boreal_feed_lag_seconds")},
        ),
        Panel(
            "Remote reads",
            "ops",
            "Requests from gateways to storage nodes. Repeated ones point to a slow or unreachable replica.",
            {
                "{{instance}} sent": _rate("boreal_remote_reads_total"),
                "{{instance}} repeated": _rate("boreal_remote_reads_repeated_total"),
            },
        ),
        Panel(
            "Free disk space",
            "percentunit",
            "The free share of each storage node's disk. Add a host before it runs out.",
            {"{{node}}": f"min by (node) ({_now('boreal_storage_node_disk_free_ratio')})"},
        ),
    ],
    "Resources": [
        Panel(
            "CPU",
            "percentunit",
            "CPU usage of the node and its secondary processes, relative to one core. Background threads, such as "
            "RocksDB compaction, can take it above 100%. Forked workers are not included.",
            {_INSTANCE: _rate("process_cpu_seconds_total")},
        ),
        Panel(
            "Memory", "bytes", "Resident memory.", {_INSTANCE: _per_instance("sum", "process_resident_memory_bytes")}
        ),
        Panel(
            "Files",
            "bytes",
            "Disk usage. The journal grows with the volume of writes. The tables grow with their live data and "
            "the old row versions kept for `retention_hours`.",
            {
                "{{instance}} journal": _per_instance("sum", "boreal_journal_event_bytes"),
                "{{instance}} tables": _per_instance("sum", "boreal_view_file_bytes"),
            },
        ),
        Panel(
            "Disk space left",
            "bytes",
            "Free disk space beyond the reserve. Before it reaches 0, limit the journal or enlarge the disk.",
            {_INSTANCE: _now("boreal_disk_room_bytes")},
        ),
        Panel(
            "Time until the disk is full",
            "s",
            "At the rate of the last hour. A node whose free space is not shrinking has no line.",
            {_INSTANCE: _now("boreal_disk_until_full_seconds")},
        ),
    ],
}


def _panel(panel: Panel, number: int, x: int, y: int, width: int) -> dict[str, Any]:
    targets = [
        {
            "refId": chr(ord("A") + place),
            "datasource": DATASOURCE,
            "expr": expression,
            "legendFormat": legend,
            "instant": panel.kind == "stat",
            "range": panel.kind != "stat",
        }
        for place, (legend, expression) in enumerate(panel.queries.items())
    ]
    options: dict[str, Any] = {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []}
    }
    if panel.kind == "stat":
        options = {"colorMode": "none", "graphMode": "none", "textMode": "value_and_name"}
    return {
        "id": number,
        "type": panel.kind,
        "title": panel.title,
        "description": panel.about,
        "datasource": DATASOURCE,
        "gridPos": {"x": x, "y": y, "w": width, "h": HEIGHT},
        "fieldConfig": {"defaults": {"unit": panel.unit}, "overrides": []},
        "options": options,
        "targets": targets,
    }


def dashboard() -> dict[str, Any]:
    """Return the dashboard in the format of Grafana's JSON export."""
    panels: list[dict[str, Any]] = []
    y = 0
    for title, row in ROWS.items():
        place = {"x": 0, "y": y, "w": WIDTH, "h": 1}
        panels.append(
            {"id": len(panels) + 1, "type": "row", "title": title, "collapsed": False, "gridPos": place, "panels": []}
        )
        width = WIDTH // len(row)
        for column, panel in enumerate(row):
            panels.append(_panel(panel, len(panels) + 1, column * width, y + 1, width))
        y += 1 + HEIGHT
    variables = [
        {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
        {
            "name": "instance",
            "label": "Node or host",
            "type": "query",
            "datasource": DATASOURCE,
            "query": "label_values(boreal_ready, instance)",
            "refresh": 2,
            "multi": True,
            "includeAll": True,
            "allValue": ".*",
            "current": {"selected": True, "text": "All", "value": "$__all"},
        },
    ]
    return {
        "uid": "boreal",
        "title": "Boreal",
        "tags": ["boreal"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": variables},
        "panels": panels,
    }


def dashboard_file() -> str:
    """Return the dashboard as JSON text for import or provisioning."""
    return json.dumps(dashboard(), indent=1, ensure_ascii=False) + "\n"
