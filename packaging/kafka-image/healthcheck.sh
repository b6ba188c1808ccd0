#!/bin/bash
# The JVM image's health check. A controller-only node runs Kafka, which has no /readyz, so it passes once it accepts connections.
set -u
# shellcheck source=packaging/kafka-image/settings.sh
source "${BASH_SOURCE[0]%/*}/settings.sh"

[ "$(setting process.roles)" = controller ] || exec healthcheck.sh "$(http_address)"

listeners=$(setting listeners)
[[ $listeners =~ ://\[?([^],]*)\]?:([0-9]+) ]] || { echo "listeners is \"$listeners\", which has no address"; exit 1; }
host=${BASH_REMATCH[1]} port=${BASH_REMATCH[2]}
nc -z -w 5 "${host:-localhost}" "$port" || { echo "the controller does not accept connections on $host:$port"; exit 1; }
