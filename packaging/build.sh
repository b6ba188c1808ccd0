#!/usr/bin/env bash
# Builds a stripped tarball and a .deb, each with a systemd unit, a sample configuration, man pages and completions.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
binary='' out=$target/dist with_deb=true

die() { printf '%s\n' "$1" >&2; exit "${2:-1}"; }
while [ $# -gt 0 ]; do
  case $1:$# in
    --no-deb:*) with_deb=false ;;
    --binary:1 | --out:1) die "$1 needs a value" 2 ;;
    --binary:*) binary=$2; shift ;;
    --out:*) out=$(realpath -m "$2"); shift ;;
    *) die "usage: $0 [--binary FILE] [--out DIR] [--no-deb]" 2 ;;
  esac
  shift
done
if $with_deb && ! cargo deb --version >/dev/null 2>&1; then
  die "cargo-deb is missing: run 'cargo install --locked cargo-deb', or pass --no-deb"
fi
if [ -z "$binary" ]; then
  (cd "$root" && cargo build --release --locked --package weir --target-dir "$target")
  binary=$target/release/weir
fi
[[ -f $binary && -x $binary ]] || die "$binary is not an executable file"

umask 022
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
# cargo-deb finds these files as target/release/*.
tree=$stage/release
share=$tree/share
mkdir -p "$out" "$tree/bin" "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
weir=$tree/bin/weir
strip -o "$weir" "$binary"
version=$("$weir" --version | cut -d' ' -f2)
"$weir" generate man "$share/man/man1"
gzip -9n "$share"/man/man1/*.1
"$weir" generate completions bash >"$share/bash-completion/completions/weir"
"$weir" generate completions zsh >"$share/zsh/vendor-completions/_weir"
"$weir" generate completions fish >"$share/fish/vendor_completions.d/weir.fish"
install -Dm644 "$root/packaging/server.properties" "$tree/etc/weir/server.properties"
install -Dm644 -t "$share/doc/weir" "$root"/{README.md,CHANGELOG.md,LICENSE}
install -Dm644 -t "$share/doc/weir/docs" "$root/docs/README.md"
for part in guide reference images; do
  install -Dm644 -t "$share/doc/weir/docs/$part" "$root/docs/$part"/*
done
install -Dm644 -t "$share/weir/monitoring" "$root"/packaging/monitoring/*

if $with_deb; then
  CARGO_TARGET_DIR=$stage cargo deb --quiet --manifest-path "$root/weir/Cargo.toml" --no-build --no-strip \
    --compress-type gz --compress-system --deb-version "$version-1" --output "$out/"
fi

# cargo-deb adds these two to the .deb itself.
install -Dm644 "$root/packaging/weir.service" "$tree/lib/systemd/system/weir.service"
install -Dm644 "$root/packaging/weir.sysusers" "$tree/lib/sysusers.d/weir.conf"
name=weir-$version-$(uname -m)-linux
mv "$tree" "$stage/$name"
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --file "$out/$name.tar.gz" --directory "$stage" "$name"
echo "$out/$name.tar.gz"
