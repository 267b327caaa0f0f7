# Lets the pods of etcd.yaml start with an empty volume. Apply it for the first start, and delete it once all three are
# ready. Nodes that have data do not need it.
#
# While it exists, two pods that lose their volumes during an outage of the third form a new, empty etcd. That etcd has
# the same cluster ID, so no client can refuse it, and only running fleets put their checkpoints back. Without it, such
# pods exit, until you follow docs/runbooks/etcd-node-lost.md or docs/runbooks/etcd-quorum-lost.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-bootstrap
  labels:
    app.kubernetes.io/name: etcd
data:
  INITIAL_CLUSTER: etcd-0=https://etcd-0.etcd:2380,etcd-1=https://etcd-1.etcd:2380,etcd-2=https://etcd-2.etcd:2380
  ETCD_INITIAL_CLUSTER_STATE: new
