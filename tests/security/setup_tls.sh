#!/usr/bin/env bash
# Builds the Java and Go clients of the TLS cases. Run tests/setup.sh first.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/install.sh
source "$root/tests/install.sh"

debian openssl openssl ca-certificates /etc/ssl/certs/ca-certificates.crt
inputs=("$root"/tests/security/{TlsClients.java,franz_tls.go} "$root"/tests/interop/go/go.{mod,sum})
if ! done_with tls "${inputs[@]}" || [ ! -x "$dir/tls/franz_tls" ]; then
  say "building the TLS clients"
  javac -nowarn -proc:none -d "$dir/tls" -cp "$dir/kafka-4.4.0/libs/*" "${inputs[0]}"
  (cd "$root/tests/interop/go" && again go build -mod=readonly -o "$dir/tls/franz_tls" "${inputs[1]}") || die "go build failed"
  mark_done tls "${inputs[@]}"
fi
