#!/bin/sh
# Wraps rustc in the builds of `cargo xtask` and tests/all.sh. A Cargo profile optimizes a crate's tests and examples like its
# library, but most of them then take far longer to compile than to run.
case "${CARGO_CRATE_NAME-} $* " in
  weir_budget\ * | weir_doctor\ * | weir_protocol\ * | weir_replication\ * | peer\ *) ;;
  *\ --test\ * | *\ client/examples/* | *\ crates/storage/examples/*) exec "$@" -C opt-level=0 ;;
esac
exec "$@"
