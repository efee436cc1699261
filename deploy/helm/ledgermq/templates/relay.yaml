{{- if (.Values.relay | default dict).enabled }}
{{- $workload := dict "root" . "name" (print .Values.namePrefix "mqrelay") "component" "relay" "values" (deepCopy .Values.relay) }}
{{- $pod := include "ledgermq.relayPod" . | fromYaml }}
{{- if eq .Values.relay.service.type "NodePort" }}
  {{- $address := (.Values.relay.settings | default dict).remotingAccessAddr }}
  {{- if not $address }}
    {{- fail "the relay's routes would name its pod. Set relay.settings.remotingAccessAddr to the address of a machine" }}
  {{- else if not (regexMatch "(^[^:]*|]):[0-9]+$" $address) }}
    {{- $host := contains ":" $address | ternary (printf "[%s]" (trimAll "[]" $address)) $address }}
    {{- $_ := set $workload.values.settings "remotingAccessAddr" (printf "%s:%d" $host (int .Values.relay.nodePort)) }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
  {{- with .Values.relay.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.relay.service.type }}
  selector: {app: {{ $workload.name }}}
  ports:
    {{- range $pod.ports }}
    - name: {{ .name }}
      port: {{ .containerPort }}
      {{- if eq $.Values.relay.service.type "NodePort" }}
      nodePort: {{ sub .containerPort 8080 | add $.Values.relay.nodePort }}
      {{- end }}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
spec:
  replicas: {{ .Values.relay.replicas }}
  {{- include "ledgermq.pods" (merge $workload $pod) | nindent 2 }}
{{- end }}

{{/* A port follows from the number of its broker group, so retiring a group moves no other. */}}
{{- define "ledgermq.relayPod" }}
{{- $groupPorts := list }}
container: mqproxy
program: mqproxy
ports:
  {{- range $number := until (int .Values.groups) }}
  {{- $port := add 8080 (mul 10 $number) }}
  {{- $groupPorts = append $groupPorts (printf "RaftNode%02d:%d" $number $port) }}
  - {name: group-{{ $number }}, containerPort: {{ $port }}}
  {{- if $.Values.relay.vipPorts }}
  - {name: vip-{{ $number }}, containerPort: {{ sub $port 2 }}}
  {{- end }}
  {{- end }}
settings:
  enableGrpc: "false"
  enableRemotingRelay: true
  remotingListenPort: 8080
  remotingGroupPorts: {{ join ";" $groupPorts | quote }}
  rocketMQClusterName: {{ quote .Values.clusterName }}
probes:
  readinessProbe: {tcpSocket: {port: group-0}}
  livenessProbe: {httpGet: {path: /alive, port: probes}}
# Until the Service sends no new client to this pod.
lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
{{- end }}
