#!/bin/bash
# Stands in for Strimzi's start script: it empties /tmp, copies the operator's file there, formats the storage, and starts Kafka with
# an agent. Here the agent's jar does not exist, so a child JVM that got the option would fail.
set -eu
config=/opt/kafka/custom-config
rm -rf /tmp/*
cp "$config/server.config" /tmp/strimzi.properties
bin/kafka-storage.sh format --cluster-id="$(<"$config/cluster.id")" --config=/tmp/strimzi.properties --ignore-formatted
export KAFKA_OPTS="${KAFKA_OPTS-} -javaagent:/opt/kafka/libs/agent.jar=/tmp/agent.properties"
exec tini -w -e 143 -- /opt/kafka/bin/kafka-server-start.sh /tmp/strimzi.properties
