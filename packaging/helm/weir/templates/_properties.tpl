{{/* The server's properties. files/start.sh adds the node id, the advertised listeners, the budget and the passwords. */}}

{{/* The properties that the chart decides, as JSON. */}}
{{- define "weir.ownProperties" -}}
{{- $isCluster := gt (int .Values.replicas) 1 }}
{{- $ports := dict "CLIENT" 9092 }}
{{- range $index, $listener := .Values.externalListeners }}
  {{- $_ := set $ports (upper $listener.name) (include "weir.externalPort" $index) }}
{{- end }}
{{- $forClients := keys $ports }}
{{- $forNodes := ternary (list "INTERNAL" "CONTROLLER") list $isCluster }}
{{- $own := dict "cluster.id" (include "weir.clusterId" .) "log.dirs" "/var/lib/weir/data" "http.listener" ":9404" "inter.broker.listener.name" "CLIENT" }}

{{- if $isCluster }}
  {{- $_ := merge $ports (dict "INTERNAL" 9091 "CONTROLLER" 9093) }}
  {{- $voters := list }}
  {{- range $id := until (int .Values.replicas) }}
    {{- $voters = append $voters (printf "%d@%s-%d.%s:9093" $id (include "weir.name" $) $id (include "weir.domain" $)) }}
  {{- end }}
  {{- $_ := set $own "process.roles" "broker,controller" }}
  {{- $_ := set $own "controller.quorum.voters" (join "," $voters) }}
  {{- $_ := set $own "controller.listener.names" "CONTROLLER" }}
  {{- $_ := set $own "inter.broker.listener.name" "INTERNAL" }}
{{- end }}

{{- $listeners := list }}
{{- $protocols := list }}
{{- range $name, $port := $ports }}
  {{- $listeners = append $listeners (printf "%s://:%v" $name $port) }}
  {{- $protocols = append $protocols (printf "%s:%s" $name (include "weir.protocol" $)) }}
{{- end }}
{{- $_ := set $own "listeners" (join "," $listeners) }}
{{- $_ := set $own "listener.security.protocol.map" (join "," $protocols) }}

{{- if .Values.tls.secretName }}
  {{- $_ := merge $own (dict "ssl.keystore.type" "PEM" "ssl.keystore.location" "/run/weir/keystore.pem") }}
  {{- if or $isCluster (ne .Values.tls.clientAuth "none") }}
    {{- $_ := merge $own (dict "ssl.truststore.type" "PEM" "ssl.truststore.location" "/etc/weir/tls/ca.crt") }}
  {{- end }}
  {{- range $forClients }}
    {{- $_ := set $own (printf "listener.name.%s.ssl.client.auth" (lower .)) $.Values.tls.clientAuth }}
  {{- end }}
  {{- /* Without SASL, the certificate authenticates a node. */}}
  {{- if not .Values.sasl.secretName }}
    {{- range $forNodes }}
      {{- $_ := set $own (printf "listener.name.%s.ssl.client.auth" (lower .)) "required" }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if .Values.sasl.secretName }}
  {{- range $forClients }}
    {{- $_ := set $own (printf "listener.name.%s.sasl.enabled.mechanisms" (lower .)) (join "," $.Values.sasl.mechanisms) }}
  {{- end }}
  {{- /* Nodes use PLAIN, because SCRAM's users are in the metadata log, which needs a quorum first. */}}
  {{- $_ := set $own "sasl.enabled.mechanisms" (ternary "PLAIN" (join "," .Values.sasl.mechanisms) $isCluster) }}
  {{- if $isCluster }}
    {{- $_ := merge $own (dict "sasl.mechanism.inter.broker.protocol" "PLAIN" "sasl.mechanism.controller.protocol" "PLAIN") }}
  {{- end }}
{{- end }}
{{- toJson $own }}
{{- end }}

{{/* The text of server.properties. */}}
{{- define "weir.properties" -}}
{{- $all := dict }}
{{- if gt (int .Values.replicas) 1 }}
  {{- /* With these defaults, a topic stays writable while one pod restarts. A new pod may wait long for the volumes of the others. */}}
  {{- $all = dict "default.replication.factor" 3 "min.insync.replicas" 2 "initial.broker.registration.timeout.ms" 900000 }}
  {{- $mib := mulf (regexFind "[0-9.]+" .Values.memory) (ternary 1024 1 (hasSuffix "Gi" .Values.memory)) | int }}
  {{- if and (gt $mib 2048) (not (contains "_KAFKA_CONTROLLER_HEAP_BYTES" (toJson .Values.extraEnv))) }}
    {{- $_ := set $all "kafka.controller.heap.bytes" (div $mib 8 | min 4096 | mul 1048576) }}
  {{- end }}
{{- end }}
{{- range $name, $value := .Values.config }}
  {{- $_ := set $all $name $value }}
{{- end }}
{{- if and (gt (int .Values.replicas) 1) .Values.sasl.secretName (get $all "authorizer.class.name") }}
  {{- $users := list (get $all "super.users") }}
  {{- range .Values.sasl.nodeUsers }}
    {{- $users = append $users (printf "User:%s" .) }}
  {{- end }}
  {{- $_ := set $all "super.users" (compact $users | join ";") }}
{{- end }}
{{- range $name, $value := include "weir.ownProperties" . | fromJson }}
  {{- $_ := set $all $name $value }}
{{- end }}
{{- range $name, $value := $all }}
  {{- printf "%s=%s\n" $name (include "weir.propertyValue" $value) }}
{{- end }}
{{- end }}

{{/* A value in the syntax of a properties file. Helm reads every number of a values file as a float, and would print 1e+09. */}}
{{- define "weir.propertyValue" -}}
{{- if kindIs "string" . }}
  {{- $text := replace `\` `\\` . }}
  {{- range regexFindAll "[^ -~]" $text -1 | uniq }}
    {{- $text = replace . (include "weir.escapedCharacter" .) $text }}
  {{- end }}
  {{- regexReplaceAllLiteral "^ " $text `\ ` }}
{{- else }}
  {{- toJson . }}
{{- end }}
{{- end }}

{{/* A character as Java's escapes, which are UTF-16. */}}
{{- define "weir.escapedCharacter" -}}
{{- $code := ternary (printf "%x" .) (printf "%+q" . | trimAll `"\uU`) (eq (len .) 1) | printf "0x%s" | int }}
{{- if lt $code 0x10000 }}
  {{- printf `\u%04x` $code }}
{{- else }}
  {{- printf `\u%04x\u%04x` (add 0xd7c0 (div $code 0x400)) (add 0xdc00 (mod $code 0x400)) }}
{{- end }}
{{- end }}

{{/* The value of advertised.listeners for each pod, one on each line. */}}
{{- define "weir.advertisedListeners" -}}
{{- range $id := until (include "weir.podCount" . | int) }}
  {{- $host := printf "%s-%d.%s" (include "weir.name" $) $id (include "weir.domain" $) }}
  {{- printf "CLIENT://%s:9092" $host }}
  {{- if gt (int $.Values.replicas) 1 }}
    {{- printf ",INTERNAL://%s:9091" $host }}
    {{- if lt $id (int $.Values.replicas) }}
      {{- printf ",CONTROLLER://%s:9093" $host }}
    {{- end }}
  {{- end }}
  {{- range $.Values.externalListeners }}
    {{- printf ",%s://%s" (upper .name) (include "weir.address" (index .addresses $id)) }}
  {{- end }}
  {{- "\n" }}
{{- end }}
{{- end }}
