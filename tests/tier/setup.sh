#!/usr/bin/env bash
# Installs the stores that the tiered storage suite runs against: MinIO, HDFS, Azurite and the storage plug-ins.
#
# Idempotent. Everything lands in target/interop/tier (WEIR_INTEROP_DIR chooses another parent). Run tests/setup.sh first,
# which installs Java, Maven and npm. MinIO comes from conda-forge and needs micromamba.
# With --plugins, it installs only the plug-ins and their libraries.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir/tier
mkdir -p "$home"

for tool in java mvn npm gcc; do
  command -v "$tool" >/dev/null || die "$tool is missing: run tests/setup.sh first"
done

# quietly WHAT COMMAND...: shows the command's output only if it fails.
quietly() {
  local what=$1
  shift
  say "installing $what"
  again "$@" >"$home/setup.log" 2>&1 || { tail -30 "$home/setup.log" >&2; die "cannot install $what"; }
}

if [ ! -f "$home/kafka-storage-3.9.2-test.jar" ]; then
  quietly "Kafka's LocalTieredStorage" mvn -q -B dependency:copy \
    -Dartifact=org.apache.kafka:kafka-storage:3.9.2:jar:test -DoutputDirectory="$home"
fi

mkdir -p "$home/hdfs" "$home/azurite"
{
  printf '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>\n'
  printf '<groupId>weir</groupId><artifactId>hdfs</artifactId><version>1</version><dependencies>\n'
  printf '<dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>\n' \
    org.apache.hadoop hadoop-client-minicluster 3.3.6 org.slf4j slf4j-reload4j 1.7.36 javax.xml.bind jaxb-api 2.3.1
  printf '</dependencies></project>\n'
} > "$home/hdfs/pom.xml"
if ! done_with tier-hdfs "$home/hdfs/pom.xml" || [ ! -d "$home/hdfs/libs" ]; then
  rm -rf "$home/hdfs/libs"
  quietly HDFS mvn -q -B -f "$home/hdfs/pom.xml" dependency:copy-dependencies -DoutputDirectory=libs
  mark_done tier-hdfs "$home/hdfs/pom.xml"
fi

inputs=("$root"/tests/tier/plugin/*.java "$root/bench/incident/StockClients.java")
if ! done_with tier-plugin "${inputs[@]}" || [ ! -d "$home/plugin" ]; then
  say "compiling the test plug-ins"
  rm -rf "$home/plugin"
  javac --release 17 -proc:none -Xlint:all,-path -Werror -d "$home/plugin/classes" -cp "$dir/kafka-3.9.2/libs/*:$home/hdfs/libs/*" "${inputs[@]}"
  cp "$home"/hdfs/libs/{hadoop-client-api,hadoop-client-runtime,commons-logging}-*.jar "$home/plugin"
  mark_done tier-plugin "${inputs[@]}"
fi

[ "${1-}" != --plugins ] || exit 0

if [ ! -x "$home/minio/bin/minio" ]; then
  command -v micromamba >/dev/null \
    || die "micromamba is missing: install it (https://mamba.readthedocs.io), or put a MinIO server at $home/minio/bin/minio"
  quietly MinIO micromamba create -y -q -p "$home/minio" --override-channels -c conda-forge minio-server=2025.01.20
fi

echo '{"private": true, "dependencies": {"azurite": "3.38.0"}}' > "$home/azurite/package.json"
if ! done_with tier-azurite "$home/azurite/package.json" || [ ! -d "$home/azurite/node_modules" ]; then
  quietly Azurite npm install --prefix "$home/azurite" --ignore-scripts --silent --no-audit --no-fund --no-package-lock
  mark_done tier-azurite "$home/azurite/package.json"
fi

inputs=("$root/bench/tier_reader.c" "$root"/bench/*.h)
if ! done_with tier-reader "${inputs[@]}" || [ ! -x "$dir/bin/tier_reader" ]; then
  say "compiling bench/tier_reader.c"
  gcc -O2 -Wall -Wextra -Werror -Wno-unused-function -o "$dir/bin/tier_reader" "${inputs[0]}" -lpthread
  mark_done tier-reader "${inputs[@]}"
fi

say "remote stores are ready in $home"
