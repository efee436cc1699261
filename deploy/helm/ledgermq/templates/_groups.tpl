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
  {{- if not (has $id ($.Values.retiredGroups | default list)) }}
    {{- $name := include "ledgermq.groupName" (list $ $id) }}
    {{- $own := get ($.Values.groupOverrides | default dict) $id | default dict }}
    {{- $common := deepCopy $.Values.broker }}
    {{- /* A group's own nodeSelector and probe handlers replace the common ones; everything else is merged. */}}
    {{- if hasKey $own "nodeSelector" }}
      {{- $_ := unset $common "nodeSelector" }}
    {{- end }}
    {{- range $kind, $probe := pick $own "startupProbe" "readinessProbe" "livenessProbe" }}
      {{- if pick ($probe | default dict) "exec" "grpc" "httpGet" "tcpSocket" }}
        {{- $_ := set $common $kind (omit (get $common $kind | default dict) "exec" "grpc" "httpGet" "tcpSocket") }}
      {{- end }}
    {{- end }}
    {{- $values := mergeOverwrite $common $own }}
    {{- $fixed := dict "clusterName" $.Values.clusterName "initialReplicas" $values.initialReplicas "storage" $values.storage }}
    {{- $port := add 10911 (mul 10 $number) }}
    {{- $groups = append $groups (dict "id" $id "name" $name "port" $port "values" $values "fixed" (toJson $fixed)) }}
  {{- end }}
{{- end }}
{{- toJson $groups }}
{{- end }}

{{/*
The size of a group's volumes at its creation, if files/start.py may choose smaller log files for it; else nothing. The claims keep it
in an annotation, because they outlast the StatefulSet. `helm template` sees neither. Takes a list: the chart's context, and a group.
*/}}
{{- define "ledgermq.firstVolumeSize" -}}
{{- $namespace := (first .).Release.Namespace }}
{{- $group := last . }}
{{- $claims := lookup "apps/v1" "StatefulSet" $namespace $group.name | dig "spec" "volumeClaimTemplates" list }}
{{- range $ordinal := until (ternary 0 (int $group.values.replicas) (not (empty $claims))) }}
  {{- with lookup "v1" "PersistentVolumeClaim" $namespace (printf "store-%s-%d" $group.name $ordinal) }}
    {{- $claims = append $claims . }}
  {{- end }}
{{- end }}
{{- if $claims }}
  {{- dig "metadata" "annotations" "ledgermq/first-volume-size" "" (first $claims) }}
{{- else if regexMatch "^([0-9.]+M|[0-4](\\.[0-9]+)?G)i?$" $group.values.storage.size }}
  {{- $group.values.storage.size }}
{{- end }}
{{- end }}

{{/* Rejects values that contradict each other, which values.schema.json cannot express. */}}
{{- define "ledgermq.checkGroups" -}}
{{- range concat (.Values.retiredGroups | default list) (keys (.Values.groupOverrides | default dict)) }}
  {{- if ge (trimPrefix "RaftNode" . | atoi) (int $.Values.groups) }}
    {{- fail (printf "retiredGroups or groupOverrides names %s, but groups=%v ends before it. groups counts retired groups too: raise it, or correct the name" . $.Values.groups) }}
  {{- end }}
{{- end }}
{{- range include "ledgermq.groups" . | fromJsonArray }}
  {{- $replicas := int .values.replicas }}
  {{- if lt $replicas (int .values.initialReplicas) }}
    {{- fail (printf "%s: broker.replicas=%d is below broker.initialReplicas=%v. For a new group, set both to the same number" .id $replicas .values.initialReplicas) }}
  {{- end }}
  {{- if gt (int .values.listedReplicas) $replicas }}
    {{- fail (printf "%s: broker.listedReplicas=%v is above broker.replicas=%d, so dLegerPeers would name pods that do not exist. Lower it" .id .values.listedReplicas $replicas) }}
  {{- end }}
  {{- $minority := max 1 (div (sub $replicas 1) 2) }}
  {{- if gt (int (.values.disruptionBudget | default dict).maxUnavailable) $minority }}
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
  {{- $_ := set $wanted .name . }}
{{- end }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $name := .metadata.name }}
  {{- $id := dig "labels" "ledgermq/group" "" .metadata }}
  {{- if and $id (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name) (not (has $id ($.Values.retiredGroups | default list))) }}
    {{- if not (hasKey $wanted $name) }}
      {{- fail (printf "these values would remove the broker group %s (StatefulSet %s). Restore groups and namePrefix. To remove the group, run `mqadmin retireGroup -b %s`, then add it to retiredGroups" $id $name $id) }}
    {{- end }}
    {{- $fixed := dig "annotations" "ledgermq/fixed-values" "" .metadata }}
    {{- $group := get $wanted $name }}
    {{- if ne $fixed $group.fixed }}
      {{- fail (printf "%s was created with %s, which cannot change to %s. Restore these values; groupOverrides sets them for single groups. For larger volumes, see docs/reference/helm-chart.md" $id $fixed $group.fixed) }}
    {{- end }}
    {{- /* Only members are ready. A member without a pod would count as a node that is down. */}}
    {{- range $ordinal := untilStep (int $group.values.replicas) (int .spec.replicas) 1 }}
      {{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) | dig "status" "conditions" list }}
        {{- if and (eq .type "Ready") (eq .status "True") }}
          {{- fail (printf "these values would stop %s-%d, which is a member of %s. Run `mqadmin removePeer -b %s -i n%d`, and wait until the pod is not ready" $name $ordinal $id $id $ordinal) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
