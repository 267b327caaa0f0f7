# Makes the Prometheus operator scrape every fleet in the namespace.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: tenure
spec:
  selector:
    matchLabels:
      app.kubernetes.io/part-of: tenure
  endpoints:
    - port: metrics
      interval: 15s
