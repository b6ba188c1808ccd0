{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "weir.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (dict) (.Values.serviceMonitor.labels | default dict) (include "weir.labels" . | fromYaml) | toJson }}
spec:
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - {port: http, path: /metrics, interval: {{ .Values.serviceMonitor.interval }}}
{{- end }}
