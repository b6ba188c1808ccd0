#!/usr/bin/env bash
# Installs systemd-nspawn. With --full, also what the power cuts need: QEMU, and Debian's kernel and busybox, which are only unpacked.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian systemd-container systemd-nspawn iproute2 ip
[ "${1-}" = --full ] || exit 0

debian qemu-system-x86 qemu-system-x86_64 xfsprogs mkfs.xfs e2fsprogs mkfs.ext4 binutils strip
if ! done_with vm "$0"; then
  say "fetching a kernel and busybox"
  rm -rf "$dir/vm"
  mkdir "$dir/vm"
  kernel() { apt-cache depends linux-image-cloud-amd64 | awk '$1 == "Depends:" { print $2; exit }'; }
  fetch() { (cd "$dir/vm" && apt-get -qq download "$(kernel)" busybox-static) || { apt-get -qq update; false; }; }
  again fetch >"$dir/apt.log" 2>&1 || { cat "$dir/apt.log" >&2; die "apt-get failed"; }
  for package in "$dir"/vm/*.deb; do
    dpkg-deb --extract "$package" "$dir/vm"
    rm "$package"
  done
  "$dir/vm/bin/busybox" depmod -b "$dir/vm" "$(basename "$dir"/vm/lib/modules/*)"
  mark_done vm "$0"
fi
