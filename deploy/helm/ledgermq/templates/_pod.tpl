{{/*
The selector and pod template of a workload (see _objects.tpl). Further keys:
  container  the name of its container
  command    default: start.py with `program`
  settings   the configuration keys that the chart sets
  accounts   the keys of the Secret accounts.secretName that it needs, by variable
  probes     the default handler of each probe
  ports, env, mounts, volumes, spec, lifecycle: its own additions
*/}}
{{- define "ledgermq.pods" -}}
{{- $all := .root.Values -}}
{{- $mounts := concat (.mounts | default list) (.values.extraVolumeMounts | default list) -}}
{{- $volumes := concat (.volumes | default list) (.values.extraVolumes | default list) -}}
{{- range $path, $volume := include "ledgermq.commonVolumes" . | fromYaml }}
  {{- $mounts = append $mounts (dict "name" $volume.name "mountPath" $path) }}
  {{- $volumes = append $volumes $volume }}
{{- end -}}
selector:
  matchLabels: {app: {{ .name }}}
template:
  metadata:
    labels:
      {{- merge (dict "app" .name) (include "ledgermq.podLabels" . | fromYaml) (.values.podLabels | default dict) | toYaml | nindent 6 }}
    {{- with .values.podAnnotations }}
    annotations: {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    {{- .spec | default (dict "automountServiceAccountToken" false "enableServiceLinks" false) | toYaml | nindent 4 }}
    {{- range $key, $value := pick .values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" "terminationGracePeriodSeconds" }}
    {{- with $value }}
    {{- dict $key . | toYaml | nindent 4 }}
    {{- end }}
    {{- end }}
    {{- with $all.imagePullSecrets }}
    imagePullSecrets: {{- toYaml . | nindent 6 }}
    {{- end }}
    securityContext: {{- toYaml $all.podSecurityContext | nindent 6 }}
    affinity: {{- include "ledgermq.affinity" . | nindent 6 }}
    containers:
      - name: {{ .container }}
        image: {{ include "ledgermq.image" .root | quote }}
        imagePullPolicy: {{ $all.image.pullPolicy }}
        command: {{ .command | default (list "python" "/etc/ledgermq/start.py" .program (printf "/run/ledgermq/%s.conf" .component)) | toJson }}
        env:
          {{- if ne .component "updater" }}
          {{- include "ledgermq.env" . | trim | nindent 10 }}
          {{- end }}
          {{- with concat (.env | default list) (.values.extraEnv | default list) }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
        {{- with .values.extraEnvFrom }}
        envFrom: {{- toYaml . | nindent 10 }}
        {{- end }}
        ports:
          {{- toYaml (.ports | default list) | nindent 10 }}
          {{- if .program }}
          - {name: probes, containerPort: 10900}
          {{- end }}
          {{- if and .program $all.metrics.enabled }}
          - {name: metrics, containerPort: 5557}
          {{- end }}
        {{- merge (pick . "lifecycle") (pick .values "resources") (include "ledgermq.probes" . | fromJson) | toYaml | nindent 8 }}
        securityContext: {{- toYaml $all.securityContext | nindent 10 }}
        volumeMounts: {{- toYaml $mounts | nindent 10 }}
    volumes: {{- toYaml $volumes | nindent 6 }}
{{- end }}

{{/* The probes of the values, as JSON. Each gets its default handler, unless it has one of another kind. */}}
{{- define "ledgermq.probes" -}}
{{- $probes := dict }}
{{- range $kind, $given := pick .values "startupProbe" "readinessProbe" "livenessProbe" }}
  {{- if $given }}
    {{- $probe := dict }}
    {{- range $key, $value := $given }}
      {{- if not (kindIs "invalid" $value) }}
        {{- $_ := set $probe $key (deepCopy $value) }}
      {{- end }}
    {{- end }}
    {{- $default := get $.probes $kind | default dict }}
    {{- if not (omit (pick $probe "exec" "grpc" "httpGet" "tcpSocket") (keys $default | first | default "")) }}
      {{- $probe = merge $probe $default }}
    {{- end }}
    {{- $_ := set $probes $kind $probe }}
  {{- end }}
{{- end }}
{{- toJson $probes }}
{{- end }}

{{- define "ledgermq.image" -}}
{{- $image := .Values.image }}
{{- /* toJson writes a tag such as 20261226 without an exponent. */}}
{{- $tag := $image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}
{{- $image.repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ $tag }}{{ end }}
{{- end }}

{{/* By mount path. */}}
{{- define "ledgermq.commonVolumes" -}}
/tmp: {name: tmp, emptyDir: {}}
{{- if .program }}
/etc/ledgermq: {name: config, configMap: {name: {{ .root.Values.namePrefix }}ledgermq-start}}
# The configuration file contains secrets, so it stays off the disk.
/run/ledgermq: {name: run, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- end }}
{{- with and (ne .component "updater") .root.Values.tls.secretName }}
/etc/ledgermq-tls:
  name: tls
  secret:
    secretName: {{ quote . }}
    defaultMode: 0440
    # With this list, the pod's events name a missing key.
    items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}, {key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}

{{- define "ledgermq.affinity" -}}
{{- $required := list }}
{{- $preferred := list }}
{{- $topologyKeys := dict "host" "kubernetes.io/hostname" "zone" "topology.kubernetes.io/zone" }}
{{- range $level, $rule := .values.antiAffinity }}
  {{- $term := dict "topologyKey" (get $topologyKeys $level) "labelSelector" (dict "matchLabels" (dict "app" $.name)) }}
  {{- if eq $rule "required" }}
    {{- $required = append $required $term }}
  {{- else if eq $rule "preferred" }}
    {{- $preferred = append $preferred (dict "weight" 100 "podAffinityTerm" $term) }}
  {{- end }}
{{- end -}}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: {{- toYaml $required | nindent 4 }}
  preferredDuringSchedulingIgnoredDuringExecution: {{- toYaml $preferred | nindent 4 }}
{{- with .values.nodeAffinity }}
nodeAffinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
