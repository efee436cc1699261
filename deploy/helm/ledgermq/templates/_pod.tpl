{{/*
The selector and pod template of a workload (see _objects.tpl). Further keys:
  container  the name of its container
  command    default: start.py with `program`
  settings   the configuration keys that the chart sets
  accounts   the keys of the Secret accounts.secretName that it needs, by variable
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
          {{- include "ledgermq.env" . | trim | nindent 10 }}
          {{- with concat (.env | default list) (.values.extraEnv | default list) }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
        {{- with .values.extraEnvFrom }}
        envFrom: {{- toYaml . | nindent 10 }}
        {{- end }}
        ports:
          {{- toYaml .ports | nindent 10 }}
          {{- if and .program $all.metrics.enabled }}
          - {name: metrics, containerPort: 5557}
          {{- end }}
        {{- merge (pick . "lifecycle") (pick .values "resources" "startupProbe" "readinessProbe" "livenessProbe") | toYaml | nindent 8 }}
        securityContext: {{- toYaml $all.securityContext | nindent 10 }}
        volumeMounts: {{- toYaml $mounts | nindent 10 }}
    volumes: {{- toYaml $volumes | nindent 6 }}
{{- end }}

{{- define "ledgermq.image" -}}
{{- $image := .Values.image }}
{{- $image.repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}

{{/* By mount path. */}}
{{- define "ledgermq.commonVolumes" -}}
/tmp: {name: tmp, emptyDir: {}}
{{- if .program }}
/etc/ledgermq: {name: config, configMap: {name: {{ .root.Values.namePrefix }}ledgermq-start}}
# The configuration file contains secrets, so it stays off the disk.
/run/ledgermq: {name: run, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- end }}
{{- with .root.Values.tls.secretName }}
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
