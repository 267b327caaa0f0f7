# Generated from the chart and values/tenure.yaml by "make manifests". Edit a copy, not this file.
#
# A fleet that prints the events of an event hub. A rolling update starts the new pod first, and the old one hands its
# partitions over as it drains, so no partition waits for a pod to start.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenure-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  maxUnavailable: 1
  # No pod is ready during an etcd outage, which must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: tenure
---
apiVersion: v1
kind: Service
metadata:
  name: tenure-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenure-fleet
  labels:
    app.kubernetes.io/name: tenure-fleet
    app.kubernetes.io/instance: tenure
    app.kubernetes.io/part-of: tenure
spec:
  replicas: 3
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # Gives partitions time to move to the new pod before the next one is replaced.
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure-fleet
      app.kubernetes.io/instance: tenure
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenure-fleet
        app.kubernetes.io/instance: tenure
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
                    app.kubernetes.io/instance: tenure
      containers:
        - name: consumer
          image: registry.example.com/tenure:0.1.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/tenure
          args:
            - consume
            - --source=eventhubs
            - --group=orders/printer
            - --exclusive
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
            - name: EVENTHUB_CONNECTION_STRING
              valueFrom:
                secretKeyRef:
                  name: orders-printer
                  key: connection-string
            # tenure rereads this file when the key is rotated. The variable above is for the programs that it starts.
            - name: EVENTHUB_CONNECTION_STRING_FILE
              value: /etc/tenure/hub/connection-string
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
            - name: hub
              mountPath: /etc/tenure/hub
              readOnly: true
            - name: etcd-tls
              mountPath: /etc/tenure/tls
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: hub
          secret:
            secretName: orders-printer
            defaultMode: 0440
        - name: etcd-tls
          secret:
            secretName: orders-printer-etcd-tls
            defaultMode: 0440
