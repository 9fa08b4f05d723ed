{{- $labels := merge (include "etcd-rs.selector" . | fromYaml) .Values.monitoring.labels (include "etcd-rs.labels" . | fromYaml) }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "etcd-rs.service" . | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "etcd-rs.selector" . | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
    relabelings:
    # The alerts take a job with "etcd" in its name for a cluster, and count only voters for the quorum.
    - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
      targetLabel: job
      replacement: etcd-rs/{{ .Release.Namespace }}/{{ include "etcd-rs.name" . }}/$1
    - sourceLabels: [__meta_kubernetes_pod_name]
      targetLabel: instance
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "etcd-rs.service" . | quote }}
  labels: {{ toJson $labels }}
spec:
  groups:
  {{- (.Files.Get "files/rules.yaml" | fromYaml).groups | toYaml | nindent 2 }}
  {{- if .Values.backup.url }}
  {{- (.Files.Get "files/backup.rules.yaml" | fromYaml).groups | toYaml | nindent 2 }}
  {{- end }}
{{- end }}
