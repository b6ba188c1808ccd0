{{- /* Beside the script, this has the values that must not be in the pod template, because a change would restart all pods. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weir.name" . }}-script
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
data:
  pods: {{ include "weir.podCount" . | quote }}
  advertised.listeners: {{ include "weir.advertisedListeners" . | quote }}
  format-volume: {{ .Values.formatVolume | default "" | quote }}
  start.sh: |
    {{- .Files.Get "files/start.sh" | trim | nindent 4 }}
