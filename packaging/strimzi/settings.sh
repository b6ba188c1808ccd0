# shellcheck shell=bash
# Translates the settings that Strimzi gives to Kafka into weir's arguments. start.sh and check.sh source this file.

STRIMZI_FILE=/tmp/strimzi.properties
export WEIR_DEPLOYMENT=strimzi
HEAP_OPTIONS_FILE=/tmp/weir-heap-options

say() {
  echo "weir: $1" >&2
}

# Usage: refuse MESSAGE [EXIT_CODE]
refuse() {
  say "$1"
  exit "${2-1}"
}

# Prints a value of the operator's file, which has no spaces around `=`.
property() {
  sed -n "s/^${1//./\\.}=//p" "$STRIMZI_FILE" | tail -n 1
}

# weir refuses these plug-ins too, but it names properties, which the operator generates and its user cannot edit.
# Usage: refuse_unsupported EXIT_CODE
refuse_unsupported() {
  local reasons=() authorizer reason
  [[ ${WEIR_ENABLED:-true} =~ ^(true|false)$ ]] || reasons+=("WEIR_ENABLED is '$WEIR_ENABLED'; set it to true or false")
  if [ -n "$(property client.quota.callback.class)" ]; then
    reasons+=("cannot load a quota plug-in; set spec.kafka.quotas.type to kafka")
  fi
  authorizer=$(property authorizer.class.name)
  if [[ -n $authorizer && $authorizer != org.apache.kafka.metadata.authorizer.StandardAuthorizer ]]; then
    reasons+=("cannot load the authorizer $authorizer; set spec.kafka.authorization.type to simple")
  fi
  if grep -q '^listener\.name\..*\.handler\.class=io\.strimzi\.kafka\.oauth\.' "$STRIMZI_FILE"; then
    reasons+=("cannot load Strimzi's OAuth handlers; in spec.kafka.listeners, use Kafka's OAuthBearerValidatorCallbackHandler with \
sasl.oauthbearer.jwks.endpoint.url")
  fi
  [ "${#reasons[@]}" != 0 ] || return 0
  for reason in "${reasons[@]}"; do say "$reason"; done
  refuse "no data was changed; to run Kafka, restore the image or set WEIR_ENABLED=false for this node pool" "$1"
}

# Prints the bytes of heap that Kafka would have had. The JVM knows its own units, percentages and defaults.
kafka_heap_bytes() {
  local word words sizes=() available_bytes
  # A JVM does not see the limit in every container, and would then take its percentage of the whole machine.
  available_bytes=$(weir plan --ignore-environment --format json 2>/dev/null | sed -n 's/.*"available_bytes": \([0-9][0-9]*\).*/\1/p') || true
  [ -z "$available_bytes" ] || sizes=("-XX:MaxRAM=$available_bytes")
  read -r -a words <<<"$(<"$HEAP_OPTIONS_FILE") ${KAFKA_JVM_PERFORMANCE_OPTS-}"
  for word in "${words[@]}"; do
    case $word in -Xmx* | -XX:MaxHeapSize=* | -XX:MaxRAM*) sizes+=("$word") ;; esac
  done
  java "${sizes[@]}" -XX:+PrintFlagsFinal -version 2>/dev/null | awk '$2 == "MaxHeapSize" { print $4 }'
}

# Sets the array `arguments` to the options of `weir server` and `weir plan`.
choose_arguments() {
  local heap_bytes http_host=127.0.0.1
  heap_bytes=$(kafka_heap_bytes) || refuse "java refuses the heap size in jvmOptions: $(<"$HEAP_OPTIONS_FILE")"
  # Strimzi 0.45 sets the second variable.
  if [[ ${KAFKA_JMX_EXPORTER_ENABLED-} = true || ${KAFKA_METRICS_ENABLED-} = true || $(property prometheus.metrics.reporter.listener.enable) = true ]]; then
    http_host=
  fi
  [ -z "$(property http.listener)" ] || say "http.listener is ignored, because the probes and the operator expect port 9404"
  # Kafka reads no property from the environment, and the operator would roll a broker that differs from its file.
  arguments=(--ignore-environment --default-budget "$heap_bytes" --override "http.listener=$http_host:9404"
    --override http.state.listener=:8443)
  # Strimzi's dashboards need the topic labels, which Kafka's exporter gives to everyone too.
  [ -n "$(property http.show.names)" ] || arguments+=(--override http.show.names=metrics)
  if [[ $(property process.roles) = *controller* ]]; then
    # Even the only node of a cluster needs Kafka's controller, because the operator connects to it.
    arguments+=(--override kafka.controller.enable=true)
    if [ -z "$(property kafka.controller.heap.bytes)" ] && ((heap_bytes > 1 << 30)); then
      arguments+=(--override "kafka.controller.heap.bytes=$((heap_bytes / 4))")
    fi
  fi
}

# Prints the value of logging.level, the log format, and the seconds between two checks of Log4j's file.
log_settings() {
  local file
  # Kafka 4 has the first file, and Kafka 3.9 the second.
  for file in /opt/kafka/custom-config/log4j{2,}.properties /dev/null; do
    [[ ! -f $file || ! -r $file ]] || break
  done
  awk -f /opt/weir/log4j2.awk "$file"
}
