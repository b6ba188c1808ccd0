# Runs all of CI once a day.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # The tests mount file systems and create namespaces, and they need an init process that reaps what they kill.
      options: --privileged --init
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/interop/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - run: .ci/run
  # The tests replace the Dockerfile's build stages and base images, and this job uses the real ones.
  images:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: packaging/images.sh target/images
