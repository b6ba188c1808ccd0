#!/bin/sh
# The value of RUSTC_WORKSPACE_WRAPPER for the lints. With it, `cargo check` runs clippy, and `cargo doc` reuses the checked crates.
# After `cargo clippy`, rustdoc would have them all checked again.
exec clippy-driver "$@" -D warnings
