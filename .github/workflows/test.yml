name: test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-timed, test-computing]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      RAFT_TEST_REQUIRE: history lmdb chromium systemd-analyze # The runner's image has both programs.
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The last release is built from its commit.
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: .ci/run ${{ matrix.target }}

  # The quick suite, as a user runs it after a clone.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, windows-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: go test ./...

  # The other jobs run without root, and so skip the tests of full disks.
  mounts:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The last release is built from its commit.
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends btrfs-progs
      - run: .ci/mounts
