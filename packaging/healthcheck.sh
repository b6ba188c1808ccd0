#!/bin/bash
# The image's health check. It exits with 0 if /readyz responds with 200, and otherwise with 1. It needs only bash.
# Usage: healthcheck.sh [HOST:PORT]. The default address is the http.listener that the environment sets, or weir's default.
set -u

fail() { printf '%s\n' "$1"; exit 1; }

address=${1-${KAFKA_CFG_HTTP_LISTENER:-${KAFKA_HTTP_LISTENER-127.0.0.1:9404}}}
# weir writes this file if the default port was taken.
moved=/dev/shm/weir-http.$(readlink /proc/self/ns/mnt)
if [ "$address" = 127.0.0.1:9404 ] && [ -r "$moved" ]; then address=$(<"$moved"); fi
[[ $address =~ ^(.*):([0-9]+)$ ]] || fail "http.listener is \"$address\", not HOST:PORT: set it, or disable the health check"
host=${BASH_REMATCH[1]} port=${BASH_REMATCH[2]}
host=${host#\[} host=${host%\]}
case $host in
  '' | 0.0.0.0) host=127.0.0.1 ;;
  ::) host=::1 ;;
esac

{ exec 3<>"/dev/tcp/$host/$port"; } 2>/dev/null ||
  fail "cannot connect to $address: if a file or --override sets http.listener, set KAFKA_HTTP_LISTENER to the same value"
# One write sends the whole request, which bash's own printf would send line by line.
env printf 'GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
IFS= read -r -d '' -t 5 response <&3
[ -n "$response" ] || fail "no response from $address"
[[ $response == 'HTTP/1.1 200 '* ]] || fail "not ready: ${response#*$'\r\n\r\n'}"
