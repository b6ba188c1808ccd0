#!/bin/bash
# /__cacert_entrypoint.sh, the entry point of apache/kafka. Scripts that replace the entry point often call it to start the node.
[ -z "${USE_SYSTEM_CA_CERTS-}" ] || echo "warning: USE_SYSTEM_CA_CERTS has no effect; name the certificates in a trust store" >&2
exec entrypoint.sh "$@"
