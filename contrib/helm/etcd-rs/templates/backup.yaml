{{- $backup := .Values.backup }}
{{- $role := include "etcd-rs.ctlRole" . }}
{{- if and $backup.url (not (include "etcd-rs.repaired" .)) }}
{{- include "etcd-rs.checkBackupUrl" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "etcd-rs.name" . }}-backup
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
spec:
  # Two processes do no harm, so a new pod can start before the old one stops.
  replicas: 1
  selector:
    matchLabels:
      {{- include "etcd-rs.selector" . | nindent 6 }}
      app.kubernetes.io/component: backup
  template:
    metadata:
      labels: {{ include "etcd-rs.podLabels" (list . (dict "app.kubernetes.io/component" "backup") $backup.podLabels) }}
      annotations:
        # A new pod makes `helm upgrade --wait` wait until the restored cluster is saved.
        etcd-rs/request: {{ include "etcd-rs.requestNumber" . | quote }}
        {{- if and (not $role) (.Values.auth).rootPasswordSecret }}
        # A pod reads the password at its start, and any upgrade may come with a new one.
        etcd-rs/revision: {{ quote .Release.Revision }}
        {{- end }}
    spec:
      {{- include "etcd-rs.pod" . | nindent 6 }}
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
      - name: backup
        {{- include "etcd-rs.container" . | nindent 8 }}
        command:
        - etcd-rs-ctl
        - backup
        - run
        - {{ include "etcd-rs.backupUrl" . }}
        - --endpoints={{ include "etcd-rs.endpoint" . }}
        - --key-file=/etc/etcd-rs/key/backup.key
        - --retention={{ $backup.retention }}
        - --listen-metrics=0.0.0.0:2381
        {{- if and (not $role) (.Values.auth).rootPasswordSecret }}
        # The first login waits for members that are starting.
        - --dial-timeout=30s
        {{- end }}
        {{- range $backup.flags }}
        - {{ quote . }}
        {{- end }}
        env: {{- include "etcd-rs.clientEnv" . | nindent 8 }}
        {{- include "etcd-rs.items" $backup.extraEnv | nindent 8 }}
        {{- with $backup.envSecret }}
        envFrom: [{secretRef: {name: {{ quote . }}}}]
        {{- end }}
        ports:
        - {name: metrics, containerPort: 2381}
        readinessProbe:
          httpGet: {path: /readyz, port: metrics}
          periodSeconds: 5
          timeoutSeconds: 15
        resources: {{ toJson $backup.resources }}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: key, mountPath: /etc/etcd-rs/key, readOnly: true}
        {{- if $role }}
        - {name: {{ $role }}, mountPath: /etc/etcd-rs/{{ $role }}, readOnly: true}
        {{- end }}
        {{- include "etcd-rs.items" $backup.extraVolumeMounts | nindent 8 }}
      volumes:
      {{- include "etcd-rs.items" $backup.extraVolumes | nindent 6 }}
      - {name: tmp, emptyDir: {}}
      {{- include "etcd-rs.backupKey" . | nindent 6 }}
      {{- if $role }}
      {{- include "etcd-rs.certificate" (list . $role) | nindent 6 }}
      {{- end }}
{{- end }}
