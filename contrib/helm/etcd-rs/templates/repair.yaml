{{/* A pod outside the StatefulSets, so that --force-new-cluster reaches one member and ends with the repair. */}}
{{- $repair := .Values.repair }}
{{- if include "etcd-rs.repaired" . }}
{{- if not (contains (print "," $repair.member "=") (print "," (include "etcd-rs.voters" .))) }}
{{- fail (printf "repair.member is %q, which is not the pod of a voter, such as %s" $repair.member (include "etcd-rs.voters" . | splitList "=" | first)) }}
{{- end }}
{{- $group := get (include "etcd-rs.groups" . | fromYaml) (regexReplaceAll "-[0-9]+$" $repair.member "") }}
{{- $name := print (include "etcd-rs.name" .) "-repair" }}
{{- $checksum := include "etcd-rs.checksum" . }}
{{- /* A pod cannot be changed, so a corrected repair takes the other one of two names. */}}
{{- range $installed, $other := dict $name (print $name "-again") (print $name "-again") $name }}
{{- with $pod := lookup "v1" "Pod" $.Release.Namespace $installed }}
{{- if not .metadata.deletionTimestamp }}
{{- $name = ternary $installed $other (eq $checksum (dig "metadata" "annotations" "etcd-rs/checksum" "" .)) }}
{{- range .status.containerStatuses }}
{{- if and .ready (eq .name "etcd-rs") (ne $pod.spec.hostname $repair.member) }}
{{- fail (printf "%[1]s is a cluster of its own already, and %[2]s would become a second one. Continue with %[1]s, or first give %[1]s a new volume as docs/helm.md says; its pod is %[3]s" $pod.spec.hostname $repair.member $installed) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  labels: {{ include "etcd-rs.podLabels" (list . (dict "app.kubernetes.io/component" "repair") $group.podLabels) }}
  annotations:
    etcd-rs/checksum: {{ quote $checksum }}
spec:
  hostname: {{ $repair.member }}
  subdomain: {{ include "etcd-rs.name" . }}-members
  {{- include "etcd-rs.member" (dict "root" . "group" $group "alone" $repair.member) | nindent 2 }}
  - name: data
    persistentVolumeClaim: {claimName: data-{{ $repair.member }}}
{{- else if and $repair.fromBackup (not $repair.member) }}
{{- fail "repair.fromBackup needs repair.member" }}
{{- end }}
