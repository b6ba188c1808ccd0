#!/usr/bin/env bash
# Builds both images with Docker, checks that each keeps a record, and writes them to DIRECTORY as archives for `docker load`.
# Usage: packaging/images.sh DIRECTORY
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
out=${1:?name the directory for the archives}
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
container=
trap '[ -z "$container" ] || { docker logs "$container"; docker rm --force --volumes "$container"; }' EXIT

mkdir -p "$out"
for target in base jvm; do
  tag=$version-$target
  tag=${tag%-base}
  docker build --target "$target" --tag "weir:$tag" "$root"
  container=$(docker run --detach --network none "weir:$tag")
  docker exec "$container" timeout 120 bash -c 'until healthcheck.sh; do sleep 1; done'
  echo kept | docker exec --interactive "$container" weir produce -b localhost:9092 -t check
  docker exec "$container" timeout 60 weir consume -b localhost:9092 -t check --from-beginning --max-messages 1 | grep -x kept
  [ "$target" != jvm ] || docker exec "$container" kafka-topics --bootstrap-server localhost:9092 --list | grep -x check
  docker rm --force --volumes "$container"
  container=
  docker save "weir:$tag" | gzip >"$out/weir-image-$tag-$(uname -m).tar.gz"
done
