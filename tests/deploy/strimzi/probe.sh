#!/bin/bash
# Stands in for both of Strimzi's probes. The readiness probe passes once Kafka listens for clients, or a controller for brokers.
echo "the probe of the base image"
port=9090
if grep -q '^process.roles=broker' /opt/kafka/custom-config/server.config; then port=9092; fi
[[ $0 != *readiness* ]] || nc -z 127.0.0.1 "$port"
