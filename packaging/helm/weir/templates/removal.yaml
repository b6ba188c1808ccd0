{{- /*
Before an upgrade removes brokers, this pod asks the cluster whether they still have replicas. It is a copy of the installed pods, so
it has their image and Secrets. Helm's error shows its name.
*/ -}}
{{- $name := include "weir.name" . }}
{{- $kept := include "weir.podCount" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $count := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-script" $name) | dig "data" "pods" "0" }}
{{- if and $installed (gt (int $count) (int $kept)) }}
{{- $spec := omit $installed.spec.template.spec "affinity" "topologySpreadConstraints" }}
{{- $container := omit (first $spec.containers) "ports" "livenessProbe" "readinessProbe" }}
{{- $_ := set $container "args" (list "check-removal" $kept) }}
{{- $_ := set $container "resources" (dict "requests" (dict "cpu" "50m") "limits" (dict "memory" "256Mi")) }}
{{- $_ := set $spec "containers" (list $container) }}
{{- $_ := set $spec "volumes" (append $spec.volumes (dict "name" "data" "emptyDir" dict)) }}
{{- $_ := set $spec "restartPolicy" "Never" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-removed-brokers-must-have-no-replicas
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- pick $installed.spec.template.metadata.annotations "weir/server.properties" "weir/advertised.listeners" | toYaml | nindent 4 }}
spec: {{ toJson $spec }}
{{- end }}
