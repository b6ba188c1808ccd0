#!/usr/bin/env bash
# Installs what the doctor's tests need and the machine lacks: JDK 8, shark, Debezium, a JDBC driver and MirrorMaker 2.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

jdk 8

# Shark is an independent heap analyzer, with which the doctor's sizes are compared.
if ! done_with shark "$root/tests/doctor/shark/pom.xml"; then
  mkdir -p "$dir/shark"
  cp "$root/tests/doctor/shark/pom.xml" "$dir/shark/"
  again mvn -q -B -f "$dir/shark/pom.xml" dependency:copy-dependencies -DoutputDirectory=libs || die "mvn failed for shark"
  mark_done shark "$root/tests/doctor/shark/pom.xml"
fi

home=$dir/doctor
source "$root/tests/maven.sh"
fetch connectors -DexcludeTransitive=true io.debezium:debezium-{core,api}:2.7.4.Final io.debezium:debezium-connector-oracle:2.7.3.Final \
  org.postgresql:postgresql:42.7.4
fetch mirror-maker -DexcludeTransitive=true org.apache.kafka:connect-mirror{,-client}:3.9.2
