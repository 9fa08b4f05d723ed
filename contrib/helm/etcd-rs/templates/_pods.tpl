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

{{/* The certificate for etcd-rs-ctl, or else the password of root. */}}
{{- define "etcd-rs.clientEnv" -}}
{{- $role := include "etcd-rs.ctlRole" . }}
{{- if $role -}}
- {name: ETCDCTL_CACERT, value: /etc/etcd-rs/{{ $role }}/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/etcd-rs/{{ $role }}/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/etcd-rs/{{ $role }}/tls.key}
{{- else if (.Values.auth).rootPasswordSecret -}}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ quote .Values.auth.rootPasswordSecret }}, key: {{ include "etcd-rs.passwordKey" . | quote }}}}
{{- end }}
{{- end }}

{{- define "etcd-rs.passwordKey" -}}
{{ .Values.auth.rootPasswordKey | default "password" }}
{{- end }}

{{/* The labels of a pod. Takes the root context, the labels that the chart needs, and those of the user. */}}
{{- define "etcd-rs.podLabels" -}}
{{- $root := first . }}
{{- merge (index . 1) (include "etcd-rs.selector" $root | fromYaml) (last . | default dict) (include "etcd-rs.labels" $root | fromYaml) | toJson }}
{{- end }}

{{/* Further items of a list. Takes those items. */}}
{{- define "etcd-rs.items" -}}
{{ with . }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* The volume of a certificate. Takes the root context and "peer", "server", "client" or "root". */}}
{{- define "etcd-rs.certificate" -}}
{{- $root := first . }}
{{- $role := last . -}}
- name: {{ $role }}
  secret:
    secretName: {{ get $root.Values.tls (print $role "Secret") | default (print (include "etcd-rs.name" $root) "-" $role) | quote }}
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
