{{/* The volume of a member. Takes its group. */}}
{{- define "etcd-rs.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ quote .volumeSize }}}
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The bytes of a quantity. Kubernetes stores 1024Mi as 1Gi. */}}
{{- define "etcd-rs.bytes" -}}
{{- $unit := regexFind "[kKMGTP]i?$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5) (trunc 1 $unit | upper) | int) }}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) }}
{{- end }}
{{- if hasSuffix "m" . }}{{ $bytes = divf (trimSuffix "m" .) 1000 }}{{ end }}
{{- int64 $bytes }}
{{- end }}

{{/*
The pod of a member. Takes `root` and `group`, and `alone`: the name of a member that is repaired. The list of volumes is
last, so that the caller can add to it.
*/}}
{{- define "etcd-rs.member" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $group := .group }}
{{- $url := include "etcd-rs.ownUrl" $root }}
{{- $scheme := include "etcd-rs.clientScheme" $root }}
{{- $clientUrl := printf "%s://%s:2379" $scheme (include "etcd-rs.ownHost" $root) }}
{{- $role := include "etcd-rs.ctlRole" $root }}
{{- $password := ($values.auth).rootPasswordSecret }}
{{- $certificates := ternary (list "peer") list $values.tls.enabled }}
{{- if $role }}{{ $certificates = list "peer" "server" "client" $role | uniq }}{{ end -}}
{{ include "etcd-rs.pod" $root }}
{{- if and $group.spreadBy (not $group.observer) }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: {{ quote $group.spreadBy }}
      labelSelector:
        matchLabels:
          {{- include "etcd-rs.selector" $root | nindent 10 }}
          app.kubernetes.io/component: voter
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $group $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
containers:
- name: etcd-rs
  {{- include "etcd-rs.container" $root | nindent 2 }}
  command:
  - etcd-rs
  - --name=$(MEMBER)
  - --data-dir=/var/lib/etcd-rs/data
  - --initial-cluster=$(VOTERS)
  - --initial-advertise-peer-urls={{ $url }}:2380
  - --advertise-client-urls={{ $clientUrl }}
  - --listen-peer-urls={{ include "etcd-rs.peerScheme" $root }}://0.0.0.0:2380
  - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
  - --listen-metrics-urls=http://0.0.0.0:2381
  - --auto-join
  {{- if .alone }}
  - --force-new-cluster
  {{- else if not $group.observer }}
  {{- include "etcd-rs.restoreFlags" $root | indent 2 }}
  {{- end }}
  {{- if $password }}
  - --auth-root-password-file=/etc/etcd-rs/root-password/{{ include "etcd-rs.passwordKey" $root }}
  {{- end }}
  {{- if $group.observer }}
  - --observer
  {{- else if $group.leaderPriority }}
  - --leader-priority={{ int $group.leaderPriority }}
  {{- end }}
  # Observers are learners. A limit that followed their number would restart all members.
  - --max-learners=64
  - --auto-compaction-mode={{ $values.compaction.mode }}
  - --auto-compaction-retention={{ toJson $values.compaction.retention | trimAll "\"" }}
  {{- if $role }}
  - --client-cert-auth
  - --trusted-ca-file=/etc/etcd-rs/server/ca.crt
  - --cert-file=/etc/etcd-rs/server/tls.crt
  - --key-file=/etc/etcd-rs/server/tls.key
  {{- end }}
  {{- if $values.tls.enabled }}
  - --peer-client-cert-auth
  - --peer-trusted-ca-file=/etc/etcd-rs/peer/ca.crt
  - --peer-cert-file=/etc/etcd-rs/peer/tls.crt
  - --peer-key-file=/etc/etcd-rs/peer/tls.key
  # The authority identifies a member. DNS learns the new address of a pod only some time after its start.
  - --peer-skip-client-san-verification
  {{- end }}
  {{- range $group.flags }}
  - {{ quote . }}
  {{- end }}
  env:
  - name: MEMBER
    {{- if .alone }}
    value: {{ quote .alone }}
    {{- else }}
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
    {{- end }}
  - name: VOTERS
    valueFrom: {configMapKeyRef: {name: {{ include "etcd-rs.name" $root }}-members, key: voters}}
  - {name: ETCDCTL_ENDPOINTS, value: "{{ $clientUrl }}"}
  {{- include "etcd-rs.clientEnv" $root | nindent 2 }}
  {{- include "etcd-rs.items" $group.extraEnv | nindent 2 }}
  {{- with $group.extraEnvFrom }}
  envFrom: {{ toJson . }}
  {{- end }}
  ports:
  - {name: client, containerPort: 2379}
  - {name: peer, containerPort: 2380}
  - {name: metrics, containerPort: 2381}
  startupProbe:
    httpGet: {path: /livez, port: metrics}
    periodSeconds: 5
    timeoutSeconds: 15
    # /livez also responds while the member opens its files and catches up, however long that takes.
    failureThreshold: 120
  livenessProbe:
    httpGet: {path: /livez, port: metrics}
    periodSeconds: 10
    timeoutSeconds: 15
    failureThreshold: 8
  readinessProbe:
    httpGet: {path: /readyz, port: metrics}
    periodSeconds: 5
    timeoutSeconds: 15
  resources: {{ toJson $group.resources }}
  volumeMounts:
  - {name: data, mountPath: /var/lib/etcd-rs}
  {{- if $password }}
  - {name: root-password, mountPath: /etc/etcd-rs/root-password, readOnly: true}
  {{- end }}
  {{- range $certificates }}
  - {name: {{ . }}, mountPath: /etc/etcd-rs/{{ . }}, readOnly: true}
  {{- end }}
  {{- include "etcd-rs.items" $group.extraVolumeMounts | nindent 2 }}
volumes:
{{- include "etcd-rs.items" $group.extraVolumes | nindent 0 }}
{{- with $password }}
- name: root-password
  secret:
    secretName: {{ quote . }}
    defaultMode: 288 # 0440
{{- end }}
{{- range $certificates }}
{{ include "etcd-rs.certificate" (list $root .) }}
{{- end }}
{{- end }}
