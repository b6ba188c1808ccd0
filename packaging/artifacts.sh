# Sourced by build.sh: one function for each kind of artifact. Each reads the stripped files in $stage/ARCH, and writes to $dist.
# shellcheck shell=bash disable=SC2154

# glibc_minor FILE: the N of the oldest glibc 2.N that has all symbol versions that FILE needs, but at least 17.
glibc_minor() {
  { echo 17; readelf --wide --version-info "$1" | sed -n 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.*GLIBC_2\.\([0-9]*\).*/\1/p'; } | sort -n | tail -1
}

archive() { tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --file "$dist/$1" --directory "${@:2}"; }

# Stages the files that all architectures share, and sets $version. It runs the binary of one architecture.
stage_common() {
  local weir=("$stage/$1/weir") share=$stage/common/share part
  [ "$1" = "$host" ] || weir=("qemu-$1" -L "${QEMU_LD_PREFIX:-/usr/$1-linux-gnu}" "${weir[@]}")
  version=$("${weir[@]}" --version | cut -d' ' -f2)
  mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,weir}
  "${weir[@]}" generate man "$share/man/man1"
  gzip -9n "$share"/man/man1/*.1
  "${weir[@]}" generate completions bash >"$share/bash-completion/completions/weir"
  "${weir[@]}" generate completions zsh >"$share/zsh/vendor-completions/_weir"
  "${weir[@]}" generate completions fish >"$share/fish/vendor_completions.d/weir.fish"
  install -Dm644 "$root/packaging/server.properties" "$stage/common/etc/weir/server.properties"
  install -Dm644 -t "$share/doc/weir" "$root"/{README.md,CHANGELOG.md,SECURITY.md,LICENSE} "$notices"
  install -Dm644 -t "$share/doc/weir/docs" "$root/docs/README.md"
  for part in guide reference images; do
    install -Dm644 -t "$share/doc/weir/docs/$part" "$root/docs/$part"/*
  done
  cp -r --no-preserve=mode "$root/packaging/monitoring" "$share/weir/"
  if [ -z "$agent" ]; then
    mvn --quiet --batch-mode --file "$root/agent" -Dweir.output="$stage/agent" -Dmaven.test.skip package >&2
    agent=$stage/agent/weir-agent.jar
  fi
  install -m644 "$agent" "$share/weir/weir-agent.jar"
}

# stage_tree ARCH DIRECTORY: the files of a package, relative to its prefix.
stage_tree() {
  install -Dm755 "$stage/$1/weir" "$2/bin/weir"
  cp -r "$stage/common/." "$2"
}

stage_unit() {
  install -Dm644 "$root/packaging/weir.service" "$1/lib/systemd/system/weir.service"
  install -Dm644 "$root/packaging/weir.sysusers" "$1/lib/sysusers.d/weir.conf"
}

make_tarball() {
  local name=weir-$version-$1-linux
  stage_tree "$1" "$stage/$name"
  stage_unit "$stage/$name"
  archive "$name.tar.gz" "$stage" "$name"
}

make_deb() {
  local triple=$1-unknown-linux-gnu variant=()
  if [ "$(glibc_minor "$stage/$1/weir")" -gt 17 ]; then
    [ "$1" = "$host" ] || die "the binary for $1 needs a glibc after 2.17, so its .deb must be built on $1"
    variant=(--variant native)
  fi
  # cargo-deb finds these files as target/release/*, and adds the unit and the user itself.
  stage_tree "$1" "$stage/deb/$triple/release"
  CARGO_TARGET_DIR=$stage/deb cargo deb --quiet --manifest-path "$root/weir/Cargo.toml" --no-build --no-strip --target "$triple" \
    "${variant[@]}" --compress-type gz --compress-system --deb-version "$version-1" --output "$dist/" >/dev/null
}

make_rpm() {
  local top=$stage/rpm-$1
  stage_tree "$1" "$top/tree/usr"
  stage_unit "$top/tree/usr"
  rpmbuild --quiet -bb --target "$1-linux" --define "_topdir $top" --define "_tmppath $top" --define "_dbpath $top/db" \
    --define "weir_tree $top/tree" --define "weir_version ${version//-/\~}" "$root/packaging/weir.spec"
  mv "$top/RPMS/$1"/*.rpm "$dist/"
}

# maturin writes only the metadata. `maturin build` would compile the client again, because it selects other features of the crates.
make_wheel() {
  local tree=$stage/wheel-$1 minor platform info
  minor=$(glibc_minor "$stage/$1/libweir_python.so")
  install -Dm644 -t "$tree/weir" "$root"/bindings/python/weir/{*.py,*.pyi,py.typed}
  install -m755 "$stage/$1/libweir_python.so" "$tree/weir/_native.abi3.so"
  (cd "$root/bindings/python" && maturin pep517 write-dist-info --quiet --locked --metadata-directory "$tree" >/dev/null)
  info=$(echo "$tree"/*.dist-info)
  install -Dm644 -t "$info/licenses" "$root/LICENSE" "$notices"
  # pip knows the first form of the tag only since version 20.3.
  platform="\1manylinux_2_${minor}_$1"
  [ "$minor" != 17 ] || platform+="\n\1manylinux2014_$1"
  sed -i "s/^\(Tag: .*-abi3-\).*/$platform/" "$info/WHEEL"
  wheel pack --dest-dir "$dist" "$tree" >/dev/null
}

make_jar() {
  local classes=$stage/jar/classes arch
  for arch in "${arches[@]}"; do
    # The loader chooses the directory by os.name and os.arch.
    ! has weir-java "$arch" || install -Dm644 -t "$classes/weir/jni/Linux-${arch/x86_64/amd64}" "$stage/$arch/libweir_java.so"
  done
  install -Dm644 -t "$classes/META-INF" "$root/LICENSE" "$notices"
  # The phase `package` would add a library for this machine.
  mvn --quiet --batch-mode --file "$root/bindings/java" -Dweir.output="$stage/jar" compile jar:jar shade:shade@asm
  mv "$stage/jar/weir-consumer.jar" "$dist/"
}

# A packaged chart is an archive of its directory, so Helm is not needed.
make_chart() {
  local chart=$root/packaging/helm/weir
  cp -r "$chart" "$stage/weir"
  cp "$root/LICENSE" "$stage/weir/"
  archive "weir-$(sed -n 's/^version: *"\?\([^"]*\).*/\1/p' "$chart/Chart.yaml").tgz" "$stage" weir
}
