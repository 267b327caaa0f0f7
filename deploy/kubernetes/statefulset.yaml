# Generated from the chart and values/workers.yaml by "make manifests". Edit a copy, not this file.
#
# A fleet of your own workers under "tenure run". The image must contain both: see ../Dockerfile.
#
# A restarted pod keeps its name, and --grace reserves its partitions for it, so a rolling restart moves none. They are
# not processed while the pod is down. Drain pods before you lower "replicas" (docs/operations/maintenance.md).
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: workers-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: workers
    app.kubernetes.io/part-of: tenure
spec:
  maxUnavailable: 1
  # No pod is ready during an etcd outage, which must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: workers
---
apiVersion: v1
kind: Service
metadata:
  name: workers-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: workers
    app.kubernetes.io/part-of: tenure
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: workers
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: workers-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: workers
    app.kubernetes.io/part-of: tenure
spec:
  replicas: 3
  serviceName: workers-fleet
  # Members that start together are assigned their partitions in one rebalance.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: workers
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenure-fleet
        app.kubernetes.io/instance: workers
    spec:
      # Exceeds the drain timeout plus the stop timeout plus the TTL, so that the pod can revoke its lease.
      terminationGracePeriodSeconds: 46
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
                    app.kubernetes.io/name: tenure-fleet
                    app.kubernetes.io/instance: workers
      containers:
        - name: consumer
          image: registry.example.com/billing-worker:1.0.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/tenure
          args:
            - run
            - --group=orders/billing
            - --partitions=64
            - --grace=60s
            - --
            - /usr/local/bin/worker
          # The tenure command and Go programs read the same variables.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: TENURE_OWNER_ID
              value: $(POD_NAME)
            - name: TENURE_DRAIN_TIMEOUT
              value: 25s
            - name: TENURE_METRICS_ADDR
              value: ":9090"
            - name: TENURE_LOG_FORMAT
              value: json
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
            - name: TENURE_PROGRAM_VERSION
              value: 1.0.0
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
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 150m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: etcd-tls
              mountPath: /etc/tenure/tls
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: etcd-tls
          secret:
            secretName: billing-etcd-tls
            defaultMode: 0440
