# KEDA scales the fleet of deployment.yaml by its lag, from zero to a pod for each partition. It asks the monitor of
# monitor.yaml how many replicas the fleet needs.
#
# From now on, deployment.yaml must not set "replicas". Remove the line, and run this once, so that the fleet keeps its pods:
#
#   kubectl apply set-last-applied -f deploy/kubernetes/deployment.yaml
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: orders-printer
spec:
  scaleTargetRef:
    name: orders-printer
  minReplicaCount: 0
  maxReplicaCount: 32
  # While the lag is unknown, the pods keep running, and there is at least one. Without a fallback, KEDA 2.20 may stop all pods
  # if the monitor does not respond for five minutes.
  fallback: { failureThreshold: 3, replicas: 1, behavior: currentReplicasIfHigher }
  triggers:
    - type: metrics-api
      metadata:
        # KEDA is in another namespace. Write that of the monitor in place of "default".
        url: http://tenure-monitor.default.svc:9090/replicas?group=shop.servicebus.windows.net/orders/printer&lagPerReplica=1000
        valueLocation: replicas
        targetValue: "1"
        timeout: 20s # The monitor waits for the event hub.
