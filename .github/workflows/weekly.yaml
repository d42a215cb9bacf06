# Looks for failures that can appear without any change: with new inputs, new seeds, new advisories and new libraries.
name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    strategy:
      fail-fast: false
      matrix:
        targets:
          - fuzz FUZZTIME=2m
          - sim MINUTES=30
          - dist vulncheck
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true # or the standard library would have advisories that are already mended
      - if: startsWith(matrix.targets, 'dist')
        uses: ./.github/actions/languages
      - run: make ${{ matrix.targets }}
      - name: Keep the input on which a fuzz test has failed
        if: failure() && startsWith(matrix.targets, 'fuzz')
        uses: actions/upload-artifact@v7
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz/"

  # This job is set up like "test-all" in ci.yaml.
  unpinned:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/languages
      - run: .ci/run test-unpinned
