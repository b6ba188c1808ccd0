#!/usr/bin/env bash
# Coverage-guided fuzzing with libFuzzer on stable Rust: run.sh [SECONDS_PER_ENTRY [PATTERN]].
# Each entry of main.rs starts from its committed corpus; new inputs and crashes go to target/fuzz.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
seconds=${1:-30} host=$(rustc --print host-tuple) out=$PWD/target/fuzz
entries=$(grep -oE 'weir_[a-z_:]+::fuzz_\w+' tests/fuzz/main.rs | grep -e "${2:-.}")

cp Cargo.lock tests/fuzz/
flags="-Copt-level=${WEIR_FUZZ_OPT_LEVEL:-1} -Cdebug-assertions -Cpasses=sancov-module"
for option in level=4 inline-8bit-counters pc-table trace-compares; do flags+=" -Cllvm-args=-sanitizer-coverage-$option"; done
# --target keeps the instrumentation out of build scripts.
RUSTFLAGS=$flags cargo build --manifest-path tests/fuzz/Cargo.toml --target "$host" --target-dir "$out"

for entry in $entries; do
  crate=${entry%%::*} name=${entry##*::fuzz_}
  corpora=("$out/corpus/$crate-$name")
  mkdir -p "${corpora[0]}"
  for seeds in {,crates/}"${crate#weir_}"/tests/corpus/{,fuzz_}"$name"; do [ ! -d "$seeds" ] || corpora+=("$seeds"); done
  WEIR_FUZZ_ENTRY=$entry "$out/$host/debug/weir-fuzz" -max_total_time="$seconds" -timeout=120 \
    -artifact_prefix="$out/$crate-$name-" "${corpora[@]}" >"$out/log" 2>&1 || { tail -40 "$out/log"; echo "FAILED $entry"; exit 1; }
  echo "ok $entry $(grep -a DONE "$out/log")"
done
