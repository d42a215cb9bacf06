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
    runs-on: ubuntu-24.04 # has Python, Node.js, a JDK and Maven, which "make dist" needs
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          check-latest: true # or the standard library would have advisories that are already mended
      - run: make ${{ matrix.targets }}
      - name: Keep the input on which a fuzz test has failed
        if: failure() && startsWith(matrix.targets, 'fuzz')
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz/"

  # This job is set up like "test-all" in ci.yaml.
  unpinned:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run test-unpinned
