#!/bin/sh
# The value of RUSTC_WORKSPACE_WRAPPER for the lints. With it, `cargo build` and `cargo check` run clippy while they compile.
# `cargo clippy` would be a pass of its own, which neither the tests nor rustdoc can reuse.
exec clippy-driver "$@" -D warnings
