# Runs the checks and tests of .ci/run side by side for every change, and builds the release files for a tag.
# See docs/design/releasing.md.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false # its key would be that of the job "test"
      - uses: ./.github/actions/languages
      - uses: actions/cache@v6
        with:
          path: |
            ~/go/pkg/mod
            ~/.cache
            ~/.npm
            ~/.m2
          key: check-${{ hashFiles('**/go.sum', 'client/*/test*/*-lock.json', '**/requirements.txt', '**/pom.xml') }}
          restore-keys: check-
      - run: TEST_STRICT=true make check

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: golang:1.27-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/cache@v6
        with:
          path: |
            /go/pkg/mod
            /home/tester/.cache/go-build
          key: test-go-${{ hashFiles('go.sum') }}
          restore-keys: test-go-
      - run: TEST_STRICT=true test/setup.sh
      - run: useradd --create-home tester && chown -R tester /home/tester /go .
      - run: setpriv --reuid tester --regid tester --clear-groups env HOME=/home/tester TEST_STRICT=true make test

  test-all:
    strategy:
      fail-fast: false
      matrix:
        target: [test-long, test-system, test-race, test-models]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run expects to be root on Debian. Its tests start a Docker engine, and create network namespaces and loop devices.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/languages
      - uses: actions/cache@v6
        with:
          path: |
            /go/pkg/mod
            /var/cache/fencelock-ci
            /opt/fencelock-test
            /root/.m2
            ~/.npm
          key: ${{ matrix.target }}-${{ hashFiles('**/go.sum', 'client/*/test*/*-lock.json', '**/pom.xml', 'test/setup.sh') }}
          restore-keys: ${{ matrix.target }}-
      - run: .ci/run ${{ matrix.target }}

  # The README's two commands, as somebody with a Mac would run them. This job has never run: see CONTRIBUTING.md.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version-file: go.mod
      - run: go run ./cmd/fencelock demo
      - run: make test

  dist:
    if: github.ref_type == 'tag'
    needs: [check, test, test-all]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/languages
      - run: make dist
      - name: Check that the tag is the version of the files
        run: test -f "dist/fencelock-${GITHUB_REF_NAME#v}-linux-amd64"
      - run: make vulncheck
      - uses: actions/upload-artifact@v7
        with:
          name: fencelock-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error
