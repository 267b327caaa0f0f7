{{- if .Values.monitor.enabled }}
{{- $m := .Values.monitor }}
{{- $etcd := mergeOverwrite (deepCopy .Values.etcd) $m.etcd }}
{{- if and .Values.etcd.user $etcd.user (ne $etcd.user .Values.etcd.user) (eq $etcd.passwordSecret .Values.etcd.passwordSecret) }}
{{- fail "monitor.etcd needs its own user and passwordSecret: etcd.passwordSecret has the password of another user." }}
{{- end }}
{{- if .Values.fleet.enabled }}
{{- /* A pod can read all keys of the Secrets that it mounts. */}}
{{- $fleet := .Values.etcd }}
{{- if and $fleet.user $etcd.user (or (eq $etcd.user $fleet.user) (eq $etcd.passwordSecret $fleet.passwordSecret)) }}
{{- fail "monitor.etcd needs its own user and passwordSecret: a separate, read-only user. The fleet's user can also write." }}
{{- end }}
{{- if and $fleet.clientCertificate (eq $etcd.tlsSecret $fleet.tlsSecret) }}
{{- fail "monitor.etcd needs its own tlsSecret: the certificate of a separate, read-only user. The fleet's user can also write." }}
{{- end }}
{{- range compact (list $etcd.tlsSecret (and $etcd.user $etcd.passwordSecret) $m.connectionStringsSecret) }}
{{- if or (and $fleet.user (eq . $fleet.passwordSecret)) (and $fleet.clientCertificate (eq . $fleet.tlsSecret)) }}
{{- fail (printf "The monitor needs its own Secrets: %s also contains the fleet's credentials for etcd." .) }}
{{- end }}
{{- end }}
{{- end }}
{{- $of := dict "root" . "part" "monitor" "of" $m "etcd" $etcd }}
{{- $name := include "tenure.name" $of }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  selector:
    {{- include "tenure.selector" $of | nindent 4 }}
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      {{- include "tenure.selector" $of | nindent 6 }}
  template:
    metadata:
      {{- include "tenure.podMetadata" $of | nindent 6 }}
    spec:
      {{- include "tenure.podSpec" $of | nindent 6 }}
      containers:
        - name: monitor
          image: {{ include "tenure.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - monitor
            - --metrics-addr=:9090
            - --stuck-after={{ int $.Values.stuckAfterSeconds }}s
            {{- if $m.connectionStringsSecret }}
            - --connection-string-dir=/etc/tenure/hubs
            {{- end }}
            {{- if $m.azureIdentity }}
            - --azure-identity
            {{- end }}
            {{- with concat ($m.ingress.enabled | ternary $m.ingress.hosts list | default list) ($m.allowedHosts | default list) }}
            - --allowed-hosts={{ join "," . }}
            {{- end }}
            - --log-format=json
            {{- with $m.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- include "tenure.env" $of | nindent 12 }}
            {{- with include "tenure.goMemoryLimit" $m }}
            {{- . | nindent 12 }}
            {{- end }}
          {{- with $m.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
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
            {{- toYaml $m.resources | nindent 12 }}
          securityContext:
            {{- include "tenure.containerSecurity" . | nindent 12 }}
          volumeMounts:
            {{- include "tenure.volumeMounts" $of | nindent 12 }}
        {{- with $m.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "tenure.volumes" $of | nindent 8 }}
{{- if $m.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
  {{- with $m.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $m.ingress.ingressClassName }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with $m.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range required "monitor.ingress.hosts needs the host names at which browsers reach the page" $m.ingress.hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}
                port:
                  name: metrics
    {{- end }}
{{- end }}
{{- end }}
