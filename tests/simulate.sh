#!/usr/bin/env bash
# The long forms of the simulations and of the explored schedules, from WEIR_SEED on.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# With the whole workspace selected, Cargo reuses the build of tests/all.sh.
run() { cargo test --profile checked --workspace --no-fail-fast "$@" --nocapture; }

WEIR_ROUNDS=70 run --test storage -- simulation::a_log_
run --test storage -- every_sync_is_needed --ignored
WEIR_ROUNDS=25 run --tests -- schedules:: power_failures:: simulation::tests:: policy::generated::
