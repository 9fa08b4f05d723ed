{{- $tls := .Values.tls }}
{{- $given := compact (list $tls.peerSecret $tls.serverSecret $tls.clientSecret) }}
{{- if and $tls.enabled (or $given $tls.rootSecret) (ne (len $given) 3) (not (and $tls.peersOnly $tls.peerSecret)) }}
{{- fail "set all of tls.peerSecret, tls.serverSecret and tls.clientSecret, or none of them" }}
{{- else if and $tls.enabled (not $given) }}

{{- $name := include "etcd-rs.name" . }}
{{- $secrets := dict }}
{{- range $role := list "peer" "server" "client" }}
{{- with lookup "v1" "Secret" $.Release.Namespace (print $name "-" $role) }}{{ $_ := set $secrets $role .data }}{{ end }}
{{- end }}

{{- if not $secrets }}
{{- $days := 3650 }}
{{- $members := printf "*.%s-members.%s" $name (include "etcd-rs.domain" .) }}
{{- $hosts := list $members "localhost" }}
{{- range $service := list (include "etcd-rs.service" .) (print $name "-observers") }}
{{- range list "" (print "." $.Release.Namespace) (print "." $.Release.Namespace ".svc") (print "." (include "etcd-rs.domain" $)) }}
{{- $hosts = append $hosts (print $service .) }}
{{- end }}
{{- end }}
{{- $peers := genCA (print $name " peers") $days }}
{{- $clients := genCA (print $name " clients") $days }}
{{- /* The JSON API refuses a certificate with a common name while authentication is enabled. */}}
{{- range $role, $pair := dict
  "peer" (list $peers (genSignedCert (print $name "-peer") nil (list $members) $days $peers))
  "server" (list $clients (genSignedCert (print $name "-server") (list "127.0.0.1" "::1") $hosts $days $clients))
  "client" (list $clients (genSignedCert "" nil (list (print $name "-client")) $days $clients))
  "root" (list $clients (genSignedCert "root" nil nil $days $clients)) }}
{{- $_ := set $secrets $role (dict "ca.crt" (b64enc (first $pair).Cert) "tls.crt" (b64enc (last $pair).Cert) "tls.key" (b64enc (last $pair).Key)) }}
{{- end }}
{{- else if ne (len $secrets) 3 }}
{{- fail (printf "of the secrets %s-peer, %s-server and %s-client only some exist, and a new CA would lock out members or clients: put the others back, or set tls.peerSecret, tls.serverSecret and tls.clientSecret" $name $name $name) }}
{{- else }}
{{- /* In a release of the first chart, the certificate for clients is that of root. */}}
{{- $_ := set $secrets "root" ((lookup "v1" "Secret" .Release.Namespace (print $name "-root")).data | default $secrets.client) }}
{{- end }}

{{- range $role, $data := $secrets }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "etcd-rs.labels" $ | nindent 4 }}
  annotations:
    # The volumes outlast the release, too.
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
