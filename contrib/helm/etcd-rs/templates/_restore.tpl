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
{{- /* The schema keeps this value, because --reuse-values brings its empty default from earlier charts. */}}
{{- if $restore.automatic }}
{{- fail "restore.automatic no longer exists, because it could create a second primary. Remove it, and restore with restore.request" }}
{{- end }}
{{- if and (not $url) $request (not $restore.from) (not (has "empty" (splitList "@" $request))) }}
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
{{- end }}

{{/*
Refuses to begin saving where another release saves. Helm may lack the right to look into other namespaces. Other settings
for the bucket may lead to another server. With repair.fromBackup, a new release takes the place of the old one.
*/}}
{{- define "etcd-rs.checkBackupUrl" -}}
{{- $backup := .Values.backup }}
{{- $url := trimSuffix "/" $backup.url }}
{{- $writers := list }}
{{- range (lookup "apps/v1" "Deployment" .Release.Namespace "").items }}
{{- if and .spec.replicas (eq "etcd-rs" (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" .)) }}
{{- $container := first .spec.template.spec.containers }}
{{- $secret := $container.envFrom | default (list dict) | first | dig "secretRef" "name" "" }}
{{- $isSame := and (or (has $url $container.command) (has (print $url "/") $container.command)) (eq $secret ($backup.envSecret | default "")) }}
{{- range $backup.extraEnv }}{{ $isSame = and $isSame (has . $container.env) }}{{ end }}
{{- if $isSame }}{{ $writers = append $writers .metadata.name }}{{ end }}
{{- end }}
{{- end }}
{{- if and $writers (not (has (print (include "etcd-rs.name" .) "-backup") $writers)) (not .Values.repair.fromBackup) }}
{{- fail (printf "the deployment %[1]s saves another cluster to %[2]s. Give this release its own backup.url; for a copy of the data, add restore.from=%[2]s. If this release replaces that cluster, scale %[1]s to 0 first" (first $writers) $url) }}
{{- end }}
{{- end }}

{{/* Refuses another point for the request with which voters serve. They would ignore it, and Helm would report success. */}}
{{- define "etcd-rs.checkRequest" -}}
{{- $request := include "etcd-rs.request" . }}
{{- $number := include "etcd-rs.requestNumber" . }}
{{- range $set, $group := include "etcd-rs.groups" . | fromYaml }}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $set }}
{{- if and (contains "@" $request) (dig "status" "readyReplicas" 0 $installed) (eq $number (dig "metadata" "annotations" "etcd-rs/request" "" $installed)) }}
{{- $running := "" }}
{{- range (first $installed.spec.template.spec.containers).command }}
{{- if hasPrefix "--restore-request=" . }}{{ $running = trimPrefix "--restore-request=" . }}{{ end }}
{{- end }}
{{- if not (or $group.observer (eq $running $request)) }}
{{- fail (printf "restore request %[1]s is done already. To restore this point, set restore.request=%[2]d%[3]s. To keep the data, set restore.request=%[4]s" $number (add1 (atoi $number)) (trimPrefix $number $request) $running) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Refuses a request that leaves out a voter, unless the voters have served with it. That voter would keep its data, and form a
second cluster when it returns.
*/}}
{{- define "etcd-rs.checkVoters" -}}
{{- $installed := (lookup "v1" "ConfigMap" .Release.Namespace (print (include "etcd-rs.name" .) "-members")).data | default dict }}
{{- if and (include "etcd-rs.request" .) (include "etcd-rs.restartsAll" .) (not (include "etcd-rs.repaired" .)) }}
{{- range $installed.voters | default "" | splitList "," | compact }}
{{- if not (has . (include "etcd-rs.voters" $ | splitList ",")) }}
{{- fail (printf "a restore needs every voter, and these values leave out %s, whose old data could form a second cluster. Keep the replicas, and scale down after the restore. If too few nodes are left, add --set member.spreadBy= and give each Pending pod a new volume; see docs/helm.md" (splitList "=" . | first)) }}
{{- end }}
{{- end }}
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
