# The cluster has shards * (1 + replicas) data pods. Change these numbers with `helm upgrade`, never with `kubectl scale`.
shards: 3
# For applications that cannot use Redis Cluster: one shard whatever `shards` says, found through Sentinel. Fixed at installation.
plain: false
# For each shard.
replicas: 1
# With strict, a failover loses no acknowledged write, and a shard refuses writes while it has no replica in sync.
writeSafety: async

image:
  # No image is published: build packaging/docker/Dockerfile, and push it.
  repository: registry.example/capstan
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Of each data pod.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
storage:
  size: 20Gi
  # Empty means the default class.
  className: ""
# Settings of each data node (docs/reference/configuration.md). A change restarts the data pods.
nodeSettings:
  # Of the memory limit. The rest is for buffers and full syncs.
  maxmemory: 70%
# Cluster-wide settings, such as min-in-sync. An empty value restores the default; removing an entry does not.
clusterSettings: {}
# Further variables of the data pods, in the form of a container's `env`.
extraEnv: []

meta:
  # Fixed at installation.
  servers: 3
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  storage:
    size: 2Gi
    className: ""

# With required, meta pods never share a Kubernetes node, and data pods are spread evenly over the nodes.
# With preferred, a pod starts even where that is not possible. Zones are always a preference.
placement: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

clusterDomain: cluster.local
# How long DNS may answer with a pod's old address. A new pod is not ready before that, which paces rolling updates.
dnsCacheSeconds: 30

auth:
  # A Secret with the keys `password` (for clients) and `cluster-secret` (between servers). Empty generates one.
  existingSecret: ""

tls:
  # For clients and between servers. Fixed at installation.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt, such as one of cert-manager. Empty generates a CA and a certificate.
  existingSecret: ""
  # Lifetime of the generated certificate. A change issues a new one under the same CA.
  days: 365
  # Whether clients must present a certificate: "no", "optional" or "yes".
  authClients: "no"

# The Service at which clients start.
service:
  type: ClusterIP
  # None makes it headless.
  clusterIP: ""
  annotations: {}

# For clients outside of Kubernetes. All clients are then redirected to POD.DOMAIN, and each data pod gets a load balancer.
external:
  domain: ""
  annotations: {}
  loadBalancerSourceRanges: []

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

backup:
  enabled: false
  # s3://BUCKET/PREFIX
  url: ""
  schedule: "0 3 * * *"
  # The interval of that schedule, by which `capstan check` knows that a backup is overdue.
  every: 24h
  keep: 7
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Further variables, such as AWS_REGION and AWS_ENDPOINT_URL.
  env: {}
  # An account with access to the bucket, instead of keys.
  serviceAccountName: ""
  resources:
    requests: {cpu: 250m, memory: 256Mi}

# The Jobs that set the cluster's shape, and the pod of `helm test`.
jobs:
  # How long a scale-in may take. Give Helm a --timeout that is at least as long.
  scaleInTimeout: 1h
  resources:
    requests: {cpu: 50m, memory: 64Mi}
