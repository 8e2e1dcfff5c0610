# The settings of the chart; docs/kubernetes.md is the guide. Only `security.mode` has no default.

# 1, or 3 and more. Decommission a node before you lower this.
replicas: 3

image:
  repository: chronik # push the image to your registry, and name it here
  tag: "" # empty means the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

security:
  # tls: TLS on all ports, logins and ACLs. insecure: any pod that reaches a port can read and destroy all data.
  mode: ""
  # The Secret with the nodes' certificates and their ca.crt. Nodes use a changed Secret without a restart.
  tlsSecret: ""
  # The Secret whose ca.crt signs the certificates of clients. It must be another CA than that of the nodes.
  # Empty means that no client certificate is accepted.
  clientCaSecret: ""
  # shared: tls.crt and tls.key serve all nodes, as cert-manager writes them. per-node: node-ID.crt and node-ID.key.
  certificates: shared
  # For Kafka clients. sasl_ssl: a password or token. ssl: a client certificate.
  protocol: sasl_ssl
  # Principals with all rights, like User:CN=admin. With a certificate they also work without a quorum.
  superUsers: []

bootstrap:
  # Whether nodes with empty volumes may form a new cluster. Turn it off once the cluster exists.
  enabled: true
  # The Secret whose key bootstrap-user holds NAME:PASSWORD of the first administrator.
  userSecret: ""

# Server settings by section, as in docs/config.md; for example `topic: {auto_create: false}`.
config: {}

# `cluster.id`, which cannot change later, and the metrics' label `cluster`. Empty means NAMESPACE-NAME.
clusterId: ""
# `cluster.name`, which is part of the certificates. Clusters that share a CA need different names.
clusterName: default
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# The NAME of all objects. Empty means the release's name, followed by -chronik unless it contains that word.
fullnameOverride: ""

# One volume claim for each node. Kubernetes does not allow changing these values later.
storage:
  size: 100Gi
  className: "" # empty means the default class

# Thread counts follow limits.cpu, and without it the cores of the host; the setting threads.cores overrides both.
# The cache of the newest records takes up to a quarter of limits.memory. Without that limit, set cache.tail_bytes.
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

# required: a pod stays pending rather than share a host, or unbalance the zones. preferred: it starts anyway.
spread:
  hosts: required
  zones: preferred

# The listener `external`, for clients outside Kubernetes, with one Service for each node.
external:
  enabled: false
  type: LoadBalancer # or NodePort
  # The name that node {id} advertises, like kafka-{id}.example.com. With NodePort it may be $(HOST_IP).
  host: ""
  port: 9094
  # With NodePort: the port of node 0, a multiple of 10. Up to ten nodes have consecutive ports.
  firstNodePort: 31090
  # With LoadBalancer: the CIDR ranges that may connect; empty means all.
  sourceRanges: []
  # Of each Service; {id} is replaced in the values.
  annotations: {}

# These two need the Prometheus Operator. `labels` are those by which your Prometheus selects such objects.
serviceMonitor:
  enabled: false
  labels: {}
  # With TLS: the Secret whose key `token` holds an API token with the role viewer.
  tokenSecret: ""
# The rules cover all clusters that a Prometheus scrapes, so enable them in one release only.
prometheusRule:
  enabled: false
  labels: {}

# Admits only the nodes to the peer port. Each list is the `from` of an ingress rule, and empty admits no other pod.
networkPolicy:
  enabled: false
  clients: [{ podSelector: {} }] # the Kafka port; by default, the pods of this namespace
  admins: [] # the admin port: chronikctl and Prometheus

# How long a restarted node is ready before the next one stops, so that its old address expires in DNS caches.
minReadySeconds: 30
terminationGracePeriodSeconds: 120

# These are passed to the pods unchanged.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
podLabels: {}
podAnnotations: {}
nodeSelector: {}
nodeAffinity: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
