{{/* The template of all pods. identity.yaml explains the quorum's label, and why the properties are in an annotation. */}}

{{- define "weir.podSelector" -}}
{{ include "weir.selector" . }}
weir/quorum: {{ printf "%d-of-%s" (int .Values.replicas) (include "weir.clusterId" . | sha256sum | trunc 16) }}
{{- end }}

{{- define "weir.pod" -}}
{{- $name := include "weir.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $selector := include "weir.podSelector" . | fromYaml }}
{{- $annotations := dict
  "weir/server.properties" (include "weir.properties" .)
  "weir/advertised.listeners" (printf "%s\n" (slice (include "weir.advertisedListeners" . | splitList "\n") 0 $replicas | join "\n"))
  "weir/protocol" (include "weir.protocol" .)
  "weir/script-checksum" (.Files.Get "files/start.sh" | sha256sum) -}}
metadata:
  labels: {{- merge (dict) $selector (.Values.podLabels | default dict) | toYaml | nindent 4 }}
  annotations: {{- merge $annotations (.Values.podAnnotations | default dict) | toYaml | nindent 4 }}
spec:
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  # The variables for a Service named kafka-* would be read as properties.
  enableServiceLinks: false
  automountServiceAccountToken: {{ not (empty (include "weir.serviceAccount" .)) }}
  {{- with include "weir.serviceAccount" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  securityContext: {{ .Values.podSecurityContext | default dict | toJson }}
  {{- range $key := list "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "affinity" }}
  {{- with get $.Values $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- if and .Values.rackLabel (not .Values.topologySpreadConstraints) }}
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: {{ quote .Values.rackLabel }}, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ toJson $selector }}}}
  {{- end }}
  {{- if not .Values.affinity }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- include "weir.selector" . | nindent 16 }}
  {{- end }}
  containers:
    - name: weir
      image: {{ .Values.image | quote }}
      imagePullPolicy: {{ .Values.imagePullPolicy }}
      command: [bash, /etc/weir/script/start.sh]
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: REPLICAS, value: "{{ $replicas }}"}
        - {name: MEMORY_LIMIT_BYTES, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}}
        {{- if .Values.tls.secretName }}
        - {name: TLS_DIR, value: /etc/weir/tls}
        {{- end }}
        {{- if .Values.sasl.secretName }}
        - {name: USERS_DIR, value: /etc/weir/users}
        - {name: CLIENT_LISTENERS, value: "CLIENT{{ range .Values.externalListeners }} {{ upper .name }}{{ end }}"}
        - {name: CLIENT_MECHANISMS, value: {{ join " " .Values.sasl.mechanisms | quote }}}
        - {name: NODE_USERS, value: {{ join " " .Values.sasl.nodeUsers | quote }}}
        {{- end }}
        {{- with .Values.rackLabel }}
        - {name: RACK_LABEL, value: {{ quote . }}}
        - {name: MACHINE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        {{- end }}
        {{- with .Values.racks }}
        - {name: RACKS, value: {{ join " " . | quote }}}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: client, containerPort: 9092}
        {{- if gt $replicas 1 }}
        - {name: internal, containerPort: 9091}
        - {name: controller, containerPort: 9093}
        {{- end }}
        {{- range $index, $listener := .Values.externalListeners }}
        - {name: {{ .name | quote }}, containerPort: {{ include "weir.externalPort" $index }}}
        {{- end }}
        - {name: http, containerPort: 9404}
      resources:
        requests: {cpu: {{ .Values.cpu | quote }}, memory: {{ .Values.memory }}}
        limits: {memory: {{ .Values.memory }}}
      # /livez also responds during a recovery, but not yet while weir measures the stored state.
      livenessProbe:
        initialDelaySeconds: 600
        httpGet: {path: /livez, port: http}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 12
      readinessProbe:
        httpGet: {path: /readyz/in-sync, port: http}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 3
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/weir}
        - {name: config, mountPath: /etc/weir/config, readOnly: true}
        - {name: script, mountPath: /etc/weir/script, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if .Values.tls.secretName }}
        - {name: tls, mountPath: /etc/weir/tls, readOnly: true}
        - {name: keystore, mountPath: /run/weir}
        {{- end }}
        {{- if .Values.sasl.secretName }}
        - {name: users, mountPath: /etc/weir/users, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: config
      downwardAPI:
        items:
          - {path: server.properties, fieldRef: {fieldPath: "metadata.annotations['weir/server.properties']"}}
          - {path: advertised.listeners, fieldRef: {fieldPath: "metadata.annotations['weir/advertised.listeners']"}}
    - {name: script, configMap: {name: {{ $name }}-script}}
    - {name: tmp, emptyDir: {}}
    {{- with .Values.tls.secretName }}
    - {name: tls, secret: {secretName: {{ quote . }}}}
    - {name: keystore, emptyDir: {medium: Memory, sizeLimit: 4Mi}}
    {{- end }}
    {{- with .Values.sasl.secretName }}
    - {name: users, secret: {secretName: {{ quote . }}}}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
