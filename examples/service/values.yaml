# Values for running this service with Tenure's chart. deploy/chart/values.yaml documents all others.
etcd:
  endpoints:
    - https://etcd-0.etcd.default:2379
    - https://etcd-1.etcd.default:2379
    - https://etcd-2.etcd.default:2379
  tlsSecret: billing-etcd-tls
  clientCertificate: true
fleet:
  image: registry.example.com/orders:1.0.0
  command: [/usr/local/bin/service]
  args: []
  connectionStringSecret: "" # It reads no event hub.
monitor:
  enabled: false # Each etcd needs only one.
networkPolicy:
  enabled: true # Only the namespace "monitoring" can read the metrics, which name the partitions.
