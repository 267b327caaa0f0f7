# Generated from the chart and values/tenure.yaml by "make manifests". Edit a copy, not this file.
#
# KEDA scales the fleet of deployment.yaml by its lag, which it gets from the monitor. Replace "default" in the URL with
# the monitor's namespace.
#
# Remove "replicas" from deployment.yaml, and run this once so that the fleet keeps its pods:
#
#   kubectl apply set-last-applied -f deploy/kubernetes/deployment.yaml
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: tenure-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  scaleTargetRef:
    kind: Deployment
    name: tenure-fleet
  minReplicaCount: 0
  maxReplicaCount: 32
  pollingInterval: 30
  cooldownPeriod: 300
  fallback:
    behavior: currentReplicasIfHigher
    failureThreshold: 3
    replicas: 1
  triggers:
    - type: metrics-api
      # This is the default, but KEDA 2.17.0 rejects a fallback without it.
      metricType: AverageValue
      metadata:
        url: http://tenure-monitor.default.svc:9090/replicas?group=shop.servicebus.windows.net%2Forders%2Fprinter&lagPerReplica=1000
        valueLocation: replicas
        targetValue: "1"
        # The monitor waits for the event hub. KEDA before 2.20 uses its global timeout instead.
        timeout: 20s
