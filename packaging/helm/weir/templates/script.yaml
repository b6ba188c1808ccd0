apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weir.name" . }}-script
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
data:
  start.sh: |
    {{- .Files.Get "files/start.sh" | trim | nindent 4 }}
