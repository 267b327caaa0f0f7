# A fleet whose members keep their names: a pod that is restarted is the same member, and --grace keeps its partitions
# for it, so that a rolling restart moves none to other pods. Each is without a worker while its pod is away.
#
# The image is your worker's, with the command in it: see ../Dockerfile.
apiVersion: v1
kind: Service
metadata:
  name: billing
  labels:
    app.kubernetes.io/name: billing
    app.kubernetes.io/part-of: tenure
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: billing
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: billing
  labels:
    app.kubernetes.io/name: billing
spec:
  serviceName: billing
  replicas: 3
  # All at once: members that start together share the partitions out once.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: billing
  template:
    metadata:
      labels:
        app.kubernetes.io/name: billing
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
                    app.kubernetes.io/name: billing
      containers:
        - name: worker
          image: registry.example.com/billing-worker:1.0.0
          command: ["/usr/local/bin/tenure"]
          args:
            - run
            - --group=orders/billing
            - --partitions=64
            - --owner-id=$(POD_NAME)
            # Before "replicas" is lowered, drain the pods that go (docs/operations.md): their partitions wait for them this long.
            - --grace=60s
            - --drain-timeout=25s
            - --metrics-addr=:9090
            - --log-format=json
            - --
            - /usr/local/bin/worker
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # What "tenure member list" shows as the version of each pod. Keep it with the image's tag, or set it in the image.
            - name: TENURE_PROGRAM_VERSION
              value: 1.0.0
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
          # It answers from the start on, also while etcd is away: only a process that is stuck is restarted.
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 3
          # A rolling update goes on when a worker of the member has worked, or there is nothing for it to do.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
          # With 64 workers that checkpoint every second tenure itself took 50m and 46 MiB. Add what your workers need.
          resources:
            requests:
              cpu: 100m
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
      volumes:
        - name: etcd-tls
          secret:
            secretName: billing-etcd-tls
            defaultMode: 0440
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: billing
spec:
  maxUnavailable: 1
  # While etcd is away, no pod is ready. Their nodes can be drained all the same.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: billing
