# docs/deployment.md says how to install, grow, shrink and repair a cluster.

# All names begin with NAME. That is the name of the release, or RELEASE-nameOverride unless the release's name contains
# nameOverride, or fullnameOverride. Do not change NAME later: the volumes belong to it.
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
  # Names of secrets.
  pullSecrets: []

# Each group is a StatefulSet with the pods NAME-GROUP-0 and so on. Add groups for members at different sites. A group
# can replace each setting of `member`.
groups:
  voter:
    replicas: 3
  observer:
    replicas: 0
    observer: true

member:
  # Observers serve all calls but have no vote. Their volumes last as long as their pods.
  observer: false
  # A leader hands over to a member with a higher number.
  leaderPriority: 0
  # Further flags, such as --quota-backend-bytes=4294967296.
  flags: []
  volumeSize: 8Gi
  # Default: the default class of the Kubernetes cluster.
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # No two voters run on nodes with the same value of this label. Set "" for a test cluster with one node.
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

# The history that is kept. Set retention to "0" if clients compact it, as kube-apiserver does.
compaction:
  mode: periodic
  retention: 1h

# Members and clients need certificates. Without the names of secrets, the chart creates two authorities and the secrets
# NAME-peer, NAME-server, NAME-client and NAME-root, which are valid for ten years. That needs `helm install`: tools that
# run `helm template` would create new authorities each time.
#
# A secret has the keys ca.crt, tls.crt and tls.key, as those of cert-manager do. DOMAIN stands for
# NAMESPACE.svc.CLUSTER_DOMAIN.
tls:
  enabled: true
  # Serves clients without TLS. Only peerSecret is used then.
  peersOnly: false
  # For *.NAME-members.DOMAIN, as a server and as a client. Its authority must sign nothing else, because the peer port
  # gives access to all data.
  peerSecret: ""
  # For *.NAME-members.DOMAIN, NAME.DOMAIN and NAME-observers.DOMAIN.
  serverSecret: ""
  # For applications. With authentication a common name is the user, and the JSON API takes only a certificate without one.
  clientSecret: ""
  # With the common name root, for etcd-rs-ctl in the pods and for the backup. Default: clientSecret.
  rootSecret: ""

auth:
  # A secret with the password of root. The members enable authentication before they serve, and each upgrade sets the password.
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

# These need the Prometheus Operator.
monitoring:
  podMonitor: false
  # The alerts apply to all clusters that a Prometheus scrapes, so enable them in one release.
  alerts: false
  # The labels by which your Prometheus selects both objects.
  labels: {}

# Continuous backup: docs/backup.md. The voters get the key and the access to the bucket, too, because they restore it.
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

# docs/disaster.md has the steps.
restore:
  # Replaces the data of the cluster: 1 with the newest point, 1@2026-12-24T09:15:00Z with that time, 1@empty with nothing.
  # Each number runs once, so leave the value in place, and give the next request a higher number.
  request: ""
  # The backup of another cluster, which a request reads instead of backup.url. Nothing is written there.
  from: ""
  # Restores the newest point of backup.url without a request, if every voter is empty. Set it to NAMESPACE/RELEASE, so
  # that another release refuses a copy of these values.
  automatic: ""

repair:
  # Stops all members, and runs this one, such as NAME-voter-0, as a cluster of its own.
  member: ""
  # The earlier form of restore.request=1, with its options.
  fromBackup: false
  exportFlags: []
  bumpRevision: 1000000000
