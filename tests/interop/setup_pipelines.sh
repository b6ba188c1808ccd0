#!/usr/bin/env bash
# Installs MirrorMaker 2 and Flink, for the long tests of test_pipelines.py.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/pipelines
source "$root/tests/maven.sh"

debian default-jdk-headless javac maven mvn
fetch mirror-maker -DexcludeTransitive org.apache.kafka:connect-mirror{,-client}:3.9.2
fetch flink-sink -DincludeScope=runtime org.apache.flink:flink-{clients,connector-base}:2.2.1 org.apache.flink:flink-connector-kafka:5.0.0-2.2 \
  org.slf4j:slf4j-simple:1.7.36
