#!/bin/bash
# Takes the place of `cub` and `ub` in Confluent's image, for the one command that waits for brokers.
set -euo pipefail

usage() { echo "usage: ${0##*/} kafka-ready BROKERS SECONDS -b HOST:PORT [-c FILE]; this image has no other command" >&2; exit 2; }

[ "${1-}" = kafka-ready ] || usage
shift
numbers=() options=() servers=
while [ $# -gt 0 ]; do
  if [[ $1 == --*=* ]]; then set -- "${1%%=*}" "${1#*=}" "${@:2}"; fi
  [[ $1 != -* || $# -gt 1 ]] || usage
  case $1 in
    -b | --bootstrap*) servers=$2; shift ;;
    -c | --config) options+=(--command-config "$2"); shift ;;
    # This option chooses among the listeners in ZooKeeper.
    -s | --security*) shift ;;
    '' | *[!0-9]*) usage ;;
    *) numbers+=("$1") ;;
  esac
  shift
done
[[ ${#numbers[@]} = 2 && -n $servers${options[*]} ]] || usage
[ -z "$servers" ] || options+=(-b "$servers")
while :; do
  said=$(weir cluster "${options[@]}" --format json 2>&1) || true
  count=$(grep -oE '"state": ?"(active|unreachable)"' <<<"$said" | wc -l) || true
  [ "$count" -lt "${numbers[0]}" ] || exit 0
  [ "$SECONDS" -lt "${numbers[1]}" ] || { printf '%s\n' "$said" "expected ${numbers[0]} brokers, but found $count" >&2; exit 1; }
  sleep 0.5
done
