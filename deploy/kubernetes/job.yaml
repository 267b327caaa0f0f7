# A job whose parts are shared by several pods: each part is done once, and the Job is complete when all are.
#
# Each Job is a run of its own, also if you delete it and apply it again: its group has the Job's name and uid. For a run
# every night, put this spec into a CronJob. The records of a run stay in etcd until "tenure group delete".
#
# If parts have failed, the log names them. To do only these again, delete the Job, set RUN to the uid of that run ("tenure
# group list" shows it, and the log too), and apply.
#
# The image is your worker's, with the command in it: see ../Dockerfile.
apiVersion: batch/v1
kind: Job
metadata:
  name: invoices
  labels:
    app.kubernetes.io/name: invoices
spec:
  # Without "completions" the pods decide together when the Job is complete: each ends with status 0 when all parts are done.
  parallelism: 3
  # How many pods may crash and be replaced. Their parts go to other pods.
  backoffLimit: 10
  podFailurePolicy:
    rules:
      # A pod that has to leave its node does not count.
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      # Parts have failed for good, and all others are done. The log names them. New pods would only try them again.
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
      containers:
        - name: worker
          image: registry.example.com/invoices-worker:1.0.0
          command: ["/usr/local/bin/tenure"]
          args:
            - run
            - --on-exit=finish
            - --group=$(JOB_NAME)/$(RUN)
            - --partition-ids=eu,us,asia,africa,oceania
            # Parts that a pod does at a time. The next one starts when one is done.
            - --capacity=2
            - --owner-id=$(POD_NAME)
            # A pod that is stopped waits this long for its workers. If parts take longer, raise it, or use --interruptible.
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
