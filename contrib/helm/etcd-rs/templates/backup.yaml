{{- $backup := .Values.backup }}
{{- if and $backup.url (not .Values.repair.member) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "etcd-rs.selector" . | nindent 4 }}
spec:
  # Two processes do no harm, so a new pod can start before the old one stops.
  replicas: 1
  selector:
    matchLabels:
      {{- include "etcd-rs.selector" . | nindent 6 }}
      app.kubernetes.io/component: backup
  template:
    metadata:
      labels:
        {{- include "etcd-rs.selector" . | nindent 8 }}
        app.kubernetes.io/component: backup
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
        - --endpoints={{ include "etcd-rs.scheme" . }}://{{ .Release.Name }}.{{ include "etcd-rs.domain" . }}:2379
        - --key-file=/etc/etcd-rs/key/backup.key
        - --retention={{ $backup.retention }}
        - --listen-metrics=0.0.0.0:2381
        {{- range $backup.flags }}
        - {{ quote . }}
        {{- end }}
        env: {{- include "etcd-rs.clientEnv" . | nindent 8 }}
        {{- with $backup.envSecret }}
        envFrom: [{secretRef: {name: {{ quote . }}}}]
        {{- end }}
        ports:
        - {name: metrics, containerPort: 2381}
        resources: {{ toJson $backup.resources }}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: key, mountPath: /etc/etcd-rs/key, readOnly: true}
        {{- if .Values.tls.enabled }}
        - {name: client, mountPath: /etc/etcd-rs/client, readOnly: true}
        {{- end }}
      volumes:
      - {name: tmp, emptyDir: {}}
      {{- include "etcd-rs.backupKey" . | nindent 6 }}
      {{- if .Values.tls.enabled }}
      {{- include "etcd-rs.certificate" (list . "client") | nindent 6 }}
      {{- end }}
{{- end }}
