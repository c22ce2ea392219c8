"""Prometheus alerting rules, from which `python -m deploy.tools.cli.reference` generates alerts.yml.

The rules cover the conditions that `deploy.server.monitoring.diagnostics` reports for a single node, with the same
thresholds, and conditions that show only across several nodes or over several minutes. The same file serves for the
hosts of `boreal serve`, which report the metrics of their running nodes with the label `cluster`.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from deploy.server.data.disk_space import DISK_FREE_MIN, DISK_ROOM_BYTES_MIN
from deploy.server.monitoring.diagnostics import (
    CERTIFICATE_DAYS_MIN,
    DAY_SECONDS,
    DISK_FULL_SECONDS_MIN,
    DISK_MS_MAX,
    DISK_TREND_SECONDS_MIN,
    ENTRIES_BEHIND_MAX,
    EXPIRY_LAG_SECONDS_MAX,
)

COMMIT_SECONDS_MAX = 1.0
LOOP_SECONDS_MAX = 0.1
LAG_SECONDS_MAX = 5.0
_CLUSTER = "{{ with $labels.cluster }}Cluster {{ . }}: {{ end }}"


class Alert(NamedTuple):
    """One alerting rule.

    Attributes:
        expression: The condition, in PromQL.
        lasting: How long the condition must hold before the alert fires (the rule's `for` field).
        summary: Template of the alert text. It may refer to the sample's labels.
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
        "{{ $labels.instance }} is not ready to serve clients. Run `boreal status` on it for the reason.",
    ),
    Alert(
        "BorealDiskFull",
        "boreal_disk_room_bytes == 0",
        "1m",
        "critical",
        "The disk of {{ $labels.instance }} is full. Free space as described in docs/guides/disk-space.md.",
    ),
    Alert(
        "BorealDiskLow",
        f"boreal_disk_room_bytes < {DISK_FREE_MIN:g} * boreal_disk_size_bytes < {DISK_ROOM_BYTES_MIN}",
        "1m",
        "warning",
        "Only {{ $value | humanize1024 }}B of disk space are left on {{ $labels.instance }}.",
    ),
    Alert(
        "BorealDiskFills",
        f"boreal_disk_until_full_seconds < {DISK_FULL_SECONDS_MIN}",
        f"{DISK_TREND_SECONDS_MIN // 60}m",
        "warning",
        "The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}.",
    ),
    Alert(
        "BorealDiskSlow",
        f"boreal_disk_synchronization_seconds > {DISK_MS_MAX / 1000:g}",
        "1m",
        "warning",
        "High fsync latency on {{ $labels.instance }} is delaying commits. Check its disk.",
    ),
    Alert(
        "BorealCommitsSlow",
        (
            "histogram_quantile(0.99, sum by (instance, le) (rate(boreal_commit_seconds_bucket[5m]))) > "
            f"{COMMIT_SECONDS_MAX:g}"
        ),
        "5m",
        "warning",
        (
            "p99 commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}. Check fsync latency, the "
            "other members and event loop lag."
        ),
    ),
    Alert(
        "BorealLoopBusy",
        (
            "histogram_quantile(0.99, sum by (instance, le) (rate(boreal_loop_wait_seconds_bucket[5m]))) > "
            f"{LOOP_SECONDS_MAX:g}"
        ),
        "5m",
        "warning",
        (
            "p99 event loop lag on {{ $labels.instance }} is {{ $value | humanizeDuration }}. Check for CPU saturation "
            "and long statements."
        ),
    ),
    Alert(
        "BorealReplicationLags",
        (
            "histogram_quantile(0.5, sum by (instance, le) (rate(boreal_replication_lag_seconds_bucket[5m]))) > "
            f"{LAG_SECONDS_MAX:g}"
        ),
        "5m",
        "warning",
        "Median replication lag on {{ $labels.instance }} is {{ $value | humanizeDuration }}.",
    ),
    Alert(
        "BorealMemberUnreachable",
        "boreal_member_connected == 0",
        "1m",
        "critical",
        "{{ $labels.instance }} cannot reach member {{ $labels.member }}. Check that host and the network.",
    ),
    Alert(
        "BorealMemberDelayed",
        "boreal_member_delayed == 1",
        "2m",
        "warning",
        "{{ $labels.member }} is slow, or has a slow link to the leader. Run `boreal status` for the reason.",
    ),
    Alert(
        "BorealMemberLags",
        f"boreal_member_entries_behind > {ENTRIES_BEHIND_MAX}",
        "2m",
        "warning",
        "{{ $labels.member }} is {{ $value }} journal entries behind the leader.",
    ),
    Alert(
        "BorealFeedLags",
        f"boreal_feed_lag_seconds > {LAG_SECONDS_MAX:g}",
        "2m",
        "warning",
        "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind the journal. Check its CPU use and network.",
    ),
    Alert(
        "BorealRangeUnreadable",
        'boreal_ranges{replicas="0"} > 0',
        "1m",
        "critical",
        "{{ $value }} key ranges have no serving replica, so reading them fails. Start their hosts.",
    ),
    Alert(
        "BorealStorageNodeUnreachable",
        "boreal_storage_node_reachable == 0",
        "1m",
        "warning",
        "{{ $labels.instance }} cannot reach storage node {{ $labels.node }}. Check that host and the network.",
    ),
    Alert(
        "BorealStorageFills",
        f"boreal_storage_node_disk_free_ratio < {DISK_FREE_MIN:g}",
        "5m",
        "warning",
        "The disk of storage node {{ $labels.node }} is almost full. Add a host.",
    ),
    Alert(
        "BorealClockWrong",
        "boreal_clock_distrusted == 1",
        "1m",
        "warning",
        "Clock skew on {{ $labels.instance }} exceeds its error bound. Check its time synchronization.",
    ),
    Alert(
        "BorealClockDisagrees",
        "boreal_clock_ahead_seconds != 0",
        "10s",
        "warning",
        "The clock of {{ $labels.instance }} is {{ $value }} seconds ahead of the journal's time. Correct it.",
    ),
    Alert(
        "BorealTimeJumped",
        f"boreal_clock_expiry_lag_seconds > {EXPIRY_LAG_SECONDS_MAX}",
        "10s",
        "warning",
        "The time on {{ $labels.instance }} has jumped ahead. If it is wrong, correct it before history expires.",
    ),
    Alert(
        "BorealCertificateEnds",
        f"boreal_certificate_expires_timestamp_seconds - time() < {CERTIFICATE_DAYS_MIN * DAY_SECONDS}",
        "1h",
        "warning",
        (
            "The certificate in {{ $labels.setting }} on {{ $labels.instance }} expires soon. Renew it and reload the "
            "node."
        ),
    ),
    Alert(
        "BorealBackupOverdue",
        "boreal_backup_overdue == 1",
        "5m",
        "warning",
        "A backup of {{ $labels.instance }} is overdue. Check `boreal status`, or that `boreal data backup` runs.",
    ),
    Alert(
        "BorealArchiveBehind",
        "boreal_archive_lag_seconds > 300 or boreal_archive_failing == 1",
        "5m",
        "warning",
        "The archive of {{ $labels.instance }} is slow, full or unreachable. Run `boreal status` for the reason.",
    ),
    Alert(
        "BorealDamageRemains",
        "boreal_scrub_problems > 0",
        "15m",
        "critical",
        "{{ $labels.instance }} cannot read or repair its {{ $labels.place }}. Run `boreal status` for the details.",
    ),
    Alert(
        "BorealScrubOverdue",
        f"time() - boreal_scrub_timestamp_seconds > {21 * DAY_SECONDS}",
        "1h",
        "warning",
        "{{ $labels.instance }} has not read its {{ $labels.place }} in full for three weeks. Run `boreal data scrub`.",
    ),
    Alert(
        "BorealHistoryShortens",
        "boreal_history_ratio > 0.7",
        "5m",
        "warning",
        "{{ $labels.instance }} will give up history for lack of disk space. Run `boreal status` for the details.",
    ),
    Alert(
        "BorealJournalHeld",
        "boreal_journal_held == 1",
        "1h",
        "warning",
        (
            "The journal on {{ $labels.instance }} is growing because old events cannot be removed. Run `boreal "
            "status` for the reason."
        ),
    ),
    Alert(
        "BorealOldSnapshot",
        "boreal_oldest_snapshot_age_seconds > 3600",
        "5m",
        "warning",
        (
            "A transaction on {{ $labels.instance }} has been open for more than an hour. Find its session in "
            "pg_stat_activity."
        ),
    ),
    Alert(
        "BorealLockWaits",
        "boreal_lock_waiting > 20",
        "2m",
        "warning",
        (
            "{{ $value }} sessions on {{ $labels.instance }} are waiting for locks. Find the blocking sessions with "
            "pg_blocking_pids()."
        ),
    ),
    Alert(
        "BorealScrapeFails",
        "up == 0 and on (job, instance) max_over_time(boreal_disk_size_bytes[1d])",
        "2m",
        "critical",
        "Prometheus cannot scrape {{ $labels.instance }}. Check that it runs, and the credentials of the scrape.",
    ),
    Alert(
        "BorealHostLost",
        "avg by (job, host, region) (boreal_host_up) <= 0.5",  # a host that is cut off sees all others as lost
        "1m",
        "critical",
        "The fleet cannot reach host {{ $labels.host }} in {{ $labels.region }}. Start it, or drain it.",
    ),
    Alert(
        "BorealHostClockDisagrees",
        "max by (job, host) (abs(boreal_host_clock_ahead_seconds)) > 0",
        "10s",
        "warning",
        "The clock of host {{ $labels.host }} is {{ $value }} seconds off the fleet's time. Correct it.",
    ),
    Alert(
        "BorealClustersUnavailable",
        'min by (job, kind) (boreal_clusters{health="unavailable"}) > 0',
        "1m",
        "critical",
        "{{ $value }} {{ $labels.kind }} cluster(s) have no quorum. Run `boreal status` for their names.",
    ),
    Alert(
        "BorealClustersDegraded",
        'max by (job, kind) (boreal_clusters{health="degraded"}) > 0',
        "15m",
        "warning",
        "{{ $value }} {{ $labels.kind }} cluster(s) lack a voter. Run `boreal status` for their names.",
    ),
    Alert(
        "BorealNodesFail",
        'boreal_host_nodes{state="failing"} > 0',
        "5m",
        "warning",
        "{{ $value }} node(s) on {{ $labels.instance }} keep crashing or are damaged. Its log has the reason.",
    ),
    Alert(
        "BorealHistoriesDiffer",
        "boreal_history_differences > 0",
        "1m",
        "critical",
        "{{ $labels.instance }} has changes that the fleet lacks. Run `boreal status` for the details.",
    ),
    Alert(
        "BorealBackupFails",
        "boreal_backups_failed > 0",
        "30m",
        "warning",
        "{{ $labels.instance }} cannot back up {{ $value }} cluster(s). Run `boreal status` for the reason.",
    ),
    Alert(
        "BorealAccountNearQuota",
        "max by (job, account, quota) (boreal_account_quota_ratio) > 0.9",
        "15m",
        "info",
        "Account {{ $labels.account }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.quota }}.",
    ),
    Alert(
        "BorealDiskShareUsed",
        "boreal_accounts_over_disk_share > 0",
        "5m",
        "warning",
        "{{ $value }} account(s) have used up their disk space on {{ $labels.instance }}. `boreal status` names them.",
    ),
)


def rules_file() -> str:
    """Return the rules as a YAML file for Prometheus's `rule_files`.

    Strings are quoted as JSON, which is also valid YAML.
    """
    lines = [
        "# Generated by `python -m deploy.tools.cli.reference` from deploy/server/monitoring/alerts.py.",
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
            f"          summary: {json.dumps(_CLUSTER + each.summary)}",
        ]
    return "\n".join(lines) + "\n"
