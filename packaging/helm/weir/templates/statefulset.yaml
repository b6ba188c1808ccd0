{{- include "weir.check" . }}
{{- $name := include "weir.name" . }}
{{- $pod := include "weir.pod" . }}
{{- include "weir.checkRoll" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
  annotations:
    weir/pod-checksum: {{ sha256sum $pod | quote }}
spec:
  replicas: {{ include "weir.podCount" . }}
  serviceName: {{ $name }}-headless
  # No pod is ready until a majority runs, so they must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "weir.podSelector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
