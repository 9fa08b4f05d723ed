{{/* The parts that all pods share. Each template takes the root context. */}}

{{- define "etcd-rs.pod" -}}
# A service with the name etcd would add variables that look like flags.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "etcd-rs.container" -}}
{{ include "etcd-rs.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The certificates for etcd-rs-ctl. */}}
{{- define "etcd-rs.clientEnv" -}}
{{- if .Values.tls.enabled -}}
- {name: ETCDCTL_CACERT, value: /etc/etcd-rs/client/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/etcd-rs/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/etcd-rs/client/tls.key}
{{- end }}
{{- end }}

{{/* The volume of a certificate. Takes the root context and "peer", "server" or "client". */}}
{{- define "etcd-rs.certificate" -}}
{{- $root := first . }}
{{- $role := last . -}}
- name: {{ $role }}
  secret:
    secretName: {{ get $root.Values.tls (print $role "Secret") | default (print $root.Release.Name "-" $role) | quote }}
    defaultMode: 288 # 0440
{{- end }}

{{- define "etcd-rs.backupKey" -}}
- name: key
  secret:
    secretName: {{ required "set backup.keySecret to a secret with the key backup.key" .Values.backup.keySecret | quote }}
    defaultMode: 288 # 0440
{{- end }}

{{- define "etcd-rs.backupUrl" -}}
{{- if not (regexMatch "^(s3|gs|az)://" .Values.backup.url) }}
{{- fail "set backup.url to s3://, gs:// or az:// and a bucket: a directory would end with its pod" }}
{{- end }}
{{- quote .Values.backup.url }}
{{- end }}
