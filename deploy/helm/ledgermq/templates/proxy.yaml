{{- if .Values.proxy.enabled }}
{{- $workload := dict "root" . "name" (print .Values.namePrefix "mqproxy") "component" "proxy" "values" .Values.proxy }}
{{ include "ledgermq.service" (list $workload 8081) }}
---
{{ include "ledgermq.disruptionBudget" $workload }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  {{- include "ledgermq.pods" (include "ledgermq.proxyPod" . | fromYaml | merge $workload) | nindent 2 }}
{{- end }}

{{- define "ledgermq.proxyPod" }}
container: mqproxy
program: mqproxy
settings: {grpcServerPort: 8081, rocketMQClusterName: {{ quote .Values.clusterName }}}
accounts: {SERVER_PASSWORD: serverPassword}
ports: [{name: grpc, containerPort: 8081}]
probes:
  readinessProbe: {tcpSocket: {port: grpc}}
  livenessProbe: {httpGet: {path: /alive, port: probes}}
# Until the Service sends no new client to this pod.
lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
{{- end }}
