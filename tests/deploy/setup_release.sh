#!/usr/bin/env bash
# Installs what the long tests of a release need: a Rust compiler for both architectures, zig, QEMU and glibc 2.17.
# The compiler is Debian's, unpacked privately, because rustup cannot add a target on every machine that runs the tests.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian qemu-user qemu-aarch64 libc6-arm64-cross /usr/aarch64-linux-gnu/lib/libc.so.6 \
  binutils-aarch64-linux-gnu aarch64-linux-gnu-strip python3-venv /usr/share/python-wheels \
  libz3-4 /usr/lib/x86_64-linux-gnu/libz3.so.4 libedit2 /usr/lib/x86_64-linux-gnu/libedit.so.2 libxml2 /usr/lib/x86_64-linux-gnu/libxml2.so.2

if [ ! -x "$dir/cross-rust/rustc" ]; then
  say "unpacking Debian's Rust for x86-64 and aarch64"
  rust=$dir/cross-rust
  rm -rf "$rust"
  mkdir -p "$rust/apt/lists/partial"
  cd "$rust/apt"
  apt=(-o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" -o APT::Architectures::=amd64 -o APT::Architectures::=arm64 -o APT::Sandbox::User=root)
  # An update fails for one source of many that the machine may have; what counts is whether the packages come.
  apt-get -qq "${apt[@]}" update 2>/dev/null || true
  needs() { apt-cache "${apt[@]}" depends "$1" | grep -om1 "$2"; }
  libraries=$(needs libstd-rust-web-dev 'libstd-rust-web-[0-9.]\+')
  again apt-get -qq "${apt[@]}" download rustc-web "$libraries" "$(needs "$libraries" 'libllvm[0-9]\+')" libstd-rust-web-dev:{amd64,arm64}
  for package in *.deb; do dpkg -x "$package" "$rust"; done
  cd "$rust"
  rm -rf apt
  printf '#!/bin/sh\nLD_LIBRARY_PATH=%q exec %q --sysroot %q "$@"\n' "$rust/usr/lib/x86_64-linux-gnu" "$rust/usr/bin/rustc" "$rust/usr" >rustc
  chmod +x rustc
fi

if ! done_with cross-zig "$root/packaging/requirements-cross.txt"; then
  python3 -m venv --clear "$dir/cross-zig"
  again "$dir/cross-zig/bin/pip" -q --disable-pip-version-check install -r "$root/packaging/requirements-cross.txt"
  mark_done cross-zig "$root/packaging/requirements-cross.txt"
fi
# Debian's compiler may be older than the workspace's rust-version.
printf '#!/bin/sh\nexec %q "$@" --ignore-rust-version\n' "$dir/cross-zig/bin/cargo-zigbuild" >"$dir/cross-rust/cargo-zigbuild"
chmod +x "$dir/cross-rust/cargo-zigbuild"

if [ ! -d "$dir/glibc-2.17/x86_64-conda-linux-gnu" ]; then
  again micromamba create -y -q -p "$dir/glibc-2.17" --override-channels -c conda-forge sysroot_linux-64=2.17
fi
