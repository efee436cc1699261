{{- $name := print .Values.namePrefix "namesrv" }}
{{- $workload := dict "root" . "name" $name "component" "namesrv" "values" .Values.namesrv }}
# For clients: any name server.
apiVersion: v1
kind: Service
metadata:
  {{- include "ledgermq.metadata" (list $workload (print .Values.namePrefix "ledgermq")) | nindent 2 }}
spec:
  selector: {app: {{ $name }}}
  {{- if .Values.outside.enabled }}
  type: NodePort
  ports: [{port: 9876, nodePort: {{ .Values.outside.namesrvNodePort }}}]
  {{- else }}
  type: ClusterIP
  ports: [{port: 9876}]
  {{- end }}
---
{{ include "ledgermq.headlessService" (list $workload 9876) }}
---
{{ include "ledgermq.disruptionBudget" $workload }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ledgermq.metadata" (list $workload $name) | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.namesrv.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.namesrv.minReadySeconds }}
  {{- include "ledgermq.pods" (include "ledgermq.namesrvPod" . | fromYaml | merge $workload) | nindent 2 }}

{{- define "ledgermq.namesrvPod" }}
container: namesrv
program: mqnamesrv
settings: {listenPort: 9876, kvConfigPath: /home/rocketmq/namesrv/kvConfig.json}
{{- /* Only when the brokers check accounts, because they confirm the keys of operators. */}}
{{- if .Values.accounts.enforce }}
accounts: {SERVER_PASSWORD: serverPassword}
{{- end }}
ports: [{name: main, containerPort: 9876}]
probes:
  readinessProbe: {tcpSocket: {port: main}}
  livenessProbe: {httpGet: {path: /alive, port: probes}}
mounts: [{name: kv-config, mountPath: /home/rocketmq/namesrv}]
volumes: [{name: kv-config, emptyDir: {}}]
{{- end }}
