{{/* The members restore the backup themselves. These templates give them what they need, and take the root context. */}}

{{/* repair.fromBackup is the earlier form of the first request. */}}
{{- define "etcd-rs.request" -}}
{{- $repair := .Values.repair }}
{{- if (.Values.restore).request }}{{ .Values.restore.request }}
{{- else if $repair.fromBackup }}1
{{- range $repair.exportFlags }}@{{ trimPrefix "--" . }}{{ end }}
{{- with $repair.bumpRevision }}@bump-revision={{ int64 . }}{{ end }}
{{- end }}
{{- end }}

{{- define "etcd-rs.requestNumber" -}}
{{ include "etcd-rs.request" . | splitList "@" | first | atoi }}
{{- end }}

{{/* The member that runs alone, if any. */}}
{{- define "etcd-rs.repaired" -}}
{{ if not .Values.repair.fromBackup }}{{ .Values.repair.member }}{{ end }}
{{- end }}

{{- define "etcd-rs.restoreFlags" -}}
{{- $restore := .Values.restore | default dict }}
{{- $url := .Values.backup.url }}
{{- $request := include "etcd-rs.request" . }}
{{- if and (not $url) (or $restore.automatic (and $request (not $restore.from) (not (hasSuffix "@empty" $request)))) }}
{{- fail "a restore needs backup.url, or restore.request with restore.from" }}
{{- end }}
{{- if and $restore.from (eq (trimSuffix "/" $restore.from) (trimSuffix "/" $url)) }}
{{- fail "this release would write into restore.from: give it another backup.url, or none. To restore its own backup, leave restore.from empty" }}
{{- end }}
{{- if $url }}
{{- $parents := "" }}
{{- range dir .Template.BasePath | splitList "/charts/" | rest }}{{ $parents = print $parents . "." }}{{ end }}
- {{ print "--backup-location=" $url | quote }}
- "--restore-hint=helm upgrade {{ .Release.Name }} CHART --namespace {{ .Release.Namespace }} --reuse-values --set {{ $parents }}restore.request={} --wait"
{{- end }}
{{- if or $url $restore.from }}
- --backup-key-file=/etc/etcd-rs/backup-key/backup.key
{{- end }}
{{- with $restore.from }}
- {{ print "--restore-from=" . | quote }}
{{- end }}
{{- with $request }}
- {{ print "--restore-request=" . | quote }}
{{- end }}
{{- if $restore.automatic }}
- --auto-restore
{{- end }}
{{- end }}

{{/*
Adds the access to the bucket to a group. Takes the root context and the group. The secrets are optional, because a member
with data must start without them. The backup keeps its disks to itself.
*/}}
{{- define "etcd-rs.addBucket" -}}
{{- $backup := (first .).Values.backup }}
{{- $group := last . }}
{{- $key := include "etcd-rs.backupKey" (first .) | fromYamlArray | first }}
{{- $volumes := list (dict "name" "backup-key" "secret" (set $key.secret "optional" true)) }}
{{- $mounts := list (dict "name" "backup-key" "mountPath" "/etc/etcd-rs/backup-key" "readOnly" true) }}
{{- range $volume := $backup.extraVolumes }}
{{- if or .secret .configMap .projected .csi }}
{{- $name := print "backup-" .name }}
{{- $volumes = append $volumes (merge (dict "name" $name) .) }}
{{- range $backup.extraVolumeMounts }}
{{- if eq .name $volume.name }}{{ $mounts = append $mounts (merge (dict "name" $name) .) }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- range $list, $items := dict "extraVolumes" $volumes "extraVolumeMounts" $mounts "extraEnv" $backup.extraEnv }}
{{- range $item := $items }}
{{- $own := get $group $list | default list }}
{{- $isNew := not (hasPrefix "ETCDCTL_" .name) }}
{{- range $own }}{{ if eq (.mountPath | default .name) ($item.mountPath | default $item.name) }}{{ $isNew = false }}{{ end }}{{ end }}
{{- if $isNew }}{{ $_ := set $group $list (append $own $item) }}{{ end }}
{{- end }}
{{- end }}
{{- with $backup.envSecret }}
{{- $_ := set $group "extraEnvFrom" (prepend ($group.extraEnvFrom | default list) (dict "secretRef" (dict "name" . "optional" true))) }}
{{- end }}
{{- $_ := set $group "serviceAccountName" $backup.serviceAccountName }}
{{- end }}

{{- define "etcd-rs.checksum" -}}
{{ toJson (list .Chart.Version .Values) | sha256sum | trunc 16 }}
{{- end }}

{{/*
Not empty if this upgrade restarts all members at once: it has a new request, or it changes a release without a ready voter.
A rolling update would wait forever for its first pod.
*/}}
{{- define "etcd-rs.restartsAll" -}}
{{- $isNew := false }}
{{- $isChanged := false }}
{{- $ready := 0 }}
{{- range $set, $group := include "etcd-rs.groups" . | fromYaml }}
{{- with and (not $group.observer) (lookup "apps/v1" "StatefulSet" $.Release.Namespace $set) }}
{{- $installed := .metadata.annotations | default dict }}
{{- $isNew = or $isNew (gt (include "etcd-rs.requestNumber" $ | atoi) (get $installed "etcd-rs/request" | atoi)) }}
{{- $isChanged = or $isChanged (ne (include "etcd-rs.checksum" $) (get $installed "etcd-rs/checksum")) }}
{{- $ready = add $ready (dig "status" "readyReplicas" 0 .) }}
{{- end }}
{{- end }}
{{- if or $isNew (and $isChanged (not $ready)) }}true{{ end }}
{{- end }}
