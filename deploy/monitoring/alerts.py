"""Alerting rules for Prometheus, of which `python -m deploy.cli.reference` makes deploy/monitoring/alerts.yml.

They watch what `diagnostics.py` says of one node, with the same limits, and what only a look at several nodes or at some minutes tells.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from deploy.monitoring.diagnostics import CERTIFICATE_DAYS_MIN, DAY_SECONDS, DISK_MS_MAX, ENTRIES_BEHIND_MAX

COMMIT_SECONDS_MAX = 1.0
LOOP_SECONDS_MAX = 0.1
LAG_SECONDS_MAX = 5.0


class Alert(NamedTuple):
    """One rule.

    Attributes:
        expression: PromQL.
        lasting: how long it has to hold.
        summary: may name labels of the sample.
    """

    name: str
    expression: str
    lasting: str
    severity: str
    summary: str


ALERTS = (
    Alert(
        "BorealNotReady",
        "boreal_ready == 0",
        "1m",
        "critical",
        "{{ $labels.instance }} does not serve: ask it with boreal status",
    ),
    Alert(
        "BorealDiskSlow",
        f"boreal_disk_synchronization_seconds > {DISK_MS_MAX / 1000:g}",
        "1m",
        "warning",
        "The disk of {{ $labels.instance }} holds up each COMMIT",
    ),
    Alert(
        "BorealCommitsSlow",
        f"histogram_quantile(0.99, sum by (instance, le) (rate(boreal_commit_seconds_bucket[5m]))) > {COMMIT_SECONDS_MAX:g}",
        "5m",
        "warning",
        "One COMMIT in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}: look at disks, members and the loop",
    ),
    Alert(
        "BorealLoopBusy",
        f"histogram_quantile(0.99, sum by (instance, le) (rate(boreal_loop_wait_seconds_bucket[5m]))) > {LOOP_SECONDS_MAX:g}",
        "5m",
        "warning",
        "One in a hundred clients waits {{ $value | humanizeDuration }} until {{ $labels.instance }} has time for him",
    ),
    Alert(
        "BorealReplicationLags",
        f"histogram_quantile(0.5, sum by (instance, le) (rate(boreal_replication_lag_seconds_bucket[5m]))) > {LAG_SECONDS_MAX:g}",
        "5m",
        "warning",
        "{{ $labels.instance }} has transactions {{ $value | humanizeDuration }} after they were committed",
    ),
    Alert(
        "BorealMemberUnreachable",
        "boreal_member_connected == 0",
        "1m",
        "critical",
        "{{ $labels.instance }} cannot reach {{ $labels.member }}",
    ),
    Alert(
        "BorealMemberLags",
        f"boreal_member_entries_behind > {ENTRIES_BEHIND_MAX}",
        "2m",
        "warning",
        "{{ $labels.member }} is {{ $value }} entries of the journal behind",
    ),
    Alert(
        "BorealClockWrong",
        "boreal_clock_distrusted == 1",
        "1m",
        "warning",
        "The clock of {{ $labels.instance }} is wrong: look at its time synchronization",
    ),
    Alert(
        "BorealCertificateEnds",
        f"boreal_certificate_expires_timestamp_seconds - time() < {CERTIFICATE_DAYS_MIN * DAY_SECONDS}",
        "1h",
        "warning",
        "The certificate in {{ $labels.setting }} of {{ $labels.instance }} ends soon",
    ),
    Alert(
        "BorealBackupOverdue",
        "boreal_backup_overdue == 1",
        "5m",
        "warning",
        "No backup of {{ $labels.instance }} has been taken for too long: see whether boreal backup still runs",
    ),
    Alert(
        "BorealJournalHeld",
        "boreal_journal_held == 1",
        "1h",
        "warning",
        "The journal of {{ $labels.instance }} grows, since somebody needs old events: boreal status says who",
    ),
    Alert(
        "BorealOldSnapshot",
        "boreal_oldest_snapshot_age_seconds > 3600",
        "5m",
        "warning",
        "A transaction on {{ $labels.instance }} is open for more than an hour: pg_stat_activity says whose",
    ),
    Alert(
        "BorealLockWaits",
        "boreal_lock_waiting > 20",
        "2m",
        "warning",
        "{{ $value }} sessions of {{ $labels.instance }} wait for locks: pg_blocking_pids says for whom",
    ),
)


def rules_file() -> str:
    """For `rule_files` of Prometheus. A string of JSON is one of YAML."""
    lines = [
        "# Made by `python -m deploy.cli.reference` from deploy/monitoring/alerts.py.",
        "groups:",
        "  - name: boreal",
        "    rules:",
    ]
    for each in ALERTS:
        lines += [
            f"      - alert: {each.name}",
            f"        expr: {json.dumps(each.expression)}",
            f"        for: {each.lasting}",
            "        labels:",
            f"          severity: {each.severity}",
            "        annotations:",
            f"          summary: {json.dumps(each.summary)}",
        ]
    return "\n".join(lines) + "\n"
