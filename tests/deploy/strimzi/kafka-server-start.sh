#!/bin/bash
# Stands in for Kafka's script, which finds its neighbours as this one does. The agent of kafka_run.sh is left out.
KAFKA_OPTS='' exec "$(dirname "$0")/kafka-run-class.sh" kafka.Kafka "$@"
