{{/* Names, labels and addresses. Each template takes the root context.
`helm upgrade --reuse-values` keeps the defaults of the installed chart, so all templates must work without newer values. */}}

{{/* The beginning of all names. Volumes and the addresses of members depend on it, so its default must never change. */}}
{{- define "etcd-rs.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains (.Values.nameOverride | default "") .Release.Name }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- end }}
{{- end }}

{{/*
The name of the service for clients, and of the other objects without a suffix. By Helm's convention, a parent chart
takes the name of the release if that contains its own name. A service that is installed already keeps its name.
*/}}
{{- define "etcd-rs.service" -}}
{{- $name := include "etcd-rs.name" . }}
{{- $isTaken := false }}
{{- if and (eq $name .Release.Name) (not .Values.fullnameOverride) }}
{{- range splitList "/charts/" .Template.BasePath | initial }}{{ $isTaken = or $isTaken (contains . $name) }}{{ end }}
{{- end }}
{{- if $isTaken }}
{{- $installed := lookup "v1" "Service" .Release.Namespace $name }}
{{- $isTaken = ne "etcd-rs" (dig "spec" "selector" "app.kubernetes.io/name" "" $installed) }}
{{- end }}
{{- $name }}{{ if $isTaken }}-{{ .Chart.Name | kebabcase }}{{ end }}
{{- end }}

{{/* The instance is not the release, because a parent chart may include several clusters. */}}
{{- define "etcd-rs.selector" -}}
app.kubernetes.io/name: etcd-rs
app.kubernetes.io/instance: {{ include "etcd-rs.name" . | quote }}
{{- end }}

{{- define "etcd-rs.labels" -}}
{{ merge (include "etcd-rs.selector" . | fromYaml) (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- define "etcd-rs.image" -}}
image: "{{ required "set image.repository to the image of etcd-rs in your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "etcd-rs.peerScheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "etcd-rs.clientScheme" -}}
{{ if include "etcd-rs.ctlRole" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* The certificate of etcd-rs-ctl: "root" or "client"; empty if clients use no TLS. */}}
{{- define "etcd-rs.ctlRole" -}}
{{- $tls := .Values.tls }}
{{- if and $tls.enabled (not $tls.peersOnly) }}{{ if and $tls.clientSecret (not $tls.rootSecret) }}client{{ else }}root{{ end }}{{ end }}
{{- end }}

{{/* The domain of the services. */}}
{{- define "etcd-rs.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The URL of the service for clients. */}}
{{- define "etcd-rs.endpoint" -}}
{{ include "etcd-rs.clientScheme" . }}://{{ include "etcd-rs.service" . }}.{{ include "etcd-rs.domain" . }}:2379
{{- end }}

{{/* The peer URL of the member $(MEMBER), without a port. */}}
{{- define "etcd-rs.ownUrl" -}}
{{ include "etcd-rs.peerScheme" . }}://{{ include "etcd-rs.ownHost" . }}
{{- end }}

{{- define "etcd-rs.ownHost" -}}
$(MEMBER).{{ include "etcd-rs.name" . }}-members.{{ include "etcd-rs.domain" . }}
{{- end }}

{{/* All groups by the names of their StatefulSets, with the settings of `member` that they do not replace. */}}
{{- define "etcd-rs.groups" -}}
{{- $groups := dict }}
{{- range $name, $own := .Values.groups }}
{{- $group := merge (dict "replicas" 0) (deepCopy $.Values.member) }}
{{- range $key, $value := $own }}{{ $_ := set $group $key $value }}{{ end }}
{{- $set := printf "%s-%s" (include "etcd-rs.name" $) $name }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $set) }}
{{- fail (printf "%s cannot name a StatefulSet: choose a release name or a fullnameOverride that begins with a letter, has only lowercase letters, digits and hyphens, and has at most 51 characters together with the group" $set) }}
{{- end }}
{{- if and (not $group.observer) (or $.Values.backup.url ($.Values.restore).from) }}{{ include "etcd-rs.addBucket" (list $ $group) }}{{ end }}
{{- $_ := set $groups $set $group }}
{{- end }}
{{- toYaml $groups }}
{{- end }}

{{- define "etcd-rs.voters" -}}
{{ include "etcd-rs.memberList" (list . false) }}
{{- end }}

{{- define "etcd-rs.observers" -}}
{{ include "etcd-rs.memberList" (list . true) }}
{{- end }}

{{/* Members in the format of --initial-cluster. Takes the root context, and whether they are the observers. */}}
{{- define "etcd-rs.memberList" -}}
{{- $root := first . }}
{{- $members := list }}
{{- range $set, $group := include "etcd-rs.groups" $root | fromYaml }}
{{- range $number := until (ternary (int $group.replicas) 0 (eq $group.observer (last $))) }}
{{- $name := printf "%s-%d" $set $number }}
{{- $members = append $members (printf "%s=%s:2380" $name (include "etcd-rs.ownUrl" $root | replace "$(MEMBER)" $name)) }}
{{- end }}
{{- end }}
{{- join "," $members }}
{{- end }}
