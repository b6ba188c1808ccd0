#!/bin/bash
# The JVM image's start script. `weir image` reads what Kafka's images read, and starts Kafka for a controller-only node and weir for
# any other. Usage: run [NAME=VALUE]... [OPTION]..., with environment variables and the options of `weir server`.
set -euo pipefail
export WEIR_DEPLOYMENT=${WEIR_DEPLOYMENT:-image}

# Wait strategies, such as that of Testcontainers, look for these words of Kafka's log. weir's own log does not have them.
announce_readiness() {
  local roles address
  { read -r roles && read -r _ && read -r address; } < <(weir image show -- "$@" 2>/dev/null) || return 0
  wait $! # A controller's JVM would inherit that process, and never reap it.
  [[ -n $address && $roles != controller ]] || return 0
  until healthcheck.sh "$address" >/dev/null; do
    kill -0 $$ 2>/dev/null || return 0
    if [ "$SECONDS" -lt 10 ]; then sleep 0.1; else sleep 1; fi
  done
  echo 'weir is ready. Apache Kafka would log "Transitioning from RECOVERY to RUNNING" and "Kafka Server started" here.'
}

while [[ ${1-} == [!-]*=* ]]; do
  export "${1?}"
  shift
done
# weir's default directory is below the working directory, which a Compose file may have set to one of Kafka's.
[ -w . ] || [ -e weir-data ] || cd /var/lib/weir
if ! [[ " $* " =~ \ --log-format[\ =]json\  ]]; then announce_readiness "$@" & fi
exec weir image node -- "$@"
