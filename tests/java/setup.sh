#!/usr/bin/env bash
# Compiles and lints the Java consumer, and fetches the releases of kafka-clients that its tests run on. The last line of the output
# is the directory of the build. Its jar has an empty native library, which weirtest.java_package replaces.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

home=$dir/java
mkdir -p "$home"

for name in clients soft; do
  ! done_with "java-$name" "$root/tests/java/$name/pom.xml" || continue
  say "fetching releases of kafka-clients"
  cp "$root/tests/java/$name/pom.xml" "$home/"
  again mvn -q -B -f "$home/pom.xml" dependency:copy >"$home/mvn.log" 2>&1 || { cat "$home/mvn.log" >&2; die "mvn failed"; }
  mark_done "java-$name" "$root/tests/java/$name/pom.xml"
done

mapfile -t sources < <(find "$root"/bindings/java/{src,pom.xml,checkstyle.xml} "$root/agent/src" -type f | sort)
build=$home/build-$(stamp_of "${sources[@]}" | cut -c1-12)
if [ ! -e "$build/done" ]; then
  say "building the Java consumer"
  mkdir -p "$build"
  : >"$build/empty.so"
  again mvn -q -B -f "$root/bindings/java" package -Plint -Dweir.output="$build" -Dweir.library="$build/empty.so" \
    >"$build/mvn.log" 2>&1 || { cat "$build/mvn.log" >&2; die "the Java consumer fails to compile or to pass its lints"; }
  touch "$build/done"
fi
echo "$build"
