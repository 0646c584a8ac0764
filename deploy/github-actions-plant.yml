# Plants bugs in the lines that a pull request changes, and fails if no test finds one. Copy this file to
# .github/workflows/plant.yml.
name: plant
on:
  pull_request:
    paths: ["node/core/src/**", "node/src/storage/**"]
jobs:
  plant:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup toolchain install 1.95
      - run: cargo install --locked cargo-gamma@0.4.0
      - run: git diff "origin/$GITHUB_BASE_REF...HEAD" -- node | cargo xtask plant --in-diff -
      - if: always()
        run: cat target/plant/table.md >>"$GITHUB_STEP_SUMMARY"
