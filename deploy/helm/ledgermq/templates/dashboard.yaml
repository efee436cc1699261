{{- if .Values.dashboard.enabled }}
{{- $workload := dict "root" . "name" (print .Values.namePrefix "ledgermq-dashboard") "component" "dashboard" "values" .Values.dashboard }}
{{ include "ledgermq.service" (list $workload 8080) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
spec:
  # Logins are in the memory of one process.
  replicas: 1
  {{- include "ledgermq.pods" (include "ledgermq.dashboardPod" . | fromYaml | merge $workload) | nindent 2 }}
{{- end }}

{{- define "ledgermq.dashboardPod" }}
{{- $secret := required "the dashboard needs users. Set dashboard.usersSecretName to a Secret with the key users.properties, a file that `ledgermq dashboard --add-user NAME --users users.properties` writes" .Values.dashboard.usersSecretName }}
container: dashboard
command: [ledgermq, dashboard, --host, 0.0.0.0, --users, /etc/ledgermq-dashboard/users.properties]
accounts: {LEDGERMQ_ACCESS_KEY: adminUser, LEDGERMQ_SECRET_KEY: adminPassword}
ports: [{name: http, containerPort: 8080}]
probes:
  readinessProbe: {httpGet: {path: /login, port: http}}
  livenessProbe: {httpGet: {path: /login, port: http}}
mounts: [{name: users, mountPath: /etc/ledgermq-dashboard}]
volumes:
  - name: users
    secret: {secretName: {{ quote $secret }}, defaultMode: 0440, items: [{key: users.properties, path: users.properties}]}
{{- end }}
