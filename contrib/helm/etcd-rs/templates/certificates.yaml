{{- $tls := .Values.tls }}
{{- $given := compact (list $tls.peerSecret $tls.serverSecret $tls.clientSecret) }}
{{- if and $tls.enabled $given (ne (len $given) 3) }}
{{- fail "set all of tls.peerSecret, tls.serverSecret and tls.clientSecret, or none of them" }}
{{- else if and $tls.enabled (not $given) }}

{{- $name := .Release.Name }}
{{- $secrets := dict }}
{{- range $role := list "peer" "server" "client" }}
{{- with lookup "v1" "Secret" $.Release.Namespace (print $name "-" $role) }}{{ $_ := set $secrets $role .data }}{{ end }}
{{- end }}

{{- if not $secrets }}
{{- $days := 3650 }}
{{- $members := printf "*.%s-members.%s" $name (include "etcd-rs.domain" .) }}
{{- $hosts := list $members "localhost" }}
{{- range $service := list $name (print $name "-observers") }}
{{- range list "" (print "." $.Release.Namespace) (print "." $.Release.Namespace ".svc") (print "." (include "etcd-rs.domain" $)) }}
{{- $hosts = append $hosts (print $service .) }}
{{- end }}
{{- end }}
{{- $peers := genCA (print $name " peers") $days }}
{{- $clients := genCA (print $name " clients") $days }}
{{- range $role, $pair := dict
  "peer" (list $peers (genSignedCert (print $name "-peer") nil (list $members) $days $peers))
  "server" (list $clients (genSignedCert (print $name "-server") (list "127.0.0.1" "::1") $hosts $days $clients))
  "client" (list $clients (genSignedCert "root" nil nil $days $clients)) }}
{{- $_ := set $secrets $role (dict "ca.crt" (b64enc (first $pair).Cert) "tls.crt" (b64enc (last $pair).Cert) "tls.key" (b64enc (last $pair).Key)) }}
{{- end }}
{{- else if ne (len $secrets) 3 }}
{{- fail (printf "of the secrets %s-peer, %s-server and %s-client only some exist, and a new authority would lock out members or clients: put the others back, or set tls.peerSecret, tls.serverSecret and tls.clientSecret" $name $name $name) }}
{{- end }}

{{- range $role, $data := $secrets }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "etcd-rs.selector" $ | nindent 4 }}
  annotations:
    # The volumes outlast the release, too.
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
