{{- /*
Removes members from the cluster before their pods go, because they would still count for the quorum. The job runs before
the ConfigMap changes, so it compares the installed list with that of this revision. A rollback renders nothing, so each
revision carries the hook.
*/}}
{{- $name := include "etcd-rs.name" . }}
{{- $role := include "etcd-rs.ctlRole" . }}
{{- $members := list (include "etcd-rs.voters" .) (include "etcd-rs.observers" .) | compact | join "," }}
{{- $installed := (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members")).data | default dict }}
{{- $shrinks := false }}
{{- range list $installed.voters $installed.observers | compact | join "," | splitList "," | compact }}
{{- $shrinks = or $shrinks (not (has . (splitList "," $members))) }}
{{- end }}
{{- $isServing := not (or (include "etcd-rs.restartsAll" .) (include "etcd-rs.repaired" .)) }}
apiVersion: batch/v1
kind: Job
metadata:
  # `kubectl apply` creates hooks, too, and a job cannot be changed.
  name: {{ $name }}-shrink-{{ include "etcd-rs.checksum" . | trunc 4 }}
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if and $shrinks $isServing }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # The job must not remove members long after Helm has given up.
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {{ include "etcd-rs.podLabels" (list . (dict "app.kubernetes.io/component" "shrink") .Values.member.podLabels) }}
    spec:
      {{- include "etcd-rs.pod" . | nindent 6 }}
      restartPolicy: Never
      nodeSelector: {{ toJson .Values.member.nodeSelector }}
      tolerations: {{ toJson .Values.member.tolerations }}
      containers:
      - name: shrink
        {{- include "etcd-rs.container" . | nindent 8 }}
        command:
        - etcd-rs-ctl
        - member
        - shrink
        - $(VOTERS),$(OBSERVERS)
        - {{ quote $members }}
        - --endpoints={{ include "etcd-rs.endpoint" . }}
        env:
        - name: VOTERS
          valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: voters}}
        - name: OBSERVERS
          valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: observers, optional: true}}
        {{- include "etcd-rs.clientEnv" . | nindent 8 }}
        resources: {{ toJson .Values.backup.resources }}
      {{- if $role }}
        volumeMounts:
        - {name: {{ $role }}, mountPath: /etc/etcd-rs/{{ $role }}, readOnly: true}
      volumes: {{- include "etcd-rs.certificate" (list . $role) | nindent 6 }}
      {{- end }}
