{{/* Refuses wrong values that values.schema.json cannot describe or explain, and upgrades that would break the cluster. */}}

{{- define "weir.check" -}}
{{- $name := include "weir.name" . }}
{{- $replicas := int .Values.replicas }}
{{- if not .Values.image }}
  {{- fail "image is required: build weir's Dockerfile (with --target jvm for a cluster), push it to your registry, and set image to its name and tag" }}
{{- end }}
{{- if eq $replicas 2 }}
  {{- fail "replicas is 2, but a quorum of two stops when either node does: use 1 for a standalone server, or 3 or more for a cluster" }}
{{- end }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,46}[a-z0-9])?$" $name) }}
  {{- fail (printf "the name %q does not fit in the names of Services and pods: set fullnameOverride to at most 48 lower-case letters, digits and dashes that begin with a letter" $name) }}
{{- end }}
{{- if and (ne .Values.tls.clientAuth "none") (not .Values.tls.secretName) }}
  {{- fail "tls.clientAuth needs TLS: set tls.secretName" }}
{{- end }}
{{- if and (eq $replicas 1) (int .Values.brokers) }}
  {{- fail "brokers needs a quorum, but replicas is 1, which is a standalone server: install a release with replicas=3" }}
{{- end }}
{{- if gt (list .Values.rackLabel .Values.racks (get (.Values.config | default dict) "broker.rack") | compact | len) 1 }}
  {{- fail "rackLabel, racks and broker.rack in config each set the rack: keep one of them" }}
{{- end }}
{{- include "weir.checkUpgrade" . }}
{{- include "weir.checkListeners" . }}
{{- include "weir.checkConfig" . }}
{{- end }}

{{/* Under `helm template` and Argo CD, lookup finds nothing. identity.yaml describes what refuses the change there. */}}
{{- define "weir.checkUpgrade" -}}
{{- $replicas := int .Values.replicas }}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (include "weir.identityName" .)).data }}
  {{- if ne (int .replicas) $replicas }}
    {{- fail (printf "replicas cannot change from %s to %d: the nodes are a fixed quorum, and another quorum could replace their metadata. Keep the value, and %s" .replicas $replicas (ternary "install a second release for a cluster" "add or remove pods with the value brokers" (eq (int .replicas) 1))) }}
  {{- end }}
  {{- if ne .clusterId (include "weir.clusterId" $) }}
    {{- fail (printf "clusterId cannot change from %s to %s, because the volumes belong to that cluster: set clusterId to %s" .clusterId (include "weir.clusterId" $) .clusterId) }}
  {{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "weir.name" .) }}
  {{- $old := dig "spec" "template" "metadata" "annotations" "weir/protocol" "" . }}
  {{- $new := include "weir.protocol" $ }}
  {{- if and $old (gt $replicas 1) (ne $old $new) (ne $.Values.updateStrategy "OnDelete") }}
    {{- fail (printf "a rolling update cannot change the nodes' protocol from %s to %s, because a restarted node could not reach the others: upgrade with updateStrategy=OnDelete, then delete all pods at once" $old $new) }}
  {{- end }}
{{- end }}
{{- if .Release.IsUpgrade }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- $labels := dig "spec" "selector" "matchLabels" dict . }}
    {{- if and (deepEqual (omit $labels "weir/quorum") (include "weir.selector" $ | fromYaml)) (ne .metadata.name (include "weir.name" $)) }}
      {{- fail (printf "the name cannot change from %s to %s, because the new pods would get empty volumes: set fullnameOverride to %s" .metadata.name (include "weir.name" $) .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Kubernetes replaces the pods from the highest number down, and does not look at those with a lower number. */}}
{{- define "weir.checkRoll" -}}
{{- $name := include "weir.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $installed (gt (int .Values.replicas) 1) (ne .Values.updateStrategy "OnDelete") }}
  {{- $changes := ne (dig "metadata" "annotations" "weir/pod-checksum" "" $installed) (include "weir.pod" . | sha256sum) }}
  {{- $resumes := eq $installed.spec.updateStrategy.type "OnDelete" }}
  {{- $down := "" }}
  {{- range $id := until (min $installed.spec.replicas (include "weir.podCount" .) | int) }}
    {{- $podName := printf "%s-%d" $name $id }}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
    {{- $isReady := false }}
    {{- range dig "status" "conditions" list $pod }}
      {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp)) }}
    {{- end }}
    {{- $isOld := ne (dig "metadata" "labels" "controller-revision-hash" "" $pod) (dig "status" "updateRevision" "" $installed) }}
    {{- if not $isReady }}
      {{- $down = $podName }}
    {{- else if and $down (or $changes (and $resumes $isOld)) }}
      {{- fail (printf "%s is not ready, and a rolling update would stop %s too: wait for it, or upgrade with updateStrategy=OnDelete and delete %s, then set updateStrategy back once all pods are ready" $down $podName $down) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "weir.checkListeners" -}}
{{- $replicas := int .Values.replicas }}
{{- $names := list "client" "internal" "controller" "http" }}
{{- $addresses := list }}
{{- range $listener := .Values.externalListeners }}
  {{- if has .name $names }}
    {{- fail (printf "externalListeners: the name %s is already in use; choose another" .name) }}
  {{- end }}
  {{- $names = append $names .name }}
  {{- if ne (len .addresses) (include "weir.podCount" $ | int) }}
    {{- fail (printf "externalListeners: %s has %d addresses, but replicas is %d and brokers is %d; give each pod one address" .name (len .addresses) $replicas (int $.Values.brokers)) }}
  {{- end }}
  {{- if and .loadBalancerSourceRanges (ne .type "LoadBalancer") }}
    {{- fail (printf "externalListeners: %s has loadBalancerSourceRanges, which only the type LoadBalancer enforces" .name) }}
  {{- end }}
  {{- range .addresses }}
    {{- if has .host (list "0.0.0.0" "::") }}
      {{- fail (printf "externalListeners: clients cannot connect to %s; write the host by which they reach the pod" .host) }}
    {{- end }}
    {{- $address := ternary (printf "the node port %d" (int .port)) (include "weir.address" . | lower) (eq $listener.type "NodePort") }}
    {{- if has $address $addresses }}
      {{- fail (printf "externalListeners: %s is used twice; each pod needs its own" $address) }}
    {{- end }}
    {{- $addresses = append $addresses $address }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "weir.checkConfig" -}}
{{- $own := include "weir.ownProperties" . | fromJson }}
{{- $reserved := `^((node|broker)\.id|process\.roles|advertised\.listeners|controller\.(quorum\.(voters|bootstrap\.servers)|listener\.names)|initial\.controllers|kafka\.controller\.enable|(metadata\.)?log\.dir|security\.inter\.broker\.protocol|ssl\.client\.auth)$` }}
{{- range $name, $value := .Values.config }}
  {{- if not (regexMatch "^[A-Za-z0-9][A-Za-z0-9._-]*$" $name) }}
    {{- fail (printf "config: %q is not the name of a property" $name) }}
  {{- else if kindIs "map" $value }}
    {{- fail (printf "config: %s has nested keys; write each property's whole name as one key, and with --set escape its dots: --set 'config.num\\.partitions=3'" $name) }}
  {{- else if kindIs "slice" $value }}
    {{- fail (printf "config: %s is a list; write it as text with commas" $name) }}
  {{- else if kindIs "invalid" $value }}
    {{- fail (printf "config: %s has no value; remove it, or write \"\" for empty text" $name) }}
  {{- else if and (kindIs "float64" $value) (ge (maxf $value (mulf $value -1)) 9007199254740992.0) }}
    {{- fail (printf "config: Helm rounds a number as large as that of %s; put it in quotes" $name) }}
  {{- else if eq $name "memory.budget.bytes" }}
    {{- fail "config: memory.budget.bytes follows from the value memory; set that instead" }}
  {{- else if or (hasKey $own $name) (regexMatch $reserved $name) }}
    {{- fail (printf "config: the chart decides %s; remove it, and see the values replicas, clusterId, tls, sasl and externalListeners" $name) }}
  {{- else if and (regexMatch `(?i)(password|secret|jaas\.config|(secret|keystore|account|private|secret\.access)[._]key|connection[._]string|(session|sas)[._]token)$` $name) (not (contains "${" (toString $value))) }}
    {{- fail (printf "config: %s is a secret, which everybody who can read pods would see; set the variable KAFKA_%s from a Secret in extraEnv" $name ($name | replace "_" "__" | replace "-" "___" | replace "." "_" | upper)) }}
  {{- end }}
{{- end }}
{{- $config := .Values.config | default dict }}
{{- if and (gt (int .Values.replicas) 1) (get $config "authorizer.class.name") (not .Values.sasl.secretName) (not (get $config "super.users")) }}
  {{- fail "config: the authorizer would deny the nodes' own requests; set sasl.secretName, or name their certificate's principal in super.users" }}
{{- end }}
{{- end }}
