# Runs all checks on Linux, and what can run without servers on Windows and macOS. The release calls it too.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always
  LEASEHOLD_SEED: "1"
  PROPTEST_RNG_SEED: "1"

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        half: [lints, tests]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/run-on-linux
        with:
          command: .ci/run ${{ matrix.half }}
          cache: ${{ matrix.half }}

  # These runners have no Redis, so the store is SQLite.
  native:
    strategy:
      fail-fast: false
      matrix:
        system: [windows-2025, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      LEASEHOLD_PROGRAM: ${{ github.workspace }}/target/debug/leasehold${{ startsWith(matrix.system, 'windows') && '.exe' || '' }}
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: Swatinem/rust-cache@v2
      - name: Run the unit tests
        run: cargo test --locked -p leasehold-core -p leasehold -p leasehold-cli --lib --bins --test windows
      - run: cargo build --locked --package leasehold-cli
      - name: Test `run` for its exit code, mutual exclusion, and the end of its command
        run: |
          exits() { local code=0; "$LEASEHOLD_PROGRAM" "${@:2}" || code=$?; test "$code" = "$1"; }
          exits 3 run a -- python -c 'raise SystemExit(3)'
          exits 0 acquire b --ttl 5m
          exits 75 run b --wait 0s -- python -c pass
          exits 70 run c --ttl 3s --no-renew -- python -c 'import time; time.sleep(6); open("late", "w")'
          sleep 6
          test ! -e late
      - name: Run the client conformance suite
        env:
          PYTHONPATH: clients/python/src
        run: python clients/check.py --driver --store sqlite -- python clients/python/tests/driver.py
      - name: Run the end-to-end tests for Windows
        if: runner.os == 'Windows'
        env:
          LEASEHOLD_WINDOWS_PROGRAM: ${{ env.LEASEHOLD_PROGRAM }}
        working-directory: suites/windows
        run: python -m pip install --constraint ../../clients/python/requirements.in pytest pytest-timeout hatchling && python -m pytest
