#!/usr/bin/env bash
# Installs Strimzi's Kubernetes config provider from Maven Central, and compiles the tests' own provider. Run tests/setup.sh first.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/providers
mkdir -p "$home"

cat > "$home/pom.xml" <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>weir</groupId><artifactId>providers</artifactId><version>1</version><dependencies>
<dependency><groupId>io.strimzi</groupId><artifactId>kafka-kubernetes-config-provider</artifactId><version>1.2.2</version></dependency>
</dependencies></project>
POM
if ! done_with providers-strimzi "$home/pom.xml" || [ ! -d "$home/strimzi" ]; then
  say "installing Strimzi's config provider"
  rm -rf "$home/strimzi"
  again mvn -q -B -f "$home/pom.xml" dependency:copy-dependencies -DoutputDirectory=strimzi -DexcludeGroupIds=org.slf4j,org.apache.kafka
  mark_done providers-strimzi "$home/pom.xml"
fi

inputs=("$root"/tests/deploy/provider/*.java)
if ! done_with providers-own "${inputs[@]}" || [ ! -d "$home/classes" ]; then
  say "compiling the test config provider"
  rm -rf "$home/classes"
  javac -J-XX:TieredStopAtLevel=1 --release 17 -proc:none -Xlint:all,-path -Werror -d "$home/classes" -cp "$dir/kafka-3.9.2/libs/*" "${inputs[@]}"
  mark_done providers-own "${inputs[@]}"
fi
