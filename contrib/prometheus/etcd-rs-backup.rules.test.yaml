# Tests of etcd-rs-backup.rules.yaml: promtool test rules etcd-rs-backup.rules.test.yaml

rule_files: [etcd-rs-backup.rules.yaml]
evaluation_interval: 1m

tests:
- name: one of two processes is enough
  interval: 1m
  input_series:
  - {series: 'etcd_rs_backup_age_seconds{job="backup", instance="a"}', values: 5x30}
  - {series: 'etcd_rs_backup_age_seconds{job="backup", instance="b"}', values: 0+60x30}
  promql_expr_test:
  - expr: count(ALERTS) or vector(0)
    eval_time: 30m
    exp_samples: [{value: 0}]

- name: nothing is saved, and then the process ends
  interval: 1m
  input_series:
  - {series: 'etcd_rs_backup_age_seconds{job="backup", instance="a"}', values: 0+60x10 stale}
  alert_rule_test:
  - {alertname: EtcdBackupStale, eval_time: 5m}
  - alertname: EtcdBackupStale
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: critical, job: backup}
      exp_annotations:
        summary: "backup: the newest saved state is 10m 0s old."
        description: The log of the backup says whether the cluster or the store fails.
  - {alertname: EtcdBackupNotRunning, eval_time: 10m}
  - alertname: EtcdBackupNotRunning
    eval_time: 17m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: No backup reports its metrics.}

- name: the backup of one cluster ends, and that of another saves no snapshot
  interval: 1m
  input_series:
  - {series: 'etcd_rs_backup_age_seconds{job="one"}', values: 5x10 stale}
  - {series: 'etcd_rs_backup_age_seconds{job="other"}', values: 5x30}
  - {series: 'etcd_rs_backup_snapshot_age_seconds{job="other"}', values: 172500+60x30}
  alert_rule_test:
  - {alertname: EtcdBackupEnded, eval_time: 10m}
  - alertname: EtcdBackupEnded
    eval_time: 17m
    exp_alerts:
    - exp_labels: {severity: critical, job: one}
      exp_annotations: {summary: "one: the backup no longer reports its metrics."}
  - {alertname: EtcdBackupSnapshotOld, eval_time: 5m}
  - alertname: EtcdBackupSnapshotOld
    eval_time: 17m
    exp_alerts:
    - exp_labels: {severity: warning, job: other}
      exp_annotations: {summary: "other: no snapshot was saved for two days."}
