#!/usr/bin/env bash
# Installs Kafka's own consumer tests and compiles their adapters, and the Parallel Consumer and Flink's SQL connector.
# With --full, also Spring Kafka, Camel, Vert.x, Flink, Quarkus, and the integration tests of Connect and Streams.
#
# Idempotent. Everything lands in target/interop/java-acceptance (WEIR_INTEROP_DIR chooses another parent). Run tests/setup.sh first.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/java-acceptance
source "$root/tests/maven.sh"
sources=$root/tests/java/acceptance
[ -d "$dir/kafka-3.9.2/libs" ] || die "Apache Kafka is missing: run tests/setup.sh first"

fetch kafka-tests -DexcludeTransitive org.apache.kafka:{kafka_2.13,kafka-clients,kafka-server-common}:3.9.2:test \
  org.junit.jupiter:junit-jupiter-{api,params}:5.10.2 org.junit.platform:junit-platform-commons:1.10.2 org.opentest4j:opentest4j:1.3.0

inputs=("$sources/KafkaTests.java" "$sources/Adapter.java.in" "$home/kafka-tests/pom.xml")
classes=$home/kafka-tests/classes
if ! done_with java-adapters "${inputs[@]}" || [ ! -d "$classes" ]; then
  say "compiling the adapters of Kafka's tests"
  rm -rf "$classes"
  mkdir "$classes"
  for class in kafka.api.PlaintextConsumer{,Assign,Assignors,Commit,Fetch,Poll,Subscription}Test integration.kafka.api.PlaintextConsumerCallbackTest; do
    sed "s/@NAME@/${class##*.}/; s/@BASE@/$class/" "$sources/Adapter.java.in" > "$classes/${class##*.}.java"
  done
  javac -J-XX:TieredStopAtLevel=1 --release 17 -J-XX:+UseSerialGC -nowarn -proc:none -d "$classes" -cp "$home/kafka-tests/libs/*:$dir/kafka-3.9.2/libs/*" \
    "$sources/KafkaTests.java" "$classes"/*.java
  mark_done java-adapters "${inputs[@]}"
fi

fetch parallel-consumer -DexcludeGroupIds=org.apache.kafka,org.slf4j,com.github.luben,org.xerial.snappy,org.lz4 \
  io.confluent.parallelconsumer:parallel-consumer-core:0.5.3.3
fetch flink-connector -DexcludeTransitive org.apache.flink:flink-sql-connector-kafka:4.0.1-2.0

if [ "${1-}" = --full ]; then
  for version in 3.3.16 4.1.3; do
    fetch "spring-$version" -DexcludeGroupIds=org.apache.kafka,org.slf4j "org.springframework.kafka:spring-kafka:$version"
  done
  fetch integration-tests -DexcludeGroupIds=org.slf4j \
    org.apache.kafka:{kafka_2.13,kafka-clients,kafka-server-common,kafka-streams,connect-runtime}:3.9.2{,:test} \
    org.apache.kafka:kafka-streams-test-utils:3.9.2 org.junit.platform:junit-platform-console:1.10.2 \
    org.junit.jupiter:junit-jupiter:5.10.2 org.hamcrest:hamcrest:2.2 org.mockito:mockito-core:5.10.0
  fetch camel -DexcludeGroupIds=org.apache.kafka,org.slf4j org.apache.camel:camel-{core,health,kafka}:4.14.0
  fetch vertx -DexcludeGroupIds=org.apache.kafka,org.slf4j io.vertx:vertx-kafka-client:4.5.14
  fetch flink -DexcludeGroupIds=org.apache.kafka org.apache.flink:flink-{clients,connector-base,table-api-java,table-planner-loader,table-runtime}:2.0.0
  mapfile -t inputs < <(find "$root/tests/java/frameworks/quarkus" -type f | sort)
  if ! done_with java-quarkus "${inputs[@]}" || [ ! -d "$home/quarkus" ]; then
    say "building a Quarkus application"
    rm -rf "$home/quarkus"
    cp -r "$root/tests/java/frameworks/quarkus" "$home/"
    again mvn -q -B -f "$home/quarkus" package >"$home/quarkus/mvn.log" 2>&1 || { tail -30 "$home/quarkus/mvn.log" >&2; die "cannot build Quarkus"; }
    mark_done java-quarkus "${inputs[@]}"
  fi
fi

say "the acceptance tests of the Java consumer are ready in $home"
