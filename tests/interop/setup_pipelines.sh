#!/usr/bin/env bash
# Installs MirrorMaker 2, Flink, Debezium and PostgreSQL, for the long tests of test_pipelines.py and java/test_backlogs.py.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/pipelines
source "$root/tests/maven.sh"

debian postgresql /usr/lib/postgresql
fetch mirror-maker -DexcludeTransitive org.apache.kafka:connect-mirror{,-client}:3.9.2
fetch debezium -DincludeScope=runtime io.debezium:debezium-connector-postgres:2.7.4.Final
fetch flink-sink -DincludeScope=runtime org.apache.flink:flink-{clients,connector-base}:2.2.1 org.apache.flink:flink-connector-kafka:5.0.0-2.2 \
  org.slf4j:slf4j-simple:1.7.36
