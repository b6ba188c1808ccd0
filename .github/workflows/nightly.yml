# Runs all of CI and all long forms, once a day and for a release.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  all:
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run
          - tests/all.sh --full --slice 1/8
          - tests/all.sh --full --slice 2/8
          - tests/all.sh --full --slice 3/8
          - tests/all.sh --full --slice 4/8
          - tests/all.sh --full --slice 5/8
          - tests/all.sh --full --slice 6/8
          - tests/all.sh --full --slice 7/8
          - tests/all.sh --full --slice 8/8
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # The tests mount file systems and create namespaces, and they need an init process that reaps what they kill.
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks need the commits of the releases.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/interop/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - run: ${{ matrix.command }}
        env:
          # The slices of a run share their seed.
          WEIR_SEED: ${{ contains(matrix.command, '--full') && github.run_number || 0 }}
  # The tests replace the Dockerfile's build stages and base images, and this job uses the real ones.
  images:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: packaging/images.sh target/images
