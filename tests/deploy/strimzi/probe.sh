#!/bin/bash
# Stands in for both of Strimzi's probes. The readiness probe passes once a Kafka JVM listens on its first port.
echo "the probe of the base image"
[[ $0 != *readiness* ]] || { pgrep -f kafka.Kafka && { nc -z 127.0.0.1 9090 || nc -z 127.0.0.1 9091; }; } >/dev/null
