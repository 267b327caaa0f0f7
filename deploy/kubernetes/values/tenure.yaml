# The chart values behind deployment.yaml, monitor.yaml and scaledobject.yaml.
etcd:
  tlsSecret: orders-printer-etcd-tls
  clientCertificate: true
fleet:
  connectionStringSecret: orders-printer
monitor:
  etcd: { tlsSecret: tenure-monitor-etcd-tls }
  connectionStringsSecret: tenure-hubs
networkPolicy:
  enabled: true # for access.yaml
