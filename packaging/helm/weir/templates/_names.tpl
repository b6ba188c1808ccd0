{{/* The names, labels and identity of a release. */}}

{{- define "weir.name" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name)) -}}
{{- end }}

{{/* A pod's DNS name is its own name, a dot and this domain. */}}
{{- define "weir.domain" -}}
{{ include "weir.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The default is not random, because `helm template` must give the same id every time. */}}
{{- define "weir.clusterId" -}}
{{- .Values.clusterId | default (printf "%sA" (printf "%s/%s" .Release.Namespace (include "weir.name" .) | sha256sum | trunc 21)) -}}
{{- end }}

{{- define "weir.identityName" -}}
{{ include "weir.name" . }}-replicas-and-cluster-id-cannot-change
{{- end }}

{{- define "weir.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "weir.labels" -}}
{{ include "weir.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | quote }}
{{- end }}

{{/* The security protocol of all Kafka listeners. */}}
{{- define "weir.protocol" -}}
{{- if .Values.sasl.secretName }}SASL_{{ end }}{{ if .Values.tls.secretName }}SSL{{ else }}PLAINTEXT{{ end -}}
{{- end }}

{{/* The container's port for the external listener with this index. */}}
{{- define "weir.externalPort" -}}
{{ add 9094 . }}
{{- end }}

{{/* The text host:port for an entry of an external listener's addresses. */}}
{{- define "weir.address" -}}
{{ ternary (printf "[%s]" .host) .host (contains ":" .host) }}:{{ int .port }}
{{- end }}

{{/* The number of all pods. They are in one StatefulSet, because two would each replace a pod at the same time. */}}
{{- define "weir.podCount" -}}
{{ add (int .Values.replicas) (int .Values.brokers) }}
{{- end }}

{{/* The pods' service account. It is empty if they need none. */}}
{{- define "weir.serviceAccount" -}}
{{ .Values.serviceAccountName | default (ternary "" (include "weir.name" .) (empty .Values.rackLabel)) }}
{{- end }}
