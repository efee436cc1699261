# docs/containers.md describes the procedures. Secrets are referenced by name; the chart creates none.

# For the `condition` of a parent chart; this chart does not read it.
enabled: true

image:
  # Build deploy/container/Dockerfile, and push it to your registry.
  repository: ledgermq
  # Default: the chart's appVersion. A digest (sha256:…) overrides the tag.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Starts the name of every object, such as "shop-". Needed for a second release in one namespace.
namePrefix: ""
clusterName: RaftCluster

# Number of broker groups, retired ones included: RaftNode00, RaftNode01, …
groups: 1
# Groups for which `mqadmin retireGroup` has finished, such as [RaftNode00]. Their pods are removed; their volumes stay.
retiredGroups: []
# Values of `broker` for single groups, such as {RaftNode01: {storage: {size: 100Gi}}}. They are merged into the common
# ones, except that a nodeSelector replaces the common one.
groupOverrides: {}

broker:
  # Nodes of each group. Those beyond initialReplicas become members by `mqadmin addPeer`.
  replicas: 3
  # Nodes that create a group. This value and `storage` are fixed once the group exists.
  initialReplicas: 3
  # Nodes in each pod's dLegerPeers, if more. Set it only when `addPeer` or `doctor` asks for that.
  listedReplicas: 0
  storage:
    # A new group with less than 4Gi gets smaller log files, and keeps them.
    size: 20Gi
    # Default: the cluster's default StorageClass.
    className: ""
  # Keys of docs/config.md, such as {fileReservedTime: 168}.
  settings: {}
  # Keys whose values are in Secrets, such as {objectStoreSecretKey: {name: archive, key: secretKey}}.
  secretSettings: {}
  # For a cloud role, with which the brokers reach the archive's bucket.
  serviceAccountAnnotations: {}
  # A broker uses about one core. A CPU limit can delay heartbeats, which causes elections.
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  # Keeps the nodes of one group apart: required, preferred or none. Different groups may share machines.
  antiAffinity: {host: required, zone: preferred}
  # For a group of two the budget is 0. Without a budget, drains can stop a majority.
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  # Java clients refresh their routes every 30 s.
  minReadySeconds: 30
  # Time to transfer leadership and to flush.
  terminationGracePeriodSeconds: 60
  # In each probe, `exec`, `tcpSocket` or `httpGet` replaces the default check, and null removes the probe.
  # Default: the port, which opens when the store has been read.
  startupProbe:
    periodSeconds: 5
    failureThreshold: 360
  # Default: GET /ready; the node votes, and has everything that its leader has committed. Updates and drains rely on that.
  readinessProbe:
    timeoutSeconds: 10
  livenessProbe:
    periodSeconds: 30
    timeoutSeconds: 10
    failureThreshold: 6
  # `namesrv`, `proxy` and `dashboard` accept the following values too, and `updater` all but topologySpreadConstraints.
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  nodeAffinity: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

# A pod for each group that replaces outdated brokers, one at a time and only while the others are ready. It may delete and evict
# that group's pods. Without it, a change reaches a broker when you delete its pod. By default it is placed like the brokers.
updater:
  enabled: true
  # Unless you change these resources, it also has limits of 500m and 128Mi.
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# A Service for each group that follows its leader. The leader writes the EndpointSlice, so the user who installs the chart
# needs that right too.
groupAddress:
  enabled: true
  # The cluster's primary IP family: IPv4 or IPv6.
  addressType: IPv4

# For clients outside the cluster. Brokers announce the addresses of their machines and use host ports, which Pod Security
# `baseline` and `restricted` forbid. The group address is not used.
outside:
  enabled: false
  namesrvNodePort: 30876

namesrv:
  replicas: 2
  settings: {}
  secretSettings: {}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  antiAffinity: {host: preferred, zone: preferred}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  minReadySeconds: 30
  # Clients get no routes from a new pod until all brokers have registered, which they do at least every 30 s.
  readinessProbe:
    initialDelaySeconds: 45
  livenessProbe:
    periodSeconds: 30
    timeoutSeconds: 10

# mqproxy, the endpoint for gRPC clients.
proxy:
  enabled: true
  replicas: 2
  service: {type: ClusterIP, annotations: {}}
  # Keys of docs/config.md, "mqproxy".
  settings: {}
  secretSettings: {}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  antiAffinity: {host: preferred, zone: preferred}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  # Time to finish calls.
  terminationGracePeriodSeconds: 60
  readinessProbe:
    periodSeconds: 10
  livenessProbe:
    periodSeconds: 30
    timeoutSeconds: 10

# A relay, through which classic clients reach the cluster from outside: docs/relay.md.
# Its port is 8080, and 10 higher for each further broker group.
relay:
  enabled: false
  replicas: 1
  # ClusterIP suffices for `kubectl port-forward`. Other types need settings.remotingAccessAddr:
  # for NodePort a machine's address; for LoadBalancer its own, once it has one.
  service: {type: ClusterIP, annotations: {}}
  # With the type NodePort: the node port of 8080.
  nodePort: 30080
  # Also publish each port minus 2, which Java up to 4.5.0 dials.
  vipPorts: false
  # Keys of docs/config.md, "mqproxy".
  settings: {}
  secretSettings: {}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  readinessProbe:
    periodSeconds: 10
  livenessProbe:
    periodSeconds: 30
    timeoutSeconds: 10

dashboard:
  enabled: false
  # Secret with the key users.properties, a file that `ledgermq dashboard --add-user` writes.
  usersSecretName: ""
  # The dashboard serves plain HTTP.
  service: {type: ClusterIP, annotations: {}}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  readinessProbe:
    periodSeconds: 10
  livenessProbe:
    periodSeconds: 30
    timeoutSeconds: 10

tls:
  # Secret with the keys tls.crt, tls.key and ca.crt. It turns TLS on for all servers.
  secretName: ""
  # enforcing, or permissive: clients without TLS are served too.
  mode: enforcing
  # require: clients need a certificate of the same CA.
  clientAuth: none

accounts:
  # Secret with the keys adminUser and adminPassword (the first Super user), and serverPassword (for the servers' own requests).
  # A new release needs it, or "none": then every pod may read and change all messages.
  secretName: ""
  # false: servers sign their requests, but check none. This is the first step in a running cluster.
  enforce: true

peerAuth:
  # Secret with the key peer.secret: at least 32 characters that the nodes of a group must know.
  # With accounts it is optional, because the nodes derive a secret from serverPassword.
  secretName: ""
  # enforcing, or permissive: the first step in a running cluster.
  mode: enforcing

metrics:
  # Name servers, brokers and mqproxy serve /metrics on port 5557, without authentication.
  enabled: false
  # Needs the Prometheus Operator.
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 15s

# These defaults meet Pod Security `restricted`. OpenShift assigns the ids: set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 3000
  runAsGroup: 3000
  fsGroup: 3000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
