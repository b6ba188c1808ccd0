#!/usr/bin/env bash
# Compares the public API of every library crate with that of the last release, with cargo-semver-checks.
# Needs that commit in the repository. Installs the tool, and keeps it and the release's API in target/interop.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cd "$root"
source tests/install.sh

release=6c3b4275
home=$dir/semver
[ -x "$dir/bin/cargo-semver-checks" ] || again cargo install --quiet --locked cargo-semver-checks@0.51.0 --root "$dir"
# Other set-ups need not wait for the comparison.
flock --unlock 9

# describe TREE OUTPUT: rustdoc's JSON of each crate. The tool's own builds would compile the dependencies again for each one.
describe() {
  rm -rf "$home/target/doc" "$2"
  (cd "$1" && RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow' \
    cargo doc --quiet --locked --workspace --exclude xtask --lib --no-deps --target-dir "$home/target")
  mv "$home/target/doc" "$2"
}

# The format of the JSON depends on the toolchain.
baseline=$home/$release-$(rustc --version | cut -d' ' -f2)
if [ ! -d "$baseline" ]; then
  rm -rf "$home/source"
  mkdir -p "$home/source"
  git archive "$release" | tar -x -C "$home/source"
  describe "$home/source" "$baseline"
fi
cargo clean --quiet --workspace --target-dir "$home/target"
describe "$root" "$home/current"

failed=0
for file in "$baseline"/weir_*.json; do
  "$dir/bin/cargo-semver-checks" semver-checks --release-type minor --baseline-rustdoc "$file" \
    --current-rustdoc "$home/current/$(basename "$file")" || failed=1
done
exit "$failed"
