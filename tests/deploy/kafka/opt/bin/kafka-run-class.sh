#!/bin/bash
# Stands in for Kafka's scripts, whose names are links to it. It starts the class that belongs to the name.
set -eu
logging=${KAFKA_LOG4J_OPTS:--Dlog4j2.configurationFile=/opt/kafka/config/tools-log4j2.yaml}
case ${0##*/} in
  kafka-broker-api-versions.sh) set -- org.apache.kafka.tools.BrokerApiVersionsCommand "$@" ;;
  kafka-cluster.sh) set -- org.apache.kafka.tools.ClusterTool "$@" ;;
  kafka-server-start.sh)
    logging=${KAFKA_LOG4J_OPTS:--Dlog4j2.configurationFile=/opt/kafka/config/log4j2.yaml}
    set -- kafka.Kafka "$@" ;;
  kafka-storage.sh) set -- kafka.tools.StorageTool "$@" ;;
  kafka-topics.sh) set -- org.apache.kafka.tools.TopicCommand "$@" ;;
esac
read -ra options <<<"$logging ${KAFKA_OPTS-}"
exec java -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC "${options[@]}" -cp '/opt/kafka/libs/*' "$@"
