{{/* Names, labels and addresses. Each template takes the root context. */}}

{{- define "etcd-rs.selector" -}}
app.kubernetes.io/name: etcd-rs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "etcd-rs.image" -}}
image: "{{ required "set image.repository to the image of etcd-rs in your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "etcd-rs.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The domain of the services. */}}
{{- define "etcd-rs.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The URL of the member $(MEMBER), without a port. */}}
{{- define "etcd-rs.ownUrl" -}}
{{ include "etcd-rs.scheme" . }}://$(MEMBER).{{ .Release.Name }}-members.{{ include "etcd-rs.domain" . }}
{{- end }}

{{/* All groups by the names of their StatefulSets, with the settings of `member` that they do not replace. */}}
{{- define "etcd-rs.groups" -}}
{{- $groups := dict }}
{{- range $name, $own := .Values.groups }}
{{- $group := merge (dict "replicas" 0) (deepCopy $.Values.member) }}
{{- range $key, $value := $own }}{{ $_ := set $group $key $value }}{{ end }}
{{- $set := printf "%s-%s" $.Release.Name $name }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $set) }}
{{- fail (printf "%s cannot name a StatefulSet: choose a release name that begins with a letter, has no dots, and has at most 51 characters together with the group" $set) }}
{{- end }}
{{- $_ := set $groups $set $group }}
{{- end }}
{{- toYaml $groups }}
{{- end }}

{{/* The voters, in the format of --initial-cluster. */}}
{{- define "etcd-rs.voters" -}}
{{- $voters := list }}
{{- range $set, $group := include "etcd-rs.groups" . | fromYaml }}
{{- range $number := until (ternary 0 (int $group.replicas) $group.observer) }}
{{- $name := printf "%s-%d" $set $number }}
{{- $voters = append $voters (printf "%s=%s:2380" $name (include "etcd-rs.ownUrl" $ | replace "$(MEMBER)" $name)) }}
{{- end }}
{{- end }}
{{- join "," $voters }}
{{- end }}
