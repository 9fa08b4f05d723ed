# Gives each member its name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcd-rs.name" . }}-members
  labels: {{- include "etcd-rs.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "etcd-rs.selector" . | nindent 4 }}
  ports:
  - {name: client, port: 2379, targetPort: client}
  - {name: peer, port: 2380, targetPort: peer}
{{- range $component, $name := dict "voter" (include "etcd-rs.service" .) "observer" (print (include "etcd-rs.name" .) "-observers") }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{- include "etcd-rs.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "etcd-rs.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  ports:
  - {name: client, port: 2379, targetPort: client}
{{- end }}
