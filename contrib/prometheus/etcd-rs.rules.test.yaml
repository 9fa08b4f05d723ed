# Tests of etcd-rs.rules.yaml: promtool test rules etcd-rs.rules.test.yaml

rule_files: [etcd-rs.rules.yaml]
evaluation_interval: 1m

tests:
- name: a healthy cluster raises no alert
  interval: 1m
  input_series:
  - {series: 'up{job="etcd", instance="a"}', values: 1x60}
  - {series: 'up{job="etcd", instance="b"}', values: 1x60}
  - {series: 'up{job="etcd", instance="c"}', values: 1x60}
  - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: 1000x60}
  - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 2000x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="0.002"}', values: 0+9x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+9x60}
  promql_expr_test:
  - expr: count(ALERTS) or vector(0)
    eval_time: 1h
    exp_samples: [{value: 0}]

- name: one of three members is down, then two
  interval: 1m
  input_series:
  - {series: 'up{job="etcd", instance="a"}', values: 1x30}
  - {series: 'up{job="etcd", instance="b"}', values: 1x10 0x20}
  - {series: 'up{job="etcd", instance="c"}', values: 0x30}
  - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 1x10 0x20}
  alert_rule_test:
  - alertname: EtcdMemberDown
    eval_time: 5m
    exp_alerts:
    - exp_labels: {severity: warning, job: etcd, instance: c}
      exp_annotations: {summary: c is unreachable.}
  - {alertname: EtcdQuorumLost, eval_time: 10m}
  - alertname: EtcdQuorumLost
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, job: etcd}
      exp_annotations: {summary: "etcd has no quorum. Reachable members: 1."}
  - alertname: EtcdNoLeader
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, job: etcd, instance: a}
      exp_annotations: {summary: a has no leader and refuses writes.}

- name: a slow disk, a full quota and failing calls
  interval: 1m
  input_series:
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="0.512"}', values: 0x30}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="1.024"}', values: 0+100x30}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+100x30}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: 900x30}
  - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 1000x30}
  - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", alarm_type="NOSPACE", server_id="1f"}', values: 1x30}
  - series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}'
    values: 0+90x30
  - series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}'
    values: 0+10x30
  - series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_code="InvalidArgument"}'
    values: 0+10x30
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="EtcdSyncSlow"}', value: 1}
    - {labels: '{alertname="EtcdQuotaNearlyUsed"}', value: 1}
    - {labels: '{alertname="EtcdAlarmRaised"}', value: 1}
    - {labels: '{alertname="EtcdGrpcErrors"}', value: 1}

- name: disks that lack space alert, but not for a moment
  interval: 1m
  input_series:
  - {series: 'etcd_rs_disk_missing_bytes{job="etcd", instance="low"}', values: 1048576x30}
  - {series: 'etcd_rs_disk_full{job="etcd", instance="low"}', values: 0x30}
  - {series: 'etcd_rs_snapshot_missing_bytes{job="etcd", instance="low"}', values: 0x30}
  - {series: 'etcd_rs_disk_missing_bytes{job="etcd", instance="moment"}', values: 0x17 1048576x4 0x7}
  - {series: 'etcd_rs_disk_full{job="etcd", instance="full"}', values: 1x30}
  - {series: 'etcd_rs_disk_full{job="etcd", instance="waiting"}', values: 0x30}
  - {series: 'etcd_rs_snapshot_missing_bytes{job="etcd", instance="waiting"}', values: 1048576x30}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="EtcdDiskSpaceLow", instance="low"}', value: 1}
    - {labels: '{alertname="EtcdDiskFull", instance="full"}', value: 1}
    - {labels: '{alertname="EtcdDiskFull", instance="waiting"}', value: 1}

- name: many keys and refusals alert, but a full cache does not
  interval: 1m
  input_series:
  - {series: 'etcd_rs_memory_used_bytes{job="etcd", instance="low", part="keys"}', values: 70x30}
  - {series: 'etcd_rs_memory_budget_bytes{job="etcd", instance="low", part="keys"}', values: 100x30}
  - {series: 'etcd_rs_memory_used_bytes{job="etcd", instance="well", part="value_cache"}', values: 100x30}
  - {series: 'etcd_rs_memory_budget_bytes{job="etcd", instance="well", part="value_cache"}', values: 100x30}
  - {series: 'etcd_rs_memory_refusals_total{job="etcd", instance="well"}', values: 5x30}
  - {series: 'etcd_rs_memory_refusals_total{job="etcd", instance="full"}', values: 0+1x30}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="EtcdMemoryLow", instance="low"}', value: 1}
    - {labels: '{alertname="EtcdMemoryFull", instance="full"}', value: 1}

- name: failing and slow calls alert for a member, but not for another program
  interval: 1m
  input_series:
  - {series: 'grpc_server_handled_total{job="shop", instance="x", grpc_code="Internal"}', values: 0+10x30}
  - {series: 'grpc_server_handling_seconds_bucket{job="shop", instance="x", grpc_type="unary", le="5"}', values: 0+10x30}
  - {series: 'grpc_server_handling_seconds_bucket{job="shop", instance="x", grpc_type="unary", le="+Inf"}', values: 0+10x30}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_code="Internal"}', values: 0+10x30}
  - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", le="5"}', values: 0+10x30}
  - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", le="+Inf"}', values: 0+10x30}
  promql_expr_test:
  - expr: count by (job) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{job="etcd"}', value: 2}]

- name: a prefix fills its quota, and logins fail
  interval: 1m
  input_series:
  - {series: 'etcd_rs_quota_fullest_ratio{job="etcd", instance="a", resource="bytes"}', values: 0.5x30}
  - {series: 'etcd_rs_quota_fullest_ratio{job="etcd", instance="a", resource="history"}', values: 1x30}
  - {series: 'etcd_rs_quota_refusals_total{job="etcd", instance="a", resource="bytes"}', values: 7x30}
  - {series: 'etcd_rs_quota_refusals_total{job="etcd", instance="a", resource="history"}', values: 0+1x30}
  - {series: 'etcd_rs_failed_logins_total{job="etcd", instance="a"}', values: 0+60x30}
  promql_expr_test:
  - expr: count by (alertname, resource) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="EtcdPrefixQuotaNearlyUsed", resource="history"}', value: 1}
    - {labels: '{alertname="EtcdPrefixQuotaRefusesWrites", resource="history"}', value: 1}
    - {labels: '{alertname="EtcdLoginsFailing"}', value: 1}

- name: observers do not count for the quorum
  interval: 1m
  input_series:
  - {series: 'up{job="etcd-rs/shop/etcd/observer", instance="o"}', values: 0x30}
  - {series: 'up{job="etcd-rs/shop/etcd/voter", instance="a"}', values: 1x30}
  alert_rule_test:
  - {alertname: EtcdQuorumLost, eval_time: 20m}

- name: a standby lags for a moment, then for long, and then stops
  interval: 1m
  input_series:
  - {series: 'etcd_rs_standby_lag_seconds{job="etcd", instance="a"}', values: 0.01x4 9 0.01x4 60+60x20}
  - {series: 'etcd_rs_standby_role{job="etcd", instance="a", role="following"}', values: 1x19 stale}
  - {series: 'etcd_rs_standby_role{job="etcd", instance="a", role="stopped"}', values: _x20 1x10}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 15m
    exp_samples: [{labels: '{alertname="EtcdStandbyBehind"}', value: 1}]
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples: [{labels: '{alertname="EtcdStandbyStopped"}', value: 1}]

- name: a fence is not reported as damage, and a short one not at all
  interval: 1m
  input_series:
  - {series: 'etcd_debugging_server_alarms{job="etcd-old", alarm_type="CORRUPT", server_id="fe4ced00a1b20001"}', values: 1x10}
  - {series: 'etcd_debugging_server_alarms{job="etcd-back", alarm_type="CORRUPT", server_id="fe4cee00a1b20002"}', values: 1x10}
  - {series: 'etcd_debugging_server_alarms{job="etcd-swap", alarm_type="CORRUPT", server_id="fe4ced00c3d40001"}', values: _x5 1 stale}
  - {series: 'etcd_debugging_server_alarms{job="etcd-bad", alarm_type="CORRUPT", server_id="fe4ced1"}', values: 1x10}
  promql_expr_test:
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples:
    - {labels: '{alertname="EtcdFenced", job="etcd-old"}', value: 1}
    - {labels: '{alertname="EtcdFenced", job="etcd-back"}', value: 1}
    - {labels: '{alertname="EtcdAlarmRaised", job="etcd-bad"}', value: 1}

- name: a failing audit log is reported, and the snapshot of a new member is not
  interval: 1m
  input_series:
  - {series: 'etcd_rs_audit_lost_total{job="etcd", instance="full", reason="write_failed"}', values: 0x3 9x5}
  - {series: 'etcd_rs_audit_lost_total{job="etcd", instance="new", reason="snapshot"}', values: 0x3 9x5}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples: [{labels: '{alertname="EtcdAuditLogIncomplete", instance="full"}', value: 1}]

- name: an expiring certificate of a client alerts
  interval: 1m
  input_series:
  - {series: 'etcd_rs_client_certificate_expiry_timestamp_seconds{job="etcd", instance="due"}', values: 90000x10}
  - {series: 'etcd_rs_client_certificate_expiry_timestamp_seconds{job="etcd", instance="valid"}', values: 9000000x10}
  promql_expr_test:
  - expr: count by (instance) (ALERTS{alertname="EtcdClientCertificateExpiresSoon", alertstate="firing"})
    eval_time: 5m
    exp_samples: [{labels: '{instance="due"}', value: 1}]

- name: an expiring certificate alerts, and a short-lived one only if its renewal is overdue
  interval: 1m
  input_series:
  - {series: 'process_start_time_seconds{job="etcd", instance="due"}', values: 0x60}
  - {series: 'etcd_rs_certificate_start_timestamp_seconds{job="etcd", instance="due"}', values: -9000000x60}
  - {series: 'etcd_rs_certificate_expiry_timestamp_seconds{job="etcd", instance="due"}', values: 90000x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="valid"}', values: 0x60}
  - {series: 'etcd_rs_certificate_start_timestamp_seconds{job="etcd", instance="valid"}', values: -9000000x60}
  - {series: 'etcd_rs_certificate_expiry_timestamp_seconds{job="etcd", instance="valid"}', values: 9000000x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="renewed"}', values: 0x60}
  - {series: 'etcd_rs_certificate_start_timestamp_seconds{job="etcd", instance="renewed"}', values: 60x60}
  - {series: 'etcd_rs_certificate_expiry_timestamp_seconds{job="etcd", instance="renewed"}', values: 90000x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="hourly"}', values: 0x60}
  - {series: 'etcd_rs_certificate_start_timestamp_seconds{job="etcd", instance="hourly"}', values: -60x60}
  - {series: 'etcd_rs_certificate_expiry_timestamp_seconds{job="etcd", instance="hourly"}', values: 7000x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="overdue"}', values: 0x60}
  - {series: 'etcd_rs_certificate_start_timestamp_seconds{job="etcd", instance="overdue"}', values: 60x60}
  - {series: 'etcd_rs_certificate_expiry_timestamp_seconds{job="etcd", instance="overdue"}', values: 4000x60}
  promql_expr_test:
  - expr: count by (instance) (ALERTS{alertname="EtcdCertificateExpiresSoon", alertstate="firing"})
    eval_time: 1h
    exp_samples: [{labels: '{instance="due"}', value: 1}, {labels: '{instance="overdue"}', value: 1}]
