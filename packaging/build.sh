#!/usr/bin/env bash
# Builds a release: compiles weir for each architecture, packages it, and prints the path of each artifact.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
source "$root/packaging/artifacts.sh"
source "$root/packaging/pgo.sh"

usage="usage: $0 [OPTION]...
  --out DIR               where the artifacts go (default: target/dist)
  --only LIST             some of tarball,deb,rpm,jar,wheel,chart (default: all)
  --no-deb                omit the .deb
  --arch LIST             some of x86_64,aarch64 (default: both)
  --profile NAME          the Cargo profile (default: release)
  --native                compile for this machine and its glibc, without zig (default artifacts: tarball,deb)
  --pgo                   optimize this machine's weir with the profile of a training load; needs llvm-profdata
  --agent FILE            package this weir-agent.jar, so that the tarball, .deb and .rpm need no Maven
These package existing files and compile nothing. Each may be given once for each architecture:
  --binary FILE           weir (default artifacts: tarball,deb)
  --java-library FILE     libweir_java.so (default artifact: jar)
  --python-library FILE   libweir_python.so (default artifact: wheel)"

die() { printf '%s\n' "$1" >&2; exit "${2:-1}"; }
need() { command -v "$1" >/dev/null || die "$1 is missing: $2"; }
wanted() { [[ ,$only, == *,$1,* ]]; }
arch_of() {
  case $(LC_ALL=C readelf --file-header "$1" 2>/dev/null) in
    *Machine:*X86-64*) echo x86_64 ;;
    *Machine:*AArch64*) echo aarch64 ;;
    *) die "$1 is not a Linux program or library for x86-64 or aarch64" ;;
  esac
}

check_portable() {
  local minor unknown
  minor=$(glibc_minor "$1")
  [ "$minor" -le 17 ] || die "$1 needs glibc 2.$minor, but a release may need only 2.17"
  # A library also links if it calls a function that glibc 2.17 lacks. That symbol then has no version, like those of Python.
  unknown=$(readelf --wide --dyn-syms "$1" | awk '$5 == "GLOBAL" && $7 == "UND" && $8 !~ /@GLIBC_|^_?Py/ { printf " %s", $8 }')
  [ -z "$unknown" ] || die "$1 needs symbols that glibc 2.17 does not have:$unknown"
}

host=$(uname -m) out=$target/dist agent='' only='' arches='' profile=release native=false pgo=false with_deb=true
# The file that Cargo makes of each package, and the artifacts that hold it.
declare -A file_of=([weir]=weir [weir-java]=libweir_java.so [weir-python]=libweir_python.so)
declare -A package_of=([tarball]=weir [deb]=weir [rpm]=weir [jar]=weir-java [wheel]=weir-python)
# The files to package, by PACKAGE/ARCH.
declare -A inputs=()
defaults=''

# prebuilt PACKAGE FILE DEFAULT_ARTIFACTS
prebuilt() {
  local arch
  [ -f "$2" ] || die "$2 is not a file"
  arch=$(arch_of "$2")
  [ -z "${inputs[$1/$arch]-}" ] || die "$2 and ${inputs[$1/$arch]} are both for $arch" 2
  inputs[$1/$arch]=$2 defaults+=${defaults:+,}$3
}

need readelf "install binutils"
while [ $# -gt 0 ]; do
  case $1 in
    --help) echo "$usage"; exit ;;
    --no-deb) with_deb=false; shift; continue ;;
    --native) native=true; shift; continue ;;
    --pgo) pgo=true; shift; continue ;;
    --out | --agent | --only | --arch | --profile | --binary | --java-library | --python-library) [ -n "${2-}" ] || die "$1 needs a value" 2 ;;
    *) die "$usage" 2 ;;
  esac
  case $1 in
    --out) out=$(realpath -m "$2") ;;
    --agent) [ -f "$2" ] || die "$2 is not a file"; agent=$2 ;;
    --only) only=$2 ;;
    --arch) arches=$2 ;;
    --profile) profile=$2 ;;
    --binary) [ -x "$2" ] || die "$2 is not an executable file"; prebuilt weir "$2" tarball,deb ;;
    --java-library) prebuilt weir-java "$2" jar ;;
    --python-library) prebuilt weir-python "$2" wheel ;;
  esac
  shift 2
done

[[ -z $arches || $arches, =~ ^((x86_64|aarch64),)+$ ]] || die "--arch takes x86_64, aarch64 or both, not $arches" 2
[[ -z $only || $only, =~ ^((tarball|deb|rpm|jar|wheel|chart),)+$ ]] || die "--only takes some of tarball,deb,rpm,jar,wheel,chart, not $only" 2
if [ ${#inputs[@]} -gt 0 ]; then
  [ -z "$arches" ] || die "--arch does not apply to existing files, which have their own architecture" 2
  mode=prebuilt arches=x86_64,aarch64 only=${only:-$defaults}
elif $native; then
  [ "${arches:-$host}" = "$host" ] || die "--native builds only for $host, not for $arches" 2
  mode=native arches=$host only=${only:-tarball,deb}
else
  mode=cross arches=${arches:-x86_64,aarch64} only=${only:-tarball,deb,rpm,jar,wheel,chart}
fi
$with_deb || only=${only//deb/}
[ -n "${only//,/}" ] || die "--only and --no-deb leave nothing to build" 2
# This machine's architecture comes first, because the first binary generates the man pages.
mapfile -t arches < <(tr , '\n' <<<"$arches" | sort -u | sed "s/^$host$/ &/" | LC_ALL=C sort | tr -d ' ')

declare -A packages=()
for artifact in "${!package_of[@]}"; do
  wanted "$artifact" || continue
  package=${package_of[$artifact]}
  packages[$package]=1
  [[ $mode != prebuilt || " ${!inputs[*]}" == *" $package/"* ]] || die "the $artifact needs ${file_of[$package]}: pass it too, or change --only" 2
done
[ ${#packages[@]} -gt 0 ] || arches=()
# has PACKAGE ARCH: true if that file is packaged.
has() { [[ -n ${packages[$1]-} && ($mode != prebuilt || -n ${inputs[$1/$2]-}) ]]; }

# Everything is checked before the compilation, which takes long.
need cargo "install Rust"
if $pgo; then
  [ $mode != prebuilt ] || die "--pgo does not apply to existing files" 2
  { has weir "$host" && [ "${arches[0]}" = "$host" ]; } || die "--pgo applies only to weir for $host, which --only and --arch omit" 2
  profdata=$(find_profdata)
fi
need python3 "install Python 3, which collects the third-party notices"
! wanted deb || cargo deb --version >/dev/null 2>&1 || die "cargo-deb is missing: run 'cargo install --locked cargo-deb', or pass --no-deb"
! wanted rpm || need rpmbuild "install rpm (rpm-build on RHEL), or omit rpm with --only"
! wanted jar || need mvn "install Maven 3.10 and JDK 25, or omit jar with --only"
for tool in maturin wheel; do
  ! wanted wheel || need $tool "run 'pip install -r packaging/requirements.txt', or omit wheel with --only"
done
for arch in "${arches[@]}"; do
  has weir "$arch" || has weir-java "$arch" || has weir-python "$arch" || continue
  if [ $mode = cross ]; then
    triple=$arch-unknown-linux-gnu
    need cargo-zigbuild "run 'pip install -r packaging/requirements-cross.txt', or pass --native to build for this machine's glibc"
    [ -d "$(cd "$root" && "${RUSTC:-rustc}" --print target-libdir --target "$triple")" ] ||
      die "Rust's target $triple is missing: run 'rustup target add $triple', or omit $arch with --arch"
  fi
  [ "$arch" != "$host" ] || continue
  need "$arch-linux-gnu-strip" "install binutils for $arch (binutils-${arch/_/-}-linux-gnu), or omit $arch with --arch"
  if has weir "$arch" && { [ "${arches[0]}" != "$host" ] || ! has weir "$host"; }; then
    need "qemu-$arch" "install qemu-user and the C library for $arch, or build for $host too, so that weir can generate its man pages"
  fi
done
[[ -z ${packages[weir]-} || -n $agent ]] || need mvn "install Maven 3.10 and JDK 25, which build the agent, or pass --agent"

umask 022
mkdir -p "$out"
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
notices=$stage/THIRD-PARTY-NOTICES.txt
python3 "$root/packaging/notices.py" >"$notices"

case $profile in dev | test) directory=debug ;; bench) directory=release ;; *) directory=$profile ;; esac
for arch in "${arches[@]}"; do
  # One Cargo command for all packages, so that they share the compilation of their crates.
  options=(--locked --profile "$profile" --target-dir "$target") selected=()
  if $pgo && [ "$arch" = "$host" ]; then
    build_with_profile
    inputs[weir/$arch]=$target/pgo/$arch-unknown-linux-gnu/$directory/weir
  fi
  for package in "${!packages[@]}"; do [ -n "${inputs[$package/$arch]-}" ] || selected+=(--package "$package"); done
  [ ${#selected[@]} -eq 0 ] || case $mode in
    native) built=$target/$directory; (cd "$root" && cargo build "${options[@]}" "${selected[@]}") ;;
    cross)
      built=$target/$arch-unknown-linux-gnu/$directory
      (cd "$root" && cargo-zigbuild zigbuild "${options[@]}" "${selected[@]}" --target "$arch-unknown-linux-gnu.2.17") ;;
  esac
  strip='strip'
  [ "$arch" = "$host" ] || strip=$arch-linux-gnu-strip
  for package in "${!packages[@]}"; do
    has "$package" "$arch" || continue
    input=${inputs[$package/$arch]:-$built/${file_of[$package]}}
    [ $mode != cross ] || check_portable "$input"
    mkdir -p "$stage/$arch"
    $strip -o "$stage/$arch/${file_of[$package]}" "$input"
  done
done

# Nothing reaches the output directory unless everything was built.
dist=$stage/dist
mkdir "$dist"
for binary in "${arches[@]/%//weir}"; do
  [ -e "$stage/$binary" ] || continue
  arch=${binary%/*}
  [ -d "$stage/common" ] || stage_common "$arch"
  for artifact in deb rpm tarball; do
    ! wanted $artifact || "make_$artifact" "$arch" >&2
  done
done
for arch in "${arches[@]}"; do
  ! has weir-python "$arch" || make_wheel "$arch" >&2
done
! wanted jar || make_jar >&2
! wanted chart || make_chart

cd "$dist"
shopt -s nullglob
artifacts=(*.jar *.whl *.tgz *.rpm *.deb *.tar.gz)
cp "$notices" .
sha256sum -- "${artifacts[@]}" "${notices##*/}" >SHA256SUMS
mv -f -- * "$out/"
for artifact in "${artifacts[@]}"; do echo "$out/$artifact"; done
