#!/usr/bin/env bash
# Builds host.jar from java/, for Java 8 and newer. Needs JDK 17 or newer and the jars that tests/setup.sh fetches.
# The jar also holds its sources, uncompressed, so that a test can tell whether it is current.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
libs=${WEIR_INTEROP_DIR:-$here/../target/interop}/kafka-3.9.2/libs
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
cp -r "$here/java/weir" "$build"
cd "$build"
javac --release 8 -proc:none -Xlint:all,-options,-path -Werror -cp "$libs/*" weir/host/*.java
LC_COLLATE=C
jar --create --no-manifest --no-compress --date=2000-01-01T00:00:00Z --file "$here/host.jar" weir/host/*
