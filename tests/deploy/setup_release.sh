#!/usr/bin/env bash
# Installs what the long tests of a release need: Rust's library for aarch64, zig, QEMU and glibc 2.17.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian qemu-user qemu-aarch64 libc6-arm64-cross /usr/aarch64-linux-gnu/lib/libc.so.6 \
  binutils-aarch64-linux-gnu aarch64-linux-gnu-strip python3-venv /usr/share/python-wheels

(cd "$root" && again rustup --quiet target add aarch64-unknown-linux-gnu)

if ! done_with cross-zig "$root/packaging/requirements-cross.txt"; then
  python3 -m venv --clear "$dir/cross-zig"
  again "$dir/cross-zig/bin/pip" -q --disable-pip-version-check install -r "$root/packaging/requirements-cross.txt"
  mark_done cross-zig "$root/packaging/requirements-cross.txt"
fi

if [ ! -d "$dir/glibc-2.17/x86_64-conda-linux-gnu" ]; then
  again micromamba create -y -q -p "$dir/glibc-2.17" --override-channels -c conda-forge sysroot_linux-64=2.17
fi
