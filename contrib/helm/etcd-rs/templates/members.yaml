{{- $groups := include "etcd-rs.groups" . | fromYaml }}
{{- $voting := 0 }}
{{- range $groups }}
{{- if and .replicas (not .observer) }}{{ $voting = add1 $voting }}{{ end }}
{{- end }}
# A member reads this list when it starts, so another number of members restarts none.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "etcd-rs.name" . }}-members
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
data:
  voters: {{ include "etcd-rs.voters" . | required "a cluster needs a voter: set groups.voter.replicas" | quote }}
  observers: {{ include "etcd-rs.observers" . | quote }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "etcd-rs.service" . }}
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "etcd-rs.selector" . | nindent 6 }}
      app.kubernetes.io/component: voter
{{- range $set, $group := $groups }}
{{- if $group.replicas }}
{{- range lookup "apps/v1" "StatefulSet" $.Release.Namespace $set | dig "spec" "volumeClaimTemplates" list }}
{{- $size := .spec.resources.requests.storage }}
{{- if ne (include "etcd-rs.bytes" $size) (include "etcd-rs.bytes" $group.volumeSize) }}
{{- fail (printf "Kubernetes cannot change volumeSize of %[1]s from %[2]s to %[3]s. Enlarge each claim with `kubectl --namespace %[4]s patch pvc data-%[1]s-0 --patch '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%[3]s\"}}}}'`, run `kubectl --namespace %[4]s delete statefulset %[1]s --cascade=orphan`, and repeat this upgrade. The pods keep running" $set $size $group.volumeSize $.Release.Namespace) }}
{{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  labels: {{- include "etcd-rs.labels" $ | nindent 4 }}
  annotations:
    etcd-rs/request: {{ include "etcd-rs.requestNumber" $ | quote }}
    etcd-rs/checksum: {{ include "etcd-rs.checksum" $ | quote }}
spec:
  serviceName: {{ include "etcd-rs.name" $ }}-members
  replicas: {{ if include "etcd-rs.repaired" $ }}0{{ else }}{{ int $group.replicas }}{{ end }}
  # A new cluster is founded only when all of its members run.
  podManagementPolicy: Parallel
  # Several StatefulSets of voters would restart a member each, at the same time.
  updateStrategy:
    type: {{ if and (gt $voting 1) (not $group.observer) }}OnDelete{{ else }}RollingUpdate{{ end }}
  selector:
    matchLabels:
      {{- include "etcd-rs.selector" $ | nindent 6 }}
      etcd-rs/group: {{ $set }}
  template:
    metadata:
      {{- $own := dict "app.kubernetes.io/component" (ternary "observer" "voter" $group.observer) "etcd-rs/group" $set }}
      labels: {{ include "etcd-rs.podLabels" (list $ $own $group.podLabels) }}
      annotations: {{ toJson $group.podAnnotations }}
    spec:
      {{- include "etcd-rs.member" (dict "root" $ "group" $group) | nindent 6 }}
  {{- if $group.observer }}
      - name: data
        ephemeral:
          volumeClaimTemplate:
            spec: {{- include "etcd-rs.claim" $group | nindent 14 }}
  {{- else }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec: {{- include "etcd-rs.claim" $group | nindent 6 }}
  {{- end }}
{{- end }}
{{- end }}
