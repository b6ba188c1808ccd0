{{- $name := include "weir.name" . -}}
# Clients bootstrap from the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
spec:
  selector: {{- include "weir.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092, targetPort: client}
---
# A pod needs its DNS name before it is ready: it must join the quorum to catch up, and it may lead partitions meanwhile.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "weir.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092, targetPort: client}
    {{- if gt (int .Values.replicas) 1 }}
    - {name: internal, port: 9091, targetPort: internal}
    - {name: controller, port: 9093, targetPort: controller}
    {{- end }}
    - {name: http, port: 9404, targetPort: http}
{{- range $listener := .Values.externalListeners }}
{{- range $id, $address := .addresses }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}-{{ $listener.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "weir.labels" $ | nindent 4 }}
  {{- with merge (dict) (.annotations | default dict) ($listener.annotations | default dict) }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $listener.type }}
  publishNotReadyAddresses: true
  {{- with $listener.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "weir.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: {{ $listener.name | quote }}
      port: {{ int .port }}
      targetPort: {{ $listener.name | quote }}
      {{- if eq $listener.type "NodePort" }}
      nodePort: {{ int .port }}
      {{- end }}
{{- end }}
{{- end }}
