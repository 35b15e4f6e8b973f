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
  # Such as sha256:..., which then decides in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
global:
  # Replaces the registry in image.repository.
  imageRegistry: ""
  imagePullSecrets: []

# The prefix of all names. Empty derives it from the release's name. Fixed at installation.
fullnameOverride: ""

# Of each data pod.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
storage:
  # Fixed at installation. With false, a pod returns empty and autopilot refills it. A shard that loses all its pods at
  # once loses its keys, and waits for an operator.
  enabled: true
  size: 20Gi
  # Empty means the default class.
  className: ""
# Settings of each data node (docs/reference/configuration.md). A change restarts the data pods.
nodeSettings:
  # Of the memory limit. The rest is for buffers and full syncs.
  maxmemory: 70%
# Cluster-wide settings, such as min-in-sync. An empty value restores the default; removing an entry does not.
clusterSettings: {}
# Additions to the data pods, in the form of a pod's `env`, `volumes`, `volumeMounts`, `initContainers` and `containers`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []
affinity: {}
# Replaces the chart's preference for an even spread over nodes and zones. With DoNotSchedule, a pod whose volume is bound
# to a zone or node may find no place.
topologySpreadConstraints: []
# Fields that replace the chart's, such as timeoutSeconds. A handler such as tcpSocket replaces httpGet.
readinessProbe: {}
livenessProbe: {}

meta:
  # Fixed at installation.
  servers: 3
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  storage:
    # Fixed at installation. With false, the cluster is lost if most meta pods restart at once.
    enabled: true
    size: 2Gi
    className: ""
  # As for the data pods. A podAntiAffinity in `affinity` replaces that of `placement`.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  sidecars: []
  affinity: {}
  topologySpreadConstraints: []
  readinessProbe: {}
  livenessProbe: {}

# With required, meta pods never share a Kubernetes node. With preferred, they start even where they must.
placement: required
# Of the meta and data pods.
podAnnotations: {}

# Of all pods, also those of Jobs.
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Leaves the user and the groups to the platform, as OpenShift's default policy demands. Otherwise they are 10001.
openShift: false
# Fields that replace the chart's, which meet the Pod Security Standard "restricted". Pods read their Secrets through fsGroup.
podSecurityContext: {}
containerSecurityContext: {}
serviceAccount:
  create: false
  # Empty means the prefix of all names if the chart creates the account, and otherwise the namespace's default.
  name: ""
  annotations: {}

# For tools that only render the chart, from Kubernetes 1.30: an admission policy that refuses to remove data pods until you
# confirm that they are empty, and to change a fixed value. Creating it needs cluster-wide rights.
admissionPolicy: true

# Listens on IPv6 as well as IPv4, if the kernel has it.
ipv6: true
clusterDomain: cluster.local
# How long DNS may answer with a pod's old address. A new pod is not ready before that, which paces rolling updates.
dnsCacheSeconds: 30

auth:
  # A Secret with the clients' password and the servers' secret. Empty generates one. Nodes admit no other pod without a password.
  existingSecret: ""
  # The keys in that Secret.
  passwordKey: password
  clusterSecretKey: cluster-secret
  # A Secret with an ACL file, and its key. A cluster that has never had users takes these. After a change, run ACL LOAD.
  usersSecret: ""
  usersKey: users.acl

tls:
  # For clients and between servers. Fixed at installation.
  enabled: false
  # A Secret such as one of cert-manager. Empty generates a CA and a certificate.
  existingSecret: ""
  # The keys in that Secret.
  certificateKey: tls.crt
  privateKeyKey: tls.key
  caKey: ca.crt
  # Lifetime of the generated certificate. A change issues a new one under the same CA.
  days: 365
  # Whether clients must present a certificate: "no", "optional" or "yes".
  authClients: "no"

# How the data pods call the other cluster of a pair (docs/operate/standby.md). Set these in both releases.
standby:
  # An ACL user of the other cluster. Empty means the default user.
  user: ""
  # A Secret with that user's password, and its key.
  existingSecret: ""
  passwordKey: password
  tls: false
  # A Secret with the CA of the other cluster's certificates, and its key. Empty means this cluster's CA.
  caSecret: ""
  caKey: ca.crt
  # A Secret with a client certificate from that CA, under the keys tls.crt and tls.key. Needed if the other release has
  # tls.authClients: "yes".
  certificateSecret: ""
  # Where to reach the addresses that the other cluster announces, as FROM: TO. Each is HOST or HOST:PORT.
  addressMap: {}

# The Service NAME-gateway, at which the cluster looks like one standalone Redis (docs/operate/gateway.md).
gateway:
  # A change restarts the data pods. Turn it off for an image without a gateway, or the Service leads nowhere.
  enabled: true
  # With LoadBalancer, it serves clients outside of Kubernetes, which then need no external.domain.
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []
  # Further host names for the generated certificate, such as that of the load balancer.
  hosts: []

# The Service at which cluster clients and Sentinel clients start.
service:
  type: ClusterIP
  # None makes it headless.
  clusterIP: ""
  annotations: {}

# For cluster clients outside of Kubernetes. All cluster clients are then redirected to POD.DOMAIN, and each data pod gets a load balancer.
external:
  domain: ""
  annotations: {}
  loadBalancerSourceRanges: []

# The web console, on port 7080 of the meta pods. With TLS it has the Service NAME-console; otherwise use `kubectl port-forward`.
console:
  enabled: false
  # Further host names under which browsers reach it, such as that of an Ingress.
  hosts: []

# Closes the ports between servers to all pods but the release's own.
networkPolicy:
  enabled: false
  # Who may reach the other ports, in the form of an ingress rule's `from`. Empty admits everybody.
  clients: []
  metrics: []
  console: []

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
# The alert rules. They cover every release that Prometheus scrapes, so enable them in one.
prometheusRule:
  enabled: false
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
  # For files such as the one that AWS_CA_BUNDLE names.
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 250m, memory: 256Mi}

# The Jobs that set the cluster's shape, and the pod of `helm test`.
jobs:
  # How long a scale-in may take. Give Helm a --timeout that is at least as long.
  scaleInTimeout: 1h
  # Whether `helm test` also fails on warnings, such as a shard on one node. Turn it off to accept one, as with only two zones.
  # It has no effect with replicas=0, meta.servers=1 or placement=preferred.
  strictTest: true
  # Also of the backup pods. Use them to turn off an injected sidecar, which would keep a Job from completing.
  podAnnotations: {}
  # For tools that only render the chart: when the finished Job that sets the shape is deleted. With null it stays, and the
  # tool must prune it, or a return to earlier values runs no Job.
  ttlSecondsAfterFinished: 15
  resources:
    requests: {cpu: 50m, memory: 64Mi}
