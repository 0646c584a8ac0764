# Publishes the manual on GitHub Pages. In the repository's settings, set the source of Pages to "GitHub Actions" once.
name: book
on:
  push:
    branches: [main]
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: book
jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The script installs mdBook there, and names its version.
      - uses: actions/cache@v4
        with:
          path: target/mdbook
          key: mdbook-${{ hashFiles('xtask/scripts/book') }}
      - run: rustup default 1.95
      - run: xtask/scripts/book
        env:
          BOOK_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@v4
