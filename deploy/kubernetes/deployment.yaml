# A fleet whose members come and go: each pod is a member of its own. A rolling update starts the new pod first, and
# the old one hands its partitions over while it drains, so that no partition waits for a pod to start.
#
# The image is the command's own; this fleet prints the events of an event hub.
apiVersion: v1
kind: Service
metadata:
  name: orders-printer
  labels:
    app.kubernetes.io/name: orders-printer
    app.kubernetes.io/part-of: tenure
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: orders-printer
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-printer
  labels:
    app.kubernetes.io/name: orders-printer
spec:
  replicas: 3
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # Time for partitions to move to the new pod before the next one is replaced.
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: orders-printer
  template:
    metadata:
      labels:
        app.kubernetes.io/name: orders-printer
    spec:
      # Longer than --drain-timeout, the stop timeout (a tenth of --ttl) and --ttl (usually 10s), to revoke the lease.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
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
                    app.kubernetes.io/name: orders-printer
      containers:
        - name: consumer
          image: registry.example.com/tenure:0.1.0
          args:
            - consume
            - --source=eventhubs
            - --group=orders/printer
            - --exclusive # locks other readers out of the consumer group
            - --owner-id=$(POD_NAME)
            - --drain-timeout=25s
            - --metrics-addr=:9090
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: EVENTHUB_CONNECTION_STRING_FILE # It is read again when the key was replaced.
              value: /etc/tenure/hub/connection-string
            - name: TENURE_ENDPOINTS
              value: https://etcd-0.etcd:2379,https://etcd-1.etcd:2379,https://etcd-2.etcd:2379
            - name: TENURE_CACERT
              value: /etc/tenure/tls/ca.crt
            - name: TENURE_CERT
              value: /etc/tenure/tls/tls.crt
            - name: TENURE_KEY
              value: /etc/tenure/tls/tls.key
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
            periodSeconds: 2
            timeoutSeconds: 2
          # 2,000 events a second of 500 bytes took 140m and 77 MiB.
          resources:
            requests:
              cpu: 150m
              memory: 128Mi
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: etcd-tls
              mountPath: /etc/tenure/tls
              readOnly: true
            - name: hub
              mountPath: /etc/tenure/hub
              readOnly: true
      volumes:
        - name: etcd-tls
          secret:
            secretName: orders-printer-etcd-tls
            defaultMode: 0440
        - name: hub
          secret:
            secretName: orders-printer
            defaultMode: 0440
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders-printer
spec:
  maxUnavailable: 1
  # While etcd is away, no pod is ready. Their nodes can be drained all the same.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: orders-printer
