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
    runs-on: ubuntu-24.04 # has Python, Node.js, a JDK and Maven
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false # its key would be that of the job "test"
      - uses: actions/cache@v4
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
    strategy:
      fail-fast: false
      matrix:
        go: ["1.26", "1.27"]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: golang:${{ matrix.go }}-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            /home/tester/.cache/go-build
          key: test-go${{ matrix.go }}-${{ hashFiles('go.sum') }}
          restore-keys: test-go${{ matrix.go }}-
      - run: TEST_STRICT=true test/setup.sh
      - run: useradd --create-home tester && chown -R tester /home/tester /go .
      - run: setpriv --reuid tester --regid tester --clear-groups env HOME=/home/tester TEST_STRICT=true make test

  # These stay on one release of Go, because the simulator patches its standard library.
  test-all:
    strategy:
      fail-fast: false
      matrix:
        target: [test-long, test-system, test-race]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run expects to be root on Debian. Its tests start a Docker engine, and create network namespaces and loop devices.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The libraries in the tests of the JavaScript client need a newer Node.js than Debian's.
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      # test/setup.sh installs MySQL with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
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
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: go run ./cmd/fencelock demo
      - run: make test

  dist:
    if: github.ref_type == 'tag'
    needs: [check, test, test-all]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the tools that build the packages
        run: apt-get update && apt-get install --yes --no-install-recommends python3-venv npm default-jdk-headless maven
      - run: make dist
      - name: Check that the tag is the version of the files
        run: test -f "dist/fencelock-${GITHUB_REF_NAME#v}-linux-amd64"
      - run: make vulncheck
      - uses: actions/upload-artifact@v4
        with:
          name: fencelock-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error
