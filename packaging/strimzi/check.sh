#!/usr/bin/env bash
# Checks, read-only, whether weir can replace the Kafka broker that runs in this pod. Its options and exit codes are those of
# `weir plan --takeover`.
set -euo pipefail
# shellcheck source=packaging/strimzi/settings.sh
source /opt/weir/settings.sh

[ -e "$HEAP_OPTIONS_FILE" ] || refuse "no node has started in this container; run the check in a broker's pod"
[ -n "$(property process.roles)" ] || refuse "this broker uses ZooKeeper, so it keeps running Kafka; migrate to KRaft first" 3
[[ $(property process.roles) = *broker* ]] || refuse "this node is only a controller, so it keeps running Kafka"
refuse_unsupported 3
choose_arguments
log_settings >/dev/null
CERTS_STORE_PASSWORD=$(</tmp/weir-store-password)
export CERTS_STORE_PASSWORD
exec weir plan --takeover "$STRIMZI_FILE" "${arguments[@]}" "$@"
