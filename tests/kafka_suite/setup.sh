#!/usr/bin/env bash
# Downloads the test jars of Kafka 4.4.0 into target/interop/kafka-suite. With --full, also those of 4.0.2 and 3.9.2.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/kafka-suite
source "$root/tests/maven.sh"

debian iproute2 ip openssl openssl
kerberos_server

# The test jars do not declare their dependencies.
libraries=(org.hamcrest:hamcrest:2.2 org.mockito:mockito-{core,junit-jupiter}:5.24.0 org.slf4j:slf4j-simple:1.7.36 org.bouncycastle:bcpkix-jdk18on:1.78.1)
conflicts=-DexcludeArtifactIds=hamcrest-core,slf4j-reload4j,logback-classic,logback-core

fetch 4.4.0 "$conflicts" org.apache.kafka:{kafka_2.13,kafka-{tools,streams,test-common-runtime,test-common-internal-api}}:4.4.0 \
  org.apache.kafka:{kafka_2.13,kafka-{clients,server,storage,tools},connect-runtime}:4.4.0:test \
  org.apache.kafka:{kafka-{server,clients,server-common,metadata,storage,storage-api,raft,group-coordinator,streams},connect-runtime}:4.4.0:test-fixtures \
  "${libraries[@]}" no.nav.security:mock-oauth2-server:2.2.1

if [ "${1-}" = --full ]; then
  fetch 4.0.2 "$conflicts" org.apache.kafka:{kafka_2.13,kafka-{tools,test-common-runtime,test-common-internal-api}}:4.0.2 \
    org.apache.kafka:{kafka_2.13,kafka-{clients,server,storage,server-common,metadata}}:4.0.2:test "${libraries[@]}"
  fetch 3.9.2 "$conflicts" org.apache.kafka:{kafka_2.13,kafka-{clients,server,server-common,storage,storage-api,metadata,raft,streams}}:3.9.2{,:test} \
    org.apache.kafka:kafka-streams-test-utils:3.9.2 org.junit.platform:junit-platform-launcher:1.10.2 org.junit.jupiter:junit-jupiter:5.10.2 \
    org.javassist:javassist:3.30.2-GA "${libraries[@]}"
fi

say "Kafka's integration tests are ready in $home"
