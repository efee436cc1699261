{{- include "ledgermq.checkGroups" . }}
{{- include "ledgermq.checkExistingGroups" . }}
{{- range $group := include "ledgermq.groups" . | fromJsonArray }}
{{- $name := $group.name }}
{{- $firstSize := include "ledgermq.firstVolumeSize" (list $ $group) }}
{{- $workload := dict "root" $ "name" $name "component" "broker" "values" $group.values "group" $group.id "port" $group.port "firstSize" $firstSize }}
{{- /* With the protocol, the ports equal those of an EndpointSlice that the leader has created, so an upgrade finds no conflict. */}}
{{- $ports := list (dict "name" "main" "port" $group.port "protocol" "TCP") (dict "name" "fast" "port" (sub $group.port 2) "protocol" "TCP") | toJson }}
{{- $pods := include "ledgermq.pods" (include "ledgermq.brokerPod" $workload | fromYaml | merge (dict) $workload) }}
{{- /* Of all that the updater depends on. An updater with another checksum does nothing, and is not ready. */}}
{{- $inputs := list $pods $group.values.replicas (include "ledgermq.maxUnavailable" $workload) $.Values.updater }}
{{- $checksum := print (toJson $inputs) ($.Files.Get "files/update.py") | sha256sum }}
---
{{ include "ledgermq.headlessService" (list $workload 40911) }}
{{- range until (int $group.values.replicas) }}
---
# Clients connect to each node here. A pod's address changes with each update, which Java clients notice up to 30 s later.
apiVersion: v1
kind: Service
metadata:
  {{- include "ledgermq.metadata" (list $workload (printf "%s-%d" $name .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }}}
  ports: {{ $ports }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ledgermq.metadata" (list $workload $name) | nindent 2 }}
  {{- with $group.values.serviceAccountAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- if $.Values.groupAddress.enabled }}
---
{{ include "ledgermq.groupAddress" (list $workload $ports) }}
{{- end }}
---
{{ include "ledgermq.disruptionBudget" $workload }}
{{- if $.Values.updater.enabled }}
---
{{ include "ledgermq.updater" (list $workload $checksum) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ledgermq.metadata" (list $workload $name) | nindent 2 }}
  annotations:
    ledgermq/fixed-values: {{ quote $group.fixed }}
    ledgermq/checksum: {{ quote $checksum }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $group.values.replicas }}
  # A new group starts when all its nodes are up.
  podManagementPolicy: Parallel
  # The updater replaces the pods.
  updateStrategy: {type: OnDelete}
  minReadySeconds: {{ $group.values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  {{- $pods | nindent 2 }}
  volumeClaimTemplates:
    - metadata:
        name: store
        {{- /* This template is immutable, and `helm template`, whose lookups are empty, cannot tell whether the group is new. */}}
        {{- if and $firstSize (lookup "apps/v1" "StatefulSet" $.Release.Namespace "") }}
        annotations: {ledgermq/first-volume-size: {{ quote $firstSize }}}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $group.values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $group.values.storage.size }}}
{{- end }}

{{- define "ledgermq.brokerPod" }}
{{- $all := .root.Values }}
{{- $movesAddress := and $all.groupAddress.enabled (not $all.outside.enabled) }}
container: broker
program: mqbroker
spec:
  serviceAccountName: {{ .name }}
  automountServiceAccountToken: {{ $movesAddress }}
  # start.py reads the addresses of the Services from these variables.
  enableServiceLinks: true
settings:
  brokerClusterName: {{ quote $all.clusterName }}
  enableDLegerCommitLog: true
  dLegerGroup: {{ .group }}
  listenPort: {{ .port }}
  storePathRootDir: /home/rocketmq/store
  {{- if $all.metrics.enabled }}
  metricsExporterType: PROM
  {{- end }}
  {{- if $all.peerAuth.secretName }}
  peerSecretFile: /etc/ledgermq-peer/peer.secret
  {{- end }}
  {{- if or $all.peerAuth.secretName (eq $all.peerAuth.mode "permissive") }}
  peerAuthMode: {{ $all.peerAuth.mode }}
  {{- end }}
accounts: {LEDGERMQ_ACCESS_KEY: adminUser, LEDGERMQ_SECRET_KEY: adminPassword, SERVER_PASSWORD: serverPassword}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: INITIAL_REPLICAS, value: {{ max .values.initialReplicas .values.listedReplicas | quote }}}
  {{- with .firstSize }}
  - {name: FIRST_VOLUME_SIZE, value: {{ quote . }}}
  {{- end }}
  {{- if $movesAddress }}
  - {name: LEADER_SERVICE, value: {{ .name }}-leader}
  {{- end }}
  {{- if $all.outside.enabled }}
  - {name: BROKER_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
  {{- end }}
ports:
  {{- range $name, $port := dict "main" .port "fast" (sub .port 2) }}
  - name: {{ $name }}
    containerPort: {{ $port }}
    {{- if $all.outside.enabled }}
    hostPort: {{ $port }}
    {{- end }}
  {{- end }}
  - {name: raft, containerPort: 40911}
probes:
  startupProbe: {tcpSocket: {port: main}}
  readinessProbe: {httpGet: {path: /ready, port: probes}}
  livenessProbe: {httpGet: {path: /alive, port: probes}}
mounts:
  - {name: store, mountPath: /home/rocketmq/store}
{{- with $all.peerAuth.secretName }}
  - {name: peer, mountPath: /etc/ledgermq-peer}
volumes:
  - name: peer
    secret: {secretName: {{ quote . }}, defaultMode: 0440, items: [{key: peer.secret, path: peer.secret}]}
{{- end }}
{{- end }}
