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
    # The leader creates the slice from the Service if it is missing: Argo CD does not apply this kind.
    verbs: [create, patch]
  - {apiGroups: [""], resources: [services], resourceNames: [{{ $name }}], verbs: [get]}
  {{- if $workload.root.Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  # OpenShift demands this for the address of a pod.
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices/restricted], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $workload.name }}}]
{{- end }}
