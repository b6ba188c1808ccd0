#!/bin/sh
# The image's entry point. It runs `weir server` for no arguments or for options, weir for one of weir's commands, and any other
# program as it is given.
set -eu

# Without a properties file, weir listens on loopback, which nothing outside a container can reach. This function sets a variable
# that opens all interfaces, unless the server's arguments or the environment choose the listeners.
open_listeners() {
  advertised=
  while [ $# -gt 0 ]; do
    setting=
    case $1 in
      --override | --log-format | --log-level)
        [ $# -gt 1 ] || return 0
        [ "$1" != --override ] || setting=$2
        shift ;;
      --override=*) setting=${1#*=} ;;
      -*) ;;
      *) return 0 ;; # With a file, the default is Kafka's, which is all interfaces.
    esac
    case $setting in
      listeners=*) return 0 ;;
      advertised.listeners=*) advertised=${setting#*=} ;;
    esac
    shift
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
  weir) shift ;;
  -h | --help | -V | --version | server) ;;
  '' | -*) set -- server "$@" ;;
  # A command of weir takes precedence over a program of the same name, and weir reports a name that is neither.
  *) if command -v "$1" >/dev/null && ! weir help "$1" >/dev/null 2>&1; then exec "$@"; fi ;;
esac
if [ "${1-}" = server ]; then
  shift
  open_listeners "$@"
  set -- server "$@"
fi
exec weir "$@"
