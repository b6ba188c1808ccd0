#!/usr/bin/env bash
# Installs Docker Compose, and the jars of the Java example. The tests also need the set-ups of `deploy` and `agent`.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

[ -x "$dir/compose/bin/docker-compose" ] \
  || again micromamba create --quiet --yes --prefix "$dir/compose" --override-channels --channel conda-forge docker-compose=5.5.1

# The test runs Maven itself, and then finds everything in the local repository.
if ! done_with java-example "$root/examples/java/pom.xml"; then
  mkdir -p "$dir/java-example"
  cp "$root/examples/java/pom.xml" "$dir/java-example/"
  again mvn -q -B -f "$dir/java-example/pom.xml" dependency:copy-dependencies || die "mvn failed for the Java example"
  mark_done java-example "$root/examples/java/pom.xml"
fi
