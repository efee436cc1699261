{{/* The group address, and the right of the group's pods to move it. Takes a list: the workload, and the ports as JSON. */}}
{{- define "ledgermq.groupAddress" -}}
{{- $workload := first . -}}
{{- $name := print $workload.name "-leader" -}}
{{- $metadata := include "ledgermq.metadata" (list $workload $name) -}}
# No selector: the leader writes its pod into the EndpointSlice.
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  ports: {{ last . }}
---
# Without the field `endpoints`, so that an upgrade keeps what the leader has written.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  {{- $metadata | nindent 2 }}
    kubernetes.io/service-name: {{ $name }}
    endpointslice.kubernetes.io/managed-by: mqaddress
addressType: {{ $workload.root.Values.groupAddress.addressType }}
ports: {{ last . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [{{ $name }}]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $workload.name }}}]
{{- end }}
