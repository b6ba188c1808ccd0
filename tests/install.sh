# Sourced by the set-up scripts: where things go, one at a time, and what was installed from which inputs.
dir=${WEIR_INTEROP_DIR:-$root/target/interop}
mkdir -p "$dir"
exec </dev/null
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS-}"

# One set-up at a time, also when two checks start together.
exec 9>"$dir/.setup.lock"
flock 9

say() { printf 'setup: %s\n' "$*"; }
die() { printf 'setup: %s\n' "$*" >&2; exit 1; }

# done_with NAME INPUT...: true when NAME was installed from exactly these files.
stamp_of() { cat "$@" | sha256sum | cut -d' ' -f1; }
done_with() { local name=$1; shift; [ "$(cat "$dir/.stamp-$name" 2>/dev/null)" = "$(stamp_of "$@")" ]; }
mark_done() { local name=$1; shift; stamp_of "$@" > "$dir/.stamp-$name"; }

# again COMMAND...: up to three attempts, for what comes over a network.
again() { "$@" || { sleep 10; "$@"; } || { sleep 30; "$@"; }; }

# debian PACKAGE FILE...: installs the packages whose file or command is missing.
debian() {
  local missing=()
  while [ $# -gt 0 ]; do
    [ -e "$2" ] || command -v "$2" >/dev/null || missing+=("$1")
    shift 2
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  say "installing Debian packages: ${missing[*]}"
  export DEBIAN_FRONTEND=noninteractive
  # dpkg would sync each file. The lists are updated only if they are missing or stale, because many set-ups install packages.
  local install=(apt-get -qq -y -o Dpkg::Options::=--force-unsafe-io install --no-install-recommends "${missing[@]}")
  # An update fails for one source of many that the machine may have; what counts is whether the packages come.
  { "${install[@]}" || { again apt-get -qq update || true; again "${install[@]}"; }; } >"$dir/apt.log" 2>&1 \
    || { cat "$dir/apt.log" >&2; die "apt-get failed"; }
}

# jdk RELEASE: installs a JDK beside the default one, unless the machine has that release.
jdk() {
  ! grep -qsE "^JAVA_VERSION=\"$1\\b" /usr/lib/jvm/*/release || return 0
  [ ! -x "$dir/jdk$1/bin/javac" ] || return 0
  command -v micromamba >/dev/null || die "micromamba is missing, which installs JDK $1: see https://mamba.readthedocs.io"
  again micromamba create --quiet --yes --prefix "$dir/jdk$1" --override-channels --channel conda-forge "openjdk=$1"
}

# Installs MIT's KDC. The tests start their own, so a policy keeps the packages from starting the system's.
kerberos_server() (
  policy=/usr/sbin/policy-rc.d
  if [ ! -e /usr/sbin/kadmin.local ] && [ ! -e $policy ]; then
    trap 'rm -f $policy' EXIT
    printf '#!/bin/sh\nexit 101\n' >$policy
    chmod +x $policy
  fi
  debian krb5-kdc /usr/sbin/krb5kdc krb5-admin-server /usr/sbin/kadmin.local
)
