#!/usr/bin/env bash
# Installs the frameworks that run on weir's Python consumer. They have their own environment, because Quix Streams needs an older
# confluent-kafka than the other tests use.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

requirements=$root/tests/python/requirements.txt
debian python3-venv /usr/share/python-wheels git git
if ! done_with python-frameworks "$requirements" || [ ! -x "$dir/python-frameworks/bin/python" ]; then
  say "installing Quix Streams, FastStream, gevent, eventlet and OpenTelemetry"
  python3 -m venv --clear "$dir/python-frameworks"
  again "$dir/python-frameworks/bin/pip" -q --disable-pip-version-check install --no-compile --no-deps -r "$requirements"
  mark_done python-frameworks "$requirements"
fi
