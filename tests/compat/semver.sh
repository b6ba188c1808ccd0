#!/usr/bin/env bash
# Compares the public API of weir-client with that of the last release, with cargo-semver-checks.
# Needs that commit in the repository. Installs the tool, and keeps it and the release's API in target/interop.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cd "$root"
source tests/install.sh

release=4f6cc09e
[ -x "$dir/bin/cargo-semver-checks" ] || again cargo install --quiet --locked cargo-semver-checks@0.51.0 --root "$dir"
# Other set-ups need not wait for the comparison.
flock --unlock 9

CARGO_TARGET_DIR=$dir/semver "$dir/bin/cargo-semver-checks" semver-checks --package weir-client --release-type minor --baseline-rev "$release"
