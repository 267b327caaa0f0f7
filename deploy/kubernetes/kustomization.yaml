# Apply with "kubectl apply -k deploy/kubernetes", or use this as the base of your own kustomization.
#
# It needs the Secrets billing-etcd-tls, orders-printer-etcd-tls, tenure-monitor-etcd-tls, orders-printer and tenure-hubs:
# ../README.md shows how to create them.
#
# Not included: etcd.yaml, etcd-backup.yaml and certificates.yaml, since you may already have an etcd;
# etcd-bootstrap.yaml, etcd-auth.yaml and etcd-user.yaml, which are needed once; job.yaml, which runs to completion;
# scaledobject.yaml, which needs KEDA; servicemonitor.yaml, which needs the Prometheus operator; and
# networkpolicies.yaml, for namespaces that deny all connections by default.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
  - deployment.yaml
  - monitor.yaml
  # Without this, every pod in the cluster can read the names of partitions and operators' reasons. It cuts off a
  # Prometheus or KEDA in other namespaces than it names, so check those first.
  # - access.yaml
