#!/bin/bash
# Stands in for Strimzi's start script: it empties /tmp, copies the operator's file there, formats the storage, and starts Kafka with
# an agent. Here the agent's jar does not exist, so a child JVM that got the option would fail.
set -eu
config=/opt/kafka/custom-config
rm -rf /tmp/*
# The releases for Kafka 3.9 make stores from mounted Secrets, with a password that only this process and its children know.
if [ -d broker-certs ]; then
  export CERTS_STORE_PASSWORD=random-$SRANDOM
  mkdir /tmp/kafka
  cat "broker-certs/$HOSTNAME".{key,crt} >/tmp/kafka/own.pem
  openssl pkcs12 -export -in /tmp/kafka/own.pem -passout env:CERTS_STORE_PASSWORD -out /tmp/kafka/cluster.keystore.p12
  keytool -importcert -noprompt -file cluster-ca-certs/ca.crt -storepass:env CERTS_STORE_PASSWORD -keystore /tmp/kafka/cluster.truststore.p12
fi
cp "$config/server.config" /tmp/strimzi.properties
bin/kafka-storage.sh format --cluster-id="$(<"$config/cluster.id")" --config=/tmp/strimzi.properties --ignore-formatted
export KAFKA_OPTS="${KAFKA_OPTS-} -javaagent:/opt/kafka/libs/agent.jar=/tmp/agent.properties"
exec tini -w -e 143 -- /opt/kafka/bin/kafka-server-start.sh /tmp/strimzi.properties
