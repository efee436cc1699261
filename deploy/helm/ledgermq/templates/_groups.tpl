{{/* The StatefulSet of a group: broker, broker-g1, … Takes a list: the chart's context, and a name such as RaftNode01. */}}
{{- define "ledgermq.groupName" -}}
{{ (first .).Values.namePrefix }}broker{{ with last . | trimPrefix "RaftNode" | atoi }}-g{{ . }}{{ end }}
{{- end }}

{{/*
The broker groups that are not retired, as JSON. Nothing in a group depends on the number of groups, so adding one restarts no pod.
Each group has ports of its own, so that groups with host ports can share machines.
*/}}
{{- define "ledgermq.groups" -}}
{{- $groups := list }}
{{- range $number := until (int .Values.groups) }}
  {{- $id := printf "RaftNode%02d" $number }}
  {{- if not (has $id $.Values.retiredGroups) }}
    {{- $name := include "ledgermq.groupName" (list $ $id) }}
    {{- $values := mergeOverwrite (deepCopy $.Values.broker) (get $.Values.groupOverrides $id | default dict) }}
    {{- $fixed := dict "clusterName" $.Values.clusterName "initialReplicas" $values.initialReplicas "storage" $values.storage }}
    {{- $port := add 10911 (mul 10 $number) }}
    {{- $groups = append $groups (dict "id" $id "name" $name "port" $port "values" $values "fixed" (toJson $fixed)) }}
  {{- end }}
{{- end }}
{{- toJson $groups }}
{{- end }}

{{/* Rejects values that contradict each other, which values.schema.json cannot express. */}}
{{- define "ledgermq.checkGroups" -}}
{{- range concat .Values.retiredGroups (keys .Values.groupOverrides) }}
  {{- if ge (trimPrefix "RaftNode" . | atoi) (int $.Values.groups) }}
    {{- fail (printf "retiredGroups or groupOverrides names %s, but groups=%v ends before it. groups counts retired groups too: raise it, or correct the name" . $.Values.groups) }}
  {{- end }}
{{- end }}
{{- range include "ledgermq.groups" . | fromJsonArray }}
  {{- $replicas := int .values.replicas }}
  {{- if lt $replicas (int .values.initialReplicas) }}
    {{- fail (printf "%s: broker.replicas=%d is below broker.initialReplicas=%v. For a new group, set both to the same number" .id $replicas .values.initialReplicas) }}
  {{- end }}
  {{- $minority := max 1 (div (sub $replicas 1) 2) }}
  {{- if gt (int .values.disruptionBudget.maxUnavailable) $minority }}
    {{- fail (printf "%s: broker.disruptionBudget.maxUnavailable lets a drain stop the majority of %d nodes. Set it to at most %d" .id $replicas $minority) }}
  {{- end }}
{{- else }}
  {{- fail "retiredGroups names every group. Raise groups, or use `helm uninstall`" }}
{{- end }}
{{- end }}

{{/* Compares the values with the groups that exist. `helm template` and `helm rollback` do not see those. */}}
{{- define "ledgermq.checkExistingGroups" -}}
{{- $wanted := dict }}
{{- range include "ledgermq.groups" . | fromJsonArray }}
  {{- $_ := set $wanted .name .fixed }}
{{- end }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $name := .metadata.name }}
  {{- $id := dig "labels" "ledgermq/group" "" .metadata }}
  {{- if and $id (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name) (not (has $id $.Values.retiredGroups)) }}
    {{- if not (hasKey $wanted $name) }}
      {{- fail (printf "these values would remove the broker group %s (StatefulSet %s). Restore groups and namePrefix. To remove the group, run `mqadmin retireGroup -b %s`, then add it to retiredGroups" $id $name $id) }}
    {{- end }}
    {{- $fixed := dig "annotations" "ledgermq/fixed-values" "" .metadata }}
    {{- if ne $fixed (get $wanted $name) }}
      {{- fail (printf "%s was created with %s, which cannot change to %s. Restore these values; groupOverrides sets them for single groups. For larger volumes, see docs/containers.md" $id $fixed (get $wanted $name)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
