#!/usr/bin/env bash
# Installs Datadog's OpenMetrics check, which only the long forms need.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

if ! done_with datadog "${BASH_SOURCE[0]}"; then
  say "installing Datadog's checks"
  python3 -m venv --clear "$dir/datadog"
  # These are the parts of the package's extra `deps` that the check imports. The whole extra includes a large tracer.
  again "$dir/datadog/bin/pip" -q --disable-pip-version-check install --no-compile datadog-checks-base==38.7.0 \
    binary==1.0.2 cachetools==7.2.0 cryptography==50.0.1 lazy-loader==0.5 prometheus-client==0.26.0 protobuf==7.35.1 \
    pydantic==2.13.5 python-dateutil==2.9.0.post0 pyyaml==6.0.3 requests==2.34.2 requests-toolbelt==1.0.0 \
    requests-unixsocket2==1.0.1 simplejson==4.1.2 wrapt==2.3.0
  mark_done datadog "${BASH_SOURCE[0]}"
fi
