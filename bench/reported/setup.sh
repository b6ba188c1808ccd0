#!/usr/bin/env bash
# Installs the libraries of bench/reports.py, in the versions that have the reported faults. By default, Kafka and its logging come from tests/setup.sh.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/reports
source "$root/tests/maven.sh"

without_kafka=-DexcludeGroupIds=org.apache.kafka,org.slf4j
fetch LargePayload $without_kafka org.springframework.kafka:spring-kafka:2.5.2.RELEASE
fetch ReactorReceiver $without_kafka io.projectreactor.kafka:reactor-kafka:1.3.2
fetch FilteredListener $without_kafka org.springframework.kafka:spring-kafka:3.3.12 io.micrometer:micrometer-core:1.14.14
fetch TopicReplay $without_kafka io.smallrye.reactive:smallrye-reactive-messaging-kafka:3.7.1 io.smallrye.config:smallrye-config:2.4.3 \
  jakarta.enterprise:jakarta.enterprise.cdi-api:2.0.2
fetch ParallelBatches $without_kafka io.confluent.parallelconsumer:parallel-consumer-core:0.5.2.7
fetch ParallelRetries $without_kafka io.confluent.parallelconsumer:parallel-consumer-core:0.5.3.1
fetch Browser $without_kafka io.micrometer:micrometer-core:1.3.1
fetch Visits -DexcludeGroupIds=org.slf4j,org.rocksdb org.apache.kafka:kafka-streams:3.4.0
fetch Leaks $without_kafka org.apache.avro:avro:1.12.1
