#!/usr/bin/env bash
# Installs what the SASL cases need after tests/setup.sh: MIT's KDC, Kerberos for kcat, and the Java and Go drivers.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
here=$root/tests/security
source "$root/tests/install.sh"

kerberos_server
debian krb5-user kinit libsasl2-modules-gssapi-mit /usr/share/doc/libsasl2-modules-gssapi-mit openssl openssl

out=$dir/sasl
mkdir -p "$out"
if ! done_with sasl-java "$here"/java/SaslLogins.java || [ ! -e "$out/SaslLogins.class" ]; then
  say "compiling the Java SASL driver"
  javac -J-XX:TieredStopAtLevel=1 --release 17 -nowarn -proc:none -d "$out" -cp "$dir/kafka-3.9.2/libs/*" "$here"/java/SaslLogins.java
  mark_done sasl-java "$here"/java/SaslLogins.java
fi
if ! done_with sasl-go "$here"/go/* || [ ! -x "$out/logins" ]; then
  say "building the Go SASL driver"
  (cd "$here/go" && again go build -mod=readonly -o "$out/logins" .) || die "go build failed"
  mark_done sasl-go "$here"/go/*
fi
say "ready in $out"
