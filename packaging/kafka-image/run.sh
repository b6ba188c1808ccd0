#!/bin/bash
# The JVM image's start script. It starts a node from what the apache/kafka image reads: Kafka for a controller-only node,
# and weir for any other. Usage: run [NAME=VALUE]... [OPTION]..., with environment variables and the options of `weir server`.
set -euo pipefail
# shellcheck source=packaging/kafka-image/settings.sh
source "${BASH_SOURCE[0]%/*}/settings.sh"

# The nodes of a Compose file that sets no CLUSTER_ID get this id from apache/kafka.
default_cluster_id=5L6g3nShT-eMCtK--X86sw

die() { printf 'error: %s\n' "$1" >&2; exit 1; }

# Bitnami names this file after the user's own options.
use_bitnami_jaas_file() {
  local file
  for file in {"$bitnami_dir",/opt/bitnami/kafka/config}/kafka_jaas.conf; do
    if [ -s "$file" ]; then
      export KAFKA_OPTS="${KAFKA_OPTS-} -Djava.security.auth.login.config=$file"
      return
    fi
  done
}

# Exits unless each file of the user is read, or is replaced by another file as in the original image.
check_files() {
  local names script handled=("$shared_file" "$mounted_file")
  [ "$mounted_file" != "$shared_file" ] || handled+=("$default_file")
  entrypoint.sh --refuse-unread-files "${handled[@]}"
  if [ "$mounted_file" = "$default_file" ]; then
    mapfile -t names < <(competing_variables)
    [ ${#names[@]} -eq 0 ] || die "apache/kafka ignores $default_file because of ${names[*]}; remove the file, or mount it at $shared_file to apply both"
  fi
  for script in /docker-entrypoint-initdb.d/*.sh; do
    [ ! -e "$script" ] || echo "warning: this image does not run $script" >&2
  done
}

# is_formatted DIRECTORIES succeeds if one of the comma-separated directories holds a node's data.
is_formatted() {
  local directories directory
  IFS=, read -ra directories <<<"$1"
  for directory in "${directories[@]}"; do
    [ ! -e "$directory/meta.properties" ] || return 0
  done
  return 1
}

# Prints the log directory of a node that sets none. Data stays where this image or apache/kafka has put it.
default_log_dir() {
  local directory candidates=(/tmp/kafka-logs /tmp/kraft-combined-logs)
  [ -n "$roles" ] || candidates=(/tmp/kraft-combined-logs /tmp/kafka-logs)
  for directory in "$own_dir" "${candidates[@]}"; do
    if is_formatted "$directory"; then echo "$directory"; return; fi
  done
  for directory in "${candidates[@]}"; do
    if mountpoint -q "$directory"; then echo "$directory"; return; fi
  done
  echo "$own_dir"
}

# Sets `log_dirs`, and exports the choice if the server would make another one.
choose_log_dirs() {
  if log_dirs=$(given log.dirs); then
    return
  elif ! log_dirs=$(setting log.dirs || setting log.dir); then
    log_dirs=$(default_log_dir)
    if [ "$log_dirs" != "$own_dir" ] || [ -s "$mounted_file" ] || [ "$roles" = controller ]; then export KAFKA_LOG_DIRS=$log_dirs; fi
  elif ! given log.dir >/dev/null && is_formatted "$own_dir" && ! is_formatted "$log_dirs"; then
    # Earlier images of weir did not read every mounted file.
    echo "warning: the data stays in $own_dir, although $mounted_file names $log_dirs; to choose, set KAFKA_LOG_DIRS" >&2
    export KAFKA_LOG_DIRS=$own_dir
    log_dirs=$own_dir
  fi
}

# Makes a directory for generated files, which may hold passwords. /dev/shm is in memory, and writable under a read-only root.
private_directory() { mktemp -d -p /dev/shm weir-config.XXXXXX 2>/dev/null || mktemp -d; }

# Replaces the variables that name files in /etc/kafka/secrets with those of the properties.
resolve_secrets() {
  local store name path
  for store in KEYSTORE TRUSTSTORE KEY; do
    name=KAFKA_SSL_${store}_FILENAME
    [ -z "${!name-}" ] || export "KAFKA_SSL_${store}_LOCATION=/etc/kafka/secrets/${!name}"
    unset "$name"
    name=KAFKA_SSL_${store}_CREDENTIALS
    if [ -n "${!name-}" ]; then
      path=/etc/kafka/secrets/${!name}
      # The message leaves out the value, which may be the password itself by mistake.
      [[ -f $path && -r $path ]] || die "the environment variable $name must name a readable file in /etc/kafka/secrets"
      export "KAFKA_SSL_${store}_PASSWORD=$(<"$path")"
    fi
    unset "$name"
  done
}

# In apache/kafka, variables take precedence over the mounted file, whereas weir prefers a file. This function therefore prints the file
# with the variables appended, and adds the options that remove them from weir's environment to `environment`.
merged_properties() {
  local entry name
  cat "$mounted_file"
  printf '\n\n'
  while IFS= read -r -d '' entry; do
    name=${entry%%=*}
    is_property "$name" || continue
    environment+=(-u "$name")
    name=${name#KAFKA_}
    name=${name//_/.}
    name=${name//.../-}
    name=${name//../_}
    printf '%s=%s\n\n' "${name,,}" "${entry#*=}"
  done < <(env -0)
}

# Wait strategies, such as that of Testcontainers, look for these words of Kafka's log. weir's own log does not have them.
announce_readiness() {
  local address
  address=$(http_address)
  [ -n "$address" ] || return 0
  until healthcheck.sh "$address" >/dev/null; do
    kill -0 $$ 2>/dev/null || return 0
    if [ "$SECONDS" -lt 10 ]; then sleep 0.1; else sleep 1; fi
  done
  echo 'weir is ready. Apache Kafka would log "Transitioning from RECOVERY to RUNNING" and "Kafka Server started" here.'
}

start_weir() {
  local file=() environment=()
  # A broker learns the id from its controllers, and a formatted node has one.
  if [ "$roles" != broker ] && [ -z "${CLUSTER_ID-}${KAFKA_KRAFT_CLUSTER_ID-}$(setting cluster.id)" ] \
    && ! is_formatted "$log_dirs,$(setting metadata.log.dir)"; then
    export CLUSTER_ID=$default_cluster_id
  fi
  if ! [[ " $* " =~ \ --log-format[\ =]json\  ]]; then
    [ ! -s "$mounted_file" ] || echo "The configuration is read from $mounted_file."
    announce_readiness &
  fi
  if [ -s "$mounted_file" ]; then
    resolve_secrets
    if [ -z "${KAFKA_LISTENERS-}" ] && [ -n "${KAFKA_ADVERTISED_LISTENERS-}" ]; then
      # shellcheck disable=SC2001
      KAFKA_LISTENERS=$(sed 's|://[^,]*:|://0.0.0.0:|g' <<<"$KAFKA_ADVERTISED_LISTENERS")
      export KAFKA_LISTENERS
    fi
    file=("$(private_directory)/server.properties")
    merged_properties >"${file[0]}"
  fi
  exec env "${environment[@]}" entrypoint.sh weir server "${file[@]}" "$@"
}

start_kafka() {
  local configs override output
  for override in "${overrides[@]}"; do export "KAFKA_$(variable_of "${override%%=*}")=${override#*=}"; done
  export CLUSTER_ID=${CLUSTER_ID:-$default_cluster_id}
  unset KAFKA_HOME
  [ -n "${KAFKA_ADVERTISED_LISTENERS-}" ] || unset KAFKA_ADVERTISED_LISTENERS
  [ -w /opt/kafka ] || export LOG_DIR=${LOG_DIR:-/var/lib/weir/logs}
  echo "This node is only a controller, so it runs Apache Kafka and not weir."

  # Kafka's own class writes the properties and the settings of Log4j, and formats the directory.
  configs=$(private_directory)
  output=$(/opt/kafka/bin/kafka-run-class.sh kafka.docker.KafkaDockerWrapper setup --default-configs-dir /opt/kafka/config \
    --mounted-configs-dir "${mounted_file%/*}" --final-configs-dir "$configs" 2>&1) || [[ $output == *"already formatted"* ]] || die "$output"
  if [ -e "$configs/log4j2.yaml" ]; then
    export KAFKA_LOG4J_OPTS=${KAFKA_LOG4J_OPTS:--Dlog4j2.configurationFile=$configs/log4j2.yaml}
  else
    export KAFKA_LOG4J_OPTS=${KAFKA_LOG4J_OPTS:--Dlog4j.configuration=file:$configs/log4j.properties}
  fi
  if [ -n "${KAFKA_JMX_PORT-}" ]; then
    local jmx=-Dcom.sun.management.jmxremote
    export JMX_PORT=$KAFKA_JMX_PORT KAFKA_JMX_OPTS=${KAFKA_JMX_OPTS:-$jmx=true $jmx.authenticate=false $jmx.ssl=false}
    KAFKA_JMX_OPTS+=" $jmx.local.only=false -Djava.rmi.server.hostname=${KAFKA_JMX_HOSTNAME:-$(hostname -i | cut -d' ' -f1)}"
  fi
  exec /opt/kafka/bin/kafka-server-start.sh "$configs/server.properties"
}

while [[ ${1-} == [!-]*=* ]]; do
  export "${1?}"
  shift
done
choose_file "$@"
use_bitnami_jaas_file
check_files
previous=
for argument in "$@"; do
  if [ "$previous" = --override ]; then overrides+=("$argument"); elif [[ $argument == --override=* ]]; then overrides+=("${argument#*=}"); fi
  previous=$argument
done

# weir's default directory is below the working directory, which a Compose file may have set to one of Kafka's.
[ -w . ] || [ -e weir-data ] || cd /var/lib/weir
own_dir=$PWD/weir-data
roles=$(setting process.roles) || true
choose_log_dirs
if [ "$roles" = controller ]; then start_kafka; else start_weir "$@"; fi
