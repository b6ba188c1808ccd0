#!/usr/bin/env bash
# Runs pytest with these arguments on the process tests, in a virtual environment that it keeps up to date. Tests WEIR_BIN.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$root/tests/venv.sh"
run_module pytest -c "$root/tests/pytest.ini" "$@"
