#!/usr/bin/env bash
# Installs what the packaging tests need: the tools of packaging/build.sh, and the programs that check a package.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian dpkg-dev dpkg-shlibdeps groff-base groff systemd systemd-analyze rpm rpmbuild python3-venv /usr/share/python-wheels
if ! done_with wheel-tools "$root/packaging/requirements.txt"; then
  python3 -m venv --clear "$dir/wheel-tools"
  again "$dir/wheel-tools/bin/pip" -q --disable-pip-version-check install -r "$root/packaging/requirements.txt"
  mark_done wheel-tools "$root/packaging/requirements.txt"
fi
# Unoptimized and without its own compressors, it builds fastest; packaging/build.sh uses the system's gzip.
version=3.8.0
if [ "$("$dir/cargo-deb/bin/cargo-deb" --version 2>/dev/null)" != "cargo-deb $version" ]; then
  say "building cargo-deb $version"
  flock -u 9
  CARGO_PROFILE_DEV_DEBUG=false again "${CARGO:-cargo}" install --quiet --locked --debug --no-default-features \
    --root "$dir/cargo-deb" "cargo-deb@$version"
fi
