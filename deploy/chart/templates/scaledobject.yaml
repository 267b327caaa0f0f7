{{- if .Values.autoscaling.enabled }}
{{- if not (and .Values.fleet.enabled .Values.monitor.enabled) }}
{{- fail "autoscaling.enabled needs fleet.enabled and monitor.enabled: the monitor reports the lag of the fleet to KEDA" }}
{{- end }}
{{- $a := .Values.autoscaling }}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ include "tenure.fullname" . }}-fleet
  labels:
    {{- include "tenure.labels" (dict "root" . "part" "fleet") | nindent 4 }}
spec:
  scaleTargetRef:
    kind: {{ .Values.fleet.kind }}
    name: {{ include "tenure.fullname" . }}-fleet
  minReplicaCount: {{ $a.minReplicas }}
  maxReplicaCount: {{ $a.maxReplicas }}
  pollingInterval: {{ $a.pollingInterval }}
  cooldownPeriod: {{ $a.cooldownPeriod }}
  {{- with $a.fallback }}
  fallback:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $a.advanced }}
  advanced:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  triggers:
    - type: metrics-api
      # This is the default, but KEDA 2.17.0 rejects a fallback without it.
      metricType: AverageValue
      metadata:
        {{- $query := printf "group=%s&lagPerReplica=%d" (urlquery $a.group) (int64 $a.lagPerReplica) }}
        {{- with $a.loadPerReplica }}
        {{- $query = printf "%s&loadPerReplica=%d" $query (int64 .) }}
        {{- end }}
        url: http://{{ include "tenure.fullname" . }}-monitor.{{ .Release.Namespace }}.svc:9090/replicas?{{ $query }}
        valueLocation: replicas
        targetValue: "1"
        # The monitor waits for the event hub. KEDA before 2.20 uses its global timeout instead.
        timeout: 20s
        {{- with $a.metadata }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
