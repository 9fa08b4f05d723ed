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
