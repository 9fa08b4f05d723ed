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
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  labels: {{- include "etcd-rs.labels" $ | nindent 4 }}
spec:
  serviceName: {{ include "etcd-rs.name" $ }}-members
  replicas: {{ if $.Values.repair.member }}0{{ else }}{{ int $group.replicas }}{{ end }}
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
