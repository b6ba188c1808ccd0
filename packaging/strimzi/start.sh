#!/usr/bin/env bash
# Takes the place of kafka-server-start.sh, which Strimzi's start script runs after it has written the properties file and
# formatted the storage. It starts weir on a node with the broker role, and Kafka on any other.
set -euo pipefail
# shellcheck source=packaging/strimzi/settings.sh
source /opt/weir/settings.sh

# The probes take this file as the sign that the pod runs weir. Strimzi's start script empties /tmp.
WEIR_FILE=/tmp/weir.properties

# Writes the operator's properties, with the log levels $1 unless spec.kafka.config sets them.
write_properties() {
  {
    cat "$STRIMZI_FILE"
    [ -n "$(property logging.level)" ] || printf '\nlogging.level=%s\n' "$1"
  } >"$WEIR_FILE.new"
  mv "$WEIR_FILE.new" "$WEIR_FILE"
}

# The operator changes log levels without a restart, and expects the broker to notice that, as Log4j does.
follow_log_levels() {
  local current
  while sleep "$interval_seconds" && kill -0 $$; do
    read -r current _ < <(log_settings) || continue
    if [ "$current" != "$levels" ] && write_properties "$current"; then
      levels=$current
      kill -HUP $$
    fi
  done
}

[ "${1-}" = "$STRIMZI_FILE" ] || exec "$0.original" "$@"
# Strimzi's start script computes the heap, so check.sh would not find it in the container's environment.
echo "${KAFKA_HEAP_OPTS-}" >"$HEAP_OPTIONS_FILE"
# The same goes for the password of its key stores.
(umask 077 && echo "${CERTS_STORE_PASSWORD-}" >/tmp/weir-store-password)
[ -n "$(property process.roles)" ] || say "this broker uses ZooKeeper, so it keeps running Kafka; migrate to KRaft first"
[[ $(property process.roles) = *broker* ]] || exec "$0.original" "$@"
[ "${WEIR_ENABLED-}" != false ] || exec "$0.original" "$@"

refuse_unsupported 1
say "starting in place of Kafka; to run Kafka, restore the image or set WEIR_ENABLED=false for this node pool"
[ "${STRIMZI_JMX_ENABLED-}" != true ] || say "spec.kafka.jmxOptions has no effect, because weir has no JMX; use metricsConfig"
choose_arguments
read -r levels format interval_seconds < <(log_settings)
write_properties "$levels"
if ((interval_seconds > 0)); then follow_log_levels & fi
exec weir server "$WEIR_FILE" "${arguments[@]}" --log-format "$format" "${@:2}"
