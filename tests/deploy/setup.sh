#!/usr/bin/env bash
# Installs what the container tests need: podman, a root file system that stands in for debian:bookworm-slim, and Testcontainers.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"

debian podman podman buildah buildah crun crun netavark /usr/lib/podman/netavark aardvark-dns /usr/lib/podman/aardvark-dns \
  iptables iptables iproute2 ip binutils strip mmdebstrap mmdebstrap
mkdir -p "$dir/podman"

# The rest takes a minute, during which other set-up scripts may run.
exec 9>"$dir/podman/setup.lock"
flock 9

if [ ! -e "$dir/podman/base.tar" ]; then
  say "making the base image"
  # The image reaches Debian's archive as this machine does.
  { apt-config dump | grep -E '^Acquire::(Check-|https?::Proxy)' || true; echo 'Acquire::Languages "none";'; } >"$dir/podman/apt.conf"
  again unshare --mount mmdebstrap --variant=apt --format=tar --aptopt="$dir/podman/apt.conf" --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
    bookworm "$dir/podman/base.part" http://deb.debian.org/debian >"$dir/podman/base.log" 2>&1 \
    || { tail -30 "$dir/podman/base.log" >&2; die "mmdebstrap failed"; }
  mv "$dir/podman/base.part" "$dir/podman/base.tar"
fi

home=$dir/testcontainers
mkdir -p "$home"
cat >"$home/pom.xml" <<POM
<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>weir</groupId><artifactId>containers</artifactId><version>1</version><dependencies>
<dependency><groupId>org.testcontainers</groupId><artifactId>testcontainers-kafka</artifactId><version>2.0.5</version></dependency>
</dependencies></project>
POM
if ! done_with testcontainers "$home/pom.xml"; then
  say "fetching Testcontainers"
  rm -rf "$home/libs"
  (cd "$home" && again mvn -q -B dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=libs) \
    >"$home/mvn.log" 2>&1 || { tail -30 "$home/mvn.log" >&2; die "mvn failed for Testcontainers"; }
  mark_done testcontainers "$home/pom.xml"
fi

# The images include the agent, and a test may build them where Maven has no network.
"$root/tests/agent/setup.sh" >/dev/null
