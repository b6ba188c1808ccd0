#!/usr/bin/env bash
# Replaces three scripts of a Strimzi image while the image is built. Each original stays in its directory as NAME.original.
set -euo pipefail

fail() {
  echo "cannot add weir to STRIMZI_IMAGE: $1" >&2
  exit 1
}

replace() {
  [ ! -e "$1.original" ] || fail "it already has weir; name Strimzi's own Kafka image"
  [ -x "$1" ] || fail "it has no script $1"
  mv "$1" "$1.original"
  ln -s "/opt/weir/$2" "$1"
}

grep -qs kafka-server-start.sh /opt/kafka/kafka_run.sh \
  || fail "it has no /opt/kafka/kafka_run.sh that starts kafka-server-start.sh; name Strimzi's Kafka image"
weir --version || fail "weir does not run in it"
replace /opt/kafka/bin/kafka-server-start.sh start.sh
replace /opt/kafka/kafka_liveness.sh probe.sh
replace /opt/kafka/kafka_readiness.sh probe.sh
