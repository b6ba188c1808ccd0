#!/bin/bash
# The JVM image's health check. A controller-only node runs Kafka, which has no /readyz, so it passes once it accepts connections.
set -u
{ read -r roles && read -r listeners && read -r address; } < <(weir image show) || exit 1
# A controller's JVM would inherit that process, and never reap it.
wait $!

# A container of this image may also run Kafka's tools, Connect or Kafka itself. apache/kafka has no health check, so
# `docker compose up --wait` does not wait for those. A node that is configured but not running is still unhealthy.
runs_something_else() {
  ! pgrep --full '/usr/local/bin/entrypoint\.sh|/etc/kafka/docker/(run|launch)|(^|[ /])weir (server|image node)' >/dev/null || return 1
  pgrep --full ' kafka\.Kafka ' >/dev/null || [ -z "$roles$listeners" ]
}

if [ "$roles" != controller ]; then
  ! runs_something_else || { echo "this container does not run weir"; exit 0; }
  exec healthcheck.sh "$address"
fi

[[ $listeners =~ ://\[?([^],]*)\]?:([0-9]+) ]] || { echo "listeners is \"$listeners\", which has no address"; exit 1; }
host=${BASH_REMATCH[1]} port=${BASH_REMATCH[2]}
nc -z -w 5 "${host:-localhost}" "$port" || { echo "the controller does not accept connections on $host:$port"; exit 1; }
