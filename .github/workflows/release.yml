# Makes a release from a tag such as v0.2.0: archives, Debian packages and images for x86-64 and arm64.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
# With this, a step also fails if the first command of a pipe does.
defaults:
  run:
    shell: bash
jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - name: the tag is the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup default 1.95 && rustup component add llvm-tools
      - run: deploy/release
      - run: sudo xtask/scripts/installations archive package image
      - name: build the simulator's image
        run: |
          version=${GITHUB_REF_NAME#v}
          commit=$(git describe --always --dirty=+ --exclude='*')
          docker build --file deploy/Dockerfile --build-arg COMMIT="$commit" --tag "localhost/detcd-sim:$version" .
      # An archive has only the names that it was saved with.
      - name: save the images
        run: |
          version=${GITHUB_REF_NAME#v}
          end=$version-image-$(uname -m).tar.gz
          docker save "detcd:$version" detcd:latest "localhost/detcd/etcd:99.0.0-$version" | gzip >"target/releases/detcd-$end"
          docker save "localhost/detcd-sim:$version" | gzip >"target/releases/detcd-sim-$end"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: |
            target/releases/*.tar.gz
            target/releases/*.deb
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum detcd* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag detcd* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
