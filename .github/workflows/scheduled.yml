# These checks take too long for every change, or can begin to fail without one.
name: scheduled
on:
  schedule:
    - cron: "17 2 * * 1,4"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: search SEARCHTIME=1h, minutes: 90 }
          - { target: soak/sim SOAKSEEDS=20000 SOAKFIRST=$(date +%s), minutes: 120 }
          - { target: soak/fuzzy SOAKHOURS=20 SOAKFIRST=$(date +%s), minutes: 120 }
          - { target: test, go: stable, minutes: 45 }
          - { target: slow-race, minutes: 180 }
          - { target: steps, minutes: 30 }
          - { target: mutants, minutes: 60 }
          - { target: interop, minutes: 45 }
          - { target: field, minutes: 180 }
          - { target: compare-safety, minutes: 90 }
          - { target: cross, minutes: 45 }
          - { target: vulncheck, minutes: 20 }
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.minutes }}
    env:
      RAFT_TEST_REQUIRE: history lmdb
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # Earlier releases are built from their commits.
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ matrix.go || '1.26' }}
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: .ci/run ${{ matrix.target }}
