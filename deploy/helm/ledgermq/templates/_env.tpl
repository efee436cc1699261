{{/*
All settings are variables of the pod template, so a changed setting starts an update, and reaches no pod before its turn.
The server, its probes and `kubectl exec … mqadmin` share the name servers, the TLS settings and the admin account.
*/}}
{{- define "ledgermq.env" -}}
{{- $all := .root.Values }}
{{- $servers := list }}
{{- range until (int $all.namesrv.replicas) }}
  {{- $servers = append $servers (printf "%snamesrv-%d.%snamesrv:9876" $all.namePrefix . $all.namePrefix) }}
{{- end }}
{{- if ne .component "namesrv" }}
- {name: NAMESRV_ADDR, value: {{ join ";" $servers | quote }}}
{{- end }}
{{- if $all.tls.secretName }}
- name: JAVA_OPT
  value: >-
    -Dtls.server.mode={{ $all.tls.mode }}
    -Dtls.server.need.client.auth={{ $all.tls.clientAuth }}
    -Dtls.server.certPath=/etc/ledgermq-tls/tls.crt
    -Dtls.server.keyPath=/etc/ledgermq-tls/tls.key
    -Dtls.server.trustCertPath=/etc/ledgermq-tls/ca.crt
{{- end }}
{{- if include "ledgermq.accountsSecret" .root }}
{{- range $variable, $key := .accounts }}
- name: {{ $variable }}
  valueFrom:
    secretKeyRef: {name: {{ quote $all.accounts.secretName }}, key: {{ $key }}}
{{- if eq $key "serverPassword" }}
- name: ACCEPTED_SERVER_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote $all.accounts.secretName }}, key: acceptedServerPassword, optional: true}
{{- end }}
{{- end }}
{{- end }}
{{- if .program }}
- {name: LEDGERMQ_PROBE_PORT, value: "10900"}
{{- include "ledgermq.settings" . }}
{{- end }}
{{- end }}

{{/* The name of the Secret with the accounts, or nothing. A new release must say which it wants. */}}
{{- define "ledgermq.accountsSecret" -}}
{{- $name := .Values.accounts.secretName }}
{{- if and .Release.IsInstall (not $name) }}
  {{- fail "without accounts, every pod could read and change all messages. Set accounts.secretName to a Secret (docs/containers.md), or to \"none\" to accept that" }}
{{- end }}
{{- if ne (toString $name) "none" }}{{ $name | default "" }}{{ end }}
{{- end }}

{{/* The variables that files/start.py writes into the configuration file. */}}
{{- define "ledgermq.settings" -}}
{{- $all := .root.Values }}
{{- $own := deepCopy .settings }}
{{- $reserved := list "namesrvAddr" "bindAddress" "dLegerPeers" "dLegerSelfId" "brokerName" "brokerIP1" "groupAddress" "groupAddressCommand" }}
{{- if $all.metrics.enabled }}
  {{- $_ := set $own "metricsPromExporterPort" 5557 }}
{{- end }}
{{- if and .accounts (include "ledgermq.accountsSecret" .root) }}
  {{- if ne .component "namesrv" }}
    {{- $_ := set $own "authenticationEnabled" $all.accounts.enforce }}
    {{- $_ := set $own "authorizationEnabled" $all.accounts.enforce }}
  {{- end }}
  {{- $reserved = concat $reserved (list "initAuthenticationUser" "innerClientAuthenticationCredentials" "innerAcceptedCredentials") }}
{{- end }}
{{- $plain := .values.settings | default dict }}
{{- $secret := .values.secretSettings | default dict }}
{{- range keys $plain $secret }}
  {{- if or (hasKey $own .) (has . $reserved) }}
    {{- fail (printf "the chart manages the key %s. Remove it from %s.settings and secretSettings, and see values.yaml for the value that controls it" . $.component) }}
  {{- else if and (hasKey $plain .) (hasKey $secret .) }}
    {{- fail (printf "%s is in both %s.settings and secretSettings. Remove one of them" . $.component) }}
  {{- end }}
{{- end }}
{{- range $key, $value := mergeOverwrite $own $plain }}
{{- /* toJson writes large numbers without an exponent. Kubernetes expands $(NAME), and reads $$ as $. */}}
- {name: SETTING_{{ $key }}, value: {{ ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$" | toJson }}}
{{- end }}
{{- range $key, $reference := $secret }}
- name: SETTING_{{ $key }}
  valueFrom:
    secretKeyRef: {{ toJson $reference }}
{{- end }}
{{- end }}
