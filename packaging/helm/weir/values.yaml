# Required: the image that you built from weir's Dockerfile, with its tag. A cluster needs the target `jvm`.
image: ""
imagePullPolicy: IfNotPresent
# For example [{name: registry-login}].
imagePullSecrets: []

# 1 for a standalone server, or 3 or more for a cluster. These pods are brokers that also vote, so choose an odd number.
# This value and clusterId cannot change after the installation.
replicas: 1
# 22 characters, as from `kafka-storage.sh random-uuid`. By default, the id is derived from the namespace and the name.
clusterId: ""

# How many more pods a cluster has that are only brokers, and run no JVM. Their numbers and node ids follow those of the quorum.
# A change restarts no pod. `helm upgrade` refuses to remove a broker that still has replicas.
brokers: 0

# Each pod's rack is this label of its machine, such as topology.kubernetes.io/zone. The chart adds a ClusterRole that may get
# nodes, and spreads the pods over the label's values unless topologySpreadConstraints is set.
rackLabel: ""
# Or the racks in the order of the pods, repeated as needed, if you place the pods yourself, as with local volumes.
racks: []

# A pod that refuses to start on an empty volume logs a value for this. It lets that one volume be formatted, and restarts no pod.
formatVolume: ""

# Each pod's memory request and limit, in Mi or Gi. weir derives its budget from it; see `weir plan --container-limit`.
# A controller's heap is an eighth of it, from 256 MiB to 4 GiB, unless config has kafka.controller.heap.bytes.
memory: 2Gi
# Each pod's CPU request. There is no CPU limit, because a throttled broker misses its heartbeats.
cpu: 500m

# Each pod's volume. Kubernetes lets neither value change: to grow a volume, edit its PersistentVolumeClaim.
storage:
  size: 20Gi
  className: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. It turns on TLS on all Kafka listeners.
  # The pods load a renewed certificate without a restart.
  secretName: ""
  # Whether clients need a certificate from ca.crt: none, requested or required.
  clientAuth: none

sasl:
  # A Secret with one key for each user, whose value is the password. It turns on SASL on all Kafka listeners.
  # The pods read it at startup.
  secretName: ""
  # The mechanisms for clients. Each has the users of the Secret. A SCRAM password from `weir user create` takes precedence.
  # Without PLAIN, clients of a cluster cannot log in as one of nodeUsers.
  mechanisms: [PLAIN]
  # The only users that the inter-broker and controller listeners accept. The nodes of a cluster log in as the first.
  # To change their password, upgrade three times: to [old, new], to [new, old], and to [new].
  nodeUsers: [weir-node]

# Listeners for clients outside Kubernetes. Each has a Service and an address for every pod, and the same TLS and SASL as port 9092.
# After changing the address of a pod that is only a broker, delete that pod.
externalListeners: []
#  - name: external
#    type: LoadBalancer          # or NodePort, or ClusterIP behind your own proxy
#    annotations: {}             # of all its Services
#    loadBalancerSourceRanges: []
#    addresses:                  # what clients connect to, in the order of the pods; `port` is the Service's port or node port
#      - {host: kafka-0.example.com, port: 9094, annotations: {}}
#      - {host: kafka-1.example.com, port: 9094}
#      - {host: kafka-2.example.com, port: 9094}

# More server properties, such as `log.retention.hours: 24`. Write lists as text with commas, and secrets in extraEnv.
config: {}

# In a cluster, a drain evicts one pod at a time.
podDisruptionBudget:
  enabled: true

# This needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# RollingUpdate, or OnDelete to restart the pods yourself.
updateStrategy: RollingUpdate
# How long a pod must be ready before the next one restarts. Clients and DNS caches learn its new address meanwhile.
minReadySeconds: 30
# A controlled shutdown may take 120 s, and then the logs are flushed.
terminationGracePeriodSeconds: 300

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# By default, the release's name, with "-weir" unless it contains "weir".
fullnameOverride: ""
clusterDomain: cluster.local
serviceAccountName: ""
priorityClassName: ""
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
# By default, the pods prefer different machines.
affinity: {}

# A KAFKA_* variable sets a property that `config` does not, also from a Secret:
#  - {name: KAFKA_DELEGATION_TOKEN_SECRET_KEY, valueFrom: {secretKeyRef: {name: tokens, key: key}}}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
