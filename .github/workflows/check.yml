# The short check of each change. The nightly workflow runs everything.
name: check
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-latest
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      # Only the dependencies are reused, because a checkout gives the workspace's own files a new time.
      - uses: actions/cache@v4
        with:
          key: check-${{ hashFiles('Cargo.lock', '**/Cargo.toml', '.cargo/config.toml', '.github/workflows/check.yml') }}
          path: |
            /usr/local/cargo/registry
            target/quick
      - run: cargo fmt --all --check
      - run: .ci/lint
      - run: cargo clippy --profile quick --workspace --all-targets -- -D warnings
      - run: cargo xtask test
