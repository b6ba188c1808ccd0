#!/bin/bash
# The image's entry point. It runs `weir server` for no arguments or for options, weir for one of weir's commands, and any other
# program as it is given. It needs bash, because Debian's sh drops variables with a dash in their name, as those for SCRAM have.
set -eu

export WEIR_DEPLOYMENT=${WEIR_DEPLOYMENT:-image}
# Only the JVM image has this script, which also reads the files of Kafka's images.
kafka_run=/etc/kafka/docker/run

names_file() {
  while [ $# -gt 0 ]; do
    case $1 in
      --override | --log-format | --log-level | --container-limit | --default-budget | --config-error-exit-code) [ $# -eq 1 ] || shift ;;
      -*) ;;
      *) return 0 ;;
    esac
    shift
  done
  return 1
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
  # With a file, the default in an image is Kafka's, which is all interfaces.
  if ! names_file "$@"; then
    [ ! -x "$kafka_run" ] || exec "$kafka_run" "$@"
    exec weir image server -- "$@"
  fi
  set -- server "$@"
fi
exec weir "$@"
