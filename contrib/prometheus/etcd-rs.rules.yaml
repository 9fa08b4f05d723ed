# Recording and alerting rules for Prometheus. List this file under `rule_files` in prometheus.yml.
#
# A cluster is a scrape job whose name contains "etcd"; two clusters need two jobs. Observers have no vote, so they need
# a job of their own, whose name ends with "observer".
# etcd-rs.rules.test.yaml tests the rules: promtool test rules etcd-rs.rules.test.yaml

groups:
- name: etcd-rs.recording
  rules:
  - record: instance:etcd_disk_wal_fsync_duration_seconds:p99
    expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))
  - record: instance:etcd_disk_backend_commit_duration_seconds:p99
    expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m]))
  - record: instance:etcd_network_peer_round_trip_time_seconds:p99
    expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m]))
  - record: instance:etcd_mvcc_db_total_size_in_bytes:quota_ratio
    expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes
  # The share of calls that failed because of the server, by method. Other programs have grpc_* metrics, too.
  - record: instance_method:grpc_server_handled:error_ratio
    expr: |
      sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*",
        grpc_code=~"Unknown|DeadlineExceeded|ResourceExhausted|Internal|Unavailable|DataLoss"}[5m]))
      / (sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 0)
  # Only with --metrics=extensive.
  - record: instance_method:grpc_server_handling_seconds:p99
    expr: |
      histogram_quantile(0.99, sum by (job, instance, grpc_service, grpc_method, le) (
        rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*", grpc_type="unary"}[5m])))

- name: etcd-rs.cluster
  rules:
  - alert: EtcdMemberDown
    expr: up{job=~".*etcd.*"} == 0
    for: 3m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} is unreachable."
  - alert: EtcdQuorumLost
    expr: sum by (job) (up{job=~".*etcd.*", job!~".*(observer|backup)s?"}) <= count by (job) (up{job=~".*etcd.*"}) / 2
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }} has no quorum. Reachable members: {{ $value }}."
  - alert: EtcdNoLeader
    expr: etcd_server_has_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has no leader and refuses writes."
  - alert: EtcdLeaderUnstable
    expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes in 15 minutes."
      description: Look for slow disks, slow peers and members without enough CPU time.
  - alert: EtcdPeerSlow
    expr: instance:etcd_network_peer_round_trip_time_seconds:p99 > 0.15
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for heartbeats to {{ $labels.To }}."
  - alert: EtcdAlarmRaised
    # A fence has its own alert, because it must not be disarmed.
    expr: max by (job, alarm_type, server_id) (etcd_debugging_server_alarms{server_id!~"fe4ce[de].{10}"}) > 0
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }}: member {{ $labels.server_id }} has raised the alarm {{ $labels.alarm_type }}."
      description: NOSPACE stops puts, CORRUPT all writes. docs/space.md and docs/recovery.md say how to end them.

- name: etcd-rs.standby
  rules:
  - alert: EtcdStandbyBehind
    expr: etcd_rs_standby_lag_seconds > 5 unless on (job, instance) etcd_rs_standby_role{role="stopped"}
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The standby {{ $labels.instance }} is {{ $value | humanizeDuration }} behind its source."
      description: Its writes and linearizable reads are slow or fail. etcd-rs-ctl standby status shows the cause.
  - alert: EtcdStandbyStopped
    expr: max by (job) (etcd_rs_standby_role{role="stopped"}) > 0
    labels: {severity: critical}
    annotations:
      summary: "The standby {{ $labels.job }} has stopped following its source."
      description: etcd-rs-ctl standby status shows the cause. docs/standby.md says how to replace the standby.
  - alert: EtcdFenceBreached
    expr: max by (job) (etcd_rs_standby_fence_breached) > 0
    labels: {severity: critical}
    annotations:
      summary: "The old source of {{ $labels.job }} is not fenced, so two clusters may take writes."
      description: etcd-rs-ctl standby status gives the cause. Stop one of the two; see docs/standby.md.
  - alert: EtcdFenced
    expr: max by (job) (etcd_debugging_server_alarms{server_id=~"fe4ce[de].{10}"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }} is fenced and refuses writes."
      description: Do not disarm the alarm. If a standby was promoted, stop this one or make it a standby; see docs/standby.md.

- name: etcd-rs.requests
  rules:
  - alert: EtcdProposalsFailing
    expr: rate(etcd_server_proposals_failed_total[15m]) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Writes through {{ $labels.instance }} fail: {{ $value | humanize }} each second."
  - alert: EtcdGrpcErrors
    expr: instance_method:grpc_server_handled:error_ratio{job=~".*etcd.*"} > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls to {{ $labels.instance }} fail."
  - alert: EtcdLoginsFailing
    expr: rate(etcd_rs_failed_logins_total{job=~".*etcd.*"}[5m]) > 0.1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "Logins to {{ $labels.instance }} fail: {{ $value | humanize }} each second."
      description: The member's log names the users and addresses.
  - alert: EtcdGrpcSlow
    expr: instance_method:grpc_server_handling_seconds:p99{job=~".*etcd.*", grpc_method!~"Defragment|Hash|HashKV"} > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.grpc_method }} calls to {{ $labels.instance }} take {{ $value | humanizeDuration }}."

- name: etcd-rs.resources
  rules:
  - alert: EtcdSyncSlow
    expr: instance:etcd_disk_wal_fsync_duration_seconds:p99 > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to fsync the log."
  - alert: EtcdCommitSlow
    expr: instance:etcd_disk_backend_commit_duration_seconds:p99 > 0.25
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to commit changes to the state."
  - alert: EtcdMemoryLow
    expr: etcd_rs_memory_used_bytes{part="keys"} / etcd_rs_memory_budget_bytes{part="keys"} > 0.6
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The keys of {{ $labels.instance }} take {{ $value | humanizePercentage }} of their memory budget."
      description: Raise the memory limit of the member; see docs/limits.md.
  - alert: EtcdMemoryFull
    expr: increase(etcd_rs_memory_refusals_total[10m]) > 0
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has refused new keys, a response or a watcher for lack of memory."
      description: Raise the memory limit of the member; see docs/limits.md.
  - alert: EtcdAuditLogIncomplete
    # A snapshot is how a new member begins, and the other members have those lines.
    expr: increase(etcd_rs_audit_lost_total{reason!="snapshot"}[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: "The audit log of {{ $labels.instance }} has lost lines: {{ $labels.reason }}."
      description: Check its disk, or the reader of its pipe; see docs/audit.md.
  - alert: EtcdDiskSpaceLow
    expr: etcd_rs_disk_missing_bytes > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.instance }} should have {{ $value | humanize1024 }}B more free space."
      description: A snapshot or a RocksDB compaction may not fit. Enlarge the disk or free space on it; see docs/space.md.
  - alert: EtcdDiskFull
    expr: etcd_rs_disk_full > 0 or etcd_rs_snapshot_missing_bytes > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "The disk of {{ $labels.instance }} has no room for puts, or for the snapshot that the member needs."
      description: Enlarge the disk or free space on it; see docs/space.md.
  - alert: EtcdQuotaNearlyUsed
    expr: instance:etcd_mvcc_db_total_size_in_bytes:quota_ratio > 0.8
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
      description: Compact the history, delete keys, or raise --quota-backend-bytes.
  - alert: EtcdQuotaUsedSoon
    expr: predict_linear(etcd_mvcc_db_total_size_in_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "At its present growth {{ $labels.instance }} reaches its quota within four hours."
  - alert: EtcdPrefixQuotaNearlyUsed
    expr: max by (job, resource) (etcd_rs_quota_fullest_ratio{job=~".*etcd.*"}) > 0.8
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }}: a prefix uses {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}."
      description: etcd-rs-ctl quota list names the prefix. A compaction frees history.
  - alert: EtcdPrefixQuotaRefusesWrites
    expr: sum by (job, resource) (increase(etcd_rs_quota_refusals_total{job=~".*etcd.*", resource!="store"}[5m])) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }}: a prefix has reached its quota of {{ $labels.resource }}, and writes are refused."
      description: etcd-rs-ctl top and the log of the members name the prefix and the client.
  - alert: EtcdFileDescriptorsNearlyUsed
    expr: process_open_fds{job=~".*etcd.*"} / process_max_fds > 0.8
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
  - alert: EtcdCertificateExpiresSoon
    # A certificate that lives less than a day, or was renewed while the member ran, alerts in the last fifth of its life.
    expr: |
      etcd_rs_certificate_expiry_timestamp_seconds - time() < 21 * 86400 unless (
        etcd_rs_certificate_expiry_timestamp_seconds - time()
          > (etcd_rs_certificate_expiry_timestamp_seconds - etcd_rs_certificate_start_timestamp_seconds) / 5
        and (
          etcd_rs_certificate_expiry_timestamp_seconds - etcd_rs_certificate_start_timestamp_seconds < 86400
          or etcd_rs_certificate_start_timestamp_seconds > on (job, instance) group_left process_start_time_seconds))
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.subject }} in {{ $labels.flag }} of {{ $labels.instance }} has {{ $value | humanizeDuration }} left."
      description: Renew the certificate; see docs/security.md.
  - alert: EtcdClientCertificateExpiresSoon
    expr: etcd_rs_client_certificate_expiry_timestamp_seconds - time() < 21 * 86400
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The certificate of a client of {{ $labels.instance }} has {{ $value | humanizeDuration }} left."
      description: etcd-rs-ctl check cluster names the client. Renew its certificate, and restart it.
