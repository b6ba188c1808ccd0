#!/bin/bash
# The image's entry point. It runs `weir server` for no arguments or for options, weir for one of weir's commands, and any other
# program as it is given. It needs bash, because Debian's sh drops variables with a dash in their name, as those for SCRAM have.
set -eu

# Only the JVM image has this script, which reads what the apache/kafka image reads and then comes back with `weir server`.
kafka_run=/etc/kafka/docker/run

refuse() { printf 'error: %s\n' "$1" >&2; exit 1; }

# refuse_unread_files [FILE]... exits if a file other than these is where the image of Apache, Bitnami or Confluent has its
# configuration. That file may require a login, and a server that ignored it would be open to all.
refuse_unread_files() {
  local file parent handled generated=/opt/kafka/config/server.properties
  local files=(
    {/mnt/shared/config,/etc/kafka/docker}/server.properties
    {"${KAFKA_MOUNTED_CONF_DIR:-/bitnami/kafka/config}",/opt/bitnami/kafka/{config,conf}}/{{,kraft/}server.properties,server.properties.original,kafka_jaas.conf}
    /opt/bitnami/scripts/kafka-env.sh
    /etc/confluent/docker/kafka.properties.template /etc/kafka/{kafka,server,kraft/server}.properties
  )
  # The JVM image has Kafka's example there. apache/kafka overwrites it, and exits if it cannot.
  if mountpoint -q "$generated" || { mountpoint -q "${generated%/*}" && [ ! -w "$generated" ]; }; then files+=("$generated"); fi
  [ -z "${KAFKA_MOUNTED_CONF_DIR_FILE-}" ] || refuse "KAFKA_MOUNTED_CONF_DIR_FILE is not supported; set KAFKA_MOUNTED_CONF_DIR"
  for file in "${files[@]}"; do
    parent=${file%/*}
    while [[ ! -e $parent && $parent == */* ]]; do parent=${parent%/*}; done
    [[ ! -d $parent || -x $parent ]] || refuse "user $UID may not look for $file; change the permissions of $parent, or the container's user"
    [[ -e $file || -L $file ]] || continue
    [[ -f $file && -r $file ]] || refuse "$file is not a file that user $UID can read; correct its mount or its permissions"
    [ -s "$file" ] || continue
    for handled in "$@"; do [ "$file" != "$handled" ] || continue 2; done
    case $file in
      *.conf) [[ ${KAFKA_OPTS-} == *"$file"* ]] ||
        refuse "$file would be ignored; remove it, or add -Djava.security.auth.login.config=$file to KAFKA_OPTS" ;;
      *.properties) refuse "$file would be ignored; remove it, or make \"server $file\" the container's command. The file then overrides \
the variables, so first give it their listeners and security settings, and a log.dirs in the volume" ;;
      *) refuse "$file would be ignored; move its settings to KAFKA_* variables, and remove it" ;;
    esac
  done
}

names_file() {
  while [ $# -gt 0 ]; do
    case $1 in
      --override | --log-format | --log-level) [ $# -eq 1 ] || shift ;;
      -*) ;;
      *) return 0 ;;
    esac
    shift
  done
  return 1
}

# Without a properties file, weir listens on loopback, which nothing outside a container can reach. This function sets a variable
# that opens all interfaces, unless the server's arguments or the environment choose the listeners.
open_listeners() {
  advertised=
  for argument in "$@"; do
    case ${argument#--override=} in
      listeners=*) return 0 ;;
      advertised.listeners=*) advertised=${argument#*listeners=} ;;
    esac
  done
  [ -z "${KAFKA_LISTENERS-}${KAFKA_CFG_LISTENERS-}" ] || return 0
  if [ -n "$advertised" ]; then
    KAFKA_LISTENERS=$(printf '%s\n' "$advertised" | sed 's|://[^,]*:|://0.0.0.0:|g')
    export KAFKA_LISTENERS
  elif [ -z "${KAFKA_ADVERTISED_LISTENERS-}${KAFKA_CFG_ADVERTISED_LISTENERS-}" ]; then
    # weir derives its listeners from this variable.
    export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092
  fi
}

case ${1-} in
  # This is for the JVM image's start script.
  --refuse-unread-files) refuse_unread_files "${@:2}"; exit ;;
  weir) shift; kafka_run= ;;
  -h | --help | -V | --version | server) ;;
  '' | -*) set -- server "$@" ;;
  # A command of weir takes precedence over a program of the same name, and weir reports a name that is neither.
  *) if command -v "$1" >/dev/null && ! weir help "$1" >/dev/null 2>&1; then exec "$@"; fi ;;
esac
if [ "${1-}" = server ]; then
  shift
  # With a file, the default is Kafka's, which is all interfaces.
  if ! names_file "$@"; then
    [ ! -x "$kafka_run" ] || exec "$kafka_run" "$@"
    refuse_unread_files
    open_listeners "$@"
  fi
  set -- server "$@"
fi
exec weir "$@"
