# All parts of the chart, as a platform team with rules of its own would have them.
image: { repository: registry.example.com/mirror/tenure, tag: 1.0.0 }
imagePullSecrets: [{ name: registry }]
fullnameOverride: billing-prod
etcd: { tlsSecret: etcd-ca, user: fleet, passwordSecret: etcd-login }
fleet: &pods
  env: [{ name: TENURE_PROGRAM_VERSION, value: "1.4" }]
  envFrom: [{ configMapRef: { name: settings } }]
  extraVolumes: [{ name: cache, emptyDir: {} }]
  extraVolumeMounts: [{ name: cache, mountPath: /cache }]
  extraContainers:
    - name: proxy
      image: registry.example.com/proxy:1
      resources: &resources { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 32Mi } }
      securityContext: &restricted { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
  extraInitContainers:
    - { name: wait, image: registry.example.com/wait:1, resources: *resources, securityContext: *restricted }
  podAnnotations: { example.com/team: billing }
  nodeSelector: { disk: ssd }
  tolerations: [{ key: batch, operator: Exists }]
  topologySpreadConstraints:
    - { maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway }
  priorityClassName: high
  serviceAccount: { create: true, annotations: { azure.workload.identity/client-id: 0b1c } }
monitor:
  <<: *pods
  etcd: { user: monitor, passwordSecret: monitor-login }
  connectionStringsSecret: hubs
  extraArgs: [--log-level=warn]
  ingress:
    enabled: true
    ingressClassName: nginx
    annotations: { nginx.ingress.kubernetes.io/auth-url: "https://auth.example.com/verify" }
    hosts: [tenure.example.com]
    tls: [{ secretName: tenure-example-com, hosts: [tenure.example.com] }]
autoscaling:
  enabled: true
  fallback: { failureThreshold: 3, replicas: 4 }
  advanced: { horizontalPodAutoscalerConfig: { behavior: { scaleDown: { stabilizationWindowSeconds: 60 } } } }
  loadPerReplica: 12000
  metadata: { format: json }
networkPolicy:
  enabled: true
  page: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: ingress-nginx } } }]
serviceMonitor: { enabled: true }
prometheusRule: { enabled: true, labels: { release: prometheus } }
dashboard: { enabled: true, annotations: { grafana_folder: Streams } }
extraObjects:
  - { apiVersion: v1, kind: ConfigMap, metadata: { name: '{{ include "tenure.fullname" . }}-notes' }, data: { team: billing } }
