#!/bin/bash
# Starts Apache Kafka on a controller-only node. `weir image` has written its server.properties.
# Usage: controller.sh DIRECTORY CLUSTER_ID VOTERS INITIAL_CONTROLLERS
set -euo pipefail
configs=$1/final voters=$3 initial=$4
export CLUSTER_ID=$2

die() { printf 'error: %s\n' "$1" >&2; exit 1; }

unset KAFKA_HOME
[ -w /opt/kafka ] || export LOG_DIR=${LOG_DIR:-/var/lib/weir/logs}
echo "This node is only a controller, so it runs Apache Kafka and not weir."

# Kafka's own class writes the settings of Log4j, and formats the directory of a static quorum.
mkdir "$configs"
if ! output=$(/opt/kafka/bin/kafka-run-class.sh kafka.docker.KafkaDockerWrapper setup --default-configs-dir /opt/kafka/config \
  --mounted-configs-dir "$1" --final-configs-dir "$configs" 2>&1) && [[ $output != *"already formatted"* ]]; then
  [[ -z $voters && -s $configs/server.properties ]] || die "$output"
  quorum=--no-initial-controllers
  [ -z "$initial" ] || quorum=--initial-controllers=$initial
  /opt/kafka/bin/kafka-storage.sh format --ignore-formatted --cluster-id="$CLUSTER_ID" --config "$configs/server.properties" "$quorum"
fi
if [ -e "$configs/log4j2.yaml" ]; then
  export KAFKA_LOG4J_OPTS=${KAFKA_LOG4J_OPTS:--Dlog4j2.configurationFile=$configs/log4j2.yaml}
else
  export KAFKA_LOG4J_OPTS=${KAFKA_LOG4J_OPTS:--Dlog4j.configuration=file:$configs/log4j.properties}
fi
if [ -n "${KAFKA_JMX_PORT-}" ]; then
  jmx=-Dcom.sun.management.jmxremote
  export JMX_PORT=$KAFKA_JMX_PORT KAFKA_JMX_OPTS=${KAFKA_JMX_OPTS:-$jmx=true $jmx.authenticate=false $jmx.ssl=false}
  KAFKA_JMX_OPTS+=" $jmx.local.only=false -Djava.rmi.server.hostname=${KAFKA_JMX_HOSTNAME:-$(hostname -i | cut -d' ' -f1)}"
fi
exec /opt/kafka/bin/kafka-server-start.sh "$configs/server.properties"
