#!/usr/bin/env bash
# Compares the public API of weir-client with that of an earlier commit, with cargo-semver-checks.
# Needs that commit in the repository. Installs the tool, and keeps it and its builds in target/interop.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cd "$root"
source tests/install.sh

# The last release, or a later commit that breaks the API on purpose and gives the upgrade step in the changelog.
baseline=f625463d
[ -x "$dir/bin/cargo-semver-checks" ] || again cargo install --quiet --locked cargo-semver-checks@0.51.0 --root "$dir"
# Other set-ups need not wait for the comparison.
flock --unlock 9

CARGO_TARGET_DIR=$dir/semver "$dir/bin/cargo-semver-checks" semver-checks --package weir-client --release-type minor --baseline-rev "$baseline"
