{{/*
Most named templates take a workload, which is a dict:
  root       the chart's context
  name       of its StatefulSet or Deployment; also the label `app`, its only selector, which must never change
  component  namesrv, broker, updater, proxy, relay or dashboard
  values     its section of the values
  group      of a broker: the name of its group
*/}}

{{/* No versions: a new version of the chart alone must not restart pods. */}}
{{- define "ledgermq.podLabels" -}}
app.kubernetes.io/name: ledgermq
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- with .group }}
ledgermq/group: {{ . }}
{{- end }}
{{- end }}

{{/* Takes a list: the workload, and the name of the object. `labels` is last, so that the caller can add some. */}}
{{- define "ledgermq.metadata" -}}
{{- $workload := first . -}}
{{- $root := $workload.root -}}
name: {{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "ledgermq.podLabels" $workload | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* DNS names for the pods of a StatefulSet, also before they are ready. Takes a list: the workload, and a port. */}}
{{- define "ledgermq.headlessService" -}}
{{- $workload := first . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $workload.name }}}
  ports: [{port: {{ last . }}}]
{{- end }}

{{/* The Service of a Deployment. Takes a list: the workload, and a port. */}}
{{- define "ledgermq.service" -}}
{{- $workload := first . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "ledgermq.metadata" (list $workload $workload.name) | nindent 2 }}
  {{- with $workload.values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $workload.values.service.type }}
  selector: {app: {{ $workload.name }}}
  ports: [{port: {{ last . }}}]
{{- end }}

{{/* How many pods a drain may stop; empty without a budget. A broker group of two needs both its nodes. */}}
{{- define "ledgermq.maxUnavailable" -}}
{{- $budget := .values.disruptionBudget | default dict }}
{{- if $budget.enabled }}
  {{- and (eq .component "broker") (eq (int .values.replicas) 2) | ternary 0 (int $budget.maxUnavailable) }}
{{- end }}
{{- end }}

{{- define "ledgermq.disruptionBudget" -}}
{{- if include "ledgermq.maxUnavailable" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ledgermq.metadata" (list . .name) | nindent 2 }}
spec:
  maxUnavailable: {{ include "ledgermq.maxUnavailable" . }}
  selector:
    matchLabels: {app: {{ .name }}}
{{- end }}
{{- end }}
