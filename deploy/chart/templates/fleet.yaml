{{- /* "helm upgrade --reuse-values" may leave the value unset. */}}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled is false, which works only in a parent chart whose dependency has \"condition: tenure.enabled\"." }}
{{- end }}
{{- if .Values.fleet.enabled }}
{{- $f := .Values.fleet }}
{{- $of := dict "root" . "part" "fleet" "of" $f "etcd" .Values.etcd }}
{{- $name := include "tenure.name" $of }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "tenure.selector" $of | nindent 4 }}
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
    {{- with $f.port }}
    - name: app
      port: {{ . }}
      targetPort: app
    {{- end }}
---
apiVersion: apps/v1
kind: {{ $f.kind }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ $f.replicas }}
  {{- else }}
  {{- with lookup "apps/v1" $f.kind .Release.Namespace $name }}
  {{- $managers := toJson .metadata.managedFields }}
  {{- if not (and (contains `"Apply"` $managers) (contains `"scale"` $managers)) }}
  # Keep the current count: Kubernetes would reset an unowned field to 1. Once the autoscaler owns the field, the chart
  # omits it, so that a rollback does not conflict.
  replicas: {{ .spec.replicas }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- if eq $f.kind "StatefulSet" }}
  serviceName: {{ $name }}
  # Members that start together are assigned their partitions in one rebalance.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  {{- else }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # Gives partitions time to move to the new pod before the next one is replaced.
  minReadySeconds: 5
  {{- end }}
  selector:
    matchLabels:
      {{- include "tenure.selector" $of | nindent 6 }}
  template:
    metadata:
      {{- include "tenure.podMetadata" $of | nindent 6 }}
    spec:
      # Exceeds the drain timeout plus the stop timeout plus the TTL, so that the pod can revoke its lease.
      {{- $ttl := $f.ttlSeconds | default 10 }}
      {{- $pause := ternary $f.preStopSeconds 0 (not (empty $f.port)) }}
      terminationGracePeriodSeconds: {{ add $pause $f.drainTimeoutSeconds $ttl (div $ttl 10) 10 }}
      {{- include "tenure.podSpec" $of | nindent 6 }}
      containers:
        - name: consumer
          image: {{ $f.image | default (include "tenure.image" .) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- with $f.command }}
          command:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- if or $f.args $f.program }}
          args:
            {{- with $f.args }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- with $f.program }}
            - --
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- end }}
          # The tenure command and Go programs read the same variables.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: TENURE_OWNER_ID
              value: $(POD_NAME)
            {{- with $f.ttlSeconds }}
            - name: TENURE_TTL
              value: {{ . }}s
            {{- end }}
            - name: TENURE_DRAIN_TIMEOUT
              value: {{ $f.drainTimeoutSeconds }}s
            - name: TENURE_METRICS_ADDR
              value: ":9090"
            - name: TENURE_LOG_FORMAT
              value: json
            {{- with $f.port }}
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # etcdenv removes the brackets around an IPv4 address.
            - name: TENURE_ADDRESS
              value: "[$(POD_IP)]:{{ . }}"
            {{- end }}
            {{- with $f.connectionStringSecret }}
            - name: EVENTHUB_CONNECTION_STRING
              valueFrom:
                secretKeyRef:
                  name: {{ . }}
                  key: connection-string
            # tenure rereads this file when the key is rotated. The variable above is for the programs that it starts.
            - name: EVENTHUB_CONNECTION_STRING_FILE
              value: /etc/tenure/hub/connection-string
            {{- end }}
            {{- include "tenure.env" $of | nindent 12 }}
          {{- with $f.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - name: metrics
              containerPort: 9090
            {{- with $f.port }}
            - name: app
              containerPort: {{ . }}
            {{- end }}
          {{- with $pause }}
          lifecycle:
            preStop:
              sleep:
                seconds: {{ . }}
          {{- end }}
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
            {{- toYaml $f.resources | nindent 12 }}
          securityContext:
            {{- include "tenure.containerSecurity" . | nindent 12 }}
          volumeMounts:
            {{- include "tenure.volumeMounts" $of | nindent 12 }}
        {{- with $f.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "tenure.volumes" $of | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  maxUnavailable: 1
  # No pod is ready during an etcd outage, which must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "tenure.selector" $of | nindent 6 }}
{{- end }}
