{{- /* Neither value is a safe default: one shows names to every pod, and the other can silently cut off a client. */}}
{{- $hasPods := or .Values.fleet.enabled .Values.monitor.enabled }}
{{- if and $hasPods (not (kindIs "bool" .Values.networkPolicy.enabled)) }}
{{- fail (include "tenure.networkPolicyChoice" .) }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- $n := .Values.networkPolicy }}
{{- range $part := list "fleet" "monitor" }}
{{- if (index $.Values $part).enabled }}
{{- $of := dict "root" $ "part" $part }}
{{- $http := $n.metrics }}
{{- if eq $part "monitor" }}
{{- $http = concat ($n.page | default list) ($n.metrics | default list) ($n.keda | default list) }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tenure.name" $of }}
  labels:
    {{- include "tenure.labels" $of | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tenure.selector" $of | nindent 6 }}
  policyTypes: [Ingress]
  {{- $app := and (eq $part "fleet") $.Values.fleet.port }}
  {{- if or $http $app }}
  ingress:
  {{- end }}
  {{- if $http }} {{/* A rule without sources would allow all connections. */}}
    - ports:
        - port: metrics
      from:
        {{- toYaml $http | nindent 8 }}
  {{- end }}
  {{- if $app }}
    - ports:
        - port: app
      from:
        - podSelector:
            matchLabels:
              {{- include "tenure.selector" $of | nindent 14 }}
        {{- with $n.app }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
