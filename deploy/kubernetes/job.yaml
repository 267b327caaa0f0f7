# A job whose parts are shared among several pods. Each part is done once, and the Job completes when all are done.
#
# Each Job is a separate run, even if you delete and reapply it, because its group includes the Job's name and UID. For
# a nightly run, put this spec into a CronJob. A run's records stay in etcd until "tenure group delete".
#
# The log lists any failed parts. To retry only those, delete the Job, set RUN to that run's UID (shown in the log and
# by "tenure group list"), add --retry-failed, and apply it again.
#
# The image must contain both your worker and the tenure command: see ../Dockerfile.
apiVersion: batch/v1
kind: Job
metadata:
  name: invoices
  labels:
    app.kubernetes.io/name: invoices
spec:
  # Without "completions", the pods decide when the Job is complete: each exits with status 0 once all parts are done.
  parallelism: 3
  # How many pods may crash and be replaced. Their parts go to other pods.
  backoffLimit: 10
  podFailurePolicy:
    rules:
      # An evicted pod does not count.
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      # Some parts have failed permanently (see the log), and the rest are done. New pods would report the same.
      - action: FailJob
        onExitCodes:
          containerName: worker
          operator: In
          values: [5]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: invoices
    spec:
      restartPolicy: Never
      # Exceeds the sum of --drain-timeout, the stop timeout (a tenth of --ttl) and --ttl (usually 10s), so that the pod
      # can revoke its lease.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: registry.example.com/invoices-worker:1.0.0
          command: ["/usr/local/bin/tenure"]
          args:
            - run
            - --on-exit=finish
            - --group=$(JOB_NAME)/$(RUN)
            - --partition-ids=eu,us,asia,africa,oceania
            # How many parts a pod runs concurrently. The next one starts when one finishes.
            - --capacity=2
            - --owner-id=$(POD_NAME)
            # How long a terminating pod waits for its workers. If parts take longer, raise it or use --interruptible.
            - --drain-timeout=25s
            - --log-format=json
            - --
            - /usr/local/bin/worker
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: JOB_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/job-name']
            - name: RUN # or "value: UID", see above
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
            - name: TENURE_ENDPOINTS
              value: https://etcd-0.etcd:2379,https://etcd-1.etcd:2379,https://etcd-2.etcd:2379
            - name: TENURE_CACERT
              value: /etc/tenure/tls/ca.crt
            - name: TENURE_CERT
              value: /etc/tenure/tls/tls.crt
            - name: TENURE_KEY
              value: /etc/tenure/tls/tls.key
          # Add what your workers need.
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
            secretName: invoices-etcd-tls
            defaultMode: 0440
