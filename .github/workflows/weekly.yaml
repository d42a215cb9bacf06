# Looks for failures that can appear without any change: with new inputs, new seeds and new advisories.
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
