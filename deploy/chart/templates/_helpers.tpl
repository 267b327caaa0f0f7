{{- define "tenure.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "tenure.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/*
The templates that the fleet and the monitor share take a dict with root, part ("fleet" or "monitor"), of (the values of that
part), and etcd (its connection to etcd).
*/}}
{{- define "tenure.name" -}}
{{ include "tenure.fullname" .root }}-{{ .part }}
{{- end }}

{{/* The labels that select the pods. */}}
{{- define "tenure.selector" -}}
app.kubernetes.io/name: tenure-{{ .part }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- end }}

{{- define "tenure.labels" -}}
{{ include "tenure.selector" . }}
{{ include "tenure.commonLabels" .root }}
{{- end }}

{{- define "tenure.commonLabels" -}}
app.kubernetes.io/part-of: tenure
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux adds the commit to the version, as in 0.1.0+a1b2c3d4e5f6. Labels have no "+". */}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{/* The labels and annotations of the pods. */}}
{{- define "tenure.podMetadata" -}}
labels:
  {{- include "tenure.selector" . | nindent 2 }}
  {{- with .of.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .of.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The parts of the pod spec that the fleet and the monitor share. */}}
{{- define "tenure.podSpec" -}}
automountServiceAccountToken: false
{{- with .of.serviceAccount }}
{{- if or .create .name }}
serviceAccountName: {{ .name | default (include "tenure.name" $) }}
{{- end }}
{{- end }}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .root.Values.podSecurityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .of.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .of.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .of.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .of.topologySpreadConstraints }}
topologySpreadConstraints:
  {{- range . }}
  {{- $own := dict "labelSelector" (dict "matchLabels" (include "tenure.selector" $ | fromYaml)) }}
  - {{- merge (deepCopy .) $own | toYaml | nindent 4 }}
  {{- end }}
{{- end }}
affinity:
  {{- if .of.affinity }}
  {{- toYaml .of.affinity | nindent 2 }}
  {{- else }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "tenure.selector" . | nindent 14 }}
  {{- end }}
{{- with .of.extraInitContainers }}
initContainers:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "tenure.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: ["ALL"]
{{- end }}

{{/* The environment variables for etcd, and those of the user. */}}
{{- define "tenure.env" -}}
{{- $etcd := .etcd -}}
- name: TENURE_ENDPOINTS
  value: {{ join "," $etcd.endpoints | quote }}
- name: TENURE_PREFIX
  value: {{ $etcd.prefix | quote }}
{{- if $etcd.tlsSecret }}
{{- range $etcd.endpoints }}
{{- if hasPrefix "http://" (lower .) }}
{{- fail (printf "etcd.endpoints: %s is not encrypted, although etcd.tlsSecret is set. Use https://, or set tlsSecret to \"\"." .) }}
{{- end }}
{{- end }}
- name: TENURE_CACERT
  value: /etc/tenure/tls/ca.crt
{{- if $etcd.clientCertificate }}
- name: TENURE_CERT
  value: /etc/tenure/tls/tls.crt
- name: TENURE_KEY
  value: /etc/tenure/tls/tls.key
{{- end }}
{{- end }}
{{- if $etcd.user }}
- name: TENURE_USER
  value: {{ $etcd.user | quote }}
- name: TENURE_PASSWORD_FILE
  value: /etc/tenure/login/{{ $etcd.passwordKey }}
{{- end }}
{{- with .of.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/*
Go does not know the container's memory limit, and would let garbage grow beyond it. A fifth of the limit is left for the
program's code and for sockets. The downward API can only pass all of it.
*/}}
{{- define "tenure.goMemoryLimit" -}}
{{- $limit := dig "limits" "memory" "" (.resources | default dict) | toString }}
{{- $unit := regexFind "[kKMGT]i?$" $limit }}
{{- $bytesIn := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $mebibytes := divf (mulf (trimSuffix $unit $limit) (get $bytesIn $unit) 0.8) 1048576 | int }}
{{- range .env }}
{{- if eq .name "GOMEMLIMIT" }}{{ $mebibytes = 0 }}{{ end }}
{{- end }}
{{- if $mebibytes -}}
- name: GOMEMLIMIT
  value: {{ $mebibytes }}MiB
{{- end }}
{{- end }}

{{- define "tenure.volumeMounts" -}}
- name: tmp
  mountPath: /tmp
{{- with .of.connectionStringSecret }}
- name: hub
  mountPath: /etc/tenure/hub
  readOnly: true
{{- end }}
{{- with .of.connectionStringsSecret }}
- name: hubs
  mountPath: /etc/tenure/hubs
  readOnly: true
{{- end }}
{{- with .etcd.tlsSecret }}
- name: etcd-tls
  mountPath: /etc/tenure/tls
  readOnly: true
{{- end }}
{{- with .etcd.user }}
- name: etcd-login
  mountPath: /etc/tenure/login
  readOnly: true
{{- end }}
{{- with .of.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "tenure.volumes" -}}
- name: tmp
  emptyDir: {}
{{- with .of.connectionStringSecret }}
{{ include "tenure.secretVolume" (list "hub" .) }}
{{- end }}
{{- with .of.connectionStringsSecret }}
{{ include "tenure.secretVolume" (list "hubs" .) }}
{{- end }}
{{- with .etcd.tlsSecret }}
{{ include "tenure.secretVolume" (list "etcd-tls" .) }}
{{- end }}
{{- if .etcd.user }}
{{ include "tenure.secretVolume" (list "etcd-login" (required "etcd.user needs etcd.passwordSecret: a Secret with the user's password" .etcd.passwordSecret)) }}
{{- end }}
{{- with .of.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* A volume with the files of a Secret. Kubernetes updates them when the Secret changes. */}}
{{- define "tenure.secretVolume" -}}
- name: {{ index . 0 }}
  secret:
    secretName: {{ index . 1 }}
    defaultMode: 0440
{{- end }}

{{/* The error for a release that does not state networkPolicy.enabled. */}}
{{- define "tenure.networkPolicyChoice" -}}
Set networkPolicy.enabled to true or false. This release serves port 9090 without authentication.

false: every pod in the cluster can read
{{- if .Values.monitor.enabled }}
  - from the monitor, the names of all groups, partitions (such as tenants) and hosts, and the reasons that operators give
{{- end }}
{{- if .Values.fleet.enabled }}
  - from the fleet, its metrics, with the names of its group and partitions (such as tenants)
{{- end }}

true: only these clients can connect, and all others are cut off without an error
  - networkPolicy.metrics: Prometheus, by default in the namespace "monitoring"
{{- if .Values.monitor.enabled }}
  - networkPolicy.keda: KEDA, by default in the namespace "keda"
  - networkPolicy.page: an ingress controller or other clients of the page, by default none
{{- end }}
{{- if and .Values.fleet.enabled .Values.fleet.port }}
  - networkPolicy.app: clients of fleet.port, by default only the fleet's own pods
{{- end }}
  - kubectl port-forward, and the kubelet's probes
Other ports of these pods, such as a sidecar's, are closed. The cluster's network plugin must enforce NetworkPolicies.
{{- end }}
