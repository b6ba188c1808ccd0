#!/bin/bash
# The image's entry point. It runs `weir server` for no arguments or for options, weir for one of weir's commands, and any other
# program as it is given. It needs bash, because Debian's sh drops variables with a dash in their name, as those for SCRAM have.
set -eu

# Only the JVM image has this script, which reads what the apache/kafka image reads and then comes back with `weir server`.
kafka_run=/etc/kafka/docker/run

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
    open_listeners "$@"
  fi
  set -- server "$@"
fi
exec weir "$@"
