{{- $metadata := include "ledgermq.metadata" (list (dict "root" . "component" "metrics") (print .Values.namePrefix "ledgermq-metrics")) }}
{{- if .Values.metrics.enabled }}
# Every pod that has a port `metrics`, also while it is not ready.
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ledgermq
    app.kubernetes.io/instance: {{ quote .Release.Name }}
  ports: [{name: metrics, port: 5557, targetPort: metrics}]
{{- end }}
{{- if .Values.metrics.serviceMonitor.enabled }}
{{- if not .Values.metrics.enabled }}
  {{- fail "metrics.serviceMonitor.enabled has nothing to scrape. Set metrics.enabled=true too" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $metadata | nindent 2 }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # job="ledgermq", which deploy/prometheus/alerts.yml and deploy/grafana.json select.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      app.kubernetes.io/component: metrics
  endpoints:
    - {port: metrics, path: /metrics, interval: {{ .Values.metrics.serviceMonitor.interval }}}
{{- end }}
