#!/usr/bin/env bash
# Runs the randomized operator on WEIR_BIN (tests/randomized-testing.md). --help lists the options.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$root/tests/venv.sh"
run_module weirtest.randomized "$@"
