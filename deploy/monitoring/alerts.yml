# Made by `python -m deploy.cli.reference` from deploy/monitoring/alerts.py.
groups:
  - name: boreal
    rules:
      - alert: BorealNotReady
        expr: "boreal_ready == 0"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not serve: ask it with boreal status"
      - alert: BorealDiskSlow
        expr: "boreal_disk_synchronization_seconds > 0.025"
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} holds up each COMMIT"
      - alert: BorealCommitsSlow
        expr: "histogram_quantile(0.99, sum by (instance, le) (rate(boreal_commit_seconds_bucket[5m]))) > 1"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One COMMIT in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}: look at disks, members and the loop"
      - alert: BorealLoopBusy
        expr: "histogram_quantile(0.99, sum by (instance, le) (rate(boreal_loop_wait_seconds_bucket[5m]))) > 0.1"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One in a hundred clients waits {{ $value | humanizeDuration }} until {{ $labels.instance }} has time for him"
      - alert: BorealReplicationLags
        expr: "histogram_quantile(0.5, sum by (instance, le) (rate(boreal_replication_lag_seconds_bucket[5m]))) > 5"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has transactions {{ $value | humanizeDuration }} after they were committed"
      - alert: BorealMemberUnreachable
        expr: "boreal_member_connected == 0"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.member }}"
      - alert: BorealMemberLags
        expr: "boreal_member_entries_behind > 5000"
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} entries of the journal behind"
      - alert: BorealClockWrong
        expr: "boreal_clock_distrusted == 1"
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong: look at its time synchronization"
      - alert: BorealCertificateEnds
        expr: "boreal_certificate_expires_timestamp_seconds - time() < 2592000"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} ends soon"
      - alert: BorealBackupOverdue
        expr: "boreal_backup_overdue == 1"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No backup of {{ $labels.instance }} has been taken for too long: see whether boreal backup still runs"
      - alert: BorealJournalHeld
        expr: "boreal_journal_held == 1"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The journal of {{ $labels.instance }} grows, since somebody needs old events: boreal status says who"
      - alert: BorealOldSnapshot
        expr: "boreal_oldest_snapshot_age_seconds > 3600"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A transaction on {{ $labels.instance }} is open for more than an hour: pg_stat_activity says whose"
      - alert: BorealLockWaits
        expr: "boreal_lock_waiting > 20"
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} sessions of {{ $labels.instance }} wait for locks: pg_blocking_pids says for whom"
