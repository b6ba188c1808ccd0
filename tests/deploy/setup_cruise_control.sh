#!/usr/bin/env bash
# Compiles Cruise Control from its source, because Maven Central does not have it. WEIR_CRUISE_CONTROL_CLONE names an existing clone.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
home=$dir
source "$root/tests/maven.sh"
version=2.5.146 commit=4b1520d1ca138dbbf27415b20a1d8b8a0bd720f8
build=$home/cruise-control
clone=${WEIR_CRUISE_CONTROL_CLONE:-$build/clone}

if done_with cruise-control "$0" && [ -d "$build/classes" ]; then exit; fi
fetch cruise-control -DincludeScope=runtime org.apache.kafka:{kafka_2.13,kafka-clients}:4.0.0 org.slf4j:slf4j-simple:1.7.36 \
  org.eclipse.jetty:jetty-servlet:9.4.56.v20240826 io.vertx:vertx-web-openapi:4.5.8 org.apache.commons:commons-math3:3.6.1 \
  org.apache.httpcomponents:httpclient:4.5.13 com.google.code.gson:gson:2.9.0 io.dropwizard.metrics:metrics-jmx:4.2.9 \
  com.nimbusds:nimbus-jose-jwt:10.0.2 io.swagger.parser.v3:swagger-parser-v3:2.1.16 com.google.code.findbugs:jsr305:3.0.2 \
  com.google.guava:guava:32.1.3-jre org.json:json:20231013
[ -d "$clone" ] || again git clone -q --bare --depth 1 --branch "$version" https://github.com/linkedin/cruise-control "$clone" \
  || { say "cannot clone Cruise Control, so its test will skip"; exit 0; }

say "compiling Cruise Control $version"
rm -rf "$build/source" "$build/classes"
mkdir "$build/source"
git -C "$clone" archive "$commit" cruise-control{,-core,-metrics-reporter}/src/main/java | tar -x -C "$build/source"
find "$build/source" -name '*.java' -printf '"%p"\n' > "$build/sources.txt"
javac -J-XX:TieredStopAtLevel=1 --release 17 -proc:none -nowarn -encoding UTF-8 -d "$build/classes" -cp "$build/libs/*" "@$build/sources.txt"
mark_done cruise-control "$0"
