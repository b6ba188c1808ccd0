# Sourced by build.sh: the profile-guided build of weir.
# shellcheck shell=bash disable=SC2154
#
# A profile names functions by their symbols, which depend on the target, the features and Cargo's configuration. It therefore fits
# only the architecture that it was taken on, and both builds must use the same command.

# Prints the llvm-profdata that has the major version of rustc's LLVM, because the format of profiles changes between versions.
find_profdata() {
  local major libraries candidate
  major=$(cd "$root" && "${RUSTC:-rustc}" --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
  libraries=$(cd "$root" && "${RUSTC:-rustc}" --print target-libdir)
  for candidate in "$libraries/../bin/llvm-profdata" "llvm-profdata-$major" llvm-profdata; do
    [[ $("$candidate" --version 2>/dev/null) != *"LLVM version $major."* ]] || { echo "$candidate"; return; }
  done
  die "llvm-profdata $major is missing: run 'rustup component add llvm-tools', or install llvm-$major"
}

# Compiles weir with counters, trains it, and compiles it again into $target/pgo.
build_with_profile() {
  local triple=$host-unknown-linux-gnu work=$target/pgo
  # With --target, the flags do not apply to build scripts and macros. The check below needs the symbols. Cargo strips
  # debug information from a package with settings of its own, whatever the profile says, and zig then removes the symbols too.
  local options=(--locked --profile "$profile" --target-dir "$work" --package weir --config "profile.$profile.package.weir.strip=false")
  local build=(cargo build --target "$triple")
  [ "$mode" != cross ] || build=(cargo-zigbuild zigbuild --target "$triple.2.17")
  # Cargo's encoded flags are separated by this character, so the path of the profile may contain spaces.
  local flags=${CARGO_ENCODED_RUSTFLAGS-} separator=$'\x1f' words
  [ -n "$flags" ] || { read -ra words <<<"${RUSTFLAGS-}"; flags=$(IFS=$separator; echo "${words[*]}"); }
  flags+=${flags:+$separator}
  # zig cannot link the profiler's runtime. The binary with counters runs only here, so this machine's linker will do.
  (cd "$root" && CARGO_ENCODED_RUSTFLAGS=$flags-Cprofile-generate$separator-Clinker=cc "${build[@]}" "${options[@]}")
  rm -f "$work/weir.profraw"
  python3 "$root/packaging/train.py" "$work/$triple/$directory/weir" "$work/weir.profraw" >&2
  [ -s "$work/weir.profraw" ] || die "the training load wrote no profile"
  # --sparse omits the functions that never ran, such as the doctor's. The compiler would otherwise optimize them for size.
  "$profdata" merge --sparse --output "$work/weir.profdata" "$work/weir.profraw"
  (cd "$root" && CARGO_ENCODED_RUSTFLAGS=$flags-Cprofile-use=$work/weir.profdata "${build[@]}" "${options[@]}")
  # The compiler silently ignores a profile whose symbols differ from its own.
  "$profdata" show --all-functions "$work/weir.profdata" | grep -o '_R[[:alnum:]_]*weir[^:]*' >"$work/profiled.txt"
  nm "$work/$triple/$directory/weir" | grep -Ff "$work/profiled.txt" >/dev/null || die "the profile matches no function of weir"
}
