#!/bin/bash
# Adds the paths that commands for Confluent's and Bitnami's images use, while the JVM image is built.
set -euo pipefail
cd /etc/kafka/docker

for tool in /opt/kafka/bin/*.sh; do ln -s "$PWD/tool.sh" "/usr/bin/$(basename "$tool" .sh)"; done
for name in cub ub; do ln -s "$PWD/cub.sh" "/usr/bin/$name"; done

# These are copies that the user may write, because many Compose files edit them before they call `run`.
install -d -o 1000 -g 0 -m 775 /etc/confluent/docker
install -o 1000 -g 0 -m 775 run launch configure bash-config /etc/confluent/docker
install -o 1000 -g 0 -m 775 configure /etc/confluent/docker/ensure

scripts=/opt/bitnami/scripts/kafka
install -D run $scripts/run.sh
install configure $scripts/setup.sh
install cacert_entrypoint.sh $scripts/entrypoint.sh
install run /run.sh
install cacert_entrypoint.sh /entrypoint.sh
install -d -o 1000 -g 0 -m 775 /opt/bitnami/kafka/config
ln -s /opt/kafka/bin /opt/kafka/libs /opt/bitnami/kafka/
# A tool looks for the settings of its log beside the directory through which it was called.
ln -s /opt/kafka/config/tools-log4j* /opt/bitnami/kafka/config/
