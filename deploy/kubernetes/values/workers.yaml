# The chart values behind statefulset.yaml.
etcd:
  tlsSecret: billing-etcd-tls
  clientCertificate: true
fleet:
  kind: StatefulSet
  image: registry.example.com/billing-worker:1.0.0
  args: [run, --group=orders/billing, --partitions=64, --grace=60s]
  program: [/usr/local/bin/worker]
  connectionStringSecret: ""
  env:
    - { name: TENURE_PROGRAM_VERSION, value: 1.0.0 }
monitor:
  enabled: false
networkPolicy:
  enabled: true # for access.yaml
