# docs/helm.md explains how to install, scale and repair a cluster.

# All names begin with NAME. That is the name of the release, or RELEASE-nameOverride unless the release's name contains
# nameOverride, or fullnameOverride. Do not change NAME later: the volumes belong to it.
# The service for clients is NAME, too. In a subchart without an override, it is RELEASE-etcd-rs if the release is named
# after the parent chart.
nameOverride: ""
fullnameOverride: ""
# Labels for all objects and pods.
commonLabels: {}

image:
  # The image that `make dist` builds, in your registry. Required.
  repository: ""
  # Default: the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull secrets.
  pullSecrets: []

# Each group is a StatefulSet with the pods NAME-GROUP-0 and so on. Add groups for members in different zones. A group
# can override any setting under `member`. These groups keep the leader in the east zone while a member there
# is healthy:
#
#   voter: {replicas: 2, leaderPriority: 2, nodeSelector: {topology.kubernetes.io/zone: east}}
#   west: {replicas: 2, leaderPriority: 1, nodeSelector: {topology.kubernetes.io/zone: west}}
#   third: {replicas: 1, nodeSelector: {topology.kubernetes.io/zone: north}}
#
# With several groups of voters, an upgrade does not restart them; see docs/helm.md. A restarted pod becomes ready
# once its peers resolve its new address, which takes up to 30 s with the usual CoreDNS cache.
groups:
  voter:
    replicas: 3
  observer:
    replicas: 0
    observer: true

member:
  # Observers serve all requests but do not vote. Use them to scale reads and watches, through the service
  # NAME-observers. Their volumes are ephemeral.
  observer: false
  # The leader transfers leadership to a member with a higher priority.
  leaderPriority: 0
  # Extra flags, such as --quota-backend-bytes=4294967296.
  flags: []
  volumeSize: 8Gi
  # Default: the default class of the Kubernetes cluster.
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # Anti-affinity: no two voters run on nodes with the same value of this label. Set "" for a single-node test cluster.
  spreadBy: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  # These four have the formats of env, envFrom, volumes and volumeMounts in a pod.
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

# Auto-compaction. Set retention to "0" if a client compacts the history, as kube-apiserver does.
compaction:
  mode: periodic
  retention: 1h

# mTLS for peers and clients. Unless you name your own secrets, the chart creates two CAs and the secrets
# NAME-peer, NAME-server, NAME-client and NAME-root, which are valid for ten years. That needs `helm install`: tools that
# run `helm template` would create new CAs each time.
#
# Each secret has the keys ca.crt, tls.crt and tls.key, as with cert-manager. DOMAIN stands for
# NAMESPACE.svc.CLUSTER_DOMAIN.
tls:
  enabled: true
  # Serves clients without TLS. Only peerSecret is used then.
  # With authentication, members need peer TLS to join automatically.
  peersOnly: false
  # For *.NAME-members.DOMAIN, as a server and as a client. Its CA must sign nothing else, because the peer port
  # gives access to all data.
  peerSecret: ""
  # For *.NAME-members.DOMAIN, NAME.DOMAIN and NAME-observers.DOMAIN.
  serverSecret: ""
  # For applications. With authentication, the common name is the user, and the JSON API accepts only certificates
  # without one. The generated NAME-client names no user, so JSON clients can log in with it.
  clientSecret: ""
  # With the common name root, for etcd-rs-ctl in the pods and for the backup. It needs no password.
  # Default: clientSecret.
  rootSecret: ""

auth:
  # A secret with the root password. Members enable authentication before they serve, and each upgrade sets the password.
  # Without client TLS, the pods log in with this password. An upgrade then restarts the backup pod; with
  # `helm template`, delete that pod yourself. In a member's pod, etcd-rs-ctl uses the old password until it restarts.
  rootPasswordSecret: ""
  rootPasswordKey: password

clusterDomain: cluster.local

# Set runAsUser, runAsGroup and fsGroup to null on a platform that assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# A PodMonitor and a PrometheusRule. Both need the Prometheus Operator.
monitoring:
  podMonitor: false
  # The alerts apply to all clusters that a Prometheus scrapes, so enable them in one release.
  alerts: false
  # The labels by which your Prometheus selects both objects.
  labels: {}

# Continuous backup: see docs/backup.md. The backup pod is ready once it has saved the cluster. The voters also get the
# key and access to the bucket, because they perform restores.
backup:
  # Such as s3://bucket/prod. No backup runs without it.
  url: ""
  # A secret whose key backup.key is the file from `etcd-rs-ctl backup new-key`.
  keySecret: ""
  # A secret with environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  # A service account with access to the bucket, instead of credentials in envSecret.
  serviceAccountName: ""
  retention: 7d
  flags: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  # As for a member.
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# Disaster recovery and point-in-time restore (PITR): see docs/helm.md.
restore:
  # Replaces the data of the cluster with this ID. "1@cluster=ID" restores the latest point,
  # "1@2026-12-24T09:15:00Z@cluster=ID" restores that time, and "1@empty@cluster=ID" starts an empty cluster.
  # Each number runs once, so leave the value in place, and give the next request a higher number.
  request: ""
  # The backup of another cluster, which a request reads instead of backup.url. Nothing is written there.
  from: ""

repair:
  # Stops all members, and runs this one, such as NAME-voter-0, as a single-member cluster.
  member: ""
  # The legacy form of restore.request=1, with its options.
  fromBackup: false
  exportFlags: []
  bumpRevision: 1000000000
