# The image of deploy/image/build.sh, in a registry of yours.
image:
  repository: meridian
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Each pool is a StatefulSet of equal nodes. It may override anything in `poolDefaults`. Change
# `replicas` with `helm upgrade`, which decommissions nodes before their pods are deleted. Helm adds
# your pools to this one, unless you write `node: null`.
pools:
  node:
    replicas: 3

# The first pod of this pool creates the cluster, if the volumes of all pods are empty. It needs the
# roles journal, adjudicator, storage, query and router.
firstPool: node

poolDefaults:
  # `roles` and `region` of a pool cannot be changed later: add another pool.
  roles: [journal, adjudicator, storage, query, router, sql]
  region: local
  volumeSize: 100Gi
  # Default: that of the Kubernetes cluster.
  storageClass: ""
  # The node derives its caches and limits from the limit of memory.
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  # `required` keeps the pool's pods on different machines. With `preferred`, the loss of one machine
  # may take a majority of a journal group.
  antiAffinity: required
  # Keeps its pods from restarting for a new image or configuration. All other pools restart at the
  # same time: if several have journal or storage nodes, pause all but one, and resume one by one.
  paused: false
  nodeSelector: {}
  tolerations: []
  # Further lines for the [[node]] section of the configuration, in TOML.
  configuration: ""

# Further tables of the configuration, in TOML, such as [cluster.settings] or [cluster.sql]. List no
# regions here: those of the pools join.
configuration: ""

# A UUID. Default: one that follows from the namespace and the release's name. It never changes.
clusterId: ""

# A Secret whose entry `key` encrypts the passwords of subscriptions: `openssl rand -hex 32`.
# Default: none, and such passwords are refused.
subscriptionSecret: ""

tls:
  # Without TLS, everyone who reaches a pod can read and change everything.
  enabled: true
  # The chart creates a CA at the installation, and renews the certificates at each upgrade.
  days: 365
  # Or name Secrets of your own with ca.crt, tls.crt and tls.key, as cert-manager writes them, and set
  # `clusterId`. The nodes' certificate needs the DNS names CLUSTER_ID.meridian.internal,
  # *.RELEASE-nodes.NAMESPACE.svc.cluster.local and those of the Services, for servers and clients.
  # The administrator's has the common name `admin`.
  nodeSecret: ""
  adminSecret: ""
  # Further DNS names by which clients reach the Services.
  hosts: []

# The web console, on port 7480 of each pod with the role sql. A login holds at one pod only, so
# there is no Service: use `kubectl port-forward`, or an Ingress with session affinity.
console:
  enabled: false
  # The DNS names by which browsers reach it, besides localhost and those of the certificate.
  hosts: []

service:
  type: ClusterIP
  annotations: {}

clusterDomain: cluster.local
log: info
podAnnotations: {}
