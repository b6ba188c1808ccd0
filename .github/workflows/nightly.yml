# The daily tier. Its failure rejects no change, but is the next thing to fix.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  tests:
    uses: ./.github/workflows/tests.yml
    with:
      command: tests/all.sh
  # The tests replace the Dockerfile's build stages and base images, and this job uses the real ones.
  images:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: packaging/images.sh target/images
