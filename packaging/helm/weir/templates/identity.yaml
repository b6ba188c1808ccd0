{{- /*
Another quorum or cluster id would destroy the cluster, and only Helm itself can look up the installed ones. For all other tools:

- The API server refuses to change this ConfigMap, and its error shows the name.
- It also refuses the whole StatefulSet, whose selector depends on the same values. The properties are part of the pod template, so
  the pods keep theirs.
- If both were deleted, files/start.sh refuses the volume of another quorum, and weir that of another cluster.
*/ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weir.identityName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "weir.labels" . | nindent 4 }}
immutable: true
data:
  replicas: {{ int .Values.replicas | quote }}
  clusterId: {{ include "weir.clusterId" . | quote }}
