# The values that most installations change come first. `helm template` shows the resulting manifests. Unknown keys are
# rejected. networkPolicy.enabled has no default.

image:
  repository: registry.example.com/tenure
  tag: "" # defaults to the chart's appVersion
  pullPolicy: IfNotPresent
# Pull secrets for a private registry, such as [{name: registry}].
imagePullSecrets: []
# The user and groups of all pods. OpenShift assigns these itself, so set runAsUser, runAsGroup and fsGroup to null
# there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }
# The name prefix for all objects. Defaults to the release name.
fullnameOverride: ""

etcd:
  # Do not use the etcd of the Kubernetes control plane: see deploy/README.md. List each node, and not one Service for
  # all of them: see docs/etcd.md#one-cluster.
  endpoints:
    - https://etcd-0.etcd:2379
    - https://etcd-1.etcd:2379
    - https://etcd-2.etcd:2379
  # A Secret that contains etcd's CA certificate as ca.crt. Leave it empty if etcd does not use TLS, or if its
  # certificate is from a public CA.
  tlsSecret: tenure-etcd-tls
  # Set this if etcd requires client certificates. The Secret must then also contain tls.crt and tls.key.
  clientCertificate: false
  # For password authentication: the user, and the Secret that contains the password.
  user: ""
  passwordSecret: ""
  passwordKey: password
  # The prefix of all keys in etcd. Change it if several installations share an etcd.
  prefix: /tenure/v1

# The consumers. Each pod is a member of the group.
fleet:
  enabled: true
  # Deployment or StatefulSet. The pods of a StatefulSet keep their names, so with --grace in args, a restarted pod gets its
  # partitions back.
  kind: Deployment
  # Ignored if autoscaling is enabled.
  replicas: 3
  # The tenure command and its flags. To use `tenure run`, set an image that contains your worker, and for example:
  #   args: [run, --group=orders/billing, --partitions=64, --check=pg_isready -h db]
  #   program: [/usr/local/bin/worker]
  # --check names a program in that image. Without it, a pod that cannot reach its database keeps its partitions.
  # To run an unmodified Event Hubs consumer behind the Blob gateway (docs/blob-gateway.md), likewise:
  #   args: [serve]
  #   program: [java, -jar, /app/billing.jar]
  # A new group also needs --start, or the pods exit with status 2. --start=earliest and --start=latest override the
  # program's own start, so give the same one. --start=program is for a program with a fixed start or without checkpoints.
  # For a Go program, set image and command, and its own arguments or []: see docs/go/deploy.md. The chart adds no arguments.
  # It passes its settings in TENURE_* variables, and expects /healthz, /readyz and /metrics on port 9090.
  args:
    - consume
    - --source=eventhubs
    - --group=orders/printer
    - --exclusive
  program: []
  # The image, such as registry.example.com/billing-worker:1.0.0, and the path of tenure or of your Go program in it.
  # Defaults to the image above. With [] as the command, the image's entrypoint runs.
  image: ""
  command: [/usr/local/bin/tenure]
  # The port on which a Go program serves its own requests, or 0 for none. The pod's IP address and this port form
  # TENURE_ADDRESS, where other processes can reach a partition's owner.
  port: 0
  # If port is set: how long a pod keeps running before it gets SIGTERM, so that Services and load balancers can stop
  # routing to it first. Requires Kubernetes 1.30. 0 disables the delay.
  preStopSeconds: 5
  # The lease TTL: how long a crashed pod's partitions stay unhandled. Defaults to 10, or more if etcd has a long
  # election timeout. tenure doctor shows the value.
  ttlSeconds: null
  # How long handlers may take to finish when a pod stops.
  drainTimeoutSeconds: 25
  # A Secret that contains the event hub's connection string under the key connection-string. If empty, the pod uses its
  # Azure identity, and args must contain --group=NAME.servicebus.windows.net/HUB/GROUP.
  connectionStringSecret: tenure-hub
  # Measured: `tenure consume` used 140m and 77 MiB for 2,000 events of 500 bytes per second. `tenure run` used 50m and
  # 46 MiB with 64 workers. Add the resources of your workers.
  resources:
    requests: { cpu: 150m, memory: 128Mi }
    limits: { memory: 512Mi }

  # These values are passed to Kubernetes unchanged. Workers can write to /tmp and to the volumes that you mount.
  env: []
  envFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  extraContainers: []
  extraInitContainers: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  # By default, pods run on different nodes if possible.
  affinity: {}
  # A constraint without a labelSelector applies to the pods of this fleet.
  topologySpreadConstraints: []
  priorityClassName: ""
  serviceAccount:
    create: false
    # The name of an existing account, or of the one to create. Defaults to the fleet's name if create is true, and to
    # "default" otherwise.
    name: ""
    annotations: {}

# Scales the fleet by its lag. This requires the monitor, and KEDA 2.19 or later. With 2.17 or 2.18, set minReplicas
# to 1 or more, because their fallback does not start a fleet that has no pods.
autoscaling:
  enabled: false
  # The full name of the group: NAMESPACE/HUB/GROUP.
  group: shop.servicebus.windows.net/orders/printer
  # The target lag per pod, in events.
  lagPerReplica: 1000
  # How many events per minute one pod can handle. If set, KEDA also scales on the arrival rate, before lag builds up. 0
  # disables this.
  loadPerReplica: 0
  minReplicas: 0
  # Keep this at or below the number of partitions. Additional pods would be idle.
  maxReplicas: 32
  pollingInterval: 30
  cooldownPeriod: 300
  # While the lag is unknown or the monitor is unreachable, KEDA keeps the current pods, and at least this many. Without
  # a fallback, KEDA 2.20 may stop all pods if the monitor does not respond for the cooldownPeriod.
  fallback: { failureThreshold: 3, replicas: 1, behavior: currentReplicasIfHigher }
  # Additional KEDA options, for the autoscaler and for the metrics-api trigger.
  advanced: {}
  metadata: {}

# Serves a read-only web page and metrics for all groups, and replica counts for KEDA. One monitor per etcd is enough.
monitor:
  enabled: true
  # Overrides for the etcd values above. If the fleet authenticates to etcd, the monitor needs separate credentials,
  # because it is exposed to everyone who can reach the page. Read permission is enough: {tlsSecret: monitor-etcd-tls}
  # with client certificates, or {user: monitor, passwordSecret: monitor-login}. docs/etcd/access-control.md
  # shows how to create such a user.
  etcd: {}
  # A Secret in which each key contains a connection string with the Listen permission. Without it, the lag is unknown.
  connectionStringsSecret: ""
  # Use the Azure identity of the pod for event hubs without a connection string.
  azureIdentity: false
  # Additional host names under which clients reach the page, for example through a gateway: [tenure.example.com].
  # Ingress hosts, IP addresses and names such as billing-monitor.default.svc are always allowed. The monitor rejects
  # all other names, so that a website cannot read the page through a visitor's browser (DNS rebinding).
  allowedHosts: []
  # Additional flags; see `tenure monitor --help`. With --public-errors, the page shows the errors of handlers and
  # checks to everyone who can reach it.
  extraArgs: []
  # The limit is enough for 100,000 partitions, departed ones included, or for 1,000 groups of 32: see docs/benchmarks.md.
  # GOMEMLIMIT is set to four fifths of it, unless env has that variable.
  resources:
    requests: { cpu: 20m, memory: 128Mi }
    limits: { memory: 256Mi }

  # Exposes the page outside the cluster. Anyone who can reach it can see the page and the metrics, but not handler
  # errors. The monitor serves plain HTTP and authenticates no client, so configure TLS and authentication here.
  # This has not been tested with an ingress controller.
  ingress:
    enabled: false
    ingressClassName: ""
    annotations: {}
    hosts: []
    # For example, [{secretName: tenure-page-tls, hosts: [tenure.example.com]}].
    tls: []

  # The remaining values are the same as for the fleet.
  env: []
  envFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  extraContainers: []
  extraInitContainers: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  serviceAccount:
    create: false
    name: ""
    annotations: {}

# Who may connect to the pods, as lists of NetworkPolicyPeer. The monitor serves the page, the metrics and KEDA on one
# port, so each of these clients can read all three. If all lists are empty, only port-forward and kubelet probes can
# connect. For egress, see deploy/README.md#your-cluster.
networkPolicy:
  # Required for a release with a fleet or a monitor. With false, every pod in the cluster can read the names of groups
  # and partitions, such as tenants, and the reasons that operators give. With true, all clients that are not listed
  # below are cut off, such as a Prometheus or KEDA in another namespace.
  enabled: null
  # Clients of the monitor's page, for example the ingress controller.
  page: []
  # Clients of the metrics of both the monitor and the fleet.
  metrics:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
  # Clients of fleet.port. The fleet's own pods are always allowed.
  app: []
  # KEDA's operator.
  keda:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: keda } }

# Creates ServiceMonitors for the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # It must not exceed the interval. Defaults to that of Prometheus.
  scrapeTimeout: ""
  labels: {}
# How long a partition with work may make no progress before a critical alert fires. A Loop's ackWait comes on top. It
# applies to this release's monitor and alerts, for groups without their own limit (tenure group stuck-after).
stuckAfterSeconds: 300
# Creates the alerts in files/alerts.yaml, each with a link to a runbook. They cover every fleet that a Prometheus
# scrapes, so enable them in only one release.
prometheusRule:
  enabled: false
  labels: {}
  # The labels that tell environments apart, if one Prometheus watches several whose groups have the same names. Otherwise
  # a healthy one could silence the alerts of another. A monitor and its fleets must have the same values.
  environmentLabels: [cluster, env]
# Creates a dashboard that Grafana's sidecar finds by its label.
dashboard:
  enabled: false
  labels: { grafana_dashboard: "1" }
  annotations: {}

# Additional manifests for the release. They can contain templates.
extraObjects: []

# For a parent chart whose dependency on this chart has "condition: tenure.enabled".
enabled: true
