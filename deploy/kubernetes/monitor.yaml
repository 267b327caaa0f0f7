# Generated from the chart and values/tenure.yaml by "make manifests". Edit a copy, not this file.
#
# Shows all groups of an etcd on a web page, to Prometheus and to KEDA. Each key of the Secret tenure-hubs holds the
# connection string of an event hub or a namespace, with the Listen permission.
#
#   kubectl port-forward service/tenure-monitor 9090    # and open http://localhost:9090
#
# Without access.yaml, every pod in the cluster can read the page, with the names of partitions and operators' reasons.
apiVersion: v1
kind: Service
metadata:
  name: tenure-monitor
  labels:
    app.kubernetes.io/name: tenure-monitor
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  selector:
    app.kubernetes.io/name: tenure-monitor
    app.kubernetes.io/instance: tenure
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenure-monitor
  labels:
    app.kubernetes.io/name: tenure-monitor
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure-monitor
      app.kubernetes.io/instance: tenure
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenure-monitor
        app.kubernetes.io/instance: tenure
    spec:
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: tenure-monitor
                    app.kubernetes.io/instance: tenure
      containers:
        - name: monitor
          image: registry.example.com/tenure:0.1.0
          imagePullPolicy: IfNotPresent
          args:
            - monitor
            - --metrics-addr=:9090
            - --stuck-after=300s
            - --connection-string-dir=/etc/tenure/hubs
            - --log-format=json
          env:
            - name: TENURE_ENDPOINTS
              value: "https://etcd-0.etcd:2379,https://etcd-1.etcd:2379,https://etcd-2.etcd:2379"
            - name: TENURE_PREFIX
              value: "/tenure/v1"
            - name: TENURE_CACERT
              value: /etc/tenure/tls/ca.crt
            - name: TENURE_CERT
              value: /etc/tenure/tls/tls.crt
            - name: TENURE_KEY
              value: /etc/tenure/tls/tls.key
            - name: GOMEMLIMIT
              value: 204MiB
          ports:
            - name: metrics
              containerPort: 9090
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 2
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: hubs
              mountPath: /etc/tenure/hubs
              readOnly: true
            - name: etcd-tls
              mountPath: /etc/tenure/tls
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: hubs
          secret:
            secretName: tenure-hubs
            defaultMode: 0440
        - name: etcd-tls
          secret:
            secretName: tenure-monitor-etcd-tls
            defaultMode: 0440
