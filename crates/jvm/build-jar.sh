#!/usr/bin/env bash
# Builds host.jar, or the file that the argument names, from java/, for Java 8 and newer. Needs the jars that tests/setup.sh fetches.
# Use JDK 25: CI rebuilds the jar with it and compares the classes, and other compilers write other bytes.
# The jar also holds its sources, uncompressed, so that a test can tell whether it is current.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
libs=${WEIR_INTEROP_DIR:-$here/../../target/interop}/kafka-3.9.2/libs
out=$(realpath -m "${1:-$here/host.jar}")
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
cp -r "$here/java/weir" "$build"
cd "$build"
javac -J-XX:TieredStopAtLevel=1 --release 8 -proc:none -Xlint:all,-options,-path -Werror -cp "$libs/*" weir/host/*.java
LC_COLLATE=C
jar --create --no-manifest --no-compress --date=2000-01-01T00:00:00Z --file "$out" weir/host/*
