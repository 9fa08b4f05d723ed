# Alerts for `etcd-rs-ctl backup run --listen-metrics=ADDRESS`. Scrape it in a job of its own, such as `backup`:
# etcd-rs.rules.yaml takes every target of a job with "etcd" in its name for a member.

groups:
- name: etcd-rs-backup
  rules:
  - alert: EtcdBackupStale
    expr: min by (job) (etcd_rs_backup_age_seconds) > 60
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }}: the newest saved state is {{ $value | humanizeDuration }} old."
      description: The log of the backup says whether the cluster or the store fails.
  - alert: EtcdBackupNotRunning
    expr: absent(etcd_rs_backup_age_seconds)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: No backup reports its metrics.
  - alert: EtcdBackupEnded
    expr: max by (job) (max_over_time(etcd_rs_backup_age_seconds[1d])) unless max by (job) (etcd_rs_backup_age_seconds)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }}: the backup no longer reports its metrics."
  - alert: EtcdBackupSnapshotOld
    # Twice the default of --snapshot-interval.
    expr: min by (job) (etcd_rs_backup_snapshot_age_seconds) > 2 * 86400
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }}: no snapshot was saved for two days."
