#!/usr/bin/env bash
# Builds and lints the agent, and compiles its tests. The last line of the output is the directory of the build.
# --full also installs JDK 11 and 21, and Kafka 2.8. The other JDKs come from tests/setup.sh and tests/doctor/setup.sh.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

home=$dir/agent

# fetch NAME: what tests/agent/NAME/pom.xml lists, into NAME/libs.
fetch() {
  ! done_with "$1" "$root/tests/agent/$1/pom.xml" || return 0
  mkdir -p "$dir/$1"
  cp "$root/tests/agent/$1/pom.xml" "$dir/$1/"
  again mvn -q -B -f "$dir/$1/pom.xml" dependency:copy-dependencies -DoutputDirectory=libs || die "mvn failed for $1"
  mark_done "$1" "$root/tests/agent/$1/pom.xml"
}

if [ "${1-}" = --full ]; then
  jdk 11
  jdk 21
  fetch kafka-2.8.2
fi

mapfile -t sources < <(find "$root"/agent/{src,pom.xml} "$root/bindings/java/checkstyle.xml" -type f | sort)
build=$home/build-$(stamp_of "${sources[@]}" | cut -c1-12)
if [ ! -e "$build/done" ]; then
  say "building the agent"
  mkdir -p "$build"
  again mvn -q -B -f "$root/agent" package -DskipTests -Plint -Dweir.output="$build" >"$build/mvn.log" 2>&1 \
    || { cat "$build/mvn.log" >&2; die "the agent fails to compile or to pass its lints"; }
  touch "$build/done"
fi

mapfile -t tests < <(find "$root/tests/agent/java" -name '*.java' | sort)
if [ "$(cat "$build/tests/stamp" 2>/dev/null)" != "$(stamp_of "${tests[@]}")" ]; then
  javac -J-XX:TieredStopAtLevel=1 --release 8 -Xlint:-options -cp "$build/weir-agent.jar" -d "$build/tests" "${tests[@]}"
  stamp_of "${tests[@]}" >"$build/tests/stamp"
fi
echo "$build"
