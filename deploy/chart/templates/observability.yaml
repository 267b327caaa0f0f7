{{- range $part := list "fleet" "monitor" }}
{{- $of := dict "root" $ "part" $part "of" (index $.Values $part) }}
{{- if and $.Values.serviceMonitor.enabled $of.of.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "tenure.name" $of }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "tenure.selector" $of | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- with $.Values.serviceMonitor.scrapeTimeout }}
      scrapeTimeout: {{ . }}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "tenure.fullname" . }}
  labels:
    {{- include "tenure.commonLabels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $limit := printf "or %d *" (int .Values.stuckAfterSeconds) }}
  {{- $environment := printf "(%s" (append .Values.prometheusRule.environmentLabels "" | join ", ") }}
  {{- .Files.Get "files/alerts.yaml" | replace "or 300 *" $limit | replace "(cluster, env, " $environment | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tenure.fullname" . }}-dashboard
  labels:
    {{- include "tenure.commonLabels" . | nindent 4 }}
    {{- with .Values.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  tenure.json: |-
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
