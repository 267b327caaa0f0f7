# Generated from the chart and values/tenure.yaml by "make manifests". Edit a copy, not this file.
#
# Lets only Prometheus and KEDA connect to the pods of deployment.yaml, monitor.yaml and statefulset.yaml. Without it, every
# pod in the cluster can read the names of groups and partitions, such as tenants, and the reasons that operators give.
#
# All other clients are cut off without an error. So first replace the namespaces "monitoring" and "keda" with yours, and
# add your ingress controller. The policies for statefulset.yaml come from values/workers.yaml.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tenure-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: tenure
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: metrics
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tenure-monitor
  labels:
    app.kubernetes.io/name: tenure-monitor
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: tenure-monitor
      app.kubernetes.io/instance: tenure
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: metrics
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: keda
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: workers-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: workers
    app.kubernetes.io/part-of: tenure
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: workers
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: metrics
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
