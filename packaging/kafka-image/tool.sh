#!/bin/bash
# Runs Kafka's tool of the same name. Confluent's image has the tools without .sh, and a link to one would not find its neighbours.
exec "/opt/kafka/bin/${0##*/}.sh" "$@"
