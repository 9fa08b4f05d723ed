{{/* A pod outside the StatefulSets, so that --force-new-cluster reaches one member and ends with the repair. */}}
{{- $repair := .Values.repair }}
{{- if $repair.member }}
{{- if not (contains (print "," $repair.member "=") (print "," (include "etcd-rs.voters" .))) }}
{{- fail (printf "repair.member is %q, which is not the pod of a voter, such as %s" $repair.member (include "etcd-rs.voters" . | splitList "=" | first)) }}
{{- end }}
{{- $group := get (include "etcd-rs.groups" . | fromYaml) (regexReplaceAll "-[0-9]+$" $repair.member "") }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "etcd-rs.name" . }}-repair
  {{- $labels := merge dict ($group.podLabels | default dict) (.Values.backup.podLabels | default dict) }}
  labels: {{ include "etcd-rs.podLabels" (list . (dict "app.kubernetes.io/component" "repair") $labels) }}
spec:
  hostname: {{ $repair.member }}
  subdomain: {{ include "etcd-rs.name" . }}-members
  {{- include "etcd-rs.member" (dict "root" . "group" $group "alone" $repair.member) | nindent 2 }}
  - name: data
    persistentVolumeClaim: {claimName: data-{{ $repair.member }}}
  {{- if $repair.fromBackup }}
  - {name: tmp, emptyDir: {}}
  {{- include "etcd-rs.backupKey" . | nindent 2 }}
  {{- range .Values.backup.extraVolumes }}
  {{- if not (has . ($group.extraVolumes | default list)) }}
  - {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- with .Values.backup.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  initContainers:
  - name: export
    {{- include "etcd-rs.container" . | nindent 4 }}
    command:
    - etcd-rs-ctl
    - backup
    - export
    - {{ include "etcd-rs.backupUrl" . }}
    - /tmp/backup.db
    - --key-file=/etc/etcd-rs/key/backup.key
    {{- range $repair.exportFlags }}
    - {{ quote . }}
    {{- end }}
    {{- with .Values.backup.extraEnv }}
    env: {{ toJson . }}
    {{- end }}
    {{- with .Values.backup.envSecret }}
    envFrom: [{secretRef: {name: {{ quote . }}}}]
    {{- end }}
    resources: {{ toJson $group.resources }}
    volumeMounts:
    - {name: tmp, mountPath: /tmp}
    - {name: key, mountPath: /etc/etcd-rs/key, readOnly: true}
    {{- include "etcd-rs.items" .Values.backup.extraVolumeMounts | nindent 4 }}
  - name: restore
    {{- include "etcd-rs.container" . | nindent 4 }}
    {{- $url := include "etcd-rs.ownUrl" . | replace "$(MEMBER)" $repair.member }}
    command:
    - etcd-rs-utl
    - snapshot
    - restore
    - /tmp/backup.db
    - --data-dir=/var/lib/etcd-rs/data
    - --name={{ $repair.member }}
    - --initial-cluster={{ $repair.member }}={{ $url }}:2380
    - --initial-advertise-peer-urls={{ $url }}:2380
    # Clients must not see a revision twice.
    - --bump-revision={{ int64 $repair.bumpRevision }}
    - --mark-compacted
    resources: {{ toJson $group.resources }}
    volumeMounts:
    - {name: tmp, mountPath: /tmp}
    - {name: data, mountPath: /var/lib/etcd-rs}
---
# The StatefulSet adopts this claim by its name. Helm refuses to create it if it exists, so no data is replaced.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $repair.member }}
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "etcd-rs.claim" $group | nindent 2 }}
  {{- end }}
{{- else if $repair.fromBackup }}
{{- fail "repair.fromBackup needs repair.member" }}
{{- end }}
