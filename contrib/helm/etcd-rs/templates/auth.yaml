{{- define "etcd-rs.authPod" -}}
{{- $role := include "etcd-rs.ctlRole" . -}}
metadata:
  labels: {{ include "etcd-rs.podLabels" (list . (dict "app.kubernetes.io/component" "auth") .Values.member.podLabels) }}
spec:
  {{- include "etcd-rs.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  nodeSelector: {{ toJson .Values.member.nodeSelector }}
  tolerations: {{ toJson .Values.member.tolerations }}
  containers:
  - name: auth
    {{- include "etcd-rs.container" . | nindent 4 }}
    command:
    - etcd-rs-ctl
    - auth
    - enable
    - --root-password-file=/etc/etcd-rs/password/{{ include "etcd-rs.passwordKey" . }}
    - --endpoints={{ include "etcd-rs.endpoint" . }}
    - --dial-timeout=5m
    - --command-timeout=5m
    env: {{- include "etcd-rs.clientEnv" . | nindent 4 }}
    resources: {{ toJson .Values.member.resources }}
    volumeMounts:
    - {name: password, mountPath: /etc/etcd-rs/password, readOnly: true}
    {{- if $role }}
    - {name: {{ $role }}, mountPath: /etc/etcd-rs/{{ $role }}, readOnly: true}
    {{- end }}
  volumes:
  - name: password
    secret:
      secretName: {{ quote .Values.auth.rootPasswordSecret }}
      defaultMode: 288 # 0440
  {{- if $role }}
  {{- include "etcd-rs.certificate" (list . $role) | nindent 2 }}
  {{- end }}
{{- end }}

{{- if and (.Values.auth).rootPasswordSecret (not (include "etcd-rs.repaired" .)) }}
{{- $pod := include "etcd-rs.authPod" . }}
# The members enable authentication. This job applies a changed password.
# A hook would wait for the pods of a parent chart, which may wait for their login.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so each upgrade has its own.
  name: {{ include "etcd-rs.name" . }}-auth-{{ print .Release.Revision $pod | sha256sum | trunc 6 }}
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
spec:
  backoffLimit: 1000
  template: {{- $pod | nindent 4 }}
{{- end }}
