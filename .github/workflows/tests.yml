# Runs `cargo xtask ci` for each change, and `cargo xtask everything` each night.
name: tests
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
# A new push to a pull request cancels the run for the one before.
concurrency:
  group: tests-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup default 1.95 && rustup component add clippy rustfmt
      # It needs root to install missing packages, and for the tests that make network namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask "$TASK"
        env:
          TASK: ${{ contains(fromJSON('["push", "pull_request"]'), github.event_name) && 'ci' || 'everything' }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/ci/*.log
