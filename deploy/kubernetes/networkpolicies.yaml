# For namespaces that deny all connections by default: these policies allow the ones that Tenure needs. Apply them to
# each such namespace that runs Tenure's etcd, a fleet or a monitor. Elsewhere they would deny all other connections.
#
# With networkPolicy.enabled, the chart creates the ingress policies for its own pods.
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
# All pods may query the cluster's DNS and connect to etcd, which accepts only its own clients.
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
# Lets Prometheus scrape the pods' metrics, and KEDA read the lag.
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
