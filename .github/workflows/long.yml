# Runs each part of `cargo xtask test --long`, and audits the dependencies. The release calls it too.
name: long

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:
    inputs:
      seed:
        description: The seed of all randomized tests. The weekly run has none, and draws new ones.
        type: string
        required: true

permissions:
  contents: read

env:
  DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}

jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        # A test of xtask compares this list with its own.
        part:
          - lints
          - builds
          - install
          - arm64
          - examples
          - release
          - conformance
          - contention
          - verify
          - faults
          - rivals
          - redis-versions
          - newest-servers
          - databases
          - simulation
          - crowds
          - mixed_fleet
          - traffic
          - chaos
          - dashboard
          - python-conformance
          - languages
          - containers
          - containers-spring
          - data-layers
          - applications
          - python
          - java-projects
          - java
          - node
          - go
          - windows-library
          - windows-cli
          - windows-clients
          - rest
    runs-on: ubuntu-24.04
    timeout-minutes: 75 # with the build
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the last release is built from the history
      - name: Restore the binary of the last release
        if: matrix.part == 'mixed_fleet'
        uses: actions/cache@v5
        with:
          path: target/releases/debug
          key: releases-${{ hashFiles('xtask/src/test/last_release.rs') }}
      - name: Fix the seeds
        if: inputs.seed
        run: printf '%s\n' "LEASEHOLD_SEED=$SEED" "PROPTEST_RNG_SEED=$SEED" >> "$GITHUB_ENV"
        env:
          SEED: ${{ inputs.seed }}
      - uses: ./.github/actions/run-on-linux
        with:
          command: cargo xtask test --long ${{ matrix.part }}
          cache: tests
          save-cache: "false"

  # The Python, Node.js and Go clients and Java's core have no dependencies. The Spring starter
  # runs on the application's own versions.
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: stable
          cache: false
      - run: cargo install --locked cargo-audit
      - run: cargo audit
      - run: go install golang.org/x/vuln/cmd/govulncheck@latest
      - run: govulncheck -C clients/go ./...
      - run: govulncheck -C clients/go/otelleasehold ./...
