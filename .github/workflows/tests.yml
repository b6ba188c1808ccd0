# Runs the command of one tier, for the workflows check, nightly and release.
name: tests
on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems and create namespaces, and they need an init process that reaps what they kill.
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks need the commits of the releases.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      # Only the dependencies are reused, because a checkout gives the workspace's own files a new time.
      - if: inputs.command == '.ci/run'
        uses: actions/cache@v4
        with:
          key: quick-${{ hashFiles('Cargo.lock', '**/Cargo.toml', '.cargo/config.toml', '.github/workflows/tests.yml') }}
          path: |
            /usr/local/cargo/registry
            target/quick
      - run: ${{ inputs.command }}
        env:
          # The slices of a run share their seed.
          WEIR_SEED: ${{ contains(inputs.command, '--full') && github.run_number || 0 }}
