#!/usr/bin/env bash
# Runs Apache Kafka's integration tests against WEIR_BIN. See README.md in this directory, or --help.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/venv.sh"
run_module kafka_suite.command "$@"
