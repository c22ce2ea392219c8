"""A dashboard for Grafana, of which `python -m deploy.cli.reference` makes deploy/monitoring/dashboard.json.

Each panel says what to look at when it is not as usual. What is wrong in any case `alerts.py` knows.
"""

from __future__ import annotations

import json
from typing import Any, Literal, NamedTuple

WIDTH = 24
"""Columns of Grafana's grid."""
HEIGHT = 7
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
CHOSEN = '{instance=~"$instance"}'


class Panel(NamedTuple):
    """One panel: a line for each instance, and each query.

    Attributes:
        unit: Grafana's name of it.
        queries: legend and PromQL.
    """

    title: str
    unit: str
    about: str
    queries: tuple[tuple[str, str], ...]
    kind: Literal["timeseries", "stat"] = "timeseries"


def _now(name: str) -> str:
    return f"{name}{CHOSEN}"


def _rate(name: str) -> str:
    return f"rate({name}{CHOSEN}[$__rate_interval])"


def _durations(histogram: str) -> tuple[tuple[str, str], ...]:
    """The median, and what one in a hundred exceeds."""
    return tuple(
        (
            f"{{{{instance}}}} {legend}",
            f"histogram_quantile({share}, sum by (instance, le) ({_rate(histogram + '_bucket')}))",
        )
        for legend, share in (("median", 0.5), ("99 %", 0.99))
    )


_INSTANCE = "{{instance}}"

ROWS: tuple[tuple[str, tuple[Panel, ...]], ...] = (
    (
        "Is it well?",
        (
            Panel(
                "Ready",
                "bool_yes_no",
                "Whether each node serves, and what is written can be committed. `boreal status` says why one does not.",
                ((_INSTANCE, _now("boreal_ready")),),
                "stat",
            ),
            Panel(
                "Last backup",
                "dateTimeFromNow",
                "When a backup last had everything; nodes of which none is taken are not here.",
                ((_INSTANCE, f"1000 * {_now('boreal_backup_timestamp_seconds')}"),),
                "stat",
            ),
            Panel(
                "Certificates end",
                "dateTimeFromNow",
                "The first of each node. Renew it, and reload the node.",
                (
                    (
                        _INSTANCE,
                        f"1000 * min by (instance) ({_now('boreal_certificate_expires_timestamp_seconds')})",
                    ),
                ),
                "stat",
            ),
        ),
    ),
    (
        "Clients",
        (
            Panel(
                "Transactions",
                "ops",
                "Of each node's clients, those that only read included.",
                (("{{instance}} {{outcome}}", _rate("boreal_transactions_total")),),
            ),
            Panel(
                "Sessions",
                "short",
                "Those in a transaction for long are in pg_stat_activity.",
                (
                    (_INSTANCE, _now("boreal_sessions")),
                    ("{{instance}} in a transaction", _now("boreal_transactions_open")),
                    ("{{instance}} waiting for a lock", _now("boreal_lock_waiting")),
                ),
            ),
            Panel(
                "Errors",
                "ops",
                "What clients were told, by SQLSTATE. 40001: transactions to be tried again; sys.conflicts says for which keys.",
                (("{{instance}} {{sqlstate}}", f"sum by (instance, sqlstate) ({_rate('boreal_errors_total')}) > 0"),),
            ),
        ),
    ),
    (
        "How long it takes",
        (
            Panel(
                "COMMIT",
                "s",
                "It waits for the disks of a majority, and for the way there. Where it takes longer than both, the loop is busy.",
                _durations("boreal_commit_seconds"),
            ),
            Panel(
                "Disk",
                "s",
                "To make the log durable, which each COMMIT waits for. Good disks take less than a millisecond.",
                _durations("boreal_log_synchronization_seconds"),
            ),
            Panel(
                "Waiting in the loop",
                "s",
                "Until a node has time for who comes. More than some milliseconds: it has more to do than one core can. Run a further node, or look for long statements.",
                _durations("boreal_loop_wait_seconds"),
            ),
        ),
    ),
    (
        "Members",
        (
            Panel(
                "Replication lag",
                "s",
                "How old transactions are when a member has applied them. A wrong clock shows here, too.",
                _durations("boreal_replication_lag_seconds"),
            ),
            Panel(
                "Entries behind",
                "short",
                "What members lack of the leader's log; only the leader tells.",
                (("{{member}}", f"max by (member) ({_now('boreal_member_entries_behind')})"),),
            ),
            Panel(
                "Unreachable members",
                "short",
                "How many each node cannot send to.",
                (
                    (
                        _INSTANCE,
                        f"sum by (instance) (1 - {_now('boreal_member_connected')})",
                    ),
                ),
            ),
        ),
    ),
    (
        "What it takes",
        (
            Panel(
                "Processor",
                "percentunit",
                "Of one core. Beyond 1 are copies of the node, which run long statements, and the tables' files, which are put in order.",
                ((_INSTANCE, _rate("process_cpu_seconds_total")),),
            ),
            Panel("Memory", "bytes", "Resident.", ((_INSTANCE, _now("process_resident_memory_bytes")),)),
            Panel(
                "Files",
                "bytes",
                "The journal grows with what is written, the tables with what they hold and what `retention_hours` keeps.",
                (
                    ("{{instance}} journal", _now("boreal_journal_event_bytes")),
                    ("{{instance}} tables", _now("boreal_view_file_bytes")),
                ),
            ),
        ),
    ),
)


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
        for place, (legend, expression) in enumerate(panel.queries)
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
    """As Grafana's own export has it."""
    panels: list[dict[str, Any]] = []
    y = 0
    for title, row in ROWS:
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
            "label": "Node",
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
    """To be imported, or provisioned."""
    return json.dumps(dashboard(), indent=1, ensure_ascii=False) + "\n"
