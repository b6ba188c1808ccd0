#!/usr/bin/env bash
# Takes the place of Strimzi's kafka_liveness.sh and kafka_readiness.sh, which still apply to a pod that runs Kafka.
set -euo pipefail

[ -e /tmp/weir.properties ] || exec "$0.original" "$@"

get() {
  curl --silent --show-error --fail-with-body --noproxy '*' "http://127.0.0.1:9404/$1"
}

if [ "${0##*/}" = kafka_readiness.sh ]; then
  # The operator checks the ISRs itself, and its timeout is too short for a broker that has much to replicate.
  state=$(get readyz/in-sync 2>/dev/null) || true
  [[ $state != memory:* ]] || { echo "$state"; exit 1; }
  get readyz
else
  # Status 7 means that the port is closed, as it is while weir reads its Secrets. If weir has exited, so has the container.
  get livez || [ $? = 7 ]
fi
