#!/usr/bin/env bash
# Installs Helm, kubectl, etcd and Kubernetes' API server and controller manager from conda-forge.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian openssl openssl
packages=$root/tests/deploy/kubernetes-packages.txt
if ! done_with kubernetes "$packages"; then
  command -v micromamba >/dev/null || die "micromamba is missing: install it (https://mamba.readthedocs.io)"
  say "installing Helm and Kubernetes' API server"
  rm -rf "$dir/kubernetes"
  again micromamba create -y -q -p "$dir/kubernetes" --override-channels -c conda-forge --file "$packages"
  mark_done kubernetes "$packages"
fi
