# For namespaces that deny all connections by default: these policies allow those that Tenure needs. Apply them to each
# namespace with an etcd for Tenure, a fleet or a monitor. Do not apply them to others, where they would deny all other
# connections.
#
# With networkPolicy.enabled, the chart creates the policies for the connections to its own pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: 2379
      from:
        - namespaceSelector: {}
    - ports: &peer
        - port: 2380
      from: &members
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: etcd
    - ports:
        - port: 2381
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
  egress:
    - ports: *peer
      to: *members
---
# All pods may ask the cluster's DNS, and connect to etcd, which accepts only its own clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-clients
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
        - port: 5353 # OpenShift's DNS
          protocol: UDP
        - port: 5353
        - port: 2379
---
# Fleets and monitors that read event hubs. Add what your workers need, such as the port of a database.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: event-hubs
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [tenure-fleet, tenure-monitor]
  policyTypes: [Egress]
  egress:
    - ports:
        - port: 5671
        - port: 443 # for WebSockets and Azure identities
---
# The metrics of the manifests' pods, for Prometheus, and the lag, for KEDA.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metrics
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [tenure-fleet, tenure-monitor]
      - key: app.kubernetes.io/instance
        operator: In
        values: [tenure, workers]
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 9090
      from:
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: In
                values: [monitoring, keda]
